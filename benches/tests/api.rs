//! Runs the API benchmarks for a second each.

use std::process::Command;

const BENCHES: &str = env!("CARGO_BIN_EXE_trireme-benches");

#[test]
#[ignore = "ci: runs a benchmark"]
fn updates_and_operators_run_over_http2_with_protobuf() {
    let mut command = Command::new(BENCHES);
    command.args(["api", "--http2", "--protobuf", "--seconds=1", "--clients=4"]);
    command.args(["--servers=1", "update", "operator"]);
    command.arg("--program").arg(test_support::program());
    let output = command.env_remove("KUBECONFIG").output().expect("the benchmark runs");
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    for line in ["read-modify-write over 1000 keys, 4 clients", "custom resources of an operator, 8 clients"]
    {
        assert!(shown.contains(line), "no {line:?}:\n{shown}");
    }
}

#[test]
#[ignore = "ci: runs a benchmark"]
fn the_requests_of_charts_succeed() {
    let mut command = Command::new(BENCHES);
    command.args(["api", "--seconds=1", "--servers=1", "--listed-pods=100", "charts"]);
    command.arg("--program").arg(test_support::program());
    let output = command.env_remove("KUBECONFIG").output().expect("the benchmark runs");
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(shown.matches("CPU of the servers each").count(), 15, "{shown}");
}
