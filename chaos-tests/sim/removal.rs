//! Scenarios in which a member leads after its removal was interrupted. Its next change of the membership completes the removal.

use std::sync::Arc;
use std::time::Duration;

use store::MemberId;
use tokio::time::{sleep, timeout};

use super::cluster::{Crash, SimCluster};
use super::disk::DiskConditions;
use super::expect::{disk, expect, start};
use super::net::addr_of;
use super::process::RunningMember;
use super::quiescence::conflicting_write;
use super::rng::SimRng;

/// Duration of a hanging fsync in milliseconds: longer than [`expect`] waits.
const HANG_MS: u64 = 15_000;

pub(super) async fn interrupted_removal(
    cluster: &Arc<SimCluster>,
    leader: &RunningMember,
    removed: MemberId,
    duration: Duration,
) -> Result<(), String> {
    let contacted = interrupt_removal(cluster, leader, removed, duration).await?;
    let id = start_new_member(cluster).await?;
    let added = async {
        while contacted.store.add_member(id, addr_of(id)).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(duration, added).await.map_err(|_| "the new member does not become a voter".to_owned())?;
    // Its last vote can still be the one with which it led.
    cluster.crash(removed, Crash::Kill);
    start(cluster, removed).await?;
    sleep(duration).await;
    Ok(())
}

pub(super) async fn leader_without_vote(
    cluster: &Arc<SimCluster>,
    leader: &RunningMember,
    removed: MemberId,
    rng: &mut SimRng,
    duration: Duration,
) -> Result<(), String> {
    interrupt_removal(cluster, leader, removed, duration).await?;
    let leader = cluster.running(removed).ok_or("the new leader is not running")?;
    let voters: Vec<_> = cluster.ids().into_iter().filter(|id| *id != removed).collect();
    let id = start_new_member(cluster).await?;
    if !conflicting_write(&leader).await {
        return Err("the new leader commits nothing".to_owned());
    }
    if rng.per_mille(500) {
        // Health checks still succeed, so only the missing vote ends this leadership.
        set_disks(cluster, &voters, DiskConditions { sync_ms: (HANG_MS, HANG_MS), ..DiskConditions::GOOD });
    } else {
        // The voters receive the removal, but the leader does not learn that.
        voters.iter().for_each(|voter| cluster.net.cut(*voter, removed));
    }
    drop(timeout(Duration::from_millis(500), leader.store.add_member(id, addr_of(id))).await);
    if is_voter(&leader) {
        return Err("the leader has not removed itself".to_owned());
    }
    expect("the leader without a vote does not step down", || !leader.store.leadership().borrow().is_self)
        .await?;
    set_disks(cluster, &voters, DiskConditions::GOOD);
    cluster.net.heal();
    sleep(duration).await;
    expect("no voter leads", || cluster.leader().as_ref().is_some_and(is_voter)).await
}

/// Kills the leader while it removes a member, and makes that member the leader. Returns the old leader, restarted.
async fn interrupt_removal(
    cluster: &Arc<SimCluster>,
    leader: &RunningMember,
    removed: MemberId,
    duration: Duration,
) -> Result<RunningMember, String> {
    // The joint configuration reaches all members, but is not committed before the leader is killed.
    // Only half of the remaining members are slow, because a removal begins when a majority has answered a heartbeat.
    let followers = cluster.ids().into_iter().filter(|id| ![leader.process.member, removed].contains(id));
    let slow: Vec<_> =
        std::iter::once(leader.process.member).chain(followers).take(cluster.ids().len() / 2).collect();
    set_disks(cluster, &slow, DiskConditions { sync_ms: (1_000, 1_000), ..DiskConditions::GOOD });
    drop(timeout(Duration::from_millis(900), leader.store.remove_member(removed)).await);
    cluster.crash(leader.process.member, Crash::Kill);
    set_disks(cluster, &cluster.ids(), DiskConditions::GOOD);
    let contacted = start(cluster, leader.process.member).await?;
    let transferred = async {
        while contacted.store.transfer_leadership_to(Some(removed)).await.is_err() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(duration, transferred).await.map_err(|_| format!("member {removed} does not become leader"))?;
    Ok(contacted)
}

async fn start_new_member(cluster: &Arc<SimCluster>) -> Result<MemberId, String> {
    let id = cluster.ids().len() as MemberId + 1;
    cluster.add(id);
    start(cluster, id).await?;
    Ok(id)
}

fn set_disks(cluster: &SimCluster, members: &[MemberId], conditions: DiskConditions) {
    members.iter().for_each(|id| disk(cluster, *id).set_conditions(conditions));
}

fn is_voter(running: &RunningMember) -> bool {
    running.store.status().members.iter().any(|member| member.voter && member.id == running.process.member)
}
