//! `trireme history` and `trireme undo`: undo does exactly what it showed, or nothing.
//!
//! - `manual.rs`: the examples of the manual, on the cluster that most tests share
//! - `changes.rs`, `restores.rs`, `reused_names.rs`: single cases. They share a cluster, and each has its own namespaces
//! - `odd_names.rs`: controllers, nodes and commands with the oddest names that the API allows
//! - `seeded.rs`: a random mix of mistakes and faults
//! - `earlier_release.rs`: data that release 0.3 has written
//! - `lab.rs`: the cluster and its users; `state.rs`: comparisons; `manifests.rs`: the applications

mod changes;
mod earlier_release;
pub mod lab;
mod manifests;
pub mod manual;
mod odd_names;
mod restores;
mod reused_names;
mod seeded;
mod state;

use libtest_mimic::Trial;

use crate::steps::{self, Group};
use lab::Lab;

pub fn tests() -> Vec<Trial> {
    let group = Group::new("undo", || Lab::start(&["--servers=1", "--nodes=2"]));
    vec![
        group.step("the_next_tenant_gets_no_volume", reused_names::next_tenant),
        group.step("a_copy_leaves_the_next_tenant_alone", reused_names::copy),
        group.step("kept_volumes_are_swapped_in_and_out", reused_names::swap),
        group.step("a_replaced_object_needs_a_choice", reused_names::replaced_object),
        group.step("a_workload_waits_for_its_deleted_claims", reused_names::separate_claims),
        group.step("guards_come_before_workloads", restores::guards),
        group.step("pods_get_new_ephemeral_volumes", restores::ephemeral_volumes),
        group.step("erased_data_stays_erased", restores::erased_data),
        group.step("an_empty_successor_is_not_the_default", restores::empty_successor),
        group.step("the_exit_status_tells_the_result", restores::exit_status),
        group.step("a_rejected_object_blocks_the_restore", restores::rejected_object),
        group.step("odd_names_stay_text", odd_names::run),
        group.step("fields_return_to_their_managers", changes::field_managers),
        group.step("a_stale_plan_is_a_conflict", changes::stale_plan),
        group.step("an_unrecorded_change_is_refused", changes::gap),
        steps::test("undo::data_of_an_earlier_release_is_restored", earlier_release::run),
        steps::test("undo::seeded_mistakes_and_faults", seeded::run),
    ]
}
