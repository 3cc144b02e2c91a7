#!/bin/sh
# Usage: unpack.sh CACHE PACKAGE
#
# Unpacks a Debian package, and those of its dependencies that the machine lacks, into CACHE/packages/PACKAGE. Its programs
# appear in CACHE/bin. It needs no root, runs no script of a package, and writes nothing outside of CACHE.
set -eu
cache=$1
package=$2
apt=$cache/apt
root=$cache/packages/$package

not_downloaded() {
    echo "The package was not downloaded." >&2
    exit 1
}

[ ! -e "${TRIREME_TEST_NO_MIRROR:-}" ] || not_downloaded
command -v apt-get >/dev/null || {
    echo "The tests need the programs of Debian's package $package, and this machine has no apt-get to download it." >&2
    echo "Install them with the machine's package manager." >&2
    not_downloaded
}
rm -rf "$apt/archives" "$root"
mkdir -p "$apt/lists/partial" "$apt/archives/partial" "$root" "$cache/bin"

# The machine's mirrors and proxies apply. Its hooks do not, because they start services and write to the machine.
cat >"$apt/apt.conf" <<END
#clear APT::Update;
#clear APT::Install;
#clear AptCli::Hooks;
#clear DPkg;
Dir::State::lists "$apt/lists";
Dir::State::extended_states "$apt/extended_states";
Dir::Cache "$apt";
Dir::Cache::archives "$apt/archives";
Dir::Cache::pkgcache "pkgcache.bin";
Dir::Log "$apt";
Debug::NoLocking "true";
Acquire::Languages "none";
END

download() {
    apt-get -c "$apt/apt.conf" -qq install --download-only --reinstall --no-install-recommends "$package"
}

# The first attempt fails if the lists of packages are missing or outdated.
if ! download 2>/dev/null || ! ls "$apt/archives/${package}_"*.deb >/dev/null 2>&1; then
    # An unreachable source matters only if it has the package, and then the download reports it.
    apt-get -c "$apt/apt.conf" -qq --error-on=any update || is_unreachable=1
    if ! download || ! ls "$apt/archives/${package}_"*.deb >/dev/null; then
        [ -z "${is_unreachable:-}" ] || [ -z "${TRIREME_TEST_NO_MIRROR:-}" ] || touch "$TRIREME_TEST_NO_MIRROR"
        not_downloaded
    fi
fi
for archive in "$apt"/archives/*.deb; do
    dpkg-deb --extract "$archive" "$root"
done

libraries=
for directory in "$root"/lib/*-linux-gnu "$root"/usr/lib/*-linux-gnu; do
    [ ! -d "$directory" ] || libraries=$libraries${libraries:+:}$directory
done

# Usage: publish PROGRAM NAME. A program that needs unpacked libraries gets a script that names their directories.
publish() {
    rm -f "$cache/bin/$2"
    if [ -z "$libraries" ] || ! ldd "$1" >/dev/null 2>&1; then
        ln -s "$1" "$cache/bin/$2"
        return
    fi
    {
        echo '#!/bin/sh'
        echo "export LD_LIBRARY_PATH=\"$libraries\""
        for directory in "$root"/usr/lib/*/xtables; do
            [ ! -d "$directory" ] || echo "export XTABLES_LIBDIR=\"$directory\""
        done
        echo "exec \"$1\" \"\$@\""
    } >"$apt/script"
    chmod +x "$apt/script"
    mv "$apt/script" "$cache/bin/$2"
}

dpkg-deb --fsys-tarfile "$apt/archives/${package}_"*.deb | tar -t | grep -E '^\./(usr/)?s?bin/[^/]+$' | while read -r file; do
    program=$root/${file#./}
    # An absolute link leads out of the unpacked files.
    case $(readlink "$program") in /*) continue ;; esac
    # An installation would choose iptables-nft as the alternative for iptables.
    publish "$program" "$(basename "$program" -nft)"
done
rm -r "$apt/archives"
touch "$root/.complete"
