//! The controllers of the objects that users see. Each turns requests into records, and records into statuses.
//!
//! - `backups`: VolumeBackups; `transfers`: VolumeTransfers; `targets`: BackupTargets; `jobs`: deletes VolumeJobs
//! - `claims`: new claims with a backup as their data source; `directories`: identities on nodes and in the target
//! - `writes`: what they share

mod backups;
mod claims;
mod directories;
mod jobs;
mod targets;
mod transfers;
mod writes;

use std::sync::Arc;

use controllers::ControllerContext;

use crate::backups::Site;
#[cfg(test)]
pub use directories::identify;

/// Runs the controllers until the term ends.
pub async fn run(context: &ControllerContext, site: &Arc<Site>) {
    tokio::join!(
        backups::run(context, site),
        claims::run(context, site),
        directories::run(context, site),
        jobs::run(context, site),
        targets::run(context, site),
        transfers::run(context, site),
    );
}
