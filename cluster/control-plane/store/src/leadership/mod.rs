//! Current leader, as reported by this member.
//!
//! `leader_health` checks it, `failover` replaces it early, `raft_timer` and `quiescence` time its heartbeats, and `member_progress`
//! follows the other members.

pub(crate) mod failover;
pub(crate) mod leader_health;
pub(crate) mod member_progress;
pub(crate) mod quiescence;
pub(crate) mod raft_timer;

use crate::common::member::MemberId;

/// Leadership of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    /// Current leader, if one is known.
    pub leader: Option<MemberId>,
    /// Current term.
    pub term: u64,
    /// True if this member leads.
    pub is_self: bool,
}
