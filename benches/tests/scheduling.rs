//! Compares the scheduler with recorded decisions of kube-scheduler, and runs its benchmarks at toy size.

use std::process::Command;

const BENCHES: &str = env!("CARGO_BIN_EXE_trireme-benches");
const WORKLOADS: [&str; 9] = [
    "basic",
    "applications",
    "affinity",
    "anti-affinity",
    "spreading",
    "csi-limits",
    "daemon-set",
    "churn",
    "preemption",
];

fn run(command: &mut Command) -> String {
    let output = command.output().expect("the benchmark runs");
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    shown
}

fn has_all_workloads(shown: &str) {
    for workload in WORKLOADS {
        assert!(shown.contains(&format!("| {workload} | ")), "no {workload}:\n{shown}");
    }
}

#[test]
#[ignore = "ci: runs a benchmark"]
fn decisions_are_those_of_kube_scheduler() {
    let recording = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kube-scheduler-decisions.txt");
    let shown = run(Command::new(BENCHES).args(["scheduler", "compare", "--recording", recording]));
    assert!(shown.starts_with("1200 decisions") && shown.contains(" 0 differences"), "{shown}");
}

#[test]
#[ignore = "ci: runs a benchmark"]
fn all_workloads_are_decided() {
    has_all_workloads(&run(Command::new(BENCHES).args([
        "scheduler",
        "decisions",
        "--nodes=40",
        "--pods=40",
    ])));
}

#[test]
#[ignore = "ci: runs a benchmark"]
fn all_workloads_start_on_simulated_nodes() {
    let mut command = Command::new(BENCHES);
    command.args([
        "scheduler",
        "api",
        "--servers=1",
        "--nodes=10",
        "--placed-per-node=30",
        "--pods=8",
        "--clients=4",
        "--steady-seconds=1.5",
        "--reconnect",
    ]);
    command.arg("--program").arg(test_support::program());
    let shown = run(command.args(WORKLOADS));
    has_all_workloads(&shown);
    let (_, busy) = shown.split_once("with API calls").expect("a phase with changes of endpoints");
    assert!(busy.contains(" events/s") && !busy.contains("\n0 events/s"), "{shown}");
    assert!(shown.contains("10 agents have reopened all watches"), "{shown}");
}
