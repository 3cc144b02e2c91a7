#!/bin/sh
# Usage: postgres.sh SERVER CLIENT IMAGE
#
# Copies PostgreSQL and its libraries into the directory IMAGE. SERVER and CLIENT are the roots of Debian's two packages.
set -eu
umask 022
image=$3
home=usr/lib/postgresql/15

# Usage: copy ROOT FILE...
copy() {
    cd "$1"
    libraries=$1/usr/lib/$(uname -m)-linux-gnu:$1/lib/$(uname -m)-linux-gnu
    shift
    cp --parents "$@" "$image"
    needed=$(LD_LIBRARY_PATH=$libraries ldd "$@")
    echo "$needed" | awk '$2 == "=>" { print $3 }' | sort -u | xargs cp -t "$image/usr/lib"
    echo "$needed" | awk '$1 ~ /^\// { print $1 }' | sort -u | xargs cp --parents -t "$image"
}

mkdir "$image/bin" "$image/etc"
copy "$2" $home/bin/psql
copy "$1" $home/bin/postgres $home/bin/initdb $home/lib/plpgsql.so $home/lib/dict_snowball.so $home/lib/amcheck.so
cp -r --parents usr/share/postgresql/15 "$image"
mkdir "$image/usr/share/zoneinfo"
ln -s /$home/bin/psql /$home/bin/postgres /$home/bin/initdb "$image/bin"
echo 'postgres:x:999:999::/tmp:/bin/sh' >"$image/etc/passwd"
