#!/bin/sh
# Boots systemd in a root directory, as the first process of new PID, mount, network, UTS and IPC namespaces.
#
#   boot.sh ROOT HOST_NAME CGROUP...
set -eu
root=$1 name=$2
shift 2
for cgroup; do echo $$ >"$cgroup/cgroup.procs"; done
[ $# -eq 0 ] || exec unshare --cgroup "$0" "$root" "$name"

# Fails in a chroot, whose root is no mount point. The mounts below then must not be shared already.
mount --make-rprivate / 2>/dev/null || ! grep -q ' shared:' /proc/self/mountinfo
mount --bind "$root" "$root"
cd "$root"
echo "$name" >etc/hostname

# The machine may change its own network, but no other setting of the kernel.
mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mount -t cgroup2 cgroup2 sys/fs/cgroup
else
    mount -t tmpfs tmpfs sys/fs/cgroup
    grep ' /sys/fs/cgroup/' /proc/mounts | sort -u | while read -r _ path type options _; do
        [ -d ".$path" ] || { mkdir ".$path" && mount -t "$type" -o "$options" cgroup ".$path"; }
    done
fi
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

mount --move . /
exec setpriv --bounding-set=-sys_time,-sys_module,-sys_boot,-sys_rawio,-syslog \
    env -i container=trireme-test "$(command -v chroot)" . /lib/systemd/systemd
