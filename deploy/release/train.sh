#!/bin/sh
# Writes a profile for profile-guided optimisation (PGO) of this commit on this machine's architecture: it runs benchmarks
# with a program that counts how often each branch is taken. Needs root, as some of them start containers, and port 26443.
#
#   deploy/release/train.sh PROFILE.tgz
set -eu
[ $# -eq 1 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0" >&2; exit 2; }
profile=$(realpath -m "$1")
cd "$(dirname "$0")/../.."
target_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")
counters=$(realpath -m "$target_dir/counters")
profdata=$(rustc --print target-libdir)/../bin/llvm-profdata

fail() {
    echo "$0: $1" >&2 && exit 1
}
[ "$(id -u)" -eq 0 ] || fail "must run as root"
[ -x "$profdata" ] || fail "llvm-profdata is missing: run \`rustup component add llvm-tools\`"
for tool in /usr/sbin/nginx /usr/sbin/haproxy wrk; do
    command -v $tool >/dev/null || fail "$tool is missing: run \`apt-get install nginx-light haproxy wrk\`"
done

program=$(CARGO_TARGET_DIR=$target_dir/instrumented deploy/release/compile.sh "$(dpkg --print-architecture)" \
    --instrument "$counters")
cargo build --release --locked --package trireme-benches

work=$(mktemp -d)
trap '[ ! -d "$work/cluster" ] || "$program" local down --data-dir "$work/cluster" --purge; rm -r "$work"' EXIT
trap 'exit 1' INT TERM
unset LLVM_PROFILE_FILE

# Runs a command. Writes its counters to the file $1, and the functions that have run to $work/functions: the name and
# the highest count, the busiest first.
record() {
    output=$1 && shift
    # Each process adds its counters to a file in this directory when it exits.
    rm -f "$counters"/*.profraw
    "$@"
    # Without functions that never ran: the compiler optimises them for speed as usual, instead of for size.
    "$profdata" merge --sparse --output "$output" "$counters"/*.profraw
    "$profdata" show --topn=10000000 "$output" >"$work/summary"
    sed -n -E 's/^  (.*;)?(.*), max count = ([0-9]+)$/\2 \3/p' "$work/summary" >"$work/functions"
}

# Notes the functions that ran clearly more often than for starting and stopping a cluster, and an empty line after them.
note_repeated_functions() {
    awk 'NR == FNR { startup[$1] += $2; next }
        (count[$1] += $2) > 1.25 * startup[$1] { print $1 }
        END { print "" }' "$work/startup" "$work/functions" >>"$work/repeated-functions"
}

# Prints the order of functions for the linker. A page fault maps the 64 KiB around a function (fault-around), so functions
# are grouped by the workloads in which they are hot. Startup code is last.
order_functions() {
    awk '$0 == "" { workload++; next }
        !seen[$0, workload]++ { if (!($0 in weight)) first[$0] = NR; weight[$0] += 2 ^ (30 - workload) }
        END { for (name in weight) printf "%.0f %d %s\n", weight[name], first[name], name }' "$work/repeated-functions" |
        sort -k1,1nr -k2,2n | cut -d' ' -f3 | cat - "$work/all-functions" | awk '!seen[$0]++'
}

# Runs a cluster with $2 nodes without load for $1 seconds.
idle_cluster() {
    "$program" local up --data-dir "$work/cluster" --port 26443 --nodes "$2" >/dev/null
    sleep "$1"
    "$program" local down --data-dir "$work/cluster" --purge >/dev/null
}

benchmark() {
    record "$(mktemp "$work/XXXXXX.part")" "$target_dir/release/trireme-benches" "$@" --program "$program"
    note_repeated_functions
    cut -d' ' -f1 "$work/functions" >>"$work/all-functions"
}

record "$work/idle" idle_cluster 3 1
mv "$work/functions" "$work/startup"
# Long enough for the tasks that run once a minute.
for nodes in 0 1; do
    record "$work/idle" idle_cluster 70 $nodes
    note_repeated_functions
done

# The work of every server comes next, then that of some servers, then nodes and gateways.
benchmark api --seconds 6 get list update create create-one
benchmark api --seconds 2 --audit metadata get update create
benchmark scale watches --connections 30 --writes 300
benchmark api --seconds 3 --http2 get update watch operator
benchmark api --seconds 3 --http2 --protobuf get list update create watch operator
benchmark scheduler api --nodes 300 --pods 600 basic applications affinity anti-affinity spreading csi-limits daemon-set churn
# Only the restart and the join count: the server that creates the objects is killed.
benchmark scale objects --objects 100000 --seconds 1
benchmark node --services 1000 exec burst logs proxy
benchmark gateway --seconds 2 --rounds 1

"$profdata" merge --sparse --output "$work/counts.profdata" "$work"/*.part
order_functions >"$work/function-order.txt"
mkdir -p "$(dirname "$profile")"
tar -czf "$profile" -C "$work" counts.profdata function-order.txt
echo "Wrote $profile"
