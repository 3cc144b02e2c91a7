//! Restores deleted objects: observe, plan, check, execute.
//!
//! - `observe.rs` reads the `snapshot.rs` of the cluster
//! - `plan/` decides without I/O, and returns a list of `step.rs`. It uses `prepare.rs` for the contents of objects,
//!   `beside.rs` for other names, `compare.rs` for existing objects, `volume.rs` and `from_backup.rs` for data, and `order.rs`
//! - `check.rs` makes the dry runs
//! - `execute.rs` runs the stages. It uses `write.rs` for objects, `bind.rs` for data, and `swap.rs` for claims in the way

mod beside;
mod bind;
mod check;
mod compare;
pub(crate) mod execute;
mod from_backup;
mod observe;
mod order;
pub(crate) mod plan;
mod prepare;
mod snapshot;
mod step;
mod swap;
#[cfg(test)]
mod tests;
mod volume;
mod write;

pub(crate) use execute::execute;
pub(crate) use observe::kept_data;
pub(crate) use step::Step;

use api::Status;

use crate::cluster::Cluster;
use crate::deleted::Deleted;
use crate::outcome::Outcome;
use crate::request::{Need, Request};

/// Returns the checked steps in their order, and describes the plan in `outcome`.
pub(crate) async fn plan(
    cluster: &Cluster,
    deleted: &Deleted,
    request: &Request,
    outcome: &mut Outcome,
) -> Result<Vec<Step>, Status> {
    let destination = beside::Destination::new(&deleted.root().name, request.new_name.as_deref())?;
    let snapshot = observe::observe(cluster, deleted, &destination, request).await?;
    let steps = plan::plan(deleted, &destination, &snapshot, request, outcome)?;
    let steps = check::check(cluster, steps, outcome).await?;
    if request.partial {
        outcome.needs.retain(|need| !matches!(need, Need::Partial | Need::SwapVolumes));
    }
    outcome.restored = steps.iter().map(Step::restored).collect();
    Ok(steps)
}
