# shellcheck shell=bash
# Keeps the result of each step of .ci/release with its commit, so that a later run continues. It needs steps.sh.

# Prints the commit. It has a mark if the steps would test something else: changed files, or given release files.
current_commit() {
    local mark=
    [ -z "$(git status --porcelain)${TRIREME_DIST:-}" ] || mark=-modified
    echo "$(git rev-parse --short=12 HEAD)$mark"
}

results_dir=${XDG_STATE_HOME:-$HOME/.local/state}/trireme-release
# A row for each run of a step: step, commit, "passed" or "FAILED", wall seconds, CPU seconds.
results=$results_dir/results
commit=$(current_commit)
mkdir -p "$results_dir/$commit"
touch "$results"

# Usage: result_of STEP
# Prints the last result on this commit. Results with the mark never count, because the files may have changed again.
result_of() {
    [[ $commit == *-modified ]] ||
        awk -v step="$1" -v commit="$commit" '$1 == step && $2 == commit { last = $3 } END { print last }' "$results"
}

# Usage: remaining_steps STEP...
# Prints the steps that have not run on this commit, and then those that have failed.
remaining_steps() {
    local wanted name
    for wanted in "" FAILED; do
        for name in "$@"; do
            [ "$(result_of "$name")" != "$wanted" ] || echo "$name"
        done
    done
}

# Usage: run_and_record STEP
# Runs the function step_STEP. A step that is interrupted has no result.
run_and_record() {
    local outcome=passed tested log=$results_dir/$commit/$1.log
    echo "+ $1"
    tested=$(current_commit)
    # This shell opens the log, because a short step can end before `tee` has started.
    measure "step_${1//-/_}" 4>"$log.running" > >(tee /dev/fd/4) 2>&1 4>&-
    mv "$log.running" "$log"
    [ "$(current_commit)" = "$tested" ] || tested=${tested%-modified}-modified
    [ "${status:?}" -eq 0 ] || outcome=FAILED
    echo "$1 $tested $outcome ${wall:?} ${cpu:?}" >>"$results"
}

# Usage: print_results STEP...
# A step without a result on this commit shows its last one on any other.
print_results() {
    awk -v steps="$*" -v commit="$commit" '
        $2 == commit || !($1 in current) { last[$1] = $0 }
        $2 == commit { current[$1] }
        END {
            format = "%-14s %-22s %-8s %8s %8s\n"
            printf format, "step", "commit", "result", "wall", "CPU"
            count = split(steps, names, " ")
            for (i = 1; i <= count; i++) {
                if (split(last[names[i]], row, " ") == 0) {
                    printf "%-14s %-22s %s\n", names[i], "", "not run"
                    continue
                }
                printf format, row[1], row[2], row[3], minutes(row[4]), minutes(row[5])
                wall += row[4]; cpu += row[5]; passed += row[2] == commit && commit !~ /-modified/ && row[3] == "passed"
            }
            printf format, "in all", "", "", minutes(wall), minutes(cpu)
            printf "%d of %d steps have passed on %s.\n", passed, count, commit
        }
        function minutes(seconds) { return sprintf("%.1f min", seconds / 60) }' "$results"
    echo "The output of each step is in $results_dir/COMMIT."
}
