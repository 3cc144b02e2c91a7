//! Introduction of a member: its release, limits and log, exchanged at the start of a connection.

use serde::{Deserialize, Serialize};

use crate::common::version::Version;
use crate::state::StateChecksum;

/// Introduction of a member. It is sent as JSON, so that releases can add fields: unknown ones are ignored, and missing ones
/// have their default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Introduction {
    /// Release of its program; empty for the first release.
    pub release: String,
    /// Maximum size of all objects, in bytes, that it accepts.
    pub total_bytes: Option<u64>,
    /// Log at its last start.
    pub log_at_start: Option<LogAtStart>,
    /// Last checksum of all objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<StateChecksum>,
    /// Support for [quiescence](crate::leadership::quiescence), by its configuration.
    pub allows_quiescence: bool,
    /// It is [passive](crate::StoreConfig::is_passive).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_passive: bool,
    /// Only in a response: the recipient has lost log entries that it had acknowledged.
    pub recipient_lost_log: bool,
}

/// Log of a member at a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogAtStart {
    /// Term of its last vote.
    pub term: u64,
    /// Index of its last entry, in the log or in the snapshot.
    pub last_index: u64,
}

impl Introduction {
    /// Returns the version of the member's release.
    pub(crate) fn version(&self) -> Version {
        Version::parse(&self.release).unwrap_or(Version::FIRST)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the fields are numbers and text")
    }

    /// Returns the introduction; an empty one if it cannot be decoded.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Introduction {
        serde_json::from_slice(bytes).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot decode the introduction of a peer");
            Introduction::default()
        })
    }
}
