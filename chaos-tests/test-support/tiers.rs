//! The table `.ci/tiers` of the tests that only a release runs, and the groups of the end-to-end tests.

/// The step in the table of functions that are no tests.
pub const NO_STEP: &str = "none";
/// Variable that limits the end-to-end tests to one group.
pub const GROUP: &str = "TRIREME_TEST_GROUP";

/// Returns the step of `.ci/release` and the filter of each row.
pub fn rows() -> impl Iterator<Item = (&'static str, &'static str)> + Clone {
    static TABLE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        std::fs::read_to_string(crate::root().join(".ci/tiers")).expect("the table of tiers")
    });
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split_once(' ').expect("two columns")).map(|(step, filter)| (step, filter.trim()))
}

/// Returns the command that runs an ignored test; `None` if the function is no test.
pub fn command_of_ignored(name: &str) -> Option<&'static str> {
    match rows().find(|(_, filter)| name.contains(filter)) {
        None => Some(".ci/run"),
        Some((NO_STEP, _)) => None,
        Some(_) => Some(".ci/release"),
    }
}

/// Returns the group of an end-to-end test. Only the tests of one group may share a cluster.
pub fn group_of(name: &str) -> &str {
    name.rsplit_once("::").map_or(name, |(group, _)| group)
}
