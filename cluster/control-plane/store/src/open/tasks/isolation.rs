//! Detects isolation: a member that was removed, or has been without a quorum, without requests of the leader or with a slow
//! disk for so long that its state may be arbitrarily old. Its watches would stay open without events; they therefore end, and new
//! ones are refused until contact with a quorum is restored.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use crate::clock::aligned_timer::AlignedTimer;
use crate::config::Timings;
use crate::files::wal::{Wal, WriteProgress};
use crate::leadership::leader_health::LeaderHealth;
use crate::leadership::raft_timer::RaftTimer;
use crate::peer::{Peers, REMOVED};
use crate::state::Published;
use crate::state_machine::consensus::Raft;
use crate::watch::Hub;

/// Time without contact, in addition to two of the longest elections, after which a member is isolated.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Time without contact, counted in steps. Steps in which this member was not scheduled do not count.
#[derive(Debug)]
struct Contact {
    missed_steps: u32,
    max_missed_steps: u32,
}

impl Contact {
    fn new(timings: &Timings) -> Contact {
        let bound = timings.election_max * 2 + GRACE_PERIOD;
        let max_missed_steps = bound.as_millis().div_ceil(step(timings).as_millis()) as u32;
        Contact { missed_steps: 0, max_missed_steps }
    }

    /// Counts one step; returns whether this member is isolated after it.
    fn record_step(&mut self, had_contact: bool, on_time: bool) -> bool {
        self.missed_steps = if had_contact { 0 } else { self.missed_steps + u32::from(on_time) };
        self.missed_steps > self.max_missed_steps
    }
}

/// Commit indexes at the last steps: detects a member that applies changes, but more slowly than they are made.
#[derive(Default)]
struct Lag(VecDeque<u64>);

impl Lag {
    /// Number of steps within which a committed entry has to be applied: 6 s by default.
    const MAX_STEPS: usize = 10;

    /// Counts one step; returns whether this member is too far behind.
    fn record_step(&mut self, now: &Progress) -> bool {
        self.0.push_back(now.committed);
        self.0.len() > Self::MAX_STEPS && self.0.pop_front().is_some_and(|committed| now.applied < committed)
    }
}

fn step(timings: &Timings) -> Duration {
    timings.election_max.max(Duration::from_millis(1))
}

/// Monitors the contact with the quorum, and ends watches while there is none.
pub(crate) struct IsolationMonitor {
    pub timings: Timings,
    pub leader_health: Arc<LeaderHealth>,
    pub raft_timer: Arc<RaftTimer>,
    pub peers: Arc<Peers>,
    pub hub: Arc<Hub>,
    pub raft: Raft,
    pub published: Arc<Published>,
    pub wal: Wal,
}

impl IsolationMonitor {
    pub(crate) async fn run(self, timer: AlignedTimer) {
        let step = step(&self.timings);
        let mut contact = Contact::new(&self.timings);
        // Health checks use this member's own connections. They succeed even if the leader cannot connect to it.
        let mut replication = Contact::new(&self.timings);
        let mut lag = Lag::default();
        let mut was_isolated = false;
        let mut last = self.progress();
        loop {
            let on_time = timer.timeout_step(step).await;
            let now = self.progress();
            let is_stuck = now.is_stuck_since(&last);
            let is_behind = lag.record_step(&now);
            let leads = self.raft.server_metrics().borrow_watched().state.is_leader();
            let is_unreachable = replication.record_step(leads || now.appends > last.appends, on_time);
            last = now;
            let had_contact = self.leader_health.take_contact() && !is_stuck;
            let is_isolated = contact.record_step(had_contact, on_time);
            let reason = match self.peers.was_removed() {
                true => Some(REMOVED),
                false if is_behind => Some("this member is seconds behind the others: it catches up, or its disk is slow"),
                false if is_stuck && (is_isolated || is_unreachable) => {
                    Some("this member has not applied changes for seconds: it receives a snapshot, or its disk hangs")
                }
                false if is_isolated => Some("this member has no contact with a quorum"),
                false => is_unreachable.then_some(
                    "this member receives nothing from the leader: check that the other servers reach its peer port",
                ),
            };
            if was_isolated != reason.is_some() {
                was_isolated = reason.is_some();
                match reason {
                    Some(reason) => tracing::warn!(reason, "ending watches"),
                    None => tracing::info!("contact with a quorum restored: accepting watches"),
                }
            }
            self.hub.isolate(reason).await;
        }
    }

    fn progress(&self) -> Progress {
        let committed = self.raft.data_metrics().borrow_watched().cluster_committed;
        Progress {
            applied: self.published.root().applied_index(),
            committed: committed.map_or(0, |entry| entry.index),
            log: self.wal.progress(),
            appends: self.raft_timer.appends(),
        }
    }
}

/// Applied and committed log entries, and progress of the log's writes.
struct Progress {
    /// Index of the last log entry that is part of this member's state.
    applied: u64,
    /// Index of the last log entry that this member knows to be stored by a quorum.
    committed: u64,
    log: WriteProgress,
    /// Number of accepted requests of leaders, heartbeats included.
    appends: u64,
}

impl Progress {
    /// Returns whether this member has not applied a change since `last`, although there is one. The disk can hang while
    /// it stores log entries, or a snapshot: then later changes are committed without this member.
    fn is_stuck_since(&self, last: &Progress) -> bool {
        let log_hangs = self.log.completed < self.log.submitted && self.log.completed == last.log.completed;
        self.applied == last.applied && (log_hangs || self.applied < last.committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_do_not_isolate_a_member() {
        let timings = Timings::default();
        let bound = Contact::new(&timings).max_missed_steps;
        assert!(step(&timings) * bound >= timings.election_max * 2 + GRACE_PERIOD);
        // h: had contact, m: missed, l: missed while this member was late itself.
        let after = |events: &str| {
            let mut contact = Contact::new(&timings);
            events.chars().fold(false, |_, event| contact.record_step(event == 'h', event != 'l'))
        };
        let missed = "m".repeat(bound as usize);
        for (events, isolated) in [
            (String::new(), false),
            (missed.clone(), false),
            (format!("{missed}m"), true),
            (format!("{missed}h{missed}"), false),
            (format!("{missed}mh"), false),
            (format!("{missed}llll"), false),
            (format!("{missed}llllm"), true),
        ] {
            assert_eq!(after(&events), isolated, "{events}");
        }
    }

    #[test]
    fn a_member_is_stuck_if_it_does_not_apply_changes() {
        let progress = |(applied, committed, submitted, completed)| Progress {
            applied,
            committed,
            log: WriteProgress { submitted, completed },
            appends: 0,
        };
        for (name, last, now, expected) in [
            ("nothing to do", (5, 5, 100, 100), (5, 5, 100, 100), false),
            ("new changes", (5, 5, 100, 100), (5, 7, 120, 100), true),
            ("a change that was not stored for long", (5, 5, 120, 100), (5, 5, 120, 100), true),
            ("a change that was stored meanwhile", (5, 5, 120, 100), (5, 6, 120, 120), false),
            ("changes that a snapshot contains", (5, 90, 100, 100), (5, 95, 100, 100), true),
            ("a large backlog", (5, 90, 100, 100), (6, 95, 100, 100), false),
        ] {
            assert_eq!(progress(now).is_stuck_since(&progress(last)), expected, "{name}");
        }
    }
}
