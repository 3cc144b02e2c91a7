//! Runs all store benchmarks at toy size and without etcd.

use std::process::Command;

fn run(benchmark: &str, expected: &[&str]) {
    let dir = tempfile::tempdir().expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_trireme-benches"))
        .args([benchmark, "--toy", "--alone", "--pairs", "1", "--dir"])
        .arg(dir.path())
        .output()
        .expect("the benchmark runs");
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    for line in expected {
        assert!(shown.contains(line), "{benchmark} does not print {line:?}:\n{shown}");
    }
}

#[test]
#[ignore = "ci: runs a benchmark"]
fn all_store_benchmarks_run() {
    run(
        "all",
        &[
            "puts, 256 clients",
            "puts, one client",
            "linearizable reads",
            "watchers of all objects",
            "first acknowledged write",
            "planned leadership transfer",
        ],
    );
}
