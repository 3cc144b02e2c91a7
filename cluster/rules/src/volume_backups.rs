//! Backups of local volumes: their selection, their public records, and the relay between nodes and the backup target.
//!
//! # Records
//! Each volume with backups has a [`VolumeRecord`] in a ConfigMap of [`NAMESPACE`] with the label [`RECORD_LABEL`]. It outlives
//! the claim, its namespace and the volume. Only servers write it, and they rebuild it from the target.
//!
//! # Relay
//! A repository has the name of the volume that was backed up. Every server accepts these requests below [`relay_path`]:
//!
//! | request | response |
//! |---|---|
//! | `GET password` | the password, as text |
//! | `GET KIND` | a JSON array of [`RelayFile`] |
//! | `GET KIND/ID`, optionally with `?offset=N&length=N` | the bytes |
//! | `PUT KIND/ID` | 200, also if the file exists. ID must be the SHA-256 of the body |
//!
//! KIND is `config`, `keys`, `snapshots`, `index` or `data`. The ID of `config` is 64 zeros. Servers create repositories, so
//! nodes add only the last three kinds. Errors are a `Status`; requests that get 429 or 503 can be repeated.

use std::collections::BTreeSet;

use api::annotations::{DATA_RESTORED, RESTORE_DATA, RESTORED_CLAIMS};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use crate::volume_transfer::{Place, place_of};
use crate::volumes::claim_ref;

/// Annotation of a claim, a namespace or a class: `true` or `false`.
pub const BACKUP: &str = "trireme.io/backup";
/// Annotation of a PersistentVolume: each new value requests a backup, even without [`BACKUP`]. The request has ended when
/// [`VolumeRecord::completed_request`] has the value, and [`VolumeRecord::failure`] is its result.
pub const BACKUP_REQUEST: &str = "trireme.io/backup-request";
/// Annotation of a record's ConfigMap: an administrator's [`VolumeBackup::grant`].
pub const GRANT: &str = "trireme.io/restore-grant";
/// Namespace of the records.
pub const NAMESPACE: &str = "kube-system";
/// Label of the records, and the selector that lists them.
pub const RECORD_LABEL: &str = "trireme.io/volume-backups";
/// Key of the record in its ConfigMap.
pub const RECORD_KEY: &str = "status.json";
/// Days of the cluster's running time for which the backups of a deleted volume are kept.
pub const KEEP_DELETED_DAYS: u64 = 30;
/// Start of the relay's paths.
pub const RELAY: &str = "/trireme/v1/volume-backups/";
/// Size of the largest file that the relay accepts.
pub const MAX_FILE_BYTES: u64 = 256 << 20;

/// Returns whether the claim asks for backups. The first annotation decides. Only `false` declines, so that a typing error
/// loses no data.
pub fn wants_backup(
    claim: &PersistentVolumeClaim,
    namespace: Option<&Namespace>,
    class: Option<&StorageClass>,
) -> bool {
    let value = claim.annotations().get(BACKUP);
    let value = value.or_else(|| namespace?.annotations().get(BACKUP));
    value.or_else(|| class?.annotations().get(BACKUP)).is_some_and(|value| value != "false")
}

/// Returns the directory of a volume that can be backed up: a bound local one that has its data.
pub fn backup_source(volume: &PersistentVolume) -> Option<Place> {
    let is_bound = volume.status.as_ref()?.phase.as_deref() == Some("Bound");
    let has_data = volume.annotations().get(RESTORE_DATA).is_none_or(|answer| answer == DATA_RESTORED);
    place_of(volume).filter(|_| is_bound && has_data)
}

/// Returns whether two UIDs are of one claim, or of claims that undo has restored from it. `restored`: the volume's
/// [`RESTORED_CLAIMS`].
pub fn is_same_claim(restored: &str, one: &str, other: &str) -> bool {
    let is_listed = |uid: &str| restored.split_whitespace().any(|listed| listed == uid);
    one == other || (is_listed(one) && is_listed(other))
}

/// Returns the name of the ConfigMap with the record of a volume.
pub fn record_name(volume: &str) -> String {
    format!("trireme-backups-{volume}")
}

/// Returns the path of a repository, without a final slash. The arguments are the unchanged fields of a job's `RepositoryRef`.
pub fn relay_path(server: &str, repository: &str) -> String {
    format!("{RELAY}{server}/{repository}")
}

/// A file in a list of the relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayFile {
    pub id: String,
    pub bytes: u64,
}

/// The backups of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeRecord {
    /// Name of the PersistentVolume, and of its repository.
    pub volume: String,
    /// Complete backups, newest first.
    pub backups: Vec<VolumeBackup>,
    /// Set if the last attempt has failed.
    pub failure: Option<BackupFailure>,
    /// The last [`BACKUP_REQUEST`] that has ended.
    pub completed_request: Option<String>,
    /// Work in progress, which is also the lock of the repository.
    pub activity: Option<Activity>,
    /// Volumes whose restores have begun to read the repository. Some may have ended.
    pub readers: BTreeSet<String>,
    /// Hours that the cluster has run since the volume was deleted. See [`KEEP_DELETED_DAYS`].
    pub deleted_hours: u64,
}

/// A complete backup, with the facts that a new claim for it needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeBackup {
    /// ID of restic's snapshot.
    pub id: String,
    /// Orders the backups of a volume without a clock.
    pub sequence: u64,
    /// Start of the backup by the server's clock. It contains all earlier writes.
    pub at: Timestamp,
    /// A server whose target has it.
    pub server: String,
    /// Namespace of the claim. A restore that a tenant requests must stay in it.
    pub namespace: String,
    /// Tells that namespace from later ones with its name. Empty if the claim was gone.
    pub namespace_uid: String,
    pub claim: String,
    /// Empty in the backups of release 0.4.
    pub claim_uid: String,
    pub class: String,
    /// Capacity of the volume, as a quantity.
    pub capacity: String,
    pub access_modes: Vec<String>,
    pub node: String,
    /// Size of the files.
    pub bytes: u64,
    pub sent_bytes: u64,
    pub pause_ms: u64,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub at: Timestamp,
    pub reason: String,
}

/// Work of a server on a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Activity {
    /// Random ID of this run.
    pub id: String,
    pub server: String,
    /// The node that makes a backup. Without one, the server deletes data.
    pub node: Option<String>,
    /// A phrase for users.
    pub step: String,
    /// Progress of the step.
    pub bytes: u64,
}

impl VolumeBackup {
    /// Returns the value of [`GRANT`] that gives this backup to a later namespace with the same name.
    pub fn grant(&self, namespace_uid: &str) -> String {
        format!("{namespace_uid}/{}", self.id)
    }

    /// Returns whether the backup was made in this namespace, or granted to it. `grant`: the [`GRANT`] of its record.
    pub fn belongs_to(&self, namespace: &Namespace, grant: Option<&str>) -> bool {
        let is_entitled = |uid: String| uid == self.namespace_uid || grant == Some(self.grant(&uid).as_str());
        self.namespace == namespace.name_any() && namespace.uid().is_some_and(is_entitled)
    }

    /// Returns whether an existing volume may get the backup. The name of the volume proves nothing, because it can have
    /// served another tenant. `namespace`: that of the volume's claim, if it exists.
    pub fn is_for(
        &self,
        volume: &PersistentVolume,
        namespace: Option<&Namespace>,
        grant: Option<&str>,
    ) -> bool {
        let Some(claim) = claim_ref(volume) else { return false };
        let uid = claim.uid.as_deref().unwrap_or_default();
        let restored = volume.annotations().get(RESTORED_CLAIMS).map_or("", String::as_str);
        let is_of_claim = if self.claim_uid.is_empty() {
            // Names suffice only if undo has restored the claim, or no namespace can use the volume.
            (namespace.is_none() || restored.split_whitespace().any(|listed| listed == uid))
                && claim.namespace.as_ref() == Some(&self.namespace)
                && claim.name.as_ref() == Some(&self.claim)
        } else {
            is_same_claim(restored, &self.claim_uid, uid)
        };
        is_of_claim || namespace.is_some_and(|own| self.belongs_to(own, grant))
    }
}

impl VolumeRecord {
    /// Reads the record in a ConfigMap.
    ///
    /// # Errors
    /// The ConfigMap has no record, or a damaged one.
    pub fn from_config_map(map: &ConfigMap) -> serde_json::Result<VolumeRecord> {
        let text = map.data.as_ref().and_then(|data| data.get(RECORD_KEY));
        serde_json::from_str(text.map_or("", String::as_str))
    }

    /// Returns the volume's request for a backup, unless it has ended.
    pub fn open_request<'v>(&self, volume: &'v PersistentVolume) -> Option<&'v String> {
        volume.annotations().get(BACKUP_REQUEST).filter(|id| self.completed_request.as_ref() != Some(*id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    fn backup(claim_uid: &str) -> VolumeBackup {
        let backup = json!({"id": "1", "namespace": "a", "namespaceUid": "first", "claim": "db", "claimUid": claim_uid});
        from_value(backup).unwrap()
    }

    fn namespace(name: &str, uid: &str) -> Namespace {
        from_value(json!({"metadata": {"name": name, "uid": uid}})).unwrap()
    }

    #[test]
    fn a_claim_gets_only_the_backups_of_its_namespace() {
        for (name, uid, grant, expected) in [
            ("a", "first", None, true),
            ("a", "second", None, false),
            ("a", "second", Some("second/1"), true),
            ("a", "second", Some("second/2"), false),
            ("a", "third", Some("second/1"), false),
            ("b", "other", Some("other/1"), false),
        ] {
            assert_eq!(
                backup("").belongs_to(&namespace(name, uid), grant),
                expected,
                "{name} {uid} {grant:?}"
            );
        }
    }

    #[test]
    fn a_volume_gets_no_backup_of_an_earlier_tenant() {
        // Namespace of the volume's claim and its UID, UID of the claim, restored claims; result with and without `claimUid`.
        for (name, uid, claim, restored, expected) in [
            ("a", Some("first"), "new", "", [true, true]),
            ("b", Some("other"), "new", "", [false, false]),
            ("a", Some("second"), "new", "", [false, false]),
            ("a", Some("second"), "new", "old new", [true, true]),
            ("a", Some("second"), "new", "old earlier", [false, false]),
            ("copy", Some("other"), "new", "old new", [true, false]),
            ("a", None, "old", "", [true, true]),
            ("b", None, "new", "", [false, false]),
        ] {
            let volume = from_value(json!({"metadata": {"annotations": {RESTORED_CLAIMS: restored}},
                "spec": {"claimRef": {"namespace": name, "name": "db", "uid": claim}}}))
            .unwrap();
            let own = uid.map(|uid| namespace(name, uid));
            let found = ["old", ""].map(|uid| backup(uid).is_for(&volume, own.as_ref(), None));
            assert_eq!(found, expected, "{name} {uid:?} {claim} {restored}");
        }
        assert!(!backup("old").is_for(&PersistentVolume::default(), None, None), "an available volume");
    }
}
