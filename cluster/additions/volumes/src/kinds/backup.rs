//! The kind VolumeBackup.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kind::{Progress, kind};

kind!(
    /// A backup of a local volume. Create one to request a backup. The servers create one for each other backup of the namespace.
    /// A new claim can name it as its dataSourceRef. Deleting the object does not delete the backup: retention does.
    VolumeBackup, "volumebackups", NamespaceResourceScope, spec: BackupSpec, status: BackupStatus
);

/// The requested backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// Name of the PersistentVolumeClaim. Immutable.
    pub claim_name: String,
    /// ID of an existing backup. Without it, a new one is made. Immutable.
    #[serde(default, rename = "backupID", skip_serializing_if = "String::is_empty")]
    pub backup_id: String,
    /// While this is true, the backup is exempt from retention. Setting it to false ends that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<bool>,
}

/// The state of the backup. A complete one fails when it expires, or is found damaged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    #[serde(flatten)]
    pub progress: Progress,
    /// The generation whose spec.pinned was applied.
    pub observed_generation: i64,
    /// ID of the backup, which is that of restic's snapshot.
    #[serde(rename = "backupID")]
    pub backup_id: String,
    /// Start of the backup. It contains all earlier writes.
    #[schemars(with = "Option<String>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<Timestamp>,
    /// Size of the files, as a quantity.
    pub size: String,
    /// Retention does not delete the backup.
    pub pinned: bool,
}
