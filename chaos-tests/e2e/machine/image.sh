#!/bin/sh
# Builds the disk of a Debian 12 machine without Trireme. Writes disk.img, vmlinuz, initrd.img and root's SSH key to DIRECTORY.
#
#   image.sh ARCHITECTURE DIRECTORY
set -eu
architecture=$1
cd "$2"
packages="linux-image-$architecture systemd-sysv udev dbus kmod apparmor e2fsprogs netbase procps iproute2 nftables openssh-server
    busybox-static socat dnsmasq-base nfs-kernel-server open-iscsi tgt firewalld systemd-resolved"

mkdir -p files/etc/initramfs-tools/conf.d files/etc/systemd/network files/etc/nfs.conf.d files/root/.ssh
printf 'MODULES=list\nCOMPRESS=gzip\nRESUME=none\n' >files/etc/initramfs-tools/conf.d/machine
mkdir -p files/usr/share/initramfs-tools/modules.d
printf 'virtio_pci\nvirtio_blk\next4\ncrc32c_generic\n' >files/usr/share/initramfs-tools/modules.d/machine
echo '/dev/vda / ext4 errors=remount-ro 0 1' >files/etc/fstab
printf '[Match]\nName=en*\n[Network]\nAddress=10.0.2.15/24\nGateway=10.0.2.2\nLinkLocalAddressing=no\n' >files/etc/systemd/network/en.network
# After its start, the NFS server refuses to open files for this time. The default is 90 s.
printf '[nfsd]\ngrace-time=10\nlease-time=10\n' >files/etc/nfs.conf.d/machine.conf
ssh-keygen -q -t ed25519 -N '' -f key
cp key.pub files/root/.ssh/authorized_keys

# Its mounts and processes end with the namespaces.
# shellcheck disable=SC2016
unshare --mount --pid --fork mmdebstrap --variant=minbase --architectures="$architecture" --include="$packages" \
    --setup-hook='cp -r files/etc files/root "$1"' --essential-hook='cp -r files/usr "$1"' bookworm root

# The tests start these services.
systemctl --root=root --quiet disable nfs-server nfs-blkmap rpcbind rpcbind.socket nfs-client.target open-iscsi iscsid tgt firewalld systemd-resolved
systemctl --root=root --quiet mask timers.target e2scrub_reap getty.target
systemctl --root=root --quiet enable systemd-networkd iscsid.socket rpcbind.socket
echo m1 >root/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 m1\n' >root/etc/hosts
rm -f root/etc/resolv.conf
echo 'nameserver 192.0.2.2' >root/etc/resolv.conf

cp root/boot/vmlinuz-* vmlinuz
cp root/boot/initrd.img-* initrd.img
mkfs.ext4 -q -d root -E lazy_itable_init=0 disk.new 8G
rm -r --one-file-system files root
mv disk.new disk.img
