//! Scenarios: faults that last longer than those of the nemesis, or that have an expected outcome of their own. Clients
//! and watchers run meanwhile, and all invariants apply.

use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use store::{Consistency, Limits, MemberId, Rejection, Sabotage, Version, WriteError};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Crash, NEW_RELEASE, OLD_RELEASE, SimCluster};
use super::disk::{DiskConditions, SimDisk};
use super::expect::{disk, expect, start};
use super::net::{NetworkConditions, addr_of};
use super::process::RunningMember;
use super::removal::{interrupted_removal, leader_without_vote};
use super::rng::SimRng;

/// Log that a member retains in the scenarios with slow members, in bytes: about a minute of writes.
const RETAINED_LOG_BYTES: u64 = 256 << 10;
/// Disk space that a leader may use beside a slow follower, in bytes. Clients write about 15 MB in an hour.
const MAX_DISK_BYTES: u64 = 2 << 20;

/// Faults of a simulated run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Scenario {
    /// Short faults of all kinds, in random order.
    #[default]
    Random,
    /// The same faults, while all snapshots are incremental and the history is short.
    IncrementalSnapshots,
    /// The same faults, while requests are so rare that the cluster becomes quiescent between them.
    FewRequests,
    /// Single faults in a quiescent cluster; failover must be as fast as in a busy one, and no election needless.
    Quiescence,
    /// A member with open watches is isolated for longer than the history is kept.
    LongPartition,
    /// A follower is slower than the writes; the leader's disk must not fill.
    SlowFollower,
    /// A snapshot takes longer to send than the next one takes to be due; a new member must catch up.
    LargeSnapshot,
    /// The leader's fsyncs take a minute; another member must lead.
    HangingDisk,
    /// All members are 350 ms apart; the leader must stay, and be replaced when it fails.
    LongDistance,
    /// Members change between two releases; the cluster version must wait for the last one.
    Releases,
    /// A follower's disk is reverted to an image of its current run; it must stop.
    RevertedDisk,
    /// A member whose removal was interrupted leads, and is asked to add another one; that one must become a voter.
    InterruptedRemoval,
    /// The leader cannot commit its own removal; it must step down, and a voter must take over.
    LeaderWithoutVote,
    /// Restore and recovery lose power at each of their disk operations; no object must be lost.
    Restore,
}

impl Scenario {
    /// Returns the scenario in which a sabotage shows.
    #[must_use]
    pub fn of_sabotage(sabotage: Sabotage) -> Scenario {
        match sabotage {
            Sabotage::LogKeptForSlowMembers => Scenario::SlowFollower,
            Sabotage::LogNotRetained => Scenario::LargeSnapshot,
            Sabotage::DeletedObjectKept => Scenario::IncrementalSnapshots,
            Sabotage::HangingLeaderStays => Scenario::HangingDisk,
            Sabotage::VersionRaisedEarly | Sabotage::UndecodableLogged => Scenario::Releases,
            Sabotage::LostLogAccepted => Scenario::RevertedDisk,
            Sabotage::NewDirectoryNotSynced | Sabotage::RecoveryNotCompleted => Scenario::Restore,
            _ => Scenario::Random,
        }
    }

    /// Returns the name on the command line.
    #[must_use]
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns the default duration of the faults in simulated seconds.
    #[must_use]
    pub fn seconds(self) -> u64 {
        match self {
            Scenario::SlowFollower => 7_200,
            Scenario::LongPartition => 420,
            Scenario::Quiescence => 1_800,
            Scenario::FewRequests => 180,
            Scenario::LargeSnapshot => 120,
            Scenario::Random
            | Scenario::IncrementalSnapshots
            | Scenario::HangingDisk
            | Scenario::LongDistance
            | Scenario::Releases => 60,
            Scenario::RevertedDisk
            | Scenario::InterruptedRemoval
            | Scenario::LeaderWithoutVote
            | Scenario::Restore => 20,
        }
    }

    /// Returns whether the nemesis injects the faults.
    pub(super) fn has_random_faults(self) -> bool {
        matches!(self, Scenario::Random | Scenario::IncrementalSnapshots | Scenario::FewRequests)
    }

    /// Returns the shortest and longest pause between two operations of a client, in milliseconds.
    pub(super) fn think_ms(self) -> (u64, u64) {
        match self {
            Scenario::FewRequests => (50, 6_000),
            Scenario::Quiescence => (10_000, 60_000),
            _ => (50, 400),
        }
    }

    /// Adapts the limits of the store to the few, small writes of simulated clients.
    pub(super) fn limits(self, limits: Limits) -> Limits {
        let retained_log_bytes = RETAINED_LOG_BYTES;
        match self {
            Scenario::SlowFollower => Limits { retained_log_bytes, append_entries: 1, ..limits },
            Scenario::LargeSnapshot => Limits { retained_log_bytes, snapshot_entries: 40, ..limits },
            Scenario::IncrementalSnapshots => {
                Limits { incremental_snapshot_bytes: 0, history_events: 150, ..limits }
            }
            _ => limits,
        }
    }

    /// Injects the faults of the scenario; returns the expectation that was not met.
    pub(super) async fn run(self, cluster: &Arc<SimCluster>, duration: Duration) -> Result<(), String> {
        let mut rng = cluster.world.rng("scenario");
        sleep(Duration::from_millis(rng.between(1_000, 5_000))).await;
        let leader = cluster.leader().ok_or("no leader before the first fault")?;
        let followers: Vec<MemberId> =
            cluster.ids().into_iter().filter(|id| *id != leader.process.member).collect();
        let follower = rng.choose(&followers).ok_or("no follower")?;
        match self {
            // The nemesis injects their faults, except that those of a restore follow the run.
            Scenario::Random | Scenario::IncrementalSnapshots | Scenario::FewRequests | Scenario::Restore => {
                sleep(duration).await
            }
            Scenario::Quiescence => super::quiescence::run(cluster, &mut rng).await?,
            Scenario::LongPartition => {
                cluster.isolate(if rng.per_mille(500) { leader.process.member } else { follower });
                sleep(duration).await;
            }
            Scenario::SlowFollower => slow_follower(cluster, follower, duration).await?,
            Scenario::LargeSnapshot => large_snapshot(cluster, &leader, duration).await?,
            Scenario::HangingDisk => hanging_disk(cluster, leader.process.member, duration).await?,
            Scenario::LongDistance => long_distance(cluster, duration).await?,
            Scenario::Releases => releases(cluster, &mut rng, duration).await?,
            Scenario::InterruptedRemoval => interrupted_removal(cluster, &leader, follower, duration).await?,
            Scenario::LeaderWithoutVote => {
                leader_without_vote(cluster, &leader, follower, &mut rng, duration).await?
            }
            Scenario::RevertedDisk => reverted_disk(cluster, follower, duration).await?,
        }
        Ok(())
    }
}

async fn slow_follower(cluster: &SimCluster, follower: MemberId, duration: Duration) -> Result<(), String> {
    // Each request is acknowledged before its timeout.
    disk(cluster, follower)
        .set_conditions(DiskConditions { sync_ms: (1_500, 2_000), ..DiskConditions::GOOD });
    for _ in 0..duration.as_secs() {
        sleep(Duration::from_secs(1)).await;
        let used = cluster.leader().map_or(0, |leader| disk(cluster, leader.process.member).used_bytes());
        if used > MAX_DISK_BYTES {
            return Err(format!("the leader uses {used} bytes of its disk beside a slow follower"));
        }
    }
    Ok(())
}

async fn large_snapshot(
    cluster: &Arc<SimCluster>,
    leader: &RunningMember,
    duration: Duration,
) -> Result<(), String> {
    // Until the start of the log is purged.
    sleep(duration).await;
    cluster.net.set_conditions(NetworkConditions { snapshot_ms: 25_000, ..NetworkConditions::GOOD });
    let id = cluster.ids().len() as MemberId + 1;
    cluster.add(id);
    let new = start(cluster, id).await?;
    let is_behind = || new.store.status().applied + 10 < leader.store.status().applied;
    let joined = async {
        while leader.store.add_member(id, addr_of(id)).await.is_err() || is_behind() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(duration, joined).await.map_err(|_| "the new member does not catch up".to_owned())
}

async fn hanging_disk(cluster: &SimCluster, leader: MemberId, duration: Duration) -> Result<(), String> {
    let ms = duration.as_millis() as u64;
    disk(cluster, leader).set_conditions(DiskConditions { sync_ms: (ms, ms), ..DiskConditions::GOOD });
    let leads =
        |other: &RunningMember| other.process.member != leader && other.store.leadership().borrow().is_self;
    expect("the member whose disk hangs still leads", || cluster.all_running().iter().any(leads)).await?;
    disk(cluster, leader).set_conditions(DiskConditions::GOOD);
    sleep(duration).await;
    Ok(())
}

async fn long_distance(cluster: &Arc<SimCluster>, duration: Duration) -> Result<(), String> {
    cluster.net.set_conditions(NetworkConditions { delay_ms: (170, 180), ..NetworkConditions::GOOD });
    for _ in 0..2 {
        sleep(Duration::from_secs(10)).await;
        let leader = cluster.leader().ok_or("no leader")?;
        let term = leader.store.status().term;
        let end = Instant::now() + duration / 2;
        while Instant::now() < end {
            for member in cluster.all_running() {
                let read = member.store.view(Consistency::Linearizable).await;
                read.and(member.store.check_contact()).map_err(|error| format!("a read failed: {error}"))?;
                if !super::quiescence::conflicting_write(&member).await {
                    return Err("a write failed".to_owned());
                }
            }
        }
        if leader.store.status().term != term {
            return Err("there was a needless election".to_owned());
        }
        cluster.crash(leader.process.member, Crash::PowerFailure);
        expect("the leader was not replaced", || cluster.leader().is_some()).await?;
        start(cluster, leader.process.member).await?;
    }
    Ok(())
}

async fn releases(cluster: &Arc<SimCluster>, rng: &mut SimRng, duration: Duration) -> Result<(), String> {
    let restart = async |member, release, crash| {
        cluster.set_release(member, release);
        cluster.crash(member, crash);
        start(cluster, member).await
    };
    let all_have = |release| {
        let version = Version::parse(release);
        cluster.all_running().iter().all(|running| Some(running.store.status().cluster_version) == version)
    };
    let end = Instant::now() + duration;
    let last = rng.choose(&cluster.ids());
    while Instant::now() < end {
        let member = rng.choose(&cluster.ids()).ok_or("no member")?;
        let release = if Some(member) != last && rng.per_mille(600) { NEW_RELEASE } else { OLD_RELEASE };
        let running =
            restart(member, release, if rng.per_mille(500) { Crash::Kill } else { Crash::PowerFailure })
                .await?;
        sleep(Duration::from_millis(rng.between(4_000, 6_000))).await;
        // A kind of proposal that only a later release has.
        match running.store.propose_encoded(vec![99, 1, 2, 3]).await {
            Err(WriteError::Rejected(Rejection::Invalid { .. })) => {}
            other => return Err(format!("a proposal of a later release was not rejected: {other:?}")),
        }
        if !all_have(OLD_RELEASE) {
            return Err("the cluster version was raised although a member has the old release".to_owned());
        }
    }
    for member in cluster.ids() {
        restart(member, NEW_RELEASE, Crash::Kill).await?;
    }
    expect("the cluster version was not raised", || all_have(NEW_RELEASE)).await
}

async fn reverted_disk(
    cluster: &Arc<SimCluster>,
    follower: MemberId,
    duration: Duration,
) -> Result<(), String> {
    let image = SimDisk::new(&cluster.world, 0);
    image.copy_from(&disk(cluster, follower));
    sleep(duration).await;
    cluster.crash(follower, Crash::PowerFailure);
    disk(cluster, follower).copy_from(&image);
    let running = start(cluster, follower).await?;
    let reason =
        timeout(Duration::from_secs(10), running.store.stopped()).await.map(|reason| reason.to_string());
    cluster.exclude(follower);
    match reason {
        Ok(reason) if reason.contains("restored to an older state") => Ok(()),
        other => Err(format!("the member with the reverted disk was not refused: {other:?}")),
    }
}
