//! The kind VolumeJob.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kind::{Progress, State, kind};
use crate::protocol::{JobOutcome, JobRequest, JobStatus};

kind!(
    /// A step of a backup, a restore or a move, which the servers give to a node. They delete it when it has served.
    VolumeJob, "volumejobs", ClusterResourceScope, spec: JobSpec, status: VolumeJobStatus
);

/// The work of the node. Immutable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct JobSpec {
    pub node_name: String,
    /// Name of the PersistentVolume.
    pub volume_name: String,
    /// The directory among the node's local volumes that is read or created.
    pub directory: String,
    /// Quota of a new directory. It can get one only while it is empty.
    pub quota_bytes: Option<u64>,
    pub request: Option<JobRequest>,
}

/// The report of the node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeJobStatus {
    #[serde(flatten)]
    pub progress: Progress,
    /// Progress of the current step.
    pub bytes: u64,
    /// A restore has found its backup damaged.
    pub is_damage: bool,
    pub outcome: Option<JobOutcome>,
}

impl VolumeJobStatus {
    /// Returns the status that follows this one.
    pub fn next(&self, status: JobStatus) -> VolumeJobStatus {
        let with = |phase, message| VolumeJobStatus {
            progress: self.progress.next(phase, message),
            ..VolumeJobStatus::default()
        };
        match status {
            JobStatus::Running { step, bytes } => VolumeJobStatus { bytes, ..with(State::Running, step) },
            JobStatus::Failed { reason, is_damage } => {
                VolumeJobStatus { is_damage, ..with(State::Failed, reason) }
            }
            JobStatus::Done(outcome) => {
                VolumeJobStatus { outcome: Some(outcome), ..with(State::Complete, String::new()) }
            }
        }
    }

    /// Returns the report; `None` until the node has begun.
    pub fn report(self) -> Option<JobStatus> {
        let message = self.progress.message;
        match self.progress.phase {
            State::Pending => None,
            State::Running => Some(JobStatus::Running { step: message, bytes: self.bytes }),
            State::Complete => Some(JobStatus::Done(self.outcome.unwrap_or_default())),
            State::Failed => Some(JobStatus::Failed { reason: message, is_damage: self.is_damage }),
        }
    }
}
