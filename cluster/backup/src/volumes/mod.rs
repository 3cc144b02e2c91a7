//! The servers' side of the backups of local volumes. [`rules::volume_backups`] describes the records and the relay.
//!
//! ```text
//! TARGET/volumes-CLUSTER/repositories/VOLUME/               a repository of restic
//! TARGET/volumes-CLUSTER/repositories/VOLUME/password.age   for --backup-public-key; without one, `password` in plain text
//! TARGET/volumes-CLUSTER/catalog/VOLUME/SNAPSHOT            claim, time and size of a complete backup, as JSON
//! ```
//!
//! # Invariants
//! - A backup exists when the catalog has it. Only servers write the catalog, one entry for each run that they have started.
//!   Records are copies of it, so a restored cluster also finds the backups that are newer than itself.
//! - Retention counts entries in the order of their sequence numbers. No date decides a deletion.
//! - A node adds files only during its run, under the hash of their content. It cannot change or delete one.
//! - A run is rolled back unless its snapshot is complete and its indexes leave earlier data alone.
//! - A run deletes only the snapshots and indexes that runs have marked, and only in the repository with which it began.
//! - A directory that had backups is not created again, and its absence removes no backup from a record.
//! - The activity in a record locks its repository. Data is deleted only under that lock, and not during a restore.
//! - The server's process parses no file of a node.
//!
//! # Files, in layers: each imports only those above it
//! - `error.rs`; `records.rs`: records and locks; `keys.rs`: passwords; `repository.rs`: files in the target
//! - `operations.rs`: creates, verifies and prunes repositories; `worker.rs`: the process for that
//! - `site.rs`: options and shared state; `catalog.rs`: copies it to records; `marks.rs`: files that may be deleted
//! - `baseline.rs`: rolls failed runs back; `retention.rs`: deletes backups; `job.rs`: polls an agent; `attempt.rs`: one backup
//! - `access.rs`: permissions of nodes; `relay.rs`: their requests
//! - `metrics.rs`; `scheduler.rs`: starts backups; `scan.rs`: finds backups, and ages those of deleted volumes
//! - `request.rs`: the client of `trireme admin snapshot save`

mod access;
mod attempt;
mod baseline;
mod catalog;
mod error;
mod job;
mod keys;
mod marks;
mod metrics;
mod operations;
mod records;
mod relay;
mod repository;
mod request;
mod retention;
mod scan;
mod scheduler;
mod site;
#[cfg(test)]
mod tests;
mod worker;

pub use relay::Relay;
pub use request::back_up_all;
pub use site::{Caches, VolumeOptions};
pub use worker::{WORKER_COMMAND, run_worker};

use std::sync::Arc;

use client::kube::{self, ResourceExt};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::runner::{Options, cluster_namespace};

/// Runs on every active server, and opens its relay. Only the leader of the store makes backups. `client` needs the permissions
/// of an administrator.
pub fn run(
    client: kube::Client,
    store: store::Store,
    options: Options,
    volume_options: VolumeOptions,
    relay: Relay,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let work = async move {
        let cluster = cluster_namespace(&client).await.uid().unwrap_or_default();
        let mut leadership = store.leadership();
        let (sender, leads) = watch::channel(leadership.borrow_and_update().is_self);
        let follow = async {
            while leadership.changed().await.is_ok() {
                let is_self = leadership.borrow_and_update().is_self;
                sender.send_if_modified(|leads| std::mem::replace(leads, is_self) != is_self);
            }
        };
        let state_bytes = Box::new(move || store.status().bytes);
        let site = Arc::new(site::Site::new(client, &cluster, options, volume_options, state_bytes));
        site.synced().await;
        relay.open(&site);
        tokio::join!(
            follow,
            site.keys.store_at_rotation(),
            scan::run(&site, leads.clone()),
            scheduler::run(&site, leads)
        );
    };
    Box::pin(async move {
        stop.run_until_cancelled_owned(work).await;
    })
}
