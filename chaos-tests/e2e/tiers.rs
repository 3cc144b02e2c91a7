//! Marks the tests of higher tiers as ignored. `.ci/run` runs all ignored tests that `.ci/tiers` does not name.

use libtest_mimic::{Arguments, Trial};
use test_support::tiers;

/// Beginnings of the names of the tests that `cargo test` leaves to `.ci/run`.
const CI: &[&str] = &[
    // These install packages.
    "cluster::admission",
    "cluster::python_client",
    "cluster::self_signed_webhook",
    "observability::",
    "rehearse::commands_",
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
    "kind_file::",
    "kubeconfigs::",
    "laptop::",
    "names::",
    "passive::",
    "rehearse::a_saved_copy_has_",
    "rehearse::every_change_",
    "rehearse::free_text_",
    "rehearse::seeded_",
    "rehearse::stuck_",
    "rehearse::webhooks_",
    "sandbox::",
    "saved::",
    "settings::",
    "sites::",
    "undo::",
    "virtual_ip::",
    "verdict::",
    "volume_data::",
];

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
        // With `--include-ignored`, a copy of this program runs without the checkout, which has the table.
        let is_of_release =
            !arguments.include_ignored && tiers::rows().any(|(_, filter)| test.name().contains(filter));
        test.with_ignored_flag(is_of_release || (is_of_ci && !names_group))
    };
    let group = std::env::var(tiers::GROUP).ok();
    let is_selected =
        |test: &Trial| group.as_deref().is_none_or(|group| group == tiers::group_of(test.name()));
    tests.into_iter().filter(is_selected).map(mark).collect()
}
