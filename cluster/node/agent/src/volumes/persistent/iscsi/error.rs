//! Errors of iSCSI volumes.

use std::io;
use std::path::{Path, PathBuf};

use super::super::file_system::FileSystemError;
use super::super::programs::ProgramError;

/// Error of an iSCSI volume.
#[derive(Debug, thiserror::Error)]
pub enum IscsiError {
    #[error("iscsi: invalid {field} {value:?}: must consist of letters, digits and the characters .-_:")]
    Invalid { field: &'static str, value: String },
    #[error("iscsi: cannot resolve the portal {portal}: {source}")]
    Portal { portal: String, source: io::Error },
    #[error("iscsi: CHAP requires the key {key} in the secret {secret}")]
    NoCredentials { secret: String, key: String },
    #[error(
        "Multi-Attach error: the volume is in use on node {0}. If that node has failed, power it off and give it the taint \
         node.kubernetes.io/out-of-service"
    )]
    MultiAttach(String),
    #[error("iscsi: the volume is not in the status of this node yet")]
    NotReported,
    #[error("iscsi: another pod of this node uses the volume with {0}")]
    Conflict(&'static str),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("iscsi: the target {iqn} has no LUN {lun} for this node")]
    NoDevice { iqn: String, lun: i32 },
    #[error("iscsi: {0} is no longer the device of the volume. Delete the pods of this node that use it")]
    Lost(PathBuf),
    #[error("iscsi: {0} is in use outside of the pods of this node")]
    Busy(PathBuf),
    #[error(transparent)]
    FileSystem(#[from] FileSystemError),
    #[error("API request failed: {0}")]
    Api(#[from] kube::Error),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("iscsi: {0}")]
    Task(io::Error),
}

pub fn at(path: &Path) -> impl FnOnce(io::Error) -> IscsiError + '_ {
    move |source| IscsiError::Io { path: path.to_owned(), source }
}

impl IscsiError {
    /// Returns the exit code of a program that has failed.
    pub fn exit_code(&self) -> Option<i32> {
        if let IscsiError::Program(error) = self { error.exit_code() } else { None }
    }
}
