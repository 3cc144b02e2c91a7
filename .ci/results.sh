# shellcheck shell=bash
# Keeps the result of each step of .ci/release with its commit and sources, so that a later run continues. It needs steps.sh.

# Prints the commit. It has a mark if the steps would test something else: changed files, or given release files.
current_commit() {
    local mark=
    [ -z "$(git status --porcelain)${TRIREME_DIST:-}" ] || mark=-modified
    echo "$(git rev-parse --short=12 HEAD)$mark"
}

results_dir=${XDG_STATE_HOME:-$HOME/.local/state}/trireme-release
# A row for each run of a step: step, commit, "passed" or "FAILED", wall seconds, CPU seconds, hash of its sources.
results=$results_dir/results
commit=$(current_commit)
mkdir -p "$results_dir/$commit"
touch "$results"

# Usage: sources_of STEP
# Prints a hash of what the step depends on in this commit. That excludes the manual, and the functions of other steps.
sources_of() {
    local unrelated='\.md$|^docs/|^\.ci/release$' function
    case $1 in
        files | conformance) unrelated+='|^chaos-tests/|^cluster/[^/]+/[^/]+/tests/' ;;
    esac
    {
        git ls-tree -r "${commit%-modified}" | unrelated=$unrelated awk -F '\t' '$2 !~ ENVIRON["unrelated"]'
        # A step such as machine-arm64 calls the one with which its name begins.
        for function in $(compgen -A function); do
            [[ $function == step_* && step_${1//-/_}_ != "$function"_* ]] || declare -f "$function"
        done
        [ "$1" != readme ] || { readme_command run && readme_command test; }
    } | sha256sum | cut -c1-16
}

# Usage: result_of STEP
# Prints the last result with the same sources. Results with the mark never count, because the files may have changed again.
result_of() {
    [[ $commit == *-modified ]] ||
        awk -v step="$1" -v sources="$(sources_of "$1")" '$1 == step && $6 == sources && $2 !~ /-modified/ { last = $3 } END { print last }' "$results"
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
    echo "$1 $tested $outcome ${wall:?} ${cpu:?} $(sources_of "$1")" >>"$results"
}

# Usage: print_results STEP...
# A step without a result for these sources shows its last one, as outdated.
print_results() {
    local name sources=" "
    for name in "$@"; do
        [[ $commit == *-modified ]] || sources+="$name=$(sources_of "$name") "
    done
    awk -v steps="$*" -v commit="$commit" -v sources="$sources" '
        { is_valid = $2 !~ /-modified/ && index(sources, " " $1 "=" $6 " ") }
        is_valid || !($1 in current) { last[$1] = $0 }
        is_valid { current[$1] }
        END {
            format = "%-14s %-22s %-16s %8s %8s\n"
            printf format, "step", "commit", "result", "wall", "CPU"
            count = split(steps, names, " ")
            for (i = 1; i <= count; i++) {
                if (split(last[names[i]], row, " ") == 0) {
                    printf "%-14s %-22s %s\n", names[i], "", "not run"
                    continue
                }
                printf format, row[1], row[2], row[3] (row[1] in current ? "" : ", outdated"), minutes(row[4]), minutes(row[5])
                wall += row[4]; cpu += row[5]; passed += (row[1] in current) && row[3] == "passed"
            }
            printf format, "in all", "", "", minutes(wall), minutes(cpu)
            printf "%d of %d steps have passed with the sources of %s.\n", passed, count, commit
        }
        function minutes(seconds) { return sprintf("%.1f min", seconds / 60) }' "$results"
    echo "The output of each step is in $results_dir/COMMIT."
}
