//! Requests with which servers run jobs on the local volumes of a node, below `nodes/NODE/proxy/localVolumes/`.
//!
//! | request | body | response |
//! |---|---|---|
//! | `PUT DIRECTORY/job` starts a job, or polls it | [`JobRequest`] | [`JobStatus`] |
//! | `DELETE DIRECTORY/job` cancels all jobs of the directory, and removes its unfinished data | | `{}` |
//! | `PUT DIRECTORY/source` makes the directory the source of a transfer | [`SourceRequest`] | [`SourceStatus`] |
//! | `DELETE DIRECTORY/source?transfer=ID` ends a cancelled transfer, and lifts its seal | | `{}` |
//! | `PUT -/directories` lists the directories | | [`DirectoryList`] |
//!
//! All are idempotent, and return at once. Nodes of release 0.3 and nodes with a kubelet respond 404. After the commit of a
//! transfer, `DELETE DIRECTORY?keep=true` retires its source together with the seal.
//!
//! A job for a volume whose size is enforced needs `?quota=BYTES`: a directory can get a quota only while it is empty.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Time without a poll after which a job is cancelled and forgotten.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(600);

/// Annotation of a pod: a command that runs before the backup of one of its volumes, as a JSON array or a line for `/bin/sh`.
pub const BEFORE_HOOK: &str = "trireme.io/before-backup";
/// Like [`BEFORE_HOOK`]. It runs when the pause is over, also after a failure.
pub const AFTER_HOOK: &str = "trireme.io/after-backup";
/// Annotation of a pod: the container of its hooks. The default is the first one.
pub const HOOK_CONTAINER: &str = "trireme.io/backup-hook-container";
/// Annotation of a pod: the time limit of each hook, such as `2m`.
pub const HOOK_TIMEOUT: &str = "trireme.io/backup-hook-timeout";
/// Annotation of a pod: the longest pause for a backup, such as `30s`.
pub const MAX_PAUSE: &str = "trireme.io/backup-max-pause";

/// A job. Equal requests mean the same job; the jobs of one directory run one after the other. An agent that restarts forgets
/// its jobs, so the next poll starts them again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobRequest {
    /// Distinguishes runs of the same task.
    pub id: String,
    pub task: Task,
}

/// Work of a job. A new directory gets its name only when it is complete and synced; if it exists, the job is done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Task {
    /// Backs the directory up.
    Backup { repository: RepositoryRef },
    /// Creates the directory from a snapshot of restic.
    Restore { repository: RepositoryRef, snapshot: String },
    /// Copies the changes of `directory` on `node`, which a [`SourceRequest`] has opened for this node. Only the final pass
    /// creates the directory. It seals the source, and waits until no pod uses it.
    Copy { transfer: String, node: String, directory: String, is_final: bool },
}

/// A repository behind the relay of the servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryRef {
    /// The server whose target has the repository.
    pub server: String,
    pub name: String,
}

/// State of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum JobStatus {
    /// `step` is a phrase for users, and `bytes` the progress of that step.
    Running {
        step: String,
        bytes: u64,
    },
    Done(JobOutcome),
    /// A failure is reported once. The next poll starts the job again.
    Failed {
        reason: String,
    },
}

/// Result of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobOutcome {
    /// Path of the directory on its node.
    pub path: PathBuf,
    /// Size of the files of a backup or a copy.
    pub bytes: u64,
    /// Bytes that a backup or a copy has sent.
    pub sent_bytes: u64,
    /// ID of the snapshot that a backup has created.
    pub snapshot: String,
    /// Time for which a backup has paused containers.
    pub pause_ms: u64,
}

/// Declares a directory the source of a transfer. The record survives a power cut. A late request for a transfer that has
/// ended gets 409, and one without `seal` lifts no seal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SourceRequest {
    /// Unique ID of the transfer.
    pub transfer: String,
    /// The only node that may read the directory. A restore in place has none.
    pub reader: Option<String>,
    /// No further pod can start on the directory.
    pub seal: bool,
}

/// Response to a [`SourceRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SourceStatus {
    /// A pod has the directory as a volume.
    pub in_use: bool,
}

/// Complete directories of a node, without kept data. Old copies are among them when a lost node returns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DirectoryList {
    pub directories: Vec<String>,
    /// The latest seal of each sealed directory.
    #[serde(default)]
    pub sealed_by: BTreeMap<String, SourceRequest>,
    /// Directories that a transfer has created, and that a pod has had since.
    #[serde(default)]
    pub used: Vec<String>,
}
