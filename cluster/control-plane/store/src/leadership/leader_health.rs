//! Health checks between the leader and the other members, in both directions.
//!
//! A heartbeat only shows that the leader can send. A leader that cannot receive would prevent elections and
//! commit nothing; one that cannot send would be detected late. Each member therefore sends health checks to the
//! leader continuously, and the leader responds whether a quorum does so. Each member has one check in flight at a
//! time: a response proves that both directions work, and a missing one is counted in heartbeats. During quiescence
//! the checks are further apart (`quiescence.rs`).
//!
//! On a busy machine, missing messages prove little. A member that was not scheduled itself received nothing for
//! that reason: such a heartbeat is not counted, neither by the member nor by the leader. A leader whose response
//! arrived late is given more time from then on, and so is the successor of a leader that was replaced because it
//! did not respond: this prevents elections in quick succession ([`MissedHeartbeats`]).
//!
//! Other files act on the result: `failover.rs` asks the other members before a leader is replaced; and a leader
//! without the checks of a quorum is no longer reported as leader by its own member (`tasks/leadership.rs`).
//!
//! A leader that is not a voter gets a moment to commit its own removal. Then it steps down, whether that has succeeded or not.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock::aligned_timer::AlignedTimer;
use crate::common::member::MemberId;
use crate::config::Timings;
use crate::disk::DiskSpace;
use crate::disk::disk_space::{self, DiskSpaceMonitor, VoterDisk};
use crate::leadership::Leadership;
use crate::leadership::member_progress::behind;
use crate::leadership::quiescence::Quiescence;
use crate::peer::{HealthCheckRequest, HealthCheckResponse, Kind, Peers};
use crate::state_machine::consensus::Raft;

/// Timeout for a response; then a new check is sent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time without a check after which the disk of a member no longer counts towards a quorum with space.
const DISK_REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// Maximum of the threshold of missed heartbeats.
const MAX_THRESHOLD: u32 = 10;
/// Number of consecutive responses in time after which the threshold is lowered by one.
const RESPONSES_TO_LOWER_THRESHOLD: u32 = 20;

/// Number of heartbeats without a response from the leader, and the threshold at which this member considers it
/// dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MissedHeartbeats {
    missed: u32,
    threshold: u32,
    min_threshold: u32,
    responses_in_time: u32,
}

impl MissedHeartbeats {
    fn new(timings: &Timings) -> MissedHeartbeats {
        // Together with the interval between two checks they make up the minimum election timeout.
        let threshold = timings.heartbeats_in(timings.election_min).saturating_sub(1).clamp(1, MAX_THRESHOLD);
        MissedHeartbeats { missed: 0, threshold, min_threshold: threshold, responses_in_time: 0 }
    }

    /// Records a heartbeat without a response. It counts only if this member was scheduled on time.
    fn record_missed(&mut self, on_time: bool) {
        self.missed += u32::from(on_time);
    }

    /// Records a response of the leader.
    fn record_response(&mut self) {
        let missed = std::mem::take(&mut self.missed);
        if missed > 0 {
            self.threshold = self.threshold.max(missed * 2 + 1).min(MAX_THRESHOLD);
            self.responses_in_time = 0;
            return;
        }
        self.responses_in_time += 1;
        if self.responses_in_time >= RESPONSES_TO_LOWER_THRESHOLD {
            self.threshold = (self.threshold - 1).max(self.min_threshold);
            self.responses_in_time = 0;
        }
    }

    /// Records that the leader was replaced, for not responding or for another reason.
    fn record_leader_change(&mut self) {
        if self.is_leader_dead() {
            self.threshold = (self.threshold * 2).min(MAX_THRESHOLD);
            self.responses_in_time = 0;
        }
        self.missed = 0;
    }

    /// Returns whether this member considers the leader dead.
    pub(crate) fn is_leader_dead(self) -> bool {
        self.missed >= self.threshold
    }

    /// Returns whether this member confirms the suspicion of another one; half the threshold is sufficient for that.
    pub(crate) fn confirms_dead_leader(self) -> bool {
        self.missed >= self.threshold.div_ceil(2)
    }
}

/// Health checks sent to the leader, and those received while this member leads.
pub(crate) struct LeaderHealth {
    raft: Raft,
    peers: Arc<Peers>,
    /// Leadership according to openraft, where a leader without a quorum still leads.
    raft_leadership: watch::Receiver<Leadership>,
    timings: Timings,
    disk_space: Arc<DiskSpaceMonitor>,
    quiescence: Arc<Quiescence>,
    missed: watch::Sender<MissedHeartbeats>,
    /// Used while this member leads.
    received: Mutex<ReceivedChecks>,
    /// Disks that limit the growth of the store, in the last response of a leader.
    limiting_disks: Mutex<Vec<(MemberId, DiskSpace)>>,
    /// This member leads, but has received no checks of a quorum for the maximum election timeout, or has stepped down.
    lost_quorum: watch::Sender<bool>,
    /// There was contact with a quorum, or with a leader that has it.
    had_contact: AtomicBool,
    /// This member has stepped down, although it still leads for openraft.
    has_stepped_down: AtomicBool,
}

/// Health checks received from the other members.
#[derive(Default)]
struct ReceivedChecks {
    /// Number of heartbeats during which this member was scheduled while it leads.
    heartbeat: u32,
    /// Heartbeat of the last check of each member, and its disk then.
    last: HashMap<MemberId, (u32, VoterDisk)>,
}

impl ReceivedChecks {
    /// Returns whether `me` and the members with a check in the last `within` heartbeats are a majority.
    fn has_quorum(&self, voters: &BTreeSet<MemberId>, me: MemberId, within: u32) -> bool {
        let is_recent =
            |id: &MemberId| self.last.get(id).is_some_and(|(at, _)| self.heartbeat - at <= within);
        voters.iter().filter(|id| **id == me || is_recent(id)).count() * 2 > voters.len()
    }
}

impl LeaderHealth {
    pub(crate) fn new(
        raft: Raft,
        peers: Arc<Peers>,
        raft_leadership: watch::Receiver<Leadership>,
        timings: Timings,
        disk_space: Arc<DiskSpaceMonitor>,
        quiescence: Arc<Quiescence>,
    ) -> Arc<LeaderHealth> {
        let missed = watch::Sender::new(MissedHeartbeats::new(&timings));
        Arc::new(LeaderHealth {
            raft,
            peers,
            raft_leadership,
            timings,
            disk_space,
            quiescence,
            missed,
            received: Mutex::default(),
            limiting_disks: Mutex::default(),
            lost_quorum: watch::Sender::new(false),
            had_contact: AtomicBool::new(false),
            has_stepped_down: AtomicBool::new(false),
        })
    }

    /// Returns the nearly full disks because of which the store must not grow; none while a quorum has space.
    pub(crate) fn limiting_disks(&self) -> Vec<(MemberId, DiskSpace)> {
        let Leadership { leader, is_self, .. } = *self.raft_leadership.borrow();
        match is_self || (leader.is_none() && self.voters().len() == 1) {
            true => disk_space::limiting_disks(&self.voter_disks()),
            false => self.limiting_disks.lock().clone(),
        }
    }

    /// Returns the disks of all voters, as far as this member knows them while it leads.
    pub(crate) fn voter_disks(&self) -> Vec<(MemberId, VoterDisk)> {
        let voters = self.voters();
        let own = self.disk_space.low_space().into();
        let lifetime = self.timings.heartbeats_in(DISK_REPORT_LIFETIME);
        let received = self.received.lock();
        let disk = |id: MemberId| match received.last.get(&id) {
            _ if id == self.peers.me() => own,
            Some((at, _)) if received.heartbeat - at > lifetime => VoterDisk::Unavailable,
            Some((_, disk)) => *disk,
            None => VoterDisk::Unknown,
        };
        voters.into_iter().map(|id| (id, disk(id))).collect()
    }

    /// Returns the number of heartbeats for which the leader has not responded to this member, as it rises.
    pub(crate) fn missed_heartbeats(&self) -> watch::Receiver<MissedHeartbeats> {
        self.missed.subscribe()
    }

    /// Returns whether this member leads without contact to a quorum, as it changes.
    pub(crate) fn lost_quorum(&self) -> watch::Receiver<bool> {
        self.lost_quorum.subscribe()
    }

    /// Returns whether this member had contact with a quorum since the last call.
    pub(crate) fn take_contact(&self) -> bool {
        self.had_contact.swap(false, Ordering::Relaxed) || self.quiescence.is_quiescent()
    }

    /// Handles a check of another member: responds whether this one leads and has contact with a quorum.
    pub(crate) fn handle_check(&self, from: MemberId, request: HealthCheckRequest) -> HealthCheckResponse {
        let leads =
            self.raft_leadership.borrow().is_self && !self.has_stepped_down.load(Ordering::Relaxed) && {
                let mut received = self.received.lock();
                let heartbeat = received.heartbeat;
                received.last.insert(from, (heartbeat, request.low_space.into()));
                let within = self.timings.heartbeats_in(self.timings.election_min);
                received.has_quorum(&self.voters(), self.peers.me(), within)
            };
        match self.peers.removal_index(from, request.membership_index) {
            Some(membership_index) => HealthCheckResponse::Removed { membership_index },
            None if leads => {
                let disks = self.limiting_disks();
                let is_quiescent = self.quiescence.is_quiescent() && self.peers.can_quiesce(from);
                if !disks.is_empty() {
                    HealthCheckResponse::LeaderWithoutSpace { disks, is_quiescent }
                } else if is_quiescent {
                    HealthCheckResponse::QuiescentLeader { low_space: None }
                } else {
                    HealthCheckResponse::Leader { low_space: None }
                }
            }
            None => HealthCheckResponse::NotLeader,
        }
    }

    /// Sends and receives health checks until cancelled.
    pub(crate) async fn run(self: Arc<Self>, timer: AlignedTimer, cancel: CancellationToken) {
        let mut leadership = self.raft_leadership.clone();
        let work = async {
            loop {
                let now = *leadership.borrow_and_update();
                self.quiescence.wake("the leader changed");
                self.missed.send_modify(MissedHeartbeats::record_leader_change);
                self.lost_quorum.send_replace(false);
                self.has_stepped_down.store(false, Ordering::Relaxed);
                let checks = async {
                    match now.leader {
                        Some(_) if now.is_self => {
                            self.monitor_quorum(timer).await;
                            self.step_down().await;
                            std::future::pending().await
                        }
                        Some(leader) => self.send_checks(leader, timer).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    changed = leadership.changed() => if changed.is_err() { return },
                    () = checks => return,
                }
            }
        };
        cancel.run_until_cancelled(work).await;
    }

    /// Sends health checks to the leader continuously.
    async fn send_checks(&self, leader: MemberId, timer: AlignedTimer) {
        loop {
            let wake_ups = self.quiescence.wake_ups();
            let request = HealthCheckRequest {
                membership_index: self.peers.membership_index(),
                low_space: self.disk_space.low_space(),
            };
            let response = self.peers.call::<_, HealthCheckResponse>(
                leader,
                Kind::HealthCheck,
                &request,
                RESPONSE_TIMEOUT,
            );
            let mut response = std::pin::pin!(response);
            let response = loop {
                tokio::select! {
                    biased;
                    response = &mut response => break response,
                    on_time = self.wait_heartbeat() => self.record_missed(on_time),
                }
            };
            let (disks, is_quiescent) = match response {
                Ok(HealthCheckResponse::Leader { .. }) => (Some(Vec::new()), false),
                Ok(HealthCheckResponse::QuiescentLeader { .. }) => (Some(Vec::new()), true),
                Ok(HealthCheckResponse::LeaderWithoutSpace { disks, is_quiescent }) => {
                    (Some(disks), is_quiescent)
                }
                Ok(HealthCheckResponse::Removed { membership_index }) => {
                    self.peers.address_book().record_removal(membership_index);
                    (None, false)
                }
                Ok(HealthCheckResponse::NotLeader) | Err(_) => (None, false),
            };
            if !is_quiescent {
                self.quiescence.wake("the leader is not quiescent");
            }
            if let Some(disks) = disks {
                self.had_contact.store(true, Ordering::Relaxed);
                *self.limiting_disks.lock() = disks;
                // Receivers wait for missed heartbeats, so a response does not wake them.
                self.missed.send_if_modified(|missed| {
                    missed.record_response();
                    false
                });
                match self.timings.quiescent_heartbeat {
                    Some(interval) if is_quiescent && self.quiescence.quiesce(wake_ups) => tokio::select! {
                        () = timer.tick(interval) => {}
                        () = self.quiescence.until_awake() => {}
                    },
                    _ => timer.tick(self.timings.heartbeat).await,
                }
            } else {
                self.record_missed(self.wait_heartbeat().await);
            }
        }
    }

    fn record_missed(&self, on_time: bool) {
        self.quiescence.wake("the leader does not respond");
        self.missed.send_modify(|missed| missed.record_missed(on_time));
    }

    /// Waits for a whole heartbeat interval; returns whether this member was scheduled on time at its end.
    async fn wait_heartbeat(&self) -> bool {
        let heartbeat = self.timings.heartbeat;
        let started = Instant::now();
        tokio::time::sleep(heartbeat).await;
        started.elapsed() <= heartbeat + heartbeat / 2
    }

    /// While this member leads: detects when the checks of a quorum stop, and when they resume. Returns when it has led
    /// for too long without being a voter.
    async fn monitor_quorum(&self, timer: AlignedTimer) {
        let within = self.timings.heartbeats_in(self.timings.election_max);
        // Members that have not learned of the new leader yet do not count as missing.
        let last = self.voters().into_iter().map(|id| (id, (0, VoterDisk::Unknown))).collect();
        *self.received.lock() = ReceivedChecks { heartbeat: 0, last };
        let mut heartbeats_without_vote = 0;
        while heartbeats_without_vote <= self.timings.heartbeats_in(self.timings.response()) {
            self.quiescence.until_awake().await;
            let on_time = timer.timeout_step(self.timings.heartbeat).await;
            let voters = self.voters();
            if !voters.contains(&self.peers.me()) {
                self.quiescence.wake("the leader is not a voter");
                heartbeats_without_vote += u32::from(on_time);
            }
            let lost_quorum = {
                let mut received = self.received.lock();
                received.heartbeat += u32::from(on_time);
                !received.has_quorum(&voters, self.peers.me(), within)
            };
            if lost_quorum {
                // Heartbeats may still be answered, and only this task notices when the checks resume.
                self.quiescence.wake("no health checks of a quorum");
            } else {
                self.had_contact.store(true, Ordering::Relaxed);
            }
            let changed =
                self.lost_quorum.send_if_modified(|was| std::mem::replace(was, lost_quorum) != lost_quorum);
            if changed && lost_quorum {
                tracing::warn!(
                    "no health checks of a quorum within the maximum election timeout: this member no longer acts as leader"
                );
            }
        }
    }

    /// Leaves the leadership to the voters, without waiting for any of them.
    ///
    /// Once a transfer has begun, openraft sends no heartbeats and refuses reads and writes, even if the transfer fails. It still
    /// sends the log, which the voters may need to elect one of them.
    async fn step_down(&self) {
        tracing::warn!("this member leads without being a voter: stepping down");
        self.has_stepped_down.store(true, Ordering::Relaxed);
        self.lost_quorum.send_replace(true);
        let metrics = self.raft.metrics().borrow_watched().clone();
        let next = self
            .voters()
            .into_iter()
            .min_by_key(|id| (behind(&metrics, *id).unwrap_or(u64::MAX), self.peers.is_passive(*id)));
        if let Some(next) = next
            && let Err(error) = self.raft.trigger().transfer_leader(next).await
        {
            tracing::warn!(%error, "cannot transfer leadership");
        }
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.raft.server_metrics().borrow_watched().membership_config.voter_ids().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies events, given as letters, to new [`MissedHeartbeats`].
    fn after(events: &str) -> MissedHeartbeats {
        let mut missed = MissedHeartbeats::new(&Timings::default());
        for event in events.chars() {
            match event {
                'm' => missed.record_missed(true),
                'l' => missed.record_missed(false),
                'a' => missed.record_response(),
                'r' => missed.record_leader_change(),
                'c' => (0..RESPONSES_TO_LOWER_THRESHOLD).for_each(|_| missed.record_response()),
                other => panic!("no event {other}"),
            }
        }
        missed
    }

    #[test]
    fn only_heartbeats_that_this_member_could_receive_count_as_missed() {
        // m: missed, l: missed while this member was late itself, a: answered, r: replaced, c: many answers in time.
        // Then: whether it confirms a dead leader, whether it considers the leader dead, the threshold.
        let table = [
            ("", false, false, 2),
            ("m", true, false, 2),
            ("mm", true, true, 2),
            ("llllllllllllllllllll", false, false, 2),
            ("mlllm", true, true, 2),
            ("aaaa", false, false, 2),
            // A leader that is only slow gets more time.
            ("ma", false, false, 3),
            ("mam", false, false, 3),
            ("mamm", true, false, 3),
            ("mammm", true, true, 3),
            ("mmmmmma", false, false, 10),
            ("mac", false, false, 2),
            ("mmac", false, false, 4),
            // And so does the successor of a leader that did not respond.
            ("mmr", false, false, 4),
            ("mmrmmmmr", false, false, 8),
            ("mmrmmmmrmmmmmmmmrmmmmmmmmmmr", false, false, 10),
            ("mmrc", false, false, 3),
            ("mmrccccc", false, false, 2),
            // But not the successor of a leader that transferred its leadership.
            ("r", false, false, 2),
            ("mr", false, false, 2),
        ];
        for (events, confirms, is_dead, threshold) in table {
            let missed = after(events);
            let found = (missed.confirms_dead_leader(), missed.is_leader_dead(), missed.threshold);
            assert_eq!(found, (confirms, is_dead, threshold), "after {events:?}");
        }
    }

    /// A follower that repeatedly receives responses this late, while all members are alive.
    #[test]
    fn a_slow_machine_does_not_change_its_leader_repeatedly() {
        // Responses arrive after 0 to 9 heartbeats.
        let mut changes = 0;
        let mut missed = MissedHeartbeats::new(&Timings::default());
        for round in 0..1_000_u32 {
            for _ in 0..round * 7 % 10 {
                missed.record_missed(true);
                if missed.is_leader_dead() {
                    missed.record_leader_change();
                    changes += 1;
                    break;
                }
            }
            missed.record_response();
        }
        assert!((1..=3).contains(&changes), "{changes} changes of the leader");
    }

    #[test]
    fn a_leader_counts_checks_in_heartbeats_during_which_it_was_scheduled() {
        let voters = BTreeSet::from([1, 2, 3]);
        let five = BTreeSet::from([1, 2, 3, 4, 5]);
        // Heartbeats of the leader, members with the heartbeat of their last check, whether these are a quorum of
        // three, and of five.
        let table = [
            (0, vec![], false, false),
            (6, vec![(2, 0)], true, false),
            (7, vec![(2, 0)], false, false),
            (7, vec![(2, 0), (3, 1)], true, false),
            (9, vec![(4, 3), (5, 9)], false, true),
            (9, vec![(4, 2), (5, 9)], false, false),
        ];
        for (heartbeat, checks, of_three, of_five) in table {
            let last = checks.iter().map(|(id, at)| (*id, (*at, VoterDisk::Unknown))).collect();
            let received = ReceivedChecks { heartbeat, last };
            let found = (received.has_quorum(&voters, 1, 6), received.has_quorum(&five, 1, 6));
            assert_eq!(found, (of_three, of_five), "heartbeat {heartbeat}, checks {checks:?}");
        }
    }
}
