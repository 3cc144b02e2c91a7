//! Scenario of single faults in a quiescent cluster: each must be handled in time, and none may cause a needless election.

use std::sync::Arc;
use std::time::Duration;

use store::{Consistency, MemberId, Op, Put, Txn};
use tokio::time::{Instant, sleep};

use super::cluster::{Crash, SimCluster};
use super::disk::DiskConditions;
use super::process::RunningMember;
use super::rng::SimRng;

/// Longest wait of a request for a new leader: that of a busy cluster.
const REQUEST_TIME: Duration = Duration::from_millis(500);
/// Longest time until a failure is detected without any request.
const DETECTION_TIME: Duration = Duration::from_millis(1_150);
/// Longest time until a healed cluster is quiescent.
const QUIESCENCE_TIME: Duration = Duration::from_secs(20);
/// Time after which the followers' thresholds of missed heartbeats are back at their minimum.
const RECOVERY_TIME: Duration = Duration::from_secs(200);

#[derive(Debug, Clone, Copy)]
enum Fault {
    None,
    IsolatedLeaderAndRead,
    IsolatedLeaderAndWrite,
    IsolatedLeader,
    IsolatedFollower,
    FollowerCutFromLeader,
    RestartedFollower,
    HangingDisks,
    Transfer,
}

const FAULTS: [Fault; 9] = [
    Fault::None,
    Fault::IsolatedLeaderAndRead,
    Fault::IsolatedLeaderAndWrite,
    Fault::IsolatedLeader,
    Fault::IsolatedFollower,
    Fault::FollowerCutFromLeader,
    Fault::RestartedFollower,
    Fault::HangingDisks,
    Fault::Transfer,
];

/// Injects each fault once; returns the expectation that was not met.
pub(super) async fn run(cluster: &Arc<SimCluster>, rng: &mut SimRng) -> Result<(), String> {
    for fault in FAULTS {
        within(QUIESCENCE_TIME, "quiescence", || count_quiescent(cluster) == cluster.ids().len()).await?;
        sleep(Duration::from_millis(rng.between(0, 2_000))).await;
        let leader = cluster.leader().ok_or("no leader")?;
        let followers: Vec<MemberId> =
            cluster.ids().into_iter().filter(|id| *id != leader.process.member).collect();
        let follower = rng.choose(&followers).and_then(|id| cluster.running(id)).ok_or("no follower")?;
        cluster.world.fault(format!("{fault:?}"));
        inject(cluster, fault, &leader, &follower)
            .await
            .map_err(|problem| format!("{fault:?}: {problem}"))?;
        cluster.net.heal();
        sleep(RECOVERY_TIME).await;
    }
    Ok(())
}

async fn inject(
    cluster: &Arc<SimCluster>,
    fault: Fault,
    leader: &RunningMember,
    follower: &RunningMember,
) -> Result<(), String> {
    let leader_id = leader.process.member;
    let follower_id = follower.process.member;
    let term = leader.store.status().term;
    let all_wake = || within(DETECTION_TIME, "the wake-up", || count_quiescent(cluster) == 0);
    match fault {
        Fault::None => {
            for _ in 0..100 {
                finishes_within(Duration::from_millis(20), conflicting_write(follower)).await?;
                sleep(Duration::from_millis(700)).await;
                if count_quiescent(cluster) < cluster.ids().len() {
                    return Err("a member woke up".to_owned());
                }
            }
        }
        Fault::IsolatedLeaderAndRead => {
            cluster.isolate(leader_id);
            let read = async { follower.store.view(Consistency::Linearizable).await.is_ok() };
            return finishes_within(REQUEST_TIME, read).await;
        }
        Fault::IsolatedLeaderAndWrite => {
            cluster.isolate(leader_id);
            return finishes_within(REQUEST_TIME, conflicting_write(follower)).await;
        }
        Fault::IsolatedLeader => {
            cluster.isolate(leader_id);
            all_wake().await?;
            let has_new_leader = || follower.store.status().leader.is_some_and(|id| id != leader_id);
            within(REQUEST_TIME, "the election", has_new_leader).await?;
            return within(REQUEST_TIME * 2, "stepping down", || !leader.store.leadership().borrow().is_self)
                .await;
        }
        Fault::IsolatedFollower => {
            cluster.isolate(follower_id);
            all_wake().await?;
        }
        Fault::FollowerCutFromLeader => {
            cluster.net.cut(leader_id, follower_id);
            all_wake().await?;
        }
        Fault::RestartedFollower => {
            cluster.crash(follower_id, Crash::PowerFailure);
            cluster.start(follower_id).await.map_err(|error| error.to_string())?;
        }
        Fault::HangingDisks => return hanging_disks(cluster, follower).await,
        Fault::Transfer => {
            let transfer = async { leader.store.transfer_leadership_to(Some(follower_id)).await.is_ok() };
            return finishes_within(Duration::from_millis(50), transfer).await;
        }
    }
    sleep(Duration::from_secs(5)).await;
    cluster.net.heal();
    sleep(Duration::from_secs(5)).await;
    if leader.store.status().term == term { Ok(()) } else { Err("there was an election".to_owned()) }
}

/// A cluster that cannot write has few log entries, too, but must stay awake.
async fn hanging_disks(cluster: &SimCluster, member: &RunningMember) -> Result<(), String> {
    let set_disks = |conditions| {
        cluster
            .ids()
            .into_iter()
            .filter_map(|id| cluster.disk(id))
            .for_each(|disk| disk.set_conditions(conditions));
    };
    set_disks(DiskConditions { sync_ms: (15_000, 15_000), ..DiskConditions::GOOD });
    conflicting_write(member).await;
    let quiesced = within(Duration::from_secs(10), "", || count_quiescent(cluster) > 0).await;
    set_disks(DiskConditions::GOOD);
    if quiesced.is_ok() { Err("a member is quiescent".to_owned()) } else { Ok(()) }
}

/// Sends a write through the log that changes nothing, so that the history need not record it. Returns whether it was decided.
pub(super) async fn conflicting_write(member: &RunningMember) -> bool {
    let preconditions = vec![store::Precondition::AtRevision { key: "/absent".to_owned(), revision: 1 }];
    let ops = vec![Op::Put(Put { key: "/absent".to_owned(), ..Put::default() })];
    let result = member.store.propose(Txn { preconditions, ops }).await;
    matches!(result, Err(store::WriteError::Rejected(store::Rejection::Conflict { .. })))
}

fn count_quiescent(cluster: &SimCluster) -> usize {
    cluster.all_running().iter().filter(|running| *running.store.quiescent().borrow()).count()
}

async fn finishes_within(limit: Duration, request: impl Future<Output = bool>) -> Result<(), String> {
    let started = Instant::now();
    match request.await {
        true if started.elapsed() <= limit => Ok(()),
        succeeded => Err(format!("the request took {:?}; succeeded: {succeeded}", started.elapsed())),
    }
}

async fn within(limit: Duration, event: &str, has_happened: impl Fn() -> bool) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    while !has_happened() {
        if Instant::now() >= deadline {
            return Err(format!("{event} takes more than {limit:?}"));
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
