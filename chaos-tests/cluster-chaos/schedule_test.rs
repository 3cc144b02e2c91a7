//! The faults of `schedule.yaml` on a real cluster. Needs root.

use clap::Parser;
use cluster_chaos::Options;

#[test]
#[ignore = "ci: runs a cluster under faults"]
fn a_short_schedule_breaks_no_invariant() {
    let reports = format!("--report-dir={}/chaos", env!("CARGO_TARGET_TMPDIR"));
    let options = Options::parse_from([
        "cluster",
        concat!("--schedule=", env!("CARGO_MANIFEST_DIR"), "/schedule.yaml"),
        "--shrink=0",
        "--no-volume-backups",
        &reports,
    ]);
    assert!(cluster_chaos::run(&options).unwrap());
}
