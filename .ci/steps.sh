# shellcheck shell=bash
# Functions of .ci/run and .ci/release. When a script exits, it prints the wall and CPU time of each `step`.

export CARGO_TERM_COLOR=never
# A test that lacks root or a program fails. Otherwise `cargo test` would leave it out.
export TRIREME_TEST_STRICT=1
work=$(mktemp -d)
touch "$work/times"
trap 'jobs -p | xargs -r -I{} kill -- -{} 2>/dev/null || true; print_times; rm -r "$work"' EXIT

fail() {
    echo "$0: $*" >&2
    exit 1
}

# Without these rights, the test programs would leave tests out.
require_root() {
    if [ "$(id -u)" -ne 0 ] || ! unshare --net true; then
        fail "run this as root, with CAP_SYS_ADMIN and CAP_NET_ADMIN"
    fi
}

# Usage: measure COMMAND...
# Sets `status`, and `wall` and `cpu` in seconds. The command stops at its first error, and the script continues.
measure() {
    local TIMEFORMAT='%0R %0U %0S' file user system
    file=$(mktemp -p "$work")
    set +e
    # The outer subshell keeps background jobs out of the times. Without the braces, an error would suppress them.
    (time { (set -e; "$@" 2>&3 3>&-); }) 3>&2 2>"$file"
    status=$?
    set -e
    read -r wall user system < <(tail -1 "$file")
    cpu=$((user + system))
}

# Usage: step NAME COMMAND...
# If the command fails, `all_steps_passed` fails later.
step() {
    local name=$1
    shift
    echo "+ $*"
    measure "$@"
    [ "$status" -eq 0 ] || name="$name: FAILED"
    printf '%5d s %5d s  %s\n' "$wall" "$cpu" "$name" | tee -a "$work/times"
}

print_times() {
    [ -s "$work/times" ] || return 0
    printf '\n%7s %7s\n' wall CPU
    awk -v wall="$SECONDS" '{ print; cpu += $3 } END { printf "%5d s %5d s  in all\n", wall, cpu }' "$work/times"
}

all_steps_passed() {
    ! grep -q ': FAILED$' "$work/times"
}

# Usage: readme_command run|test
# Prints the first command of README.md that calls cargo with this subcommand.
readme_command() {
    local command
    command=$(sed -En "/^    (\\$ )?cargo $1( |\$)/{s/^ *(\\$ )?//; s/ *#.*//; p; q}" README.md)
    [ -n "$command" ] || fail "README.md has no command \`cargo $1\`"
    echo "$command"
}

# Usage: ignored_tests STEP CARGO_OPTION...
# Runs the tests that .ci/tiers has for a step. Fails if a filter selects none.
ignored_tests() {
    local filter filters
    mapfile -t filters < <(awk -v step="$1" '$1 == step { print $2 }' .ci/tiers)
    for filter in "${filters[@]}"; do
        cargo test --locked --no-fail-fast "${@:2}" -- --ignored "$filter" | tee "$work/output"
        grep -q '^test result: ok. [1-9]' "$work/output" || fail "no test matches $filter"
    done
}

has_wireguard() {
    [ -d /sys/module/wireguard ] || modprobe wireguard 2>/dev/null
}
