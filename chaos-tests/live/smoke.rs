//! Short live run with kills and partitions. Checks the invariants and the recovery, not durations: the machine may be
//! slow. Needs root.

use std::sync::{Mutex, PoisonError};

use chaos_tests::live::plan::Fault;
use chaos_tests::live::run::{self, Options};
use test_support::{debian, program, releases};

/// Held while a cluster runs: the tests would compete for the machine.
static CLUSTER: Mutex<()> = Mutex::new(());

/// Duration of fault injection in seconds.
const SECONDS: u64 = 10;

/// Servers of the previous release are replaced one after the other, and put back, without a lost write or event. History and
/// delete protection survive that.
#[test]
#[ignore = "ci: builds the previous release from the git history"]
fn servers_are_upgraded_one_after_the_other() {
    let _cluster = CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    debian::installed("ip", "iproute2");
    let options = Options {
        seconds: 0,
        faults: Vec::new(),
        seed: 1,
        program: program(),
        upgrade_from: Some(releases::previous()),
        disks: false,
        history: None,
    };
    let result = run::run(&options).expect("the run completes");
    assert!(result.violations.is_empty(), "{:#?}", result.violations);
    assert_eq!(result.summary.gaps.len(), 9, "{}", result.summary);
}

#[test]
#[ignore = "ci: runs a cluster under faults"]
fn kills_and_partitions_violate_no_invariant() {
    let _cluster = CLUSTER.lock().unwrap_or_else(PoisonError::into_inner);
    // Partitions need `ip`.
    debian::installed("ip", "iproute2");
    let options = Options {
        seconds: SECONDS,
        faults: vec![Fault::Kill, Fault::Partition],
        seed: 1,
        program: program(),
        upgrade_from: None,
        disks: false,
        history: None,
    };
    let result = run::run(&options).expect("the run completes");
    assert!(result.violations.is_empty(), "{:#?}", result.violations);
    let applied = result.summary.outcomes.get("applied").copied().unwrap_or(0);
    assert!(applied > 0, "no write was applied: {}", result.summary);
    for fault in ["Kill", "Partition"] {
        let injected = result.summary.gaps.iter().any(|(name, _)| name.starts_with(fault));
        assert!(injected, "no {fault} was injected: {}", result.summary);
    }
}
