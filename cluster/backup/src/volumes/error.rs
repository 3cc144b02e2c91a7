//! Errors of the backups of volumes.

use std::path::PathBuf;

use api::Status;
use client::kube;

use crate::storage::StorageError;

/// Reason why work on a repository has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum VolumeError {
    #[error("request to the API failed: {0}")]
    Api(Box<kube::Error>),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(
        "the ConfigMap kube-system/{name} is damaged: {source}. Delete it: servers rebuild it from the target"
    )]
    Record { name: String, source: serde_json::Error },
    #[error("the Secret kube-system/{0} has no valid key: restore it from a backup of the cluster")]
    Key(&'static str),
    #[error("another run has locked the repository")]
    Locked,
    #[error(
        "the directory {0} with the backups of volumes is missing: mount its disk. To begin without those backups, create it"
    )]
    TargetMissing(PathBuf),
    #[error("the repository was removed or replaced during the run: check the mount of the backup target")]
    Replaced,
    #[error("the volume is not a bound local volume with data")]
    NoData,
    #[error("the volume was moved, restored or deleted during the backup")]
    Moved,
    #[error("node {node}: {reason}")]
    Node { node: String, reason: String },
    #[error("cannot {action} the repository: {reason}")]
    Worker { action: &'static str, reason: String },
}

impl From<kube::Error> for VolumeError {
    fn from(error: kube::Error) -> Self {
        VolumeError::Api(Box::new(error))
    }
}

impl From<VolumeError> for Status {
    fn from(error: VolumeError) -> Status {
        let code = match &error {
            VolumeError::Api(_) => 503,
            // Agents wait longer after this status.
            VolumeError::Locked => 429,
            VolumeError::Storage(StorageError::DiskSpace { .. }) => 507,
            _ => 500,
        };
        Status::failure(code, "", error.to_string())
    }
}

impl From<StorageError> for Status {
    fn from(error: StorageError) -> Status {
        VolumeError::from(error).into()
    }
}
