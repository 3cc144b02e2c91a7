//! Current leader, as reported by this member.

use crate::member::MemberId;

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
