//! Runs all node benchmarks at toy size, on a new cluster with real pods. Pods must not leave anything behind.

use std::process::Command;

#[test]
#[ignore = "ci: runs a benchmark"]
fn all_node_benchmarks_run() {
    let benches = env!("CARGO_BIN_EXE_trireme-benches");
    let mut command = Command::new(benches);
    command.args(["node", "--toy", "--servers", "1"]);
    command.arg("--program").arg(test_support::program());
    let output = command.output().expect("the benchmark runs");
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    for row in [
        "create to Running reported, p50",
        "create to Running reported, p99",
        "delete to gone",
        "exec `true`",
        "pods at once",
        "agent, resident, idle",
        "agent, resident, with 100 pods",
        "shim, resident",
        "agent, CPU",
        "leftovers of 1,000 pods",
        "log throughput of one container",
        "changed endpoint in use",
        "trireme agent",
        "`refused`",
        "`^level=error`",
        "first /metrics/cadvisor",
        "with Services and policies",
        "NXDOMAIN",
    ] {
        assert!(
            shown.lines().any(|line| line.starts_with("| ") && line.contains(row)),
            "no {row:?}:\n{shown}"
        );
    }
    // The comparison with crun or runc is printed only if one of them is installed.
    assert!(shown.contains("a container of `true`, without a cluster"), "{shown}");
    let leftovers = shown.lines().find(|line| line.starts_with("| leftovers")).unwrap_or_default();
    assert!(leftovers.ends_with("| 0.00 |"), "pods left resources behind:\n{shown}");
}
