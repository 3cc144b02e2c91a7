//! File of known peers: data directory and acknowledged log entries of each. With it, a restarted member still
//! detects that the data directory of a peer was restored to an older state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::common::member::MemberId;
use crate::disk::{self, Disk, Layout};
use crate::error::OpenError;

/// Data directory of a member, and its newest known state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KnownPeer {
    pub directory_id: u64,
    /// Number of starts of that directory.
    pub boot: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<AcknowledgedLog>,
}

/// Log entries acknowledged by a member to its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AcknowledgedLog {
    /// Term of the leader.
    pub term: u64,
    pub last_index: u64,
    /// Start of the member that acknowledged them.
    pub boot: u64,
}

/// All other members that this one has connected to.
pub(crate) type KnownPeers = BTreeMap<MemberId, KnownPeer>;

/// Reads the file. Returns no peers if it is missing or cannot be decoded.
pub(crate) fn read(disk: &dyn Disk, layout: &Layout) -> Result<KnownPeers, OpenError> {
    let path = layout.known_peers();
    let bytes = disk::read_all(disk, &path).map_err(OpenError::io("read", &path))?;
    if bytes.is_empty() {
        return Ok(KnownPeers::new());
    }
    Ok(serde_json::from_slice(&bytes).unwrap_or_else(|error| {
        tracing::warn!(%error, path = %path.display(), "ignoring the file of known peers: cannot decode it");
        KnownPeers::new()
    }))
}

/// Replaces the file; blocking.
pub(crate) fn write(disk: &dyn Disk, layout: &Layout, peers: &KnownPeers) -> std::io::Result<()> {
    disk::replace(disk, &layout.known_peers(), &serde_json::to_vec(peers)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_bytes_stay_what_they_are() {
        let acknowledged = Some(AcknowledgedLog { term: 5, last_index: 1000, boot: 1 });
        let peer = KnownPeer { directory_id: 300, boot: 2, acknowledged };
        let peers = KnownPeers::from([(7, peer)]);
        let stored =
            r#"{"7":{"directoryId":300,"boot":2,"acknowledged":{"term":5,"lastIndex":1000,"boot":1}}}"#;
        assert_eq!(serde_json::to_string(&peers).expect("encoded"), stored);
        let newer = stored.replace(r#""boot""#, r#""added":1,"boot""#);
        assert_eq!(serde_json::from_str::<KnownPeers>(&newer).expect("new fields are ignored"), peers);
    }
}
