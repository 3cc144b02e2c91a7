//! Tests of the simulations: runs are deterministic, none violates an invariant, every sabotage is detected.

use std::process::Command;

/// Default number of seeds.
const SEEDS: u64 = 2000;

/// Returns the output of the simulator. Panics if it finds a violation.
fn simulate(arguments: &[&str]) -> String {
    test_support::run(Command::new(env!("CARGO_BIN_EXE_chaos-controllers")).args(arguments))
}

/// Returns the number in the line `NAME: NUMBER`.
fn count(output: &str, name: &str) -> u64 {
    let number = output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")?.parse().ok());
    number.unwrap_or_else(|| panic!("no {name} in {output}"))
}

#[test]
fn runs_are_deterministic() {
    let timelines = |seed: &str, jobs: &str| {
        let output = simulate(&["nodes", "--timeline", "--seeds", "10", "--seed", seed, "--jobs", jobs]);
        output.rsplit_once("10 seeds").expect("a summary").0.to_owned()
    };
    let first = timelines("1", "1");
    assert_eq!(first, timelines("1", "3"));
    assert_ne!(first, timelines("2", "3"), "different seeds give different runs");
}

#[test]
fn every_controller_has_a_scenario_that_passes_without_faults() {
    assert!(count(&simulate(&["faults", "--fault", "none"]), "none") > 30);
}

#[test]
#[ignore = "ci: takes minutes"]
fn long_simulation_of_nodes_violates_no_invariant() {
    // `CHAOS_SEEDS` limits the time of this simulator, and the coarse sweep takes a quarter of that.
    let seeds =
        std::env::var("CHAOS_SEEDS").map_or(SEEDS, |all| all.parse::<u64>().expect("a number") * 3 / 4);
    let output = simulate(&["nodes", "--seeds", &seeds.to_string()]);
    for event in ["fenced pods", "evicted pods", "released pods", "extra replicas"] {
        assert!(count(&output, event) > seeds / 10, "too few {event}: {output}");
    }
}

#[test]
#[ignore = "ci: takes minutes"]
fn long_simulation_of_some_distances_violates_no_invariant() {
    assert!(count(&simulate(&["sweep", "--step", "26"]), "released pods") > 10);
}

#[test]
#[ignore = "release: takes minutes"]
fn long_simulation_of_every_distance_violates_no_invariant() {
    assert!(count(&simulate(&["sweep"]), "released pods") > 250);
}

#[test]
#[ignore = "ci: takes minutes"]
fn long_simulation_of_controllers_survives_every_fault() {
    let output = simulate(&["faults"]);
    for kind in ["crash", "gap", "delay", "stale-restart"] {
        assert!(count(&output, kind) > 50, "too few faults of the kind {kind}: {output}");
    }
}

#[test]
#[ignore = "ci: takes minutes"]
fn long_simulation_detects_every_sabotage() {
    simulate(&["nodes", "--sabotage", "all", "--seeds", "100"]);
    simulate(&["faults", "--sabotage", "all"]);
}
