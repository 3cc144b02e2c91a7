#!/bin/sh
# Imports the image localhost/busybox:TAG, made of the machine's BusyBox. Runs on the virtual machine.
#
#   busybox.sh TAG
set -eu
cd "$(mktemp -d)"
mkdir -p root/bin root/etc root/tmp
cp /bin/busybox root/bin/
chroot root /bin/busybox --install -s /bin
# For pods that mount the machine's /usr.
ln -s usr/lib usr/lib64 root/
echo "$1" >root/tag
tar -C root -cf layer.tar .
printf '{"architecture":"%s","os":"linux","config":{"Env":["PATH=/bin"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$(sha256sum layer.tar | cut -d' ' -f1)" >config.json
printf '[{"Config":"config.json","RepoTags":["localhost/busybox:%s"],"Layers":["layer.tar"]}]' "$1" >manifest.json
tar -cf image.tar manifest.json config.json layer.tar
trireme image import image.tar
