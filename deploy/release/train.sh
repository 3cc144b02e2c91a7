#!/bin/sh
# Writes a profile for profile-guided optimisation (PGO) of this commit on this machine's architecture: it runs benchmarks
# with a program that counts how often each branch is taken. Needs root, as some of them start containers.
#
#   deploy/release/train.sh PROFILE.tgz
set -eu
[ $# -eq 1 ] || { sed -n '2,5s/^# \{0,1\}//p' "$0" >&2; exit 2; }
profile=$(realpath -m "$1")
cd "$(dirname "$0")/../.."
target_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")
counters=$(realpath -m "$target_dir/counters")
profdata=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}

fail() {
    echo "$0: $1" >&2 && exit 1
}
[ "$(id -u)" -eq 0 ] || fail "must run as root"
[ -x "$profdata" ] || fail "llvm-profdata is missing: run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA to that of rustc's version of LLVM"
for tool in /usr/sbin/nginx /usr/sbin/haproxy wrk; do
    command -v $tool >/dev/null || fail "$tool is missing: run \`apt-get install nginx-light haproxy wrk\`"
done

program=$(CARGO_TARGET_DIR=$target_dir/instrumented deploy/release/compile.sh "$(dpkg --print-architecture)" \
    --instrument "$counters")
cargo build --release --locked --package benches

work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
trap 'exit 1' INT TERM
unset LLVM_PROFILE_FILE

# Runs a benchmark, and keeps its counters.
benchmark() {
    # Each process adds its counters to a file in this directory when it exits.
    rm -f "$counters"/*.profraw
    "$target_dir/release/trireme-benches" "$@" --program "$program"
    # Without functions that never ran: the compiler optimises them for speed as usual, instead of for size.
    "$profdata" merge --sparse --output "$(mktemp "$work/XXXXXX.part")" "$counters"/*.profraw
}

# Without `api charts`: `pairs` judges the profile with those requests.
benchmark api --seconds 6 get list update create create-one
benchmark api --seconds 2 --audit metadata get update create
benchmark scale watches --connections 30 --writes 300
benchmark api --seconds 3 --http2 get update watch operator
benchmark api --seconds 3 --http2 --protobuf get list update create watch operator
benchmark scheduler api --nodes 300 --steady-seconds 2 --pods 600 basic applications affinity anti-affinity spreading csi-limits daemon-set churn
# Only the restart and the join count: the server that creates the objects is killed.
benchmark scale objects --objects 100000 --seconds 1
benchmark node --services 1000 exec burst logs proxy
benchmark gateway --seconds 2 --rounds 1

"$profdata" merge --sparse --output "$work/counts.profdata" "$work"/*.part
mkdir -p "$(dirname "$profile")"
tar -czf "$profile" -C "$work" counts.profdata
echo "Wrote $profile"
