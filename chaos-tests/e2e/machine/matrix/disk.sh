#!/bin/sh
# Writes the disks, kernel and SSH key of a machine to DIRECTORY. IMAGE is the result of image.sh, and the traits are those of
# traits.sh. The release ARCHIVE is unpacked in /root/release. All this is much faster here than on an emulated CPU.
#
#   unshare --mount --pid --net --fork disk.sh IMAGE ARCHIVE DIRECTORY TRAIT...
set -eu
[ $$ = 1 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
scripts=$(dirname "$(realpath "$0")") image=$(realpath "$1") archive=$(realpath "$2")
cd "$3"
shift 3
umask 022
mkdir upper work root
mount -t overlay -o "lowerdir=$image/root,upperdir=upper,workdir=work" overlay root
cp "$image/key" .
install -D -m 600 "$image/key.pub" root/root/.ssh/authorized_keys
mkdir root/root/release
tar -xf "$archive" -C root/root/release --strip-components=1
cp "$scripts/traits.sh" "$scripts/verify.sh" "$scripts/../busybox.sh" root/root/

mount --bind . root/mnt
mount -t proc -o ro proc root/proc
env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive chroot root sh /root/traits.sh "$@"
umount root/mnt root/proc
mkfs.ext4 -q -d root -E lazy_itable_init=0 disk.img 8G
umount root
rm -r --one-file-system upper work root
