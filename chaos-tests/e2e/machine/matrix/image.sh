#!/bin/sh
# Installs Debian 12 with the packages of all machines of the matrix in DIRECTORY/root, and writes root's SSH key to DIRECTORY.
# disk.sh makes a machine of it.
#
#   image.sh ARCHITECTURE DIRECTORY
set -eu
architecture=$1
cd "$2"
packages="linux-image-$architecture linux-image-6.12-$architecture systemd-sysv udev dbus kmod apparmor e2fsprogs netbase procps
    iproute2 nftables iptables openssh-server busybox-static ufw firewalld docker.io network-manager btrfs-progs xfsprogs
    selinux-policy-default policycoreutils checkpolicy semodule-utils"
# These conflict with the others, or change them. They are only downloaded, to /srv.
export DOWNLOADS='openrc libeinfo1 librc1 insserv initscripts iptables-persistent netfilter-persistent'

mkdir -p files/etc/initramfs-tools/conf.d files/usr/share/initramfs-tools/modules.d
printf 'MODULES=list\nCOMPRESS=gzip\nRESUME=none\n' >files/etc/initramfs-tools/conf.d/machine
printf 'virtio_pci\nvirtio_blk\next4\ncrc32c_generic\n' >files/usr/share/initramfs-tools/modules.d/machine
ssh-keygen -q -t ed25519 -N '' -f key
{
    echo force-unsafe-io
    printf 'path-exclude=/usr/share/%s/*\n' doc locale
    printf 'path-exclude=*/modules/*/kernel/%s/*\n' sound drivers/gpu drivers/media drivers/net/ethernet drivers/net/wireless
} >files/dpkg

# Its mounts and processes end with the namespaces.
# shellcheck disable=SC2016
unshare --mount --pid --fork mmdebstrap --variant=minbase --architectures="$architecture" --include="$packages" --dpkgopt=files/dpkg \
    --setup-hook='cp -r files/etc "$1"' --essential-hook='cp -r files/usr "$1"' \
    --customize-hook='cd "$1/srv" && APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get download $DOWNLOADS' bookworm root.new
rm -r files
mv root.new root
