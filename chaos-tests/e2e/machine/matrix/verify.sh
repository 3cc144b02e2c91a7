#!/bin/sh
# Succeeds if the machine has booted, and the traits of traits.sh are in effect. Runs on the virtual machine.
#
#   verify.sh TRAIT...
set -eux
[ ! -d /run/systemd/system ] || systemctl is-system-running --wait || systemctl --failed
ip route | grep ^default
for trait; do
    case $trait in
        linux_6_12) uname -r | grep '^6\.12\.' ;;
        apparmor_stacking) grep 1 /proc/sys/kernel/apparmor_restrict_unprivileged_unconfined ;;
        ufw) iptables -S INPUT | grep 'P INPUT DROP' ;;
        firewalld) nft list chain inet firewalld filter_IN_public_allow | grep 'dport 22' ;;
        final_reject) iptables -S FORWARD | tail -n 1 | grep REJECT ;;
        docker) systemctl is-active docker; iptables -S FORWARD | grep 'P FORWARD DROP' ;;
        network_manager) nmcli -t connection show --active | grep ^wired ;;
        no_memory_cgroup) grep -vw memory /sys/fs/cgroup/cgroup.controllers ;;
        btrfs | xfs) findmnt --types "$trait" /var/lib/trireme ;;
        openrc) test -e /run/openrc/started/ssh; findmnt -o PROPAGATION / | grep private ;;
        umask_077) umask | grep 077 ;;
        read_only_usr) findmnt --options ro /usr ;;
        early_epoch) test -e /usr/lib/clock-epoch ;;
        selinux) getenforce | grep Enforcing; id -Z | grep :unconfined_t: ;;
        *) echo "unknown trait $trait" >&2 && exit 2 ;;
    esac
done
