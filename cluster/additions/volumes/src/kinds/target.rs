//! The kind BackupTarget.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kind::{Progress, kind};

kind!(
    /// The volume backups of another cluster, which this one can restore. The servers never change them.
    /// `trireme volume attach` creates the object and its Secret.
    BackupTarget, "backuptargets", ClusterResourceScope, spec: TargetSpec, status: TargetStatus
);

/// The place of the backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TargetSpec {
    /// The other cluster's --backup-target: an absolute path on the servers, or s3://BUCKET/PREFIX. The servers use their own
    /// credentials for S3.
    pub target: String,
    /// The ID in the name of its directory volumes-CLUSTER.
    pub cluster: String,
    /// Name of a Secret in kube-system with the password of each repository, by the name of its volume.
    pub secret_name: String,
}

/// The result of the last reading of the target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetStatus {
    #[serde(flatten)]
    pub progress: Progress,
    /// The generation that was read.
    pub observed_generation: i64,
}
