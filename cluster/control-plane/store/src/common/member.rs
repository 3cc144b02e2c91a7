//! Members of the cluster.

use serde::{Deserialize, Serialize};

/// Number that identifies a member of the cluster, independent of its address.
pub type MemberId = u64;

/// Member of the cluster. Fields that only the leader has are `None` if another member reported them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Id of the member.
    pub id: MemberId,
    /// Address for peers.
    pub addr: String,
    /// Voter if true, learner if false.
    pub voter: bool,
    /// Index of the last log entry that it has acknowledged.
    pub matched: Option<u64>,
    /// Number of the leader's log entries that it has not acknowledged.
    pub behind: Option<u64>,
    /// Milliseconds since its last response to the leader.
    pub silent_ms: Option<u64>,
}
