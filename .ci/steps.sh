# shellcheck shell=bash
# Functions of .ci/run and .ci/release. When a script exits, it prints the time of each step.

export CARGO_TERM_COLOR=never
work=$(mktemp -d)
touch "$work/times"
trap 'jobs -p | xargs -r -I{} kill -- -{} 2>/dev/null || true; cat "$work/times"; report total 0; rm -r "$work"' EXIT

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

# Usage: report NAME START
report() {
    printf '%3d min %02d s  %s\n' $(((SECONDS - $2) / 60)) $(((SECONDS - $2) % 60)) "$1"
}

# Usage: step NAME COMMAND...
# The command stops at its first error. The script continues, and `all_steps_passed` then fails.
step() {
    local name=$1 start=$SECONDS status
    shift
    echo "+ $*"
    set +e
    (set -e; "$@")
    status=$?
    set -e
    [ "$status" -eq 0 ] || name="$name: FAILED"
    report "$name" "$start" | tee -a "$work/times"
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

# Usage: filters STEP|all
# Prints the filters that .ci/tiers has for a step, or all of them.
filters() {
    awk -v step="$1" '!/^#/ && (step == "all" || $1 == step) { print $2 }' .ci/tiers
}

has_wireguard() {
    [ -d /sys/module/wireguard ] || modprobe wireguard 2>/dev/null
}
