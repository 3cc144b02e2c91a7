//! Marks the tests of higher tiers as ignored. `.ci/run` runs all ignored tests that `.ci/tiers` does not name.

use libtest_mimic::{Arguments, Trial};

/// Beginnings of the names of the tests that `cargo test` leaves to `.ci/run`.
const CI: &[&str] = &[
    // These install packages.
    "cluster::admission",
    "cluster::python_client",
    "cluster::self_signed_webhook",
    "install::",
    "observability::",
    // These take ten seconds or more.
    "backups::",
    "cluster::autoscaler",
    "cluster::drains",
    "cluster::ingress_and_gateway",
    "cluster::invalid_arguments",
    "cluster::kubectl_commands",
    "cluster::remove_node",
    "cluster::rollouts_",
    "cluster::undo_deletions",
    "cluster::why",
    "encrypted::",
    "faults::",
    "foreground::",
    "names::",
    "passive::",
    "undo::",
    "volume_data::",
];

/// Returns the filters of `.ci/tiers`, whose tests `.ci/run` does not run either.
fn release_filters() -> impl Iterator<Item = &'static str> {
    let rows = include_str!("../../.ci/tiers").lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split_whitespace().nth(1))
}

/// A filter that begins with the name of a group, such as `faults::`, also runs the group's tests of CI.
pub fn assign(tests: Vec<Trial>, arguments: &Arguments) -> Vec<Trial> {
    for prefix in CI {
        assert!(tests.iter().any(|test| test.name().starts_with(prefix)), "no test begins with {prefix}");
    }
    let is_group =
        |filter: &String| filter.contains("::") && tests.iter().any(|test| test.name().starts_with(filter));
    let names_group = arguments.filter.as_ref().is_some_and(is_group) && !arguments.ignored;
    if !(names_group || arguments.ignored || arguments.include_ignored) {
        test_support::debian::forbid_installations();
    }
    let mark = |test: Trial| {
        let is_of_ci = CI.iter().any(|prefix| test.name().starts_with(prefix));
        let is_of_release = release_filters().any(|filter| test.name().contains(filter));
        test.with_ignored_flag(is_of_release || (is_of_ci && !names_group))
    };
    tests.into_iter().map(mark).collect()
}
