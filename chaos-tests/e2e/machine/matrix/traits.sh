#!/bin/sh
# Configures a machine, and gives it traits: the functions trait_NAME. disk.sh runs this in the machine's root directory.
# Writes the kernel, its options and the second disk, if any, to /mnt.
#
#   traits.sh TRAIT...
set -eu
kernel=6.1 options=rw

# QEMU's DHCP server names no router in a restricted network, so the default route is static.
configure() {
    echo m1 >/etc/hostname
    printf '127.0.0.1 localhost\n127.0.1.1 m1\n' >/etc/hosts
    rm -f /etc/resolv.conf
    echo 'nameserver 192.0.2.2' >/etc/resolv.conf
    echo '/dev/vda / ext4 errors=remount-ro 0 0' >/etc/fstab
    printf '[Match]\nName=en*\n[Network]\nDHCP=ipv4\nGateway=10.0.2.2\nLinkLocalAddressing=no\n' >/etc/systemd/network/en.network
    echo DefaultTimeoutStartSec=10min >>/etc/systemd/system.conf
    systemd-machine-id-setup
    systemctl --root=/ --quiet disable ufw firewalld docker docker.socket containerd NetworkManager
    systemctl --root=/ --quiet mask timers.target e2scrub_reap getty.target user@.service apparmor
    systemctl --root=/ --quiet enable systemd-networkd
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
}

trait_linux_6_12() {
    kernel=6.12
}

# Ubuntu's setting, with which AppArmor stacks the profile of a container on `unconfined`.
trait_apparmor_stacking() {
    echo 'kernel.apparmor_restrict_unprivileged_unconfined=1' >/etc/sysctl.d/apparmor.conf
}

# Only SSH is open.
trait_ufw() {
    sed -i 's/^ENABLED=.*/ENABLED=yes/' /etc/ufw/ufw.conf
    sed -i '/^COMMIT/i -A ufw-before-input -p tcp --dport 22 -j ACCEPT' /etc/ufw/before.rules
    systemctl --root=/ --quiet enable ufw
}

trait_firewalld() {
    systemctl --root=/ --quiet enable firewalld
}

# The chains have the policy ACCEPT, and end with REJECT. SSH and the API are open.
trait_final_reject() {
    dpkg --remove ufw
    printf 'iptables-persistent iptables-persistent/autosave_v%s boolean false\n' 4 6 | debconf-set-selections
    dpkg --install /srv/*-persistent_*.deb
    cat >/etc/iptables/rules.v4 <<'END'
*filter
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m multiport --dports 22,6443 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
END
}

trait_docker() {
    systemctl --root=/ --quiet enable containerd docker
}

trait_network_manager() {
    nmcli --offline connection add type ethernet con-name wired match.interface-name 'en*' \
        ipv4.routes '0.0.0.0/0 10.0.2.2' ipv4.dns 192.0.2.2 ipv6.method disabled >/tmp/wired.nmconnection
    install -m 600 /tmp/wired.nmconnection /etc/NetworkManager/system-connections/
    systemctl --root=/ --quiet disable systemd-networkd
    systemctl --root=/ --quiet enable NetworkManager
}

trait_no_memory_cgroup() {
    options="$options cgroup_disable=memory"
}

data_disk() {
    truncate -s 8G /mnt/data.img
    "mkfs.$1" -q /mnt/data.img
    mkdir /var/lib/trireme
    echo "/dev/vdb /var/lib/trireme $1 x-systemd.device-timeout=0 0 0" >>/etc/fstab
}

trait_btrfs() {
    data_disk btrfs
}

trait_xfs() {
    data_disk xfs
}

# BusyBox's init starts OpenRC, as on Alpine. Nothing makes the root mount shared, or raises the limit of open files.
trait_openrc() {
    dpkg --install /srv/lib*.deb /srv/insserv_*.deb /srv/openrc_*.deb /srv/initscripts_*.deb
    rm /usr/bin/systemctl /usr/bin/journalctl /usr/bin/systemd-run /etc/runlevels/default/*
    rm -f /etc/runlevels/*/ufw /etc/runlevels/*/apparmor /etc/runlevels/*/selinux*
    ln -sf /bin/busybox /sbin/init
    ln -sf /bin/busybox /sbin/reboot
    printf '::%s:/sbin/openrc %s\n' sysinit sysinit sysinit boot wait default shutdown off >/etc/inittab
    echo 'rc_cgroup_mode=unified' >>/etc/rc.conf
    install /dev/stdin /etc/init.d/networking <<'END'
#!/sbin/openrc-run
depend() { provide net; }
start() {
    modprobe virtio_net && ip link set lo up && ip link set eth0 up &&
        ip address add 10.0.2.15/24 dev eth0 && ip route add default via 10.0.2.2
}
END
    ln -s /etc/init.d/networking /etc/init.d/ssh /etc/runlevels/default/
    options="$options net.ifnames=0"
}

# For logins, and for the services of OpenRC.
trait_umask_077() {
    echo 'session required pam_umask.so umask=077 nousergroups' >>/etc/pam.d/sshd
    printf 'umask 077\numask=077\n' >>/etc/rc.conf
}

# systemd takes an entry for /usr in fstab for a file system that the initial RAM disk mounts.
trait_read_only_usr() {
    cat >/etc/systemd/system/read-only-usr.service <<'END'
[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount --bind -o ro /usr /usr
[Install]
RequiredBy=sysinit.target
END
    systemctl --root=/ --quiet enable read-only-usr
}

# At a boot, systemd advances the clock to the time of this file, or else to that of its own build.
trait_early_epoch() {
    touch -d 2020-01-01 /usr/lib/clock-epoch
}

# This trait must be the last one, because it labels the files.
trait_selinux() {
    sed -i 's/^SELINUX=.*/SELINUX=enforcing/' /etc/selinux/config
    # Compiling a policy takes too long on the emulated CPU. The one with Trireme's module waits in /root/policy.
    if /root/release/trireme check --print-selinux-module >/root/trireme.cil; then
        cp -a /etc/selinux/default/policy /root/plain
        semodule --noreload -i /root/trireme.cil
        mv /etc/selinux/default/policy /root/policy
        mv /root/plain /etc/selinux/default/policy
    fi
    # The bind mount also shows the directories that other mounts hide.
    mount --bind / /media
    setfiles -m -F -r /media /etc/selinux/default/contexts/files/file_contexts /media
    umount /media
    options="$options security=selinux"
}

configure
for trait; do
    "trait_$trait"
done
cp /boot/vmlinuz-"$kernel".* /mnt/vmlinuz
cp /boot/initrd.img-"$kernel".* /mnt/initrd.img
echo "$options" >/mnt/options
