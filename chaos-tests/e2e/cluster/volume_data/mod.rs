//! The data of local volumes survives backups, restores and moves, while an application writes to it.
//!
//! - `tour.rs`: each feature once, with a small writer; `objects.rs`: its steps with the kinds of `trireme.io`
//! - `losses.rs`, `moves.rs`: PostgreSQL on three servers, for `.ci/release volumes`. Each test has a cluster of its own
//! - `kept.rs`: the data that nodes keep, in the same tier
//! - `full_disk.rs`: kept data yields to a backup, for the same step
//! - `kept_space.rs`: jobs on nodes that lack space, for the same step
//! - `lab.rs`: the cluster and its checks; `application.rs`, `postgres.sh`: the writers and their images
//! - `backups.rs`: the backup target; `transfers.rs`: observes a transfer, and holds it in a phase

mod application;
pub mod backups;
mod full_disk;
mod kept;
mod kept_space;
mod lab;
mod losses;
mod moves;
mod objects;
mod tour;
mod transfers;

use libtest_mimic::Trial;

use crate::steps::test;
use moves::Victim;

pub fn tests() -> Vec<Trial> {
    vec![
        test("volume_data::backup_restore_and_drain", tour::run),
        test("volume_data::kept::after_restores_and_a_deletion", kept::restores_and_deletion),
        test("volume_data::kept::after_a_move", kept::moves),
        test("volume_data::kept::for_an_undo", kept::undo),
        test("volume_data::kept::erased_with_its_claim", kept::erasure),
        test("volume_data::kept_data_yields_to_a_backup", full_disk::run),
        test("volume_data::kept::yields_only_to_jobs_that_fit", kept_space::kept_data_yields),
        test("volume_data::postgres::lost_node", losses::node),
        test("volume_data::postgres::lost_namespace", losses::namespace),
        test("volume_data::postgres::lost_cluster", losses::cluster),
        test("volume_data::postgres::another_cluster", losses::another_cluster),
        test("volume_data::postgres::damaged_backup", losses::damaged_backup),
        test("volume_data::postgres::drains_with_a_killed_source", || moves::run(Victim::Source)),
        test("volume_data::postgres::drains_with_a_killed_target", || moves::run(Victim::Target)),
        test("volume_data::postgres::drains_with_a_killed_leader", || moves::run(Victim::Leader)),
    ]
}
