#!/bin/sh
# Stands in for open-iscsi and the kernel. ROOT/targets/ADDRESS/LUN names the block device of a logical unit. A login
# creates the files of its session in ROOT/sys, with all these devices.
set -eu
root=$(dirname "$(dirname "$0")")
echo "$*" >> "$root/calls"
operation= name= value= portal=
while [ $# -gt 0 ]; do
    case $1 in
    --*) operation=$1; shift; continue ;;
    -m) mode=$2 ;;
    -p) portal=$2 ;;
    -T) iqn=$2 ;;
    -I) interface=$2 ;;
    -o) operation=$2 ;;
    -n) name=$2 ;;
    -v) value=$2 ;;
    esac
    shift 2
done
address=${portal%:*}
n=${address##*.}
record=$root/records/$mode-$address-$interface
host=$root/sys/class/iscsi_host/host$n
fail() { echo "iscsiadm: $2" >&2; exit "$1"; }
authenticate() {
    [ ! -e "$root/password" ] || cmp -s "$root/password" "$record/$1.auth.password" || fail 24 "authorization failure"
}
case $operation in
new) mkdir -p "$record" ;;
show) printf 'iface.iscsi_ifacename = default\niface.transport_name = tcp\niface.hwaddress = <empty>\n' ;;
update) [ -d "$record" ] || fail 21 "No records found"; printf %s "$value" > "$record/$name" ;;
delete) [ -d "$record" ] || fail 21 "No records found"; rm -r "$record" ;;
--discover)
    [ -d "$root/targets/$address" ] || fail 4 "cannot make connection to $address"
    authenticate discovery.sendtargets
    mkdir -p "$root/records/node-$address-$interface" ;;
--login)
    authenticate node.session
    [ ! -e "$host" ] || fail 15 "session exists"
    session=$root/new/device/session$n
    connection=$session/connection$n:0/iscsi_connection/connection$n:0
    mkdir -p "$session/iscsi_session/session$n" "$connection" "$root/sys/class/scsi_host/host$n" "${host%/*}"
    echo "$iqn" > "$session/iscsi_session/session$n/targetname"
    echo "$interface" > "$session/iscsi_session/session$n/ifacename"
    echo "$address" > "$connection/persistent_address"
    echo "${portal##*:}" > "$connection/persistent_port"
    for unit in "$root/targets/$address"/*; do
        mkdir -p "$session/target$n:0:0/$n:0:0:${unit##*/}/block/$(cat "$unit")"
    done
    mv "$root/new" "$host" ;;
--logout) [ -e "$host" ] || fail 21 "No matching sessions found"; rm -r "$host" ;;
*) fail 7 "unknown operation" ;;
esac
