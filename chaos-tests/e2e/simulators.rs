//! A short run of each simulator.
//!
//! The tests build the simulators themselves. Only CI compiles the tests of their packages, with optimisations.

use std::process::Command;

use libtest_mimic::Trial;

use crate::steps;

/// Name of the test, package, arguments, and a part of the summary. A simulator fails if it finds a violation.
const RUNS: [(&str, &str, &str, &str); 3] = [
    ("simulators::store", "chaos-tests", "sim --seeds 10", "10 seeds"),
    ("simulators::nodes", "chaos-controllers", "nodes --seeds 20", "20 seeds"),
    ("simulators::controllers", "chaos-controllers", "faults node-ipam", "crash: "),
];

pub fn tests() -> [Trial; 3] {
    RUNS.map(|(name, package, arguments, summary)| {
        steps::test(name, move || {
            let output =
                test_support::run(Command::new(test_support::build(package)).args(arguments.split(' ')));
            assert!(output.contains(summary), "no {summary:?} in {output}");
        })
    })
}
