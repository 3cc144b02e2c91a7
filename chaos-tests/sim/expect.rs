//! Steps that scenarios share. An error is the expectation that was not met.

use std::sync::Arc;
use std::time::Duration;

use store::MemberId;
use tokio::time::{sleep, timeout};

use super::cluster::SimCluster;
use super::disk::SimDisk;
use super::process::RunningMember;

pub(super) fn disk(cluster: &SimCluster, member: MemberId) -> Arc<SimDisk> {
    cluster.disk(member).expect("every member has a disk")
}

pub(super) async fn start(cluster: &Arc<SimCluster>, member: MemberId) -> Result<RunningMember, String> {
    cluster.start(member).await.map_err(|error| format!("member {member} does not start: {error}"))?;
    cluster.running(member).ok_or_else(|| format!("member {member} is not running"))
}

/// Waits for a condition; returns `problem` after 10 s.
pub(super) async fn expect(problem: &str, condition: impl Fn() -> bool) -> Result<(), String> {
    let met = async {
        while !condition() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(Duration::from_secs(10), met).await.map_err(|_| problem.to_owned())
}
