//! `.ci/release` continues where it has stopped.

use std::path::Path;
use std::process::Command;

use test_support::{root, run};

/// Three steps that print their names. While files ask for it, the first edits the checkout, the second fails, and the third ends the script.
/// As on a busy machine, `tee` starts only when its step has ended.
const SCRIPT: &str = r#"set -euo pipefail
. "$0/.ci/steps.sh"
. "$0/.ci/results.sh"
tee() { command tee "$@" <<<"$(cat)"; }
step_one() { echo one >>../ran; echo output; [ ! -e ../edit ] || touch file; }
step_two() { echo two >>../ran; [ ! -e ../fail ]; true; }
step_the_last() { echo last >>../ran; [ ! -e ../stop ] || kill -9 $$; }
[ ! -e ../steps ] || . ../steps
for name in $(remaining_steps one two the-last); do run_and_record "$name"; done
print_results one two the-last"#;

fn shell(dir: &Path, script: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-c", script]).arg(root()).current_dir(dir.join("repository"));
    command.env("XDG_STATE_HOME", dir).env("TMPDIR", dir).env_remove("TRIREME_DIST");
    command
}

#[test]
fn only_steps_that_have_passed_with_the_same_sources_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("repository/.ci")).unwrap();
    let sources = "# comment\n[.]md$|^docs/|^[.]ci/release  none\n^tests/two  two\n^tests/  !two|th.*\n";
    std::fs::write(dir.path().join("repository/.ci/release-sources"), sources).unwrap();
    let commit = "git add . && git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false commit -q --allow-empty -m test";
    for (change, ran, table) in [
        (&*format!("git init -q && {commit} && touch ../fail ../stop"), "one two last", ""),
        ("rm ../stop", "last two", "2 of 3 steps have passed"),
        ("rm ../fail", "two", "3 of 3 steps have passed"),
        ("true", "", "3 of 3 steps have passed"),
        (&format!("mkdir docs && touch README.md docs/a.png && {commit}"), "", "3 of 3 steps have passed"),
        (
            &format!("echo 'step_two() {{ echo two >>../ran; }}' >../steps && {commit}"),
            "two",
            "3 of 3 steps have passed",
        ),
        (&format!("mkdir tests && touch tests/two && {commit}"), "two", "3 of 3 steps have passed"),
        (&format!("touch tests/other && {commit}"), "one", "3 of 3 steps have passed"),
        // Another machine has only the repository.
        (&format!("{commit} && rm -r ../trireme-release"), "", "3 of 3 steps have passed"),
        (&format!("touch a.rs && {commit}"), "one two last", "3 of 3 steps have passed"),
        (&format!("touch b.rs && {commit} && touch ../edit"), "one two last", "0 of 3 steps have passed"),
        ("true", "one two last", "0 of 3 steps have passed"),
        ("true", "one two last", "0 of 3 steps have passed"),
    ] {
        run(&mut shell(dir.path(), &format!(": >../ran && {change}")));
        let output = shell(dir.path(), SCRIPT).output().unwrap();
        let steps = std::fs::read_to_string(dir.path().join("ran")).unwrap();
        assert_eq!(steps.trim().replace('\n', " "), ran, "{change}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(table), "{change}: {output:?}");
        run(&mut shell(dir.path(), "! grep -qx one ../ran || grep -qx output ../trireme-release/one.log"));
    }
}

#[test]
fn the_status_of_the_real_script_counts_the_result_of_a_run() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("repository")).unwrap();
    // Without its controller, the step fails at once.
    let script = r#"set -e
cp -r "$0/.ci" "$0/README.md" . && : >.ci/release-results && echo 'require_root() { :; }' >>.ci/steps.sh
git init -q && git add . && git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false commit -qm test
SYSTEM_UPGRADE_CONTROLLER= .ci/release upgrade-plan >/dev/null || .ci/release --status"#;
    let table = run(&mut shell(dir.path(), script));
    assert!(table.contains("FAILED") && !table.contains("outdated"), "{table}");
}
