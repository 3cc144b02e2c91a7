#!/bin/sh
# Packs a program into a tar archive, a Debian package and an OCI image, with its upgrade Plans, an SBOM and checksums.
#
#   deploy/release/package.sh PROGRAM ARCHITECTURE DIRECTORY [PROGRAM_FOR_THIS_MACHINE]
#
# COMPRESSION (0 to 9, default 9) trades size for time. PGO_PROFILE is the absolute path of the program's profile, if any.
set -eu
[ $# -ge 3 ] || { sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2; }
mkdir -p "$3"
program=$(realpath "$1") architecture=$2 out=$(realpath "$3") runnable=$(realpath "${4:-$1}")
cd "$(dirname "$0")/../.."
umask 022
export LC_ALL=C SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}"
level=${COMPRESSION:-9}
release=$("$runnable" --version | cut -d' ' -f2)
version=${release%+*}
name=trireme-$version-$architecture
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Writes a tar archive of DIRECTORY's ENTRIES that depends only on their names, modes and contents.
pack() {
    directory=$1 && shift
    tar -C "$directory" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - "$@"
}

archive() {
    root=$work/$name
    install -D -m 755 "$program" "$root/trireme"
    install -m 755 -t "$root" deploy/install.sh deploy/upgrade.sh
    install -m 644 -t "$root" LICENSE
    install -m 644 "$out/$name.cdx.json" "$root/sbom.cdx.json"
    install -D -m 644 -t "$root/systemd" deploy/systemd/*.service
    install -D -m 755 -t "$root/openrc" deploy/openrc/trireme
    install -m 644 -t "$root/openrc" deploy/openrc/logrotate
    install -D -m 644 -t "$root/network-manager" deploy/network-manager/trireme.conf
    install -D -m 644 -t "$root/apparmor" deploy/apparmor/trireme
    install -D -m 644 -t "$root/examples" deploy/examples/*
    for role in server agent; do "$runnable" config example $role >"$root/examples/$role.yaml"; done
    pack "$work" "$name" | gzip -n "-$((level > 0 ? level : 1))" >"$out/$name.tar.gz"
}

debian_package() {
    root=$work/deb doc=$work/deb/usr/share/doc/trireme
    install -D -m 755 "$program" "$root/usr/bin/trireme"
    install -d "$root/lib/systemd/system" "$root/etc/trireme"
    for unit in deploy/systemd/*.service; do
        sed 's|/usr/local/bin/|/usr/bin/|' "$unit" >"$root/lib/systemd/system/${unit##*/}"
    done
    install -D -m 644 -t "$root/usr/lib/NetworkManager/conf.d" deploy/network-manager/trireme.conf
    # postinst copies it to /etc/apparmor.d, where it would make the service of AppArmor 3 fail.
    install -D -m 644 -t "$root/usr/share/trireme/apparmor" deploy/apparmor/trireme
    for completion in bash:bash-completion/completions/trireme zsh:zsh/vendor-completions/_trireme \
        fish:fish/vendor_completions.d/trireme.fish; do
        "$runnable" completion "${completion%:*}" | install -D -m 644 /dev/stdin "$root/usr/share/${completion#*:}"
    done
    install -D -m 644 -t "$doc/examples" "$work/$name"/examples/*
    install -m 644 -t "$doc" "$work/$name/sbom.cdx.json" deploy/release/debian/copyright
    install -D -m 755 -t "$root/DEBIAN" deploy/release/debian/post* deploy/release/debian/prerm
    (cd "$root" && find lib usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
    size=$(find "$root" -type f -printf '%s\n' | awk '{ sum += $1 } END { print int(sum / 1024) }')
    sed "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@SIZE@/$size/" deploy/release/debian/control \
        >"$root/DEBIAN/control"
    find "$root" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +
    dpkg-deb --root-owner-group -Zxz "-z$((level > 6 ? 6 : level))" --threads-max=1 --build "$root" \
        "$out/trireme_${version}_$architecture.deb" >/dev/null
}

# Stores standard input in the image, and prints the fields of its descriptor for the MEDIA_TYPE.
blob() {
    cat >"$work/blob"
    digest=$(sha256sum <"$work/blob" | cut -d' ' -f1)
    printf '"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%s' "$1" "$digest" "$(wc -c <"$work/blob")"
    mv "$work/blob" "$work/image/blobs/sha256/$digest"
}

oci_image() {
    mkdir -p "$work/image/blobs/sha256"
    install -D -m 755 "$program" "$work/layer/usr/bin/trireme"
    (cd "$work/layer" && mkdir -p etc/trireme/manifests run var/lib/trireme && mkdir -m 1777 tmp var/tmp && ln -s ../run var/run)
    pack "$work/layer" etc run tmp usr var >"$work/layer.tar"
    layer=$(gzip -n "-$((level > 0 ? level : 1))" <"$work/layer.tar" | blob layer.v1.tar+gzip)
    platform="\"architecture\":\"$architecture\",\"os\":\"linux\""
    run='"Entrypoint":["/usr/bin/trireme"],"Cmd":["local","up","--foreground"],"Env":["PATH=/usr/bin","TRIREME_IN_CONTAINER=1"]'
    # The writable layers of pods cannot be on the container's overlayfs.
    run=$run',"Volumes":{"/var/lib/trireme":{}},"ExposedPorts":{"6443/tcp":{},"18080/tcp":{},"18443/tcp":{}}'
    config=$(printf '{%s,"config":{%s},"rootfs":%s}' "$platform" "$run" \
        "{\"type\":\"layers\",\"diff_ids\":[\"sha256:$(sha256sum <"$work/layer.tar" | cut -d' ' -f1)\"]}" | blob config.v1+json)
    manifest=$(printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{%s},"layers":[{%s}]}' \
        "$config" "$layer" | blob manifest.v1+json)
    names="\"org.opencontainers.image.ref.name\":\"$version\",\"io.containerd.image.name\":\"localhost/trireme:$version\""
    printf '{"schemaVersion":2,"manifests":[{%s,"platform":{%s},"annotations":{%s}}]}' "$manifest" "$platform" "$names" \
        >"$work/image/index.json"
    printf '{"imageLayoutVersion":"1.0.0"}' >"$work/image/oci-layout"
    # Docker's classic image store reads only this file.
    path() { printf '%s' "$1" | sed 's|.*"sha256:\([0-9a-f]*\)".*|blobs/sha256/\1|'; }
    printf '[{"Config":"%s","RepoTags":["localhost/trireme:%s"],"Layers":["%s"]}]' "$(path "$config")" "$version" "$(path "$layer")" \
        >"$work/image/manifest.json"
    pack "$work/image" oci-layout index.json manifest.json blobs >"$out/$name.oci.tar"
    deploy/release/plan.sh "$version" "localhost/trireme@sha256:$(basename "$(path "$manifest")")" >"$out/$name.plan.yaml"
}

deploy/release/sbom.sh "$release" "$architecture" >"$out/$name.cdx.json"
archive
debian_package
oci_image
[ -z "${PGO_PROFILE:-}" ] || install -m 644 "$PGO_PROFILE" "$out/$name.pgo.tgz"
(cd "$out" && sha256sum trireme[-_]* >SHA256SUMS)
echo "Wrote the files of release $release for $architecture to $out"
