//! The file that gives a target its ID, its owner and its retention.

use std::collections::BTreeSet;

use backup::Storage;
use serde::{Deserialize, Serialize};

use crate::error::VolumeError;
use crate::retention::Retention;

pub(super) const FILE: &str = "target.json";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Label {
    /// Empty until a server has claimed the target.
    pub id: String,
    /// IDs of the members of the cluster that may change the target. A restored cluster has others.
    pub owners: BTreeSet<String>,
    pub retention: Option<Retention>,
}

impl Label {
    /// Reads the label in a cluster's directory, whose name for users is `path`. Returns `None` if the directory is absent.
    pub async fn read(directory: &Storage, path: &str) -> Result<Option<Label>, VolumeError> {
        if directory.size(FILE).await?.is_none() {
            return Ok(directory.exists().await?.then(Label::default));
        }
        let text = directory.get(FILE, None).await?;
        serde_json::from_slice(&text).map(Some).map_err(|_| VolumeError::Label(format!("{path}/{FILE}")))
    }

    /// Returns whether a cluster with these members may change the target.
    pub fn permits(&self, members: &BTreeSet<String>) -> bool {
        self.owners.is_empty() || !self.owners.is_disjoint(members)
    }
}
