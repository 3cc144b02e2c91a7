//! Options of an undo.

use serde::{Deserialize, Serialize};

/// Options of an undo.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Request {
    /// The oldest change to take back; `None`: the last one.
    pub revision: Option<u64>,
    /// Restores the object under this name, beside the original.
    #[serde(rename = "as")]
    pub new_name: Option<String>,
    /// Allows a restore into a namespace with another UID.
    pub into_new_namespace: bool,
    /// Replaces claims that have other volumes, and restarts their pods.
    pub swap_volumes: bool,
    pub existing: Option<Existing>,
    /// Restores the other objects if some are blocked.
    pub partial: bool,
    pub dry_run: bool,
    /// Refuses the undo unless its plan has this digest.
    pub plan: Option<String>,
    /// Refuses the undo if a change after this resourceVersion is recorded.
    pub resource_version: Option<String>,
}

/// Treatment of existing objects that differ from the deleted ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Existing {
    Keep,
    Replace,
}

/// An option of the [`Request`] without which a plan is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Need {
    IntoNewNamespace,
    SwapVolumes,
    Existing,
    Partial,
}
