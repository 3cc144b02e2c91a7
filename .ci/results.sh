# shellcheck shell=bash
# Keeps the result of each step of .ci/release with its commit and sources, so that a later run continues. It needs steps.sh.

# A row for each run of a step: step, commit, "passed" or "FAILED", wall seconds, CPU seconds, hash of its sources.
# It is in the repository, because the steps take many hours, and some need another machine.
results=.ci/release-results
# The output of the steps, and the release files.
output_dir=${XDG_STATE_HOME:-$HOME/.local/state}/trireme-release
mkdir -p "$output_dir"
touch "$results"

# Succeeds if the steps would test something else than the commit: changed files, or given release files.
is_modified() {
    [ -n "$(git status --porcelain -- ":!$results")${TRIREME_DIST:-}" ]
}

# Usage: sources_of STEP
# Prints a hash of what the step depends on in this commit: the files that .ci/release-sources gives it, and all functions
# but those of other steps.
sources_of() {
    local function
    {
        git ls-tree -r HEAD | awk -v step="$1" '
            FILENAME != "-" { if (/^[^#]/) { paths[++rows] = $1; is_negated = sub(/^!/, "", $2); is_used[rows] = is_negated != (step ~ "^(" $2 ")$") }; next }
            {
                path = substr($0, index($0, "\t") + 1)
                for (row = 1; row <= rows && path !~ paths[row]; row++) {}
                if (row > rows || is_used[row]) print
            }' .ci/release-sources -
        # A step such as machine-arm64 calls the one with which its name begins.
        for function in $(compgen -A function); do
            [[ $function == step_* && step_${1//-/_}_ != "$function"_* ]] || declare -f "$function"
        done
        [ "$1" != readme ] || { readme_command run && readme_command test; }
    } | sha256sum | cut -c1-16
}

# Usage: result_of STEP
# Prints the last result with the same sources.
result_of() {
    is_modified || awk -v step="$1" -v sources="$(sources_of "$1")" '$1 == step && $6 == sources { last = $3 } END { print last }' "$results"
}

# Usage: remaining_steps STEP...
# Prints the steps that have no result with these sources, and then those that have failed.
remaining_steps() {
    local wanted name
    for wanted in "" FAILED; do
        for name in "$@"; do
            [ "$(result_of "$name")" != "$wanted" ] || echo "$name"
        done
    done
}

# Usage: run_and_record STEP
# Runs the function step_STEP. Its result replaces those for other sources. There is none if the step is interrupted, or if
# its sources are not those of a commit.
run_and_record() {
    local outcome=passed log=$output_dir/$1.log commit sources=
    echo "+ $1"
    commit=$(git rev-parse --short=12 HEAD)
    is_modified || sources=$(sources_of "$1")
    # This shell opens the log, because a short step can end before `tee` has started.
    measure "step_${1//-/_}" 4>"$log.running" > >(tee /dev/fd/4) 2>&1 4>&-
    mv "$log.running" "$log"
    [ "${status:?}" -eq 0 ] || outcome=FAILED
    if is_modified || [ "$(sources_of "$1")" != "$sources" ]; then
        echo "$1: $outcome, but not recorded: the checkout has changed, or TRIREME_DIST is set"
        return
    fi
    sed -i "/^$1 /{/ $sources\$/!d}" "$results"
    echo "$1 $commit $outcome ${wall:?} ${cpu:?} $sources" >>"$results"
}

# Usage: print_results STEP...
# A step without a result for these sources shows its last one, as outdated.
print_results() {
    local name sources=" "
    for name in "$@"; do
        is_modified || sources+="$name=$(sources_of "$name") "
    done
    awk -v steps="$*" -v commit="$(git rev-parse --short=12 HEAD)$(! is_modified || echo -modified)" -v sources="$sources" '
        { last[$1] = $0 }
        index(sources, " " $1 "=" $6 " ") { current[$1] }
        END {
            format = "%-14s %-13s %-16s %8s %8s\n"
            printf format, "step", "commit", "result", "wall", "CPU"
            count = split(steps, names, " ")
            for (i = 1; i <= count; i++) {
                if (split(last[names[i]], row, " ") == 0) {
                    printf "%-14s %-13s %s\n", names[i], "", "not run"
                    continue
                }
                printf format, row[1], row[2], row[3] (row[1] in current ? "" : ", outdated"), minutes(row[4]), minutes(row[5])
                wall += row[4]; cpu += row[5]; passed += (row[1] in current) && row[3] == "passed"
            }
            printf format, "in all", "", "", minutes(wall), minutes(cpu)
            printf "%d of %d steps have passed with the sources of %s.\n", passed, count, commit
        }
        function minutes(seconds) { return sprintf("%.1f min", seconds / 60) }' "$results"
    echo "The output of each step is in $output_dir."
}
