//! Tests of the simulator: runs are deterministic, no seed violates an invariant, every sabotage is detected.

use std::path::Path;

use chaos_tests::sim::batch::Batch;
use chaos_tests::sim::observe::OTHER_OBJECTS;
use chaos_tests::sim::scenario::Scenario;
use clap::ValueEnum;

/// Default number of seeds; `CHAOS_SEEDS` overrides it.
const SEEDS: u64 = 2_000;

/// Number of seeds within which each sabotage must be detected.
const SABOTAGE_SEEDS: u64 = 300;

fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_chaos-tests"))
}

fn seeds() -> u64 {
    std::env::var("CHAOS_SEEDS").map_or(SEEDS, |text| text.parse().expect("a number"))
}

fn batch(first_seed: u64, seeds: u64) -> Batch {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    Batch {
        first_seed,
        seeds,
        scenario: Scenario::Random,
        seconds: None,
        sabotage: None,
        jobs,
        stop_early: false,
        verbose: false,
    }
}

#[test]
fn runs_are_deterministic() {
    let runs = [(); 2].map(|()| batch(1, 10).run_with(program()).expect("runs"));
    assert_eq!((runs[0].hash, runs[0].steps), (runs[1].hash, runs[1].steps));
    let other = batch(2, 10).run_with(program()).expect("runs");
    assert_ne!(runs[0].hash, other.hash, "different seeds give different runs");
}

#[test]
#[ignore = "ci: takes minutes"]
fn long_simulation_of_seeds_violates_no_invariant() {
    let seeds = seeds();
    let summary = batch(1, seeds).run_with(program()).expect("runs");
    assert_eq!(summary.runs, seeds);
    assert!(summary.operations > seeds * 100, "too few client operations: {}", summary.operations);
    assert!(summary.failed.is_empty(), "{:#?}", summary.failed);
}

#[test]
#[ignore = "ci: simulates hours"]
fn long_simulation_of_scenarios_violates_no_invariant() {
    for scenario in
        Scenario::value_variants().iter().copied().filter(|scenario| *scenario != Scenario::Random)
    {
        // Each scenario gets a fifteenth of the simulated time of the random faults.
        let seconds = seeds() * Scenario::Random.seconds() / 15;
        let seeds = (seconds / scenario.seconds()).clamp(1, 20);
        let summary = Batch { scenario, ..batch(1, seeds) }.run_with(program()).expect("runs");
        assert!(summary.operations > seeds * 100, "{scenario:?}: too few client operations");
        assert!(summary.failed.is_empty(), "{scenario:?}: {:#?}", summary.failed);
    }
}

#[test]
fn a_leader_without_a_vote_steps_down() {
    let summary =
        Batch { scenario: Scenario::LeaderWithoutVote, ..batch(1, 6) }.run_with(program()).expect("runs");
    assert!(summary.failed.is_empty(), "{:#?}", summary.failed);
}

/// A member that applies other changes finds it out itself.
#[test]
fn members_compare_their_objects() {
    let sabotage = Some("entry-skipped".to_owned());
    let summary = Batch { sabotage, ..batch(1, 10) }.run_with(program()).expect("runs");
    let mut violations = summary.failed.values().flatten();
    assert!(violations.any(|violation| violation.text.contains(OTHER_OBJECTS)), "{:#?}", summary.failed);
}

#[test]
#[ignore = "ci: simulates hours"]
fn long_simulation_detects_every_sabotage_of_the_store() {
    let mut missed = Vec::new();
    for (name, fault) in store::SABOTAGES {
        let sabotage = Some((*name).to_owned());
        let batch = Batch {
            sabotage,
            scenario: Scenario::of_sabotage(*fault),
            stop_early: true,
            ..batch(1, SABOTAGE_SEEDS)
        };
        if batch.run_with(program()).expect("runs").failed.is_empty() {
            missed.push(*name);
        }
    }
    assert!(missed.is_empty(), "not detected: {missed:?}");
}
