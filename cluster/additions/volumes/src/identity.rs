//! The identity of data: whose it is, and where it came from.
//!
//! A name proves nothing. A volume can serve one tenant after the other, and a namespace or a claim can be created again. So
//! directories and backups record UIDs.
//!
//! Each transfer gives a volume a directory of a higher generation. A move continues the data, but a restore gives up all earlier
//! data. So the last restore, the [`Origin`], is kept wherever the data goes: in the volume, in its directories and backups, and
//! in the backup target. One of them survives a restore of the servers.

use api::annotations::{DATA_RESTORED, RESTORE_DATA, RESTORED_CLAIMS};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use rules::volume_transfer::{Phase, Place, Source, Transfer, awaits_first_data, id_number, place_of};
use rules::volumes::{annotate, claim_ref, is_same_claim};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Annotation of a volume: its [`Origin`], as JSON. The commit of a restore writes it together with the new path.
const ORIGIN: &str = "trireme.io/restored-from";

/// The claim that data belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Owner {
    pub namespace: String,
    /// Name of the claim.
    pub claim: String,
    /// UID of the claim. It is empty in the backups of release 0.4.
    pub claim_uid: String,
}

/// The last restore of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Origin {
    /// Name of the volume.
    pub volume: String,
    /// ID of the transfer.
    pub transfer: String,
    /// The claim that got the data. It is empty if release 0.4 has made the restore.
    pub owner: Owner,
    /// ID of the backup. It is empty if the transfer has taken a restore back.
    pub backup: String,
    /// The directory that has come back, if the transfer has taken a restore back.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub returned_directory: String,
    /// Node of the directory that the restore has replaced.
    pub replaced_node: String,
    pub replaced_directory: String,
}

/// The record of a directory on its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Identity {
    pub owner: Owner,
    pub origin: Option<Origin>,
}

impl Owner {
    pub fn from_volume(volume: &PersistentVolume) -> Owner {
        let claim = claim_ref(volume).cloned().unwrap_or_default();
        Owner {
            namespace: claim.namespace.unwrap_or_default(),
            claim: claim.name.unwrap_or_default(),
            claim_uid: claim.uid.unwrap_or_default(),
        }
    }

    /// Returns whether this is the volume's claim, or one from which undo has restored that.
    pub fn has(&self, volume: &PersistentVolume) -> bool {
        !self.claim_uid.is_empty()
            && is_same_claim(restored_claims(volume), &self.claim_uid, &Owner::from_volume(volume).claim_uid)
    }

    pub fn has_name_of(&self, other: &Owner) -> bool {
        (&self.namespace, &self.claim) == (&other.namespace, &other.claim)
    }

    /// Returns `NAMESPACE/CLAIM`.
    pub fn label(&self) -> String {
        format!("{}/{}", self.namespace, self.claim)
    }
}

/// Returns the UIDs of the claims that undo has restored from each other, with spaces between them.
pub fn restored_claims(volume: &PersistentVolume) -> &str {
    volume.annotations().get(RESTORED_CLAIMS).map_or("", String::as_str)
}

/// Returns the directory of a volume that can be backed up: a bound local one that has its data.
pub fn backup_source(volume: &PersistentVolume) -> Option<Place> {
    let is_bound = volume.status.as_ref()?.phase.as_deref() == Some("Bound");
    let has_data = volume.annotations().get(RESTORE_DATA).is_none_or(|answer| answer == DATA_RESTORED);
    if is_bound && has_data { place_of(volume) } else { None }
}

impl Origin {
    /// Returns the origin that a volume gets with a transfer; `None` unless that is a restore.
    pub fn from_transfer(volume: &PersistentVolume, transfer: &Transfer) -> Option<Origin> {
        let (backup, returned_directory) = match &transfer.source {
            Source::Backup(backup) => (backup.snapshot.clone(), String::new()),
            Source::Kept(kept) => (String::new(), kept.directory.clone()),
            Source::Node | Source::Found => return None,
        };
        let (replaced_node, replaced_directory) =
            transfer.from.clone().map(|from| (from.node, from.directory)).unwrap_or_default();
        Some(Origin {
            volume: transfer.volume.clone(),
            transfer: transfer.id.clone(),
            owner: Owner::from_volume(volume),
            backup,
            returned_directory,
            replaced_node,
            replaced_directory,
        })
    }

    /// Returns the last restore that the volume itself records, or the one that it awaits.
    pub fn from_volume(volume: &PersistentVolume) -> Option<Origin> {
        let written = volume.annotations().get(ORIGIN).and_then(|text| serde_json::from_str(text).ok());
        // A copy of the object has another name.
        let written = written.filter(|origin: &Origin| origin.volume == volume.name_any());
        // A volume that awaits its data, or that release 0.4 has restored, has only the record of the transfer.
        let last = Transfer::read(volume)
            .filter(|last| matches!(last.phase, Phase::Committed | Phase::Done) || awaits_first_data(volume));
        let mut derived = last.and_then(|last| Origin::from_transfer(volume, &last));
        // The volume may have had another claim at that time.
        if !awaits_first_data(volume)
            && let Some(origin) = &mut derived
        {
            origin.owner = Owner::default();
        }
        Origin::latest([derived, written])
    }

    /// Returns the latest one. Of equally late ones, it is the last that knows its owner.
    pub fn latest(all: impl IntoIterator<Item = Option<Origin>>) -> Option<Origin> {
        all.into_iter()
            .flatten()
            .max_by_key(|origin| (origin.generation(), !origin.owner.claim_uid.is_empty()))
    }

    pub fn write(&self, volume: &mut PersistentVolume) {
        annotate(&mut volume.metadata, ORIGIN, &serde_json::to_string(self).expect("all keys are strings"));
    }

    /// Returns the generation of the directory that the restore has created.
    pub fn generation(&self) -> u64 {
        id_number(&self.transfer)
    }

    pub fn replaced(&self) -> Option<Place> {
        let place = Place { node: self.replaced_node.clone(), directory: self.replaced_directory.clone() };
        (!place.node.is_empty()).then_some(place)
    }
}

impl Identity {
    pub fn from_volume(volume: &PersistentVolume) -> Identity {
        Identity { owner: Owner::from_volume(volume), origin: Origin::from_volume(volume) }
    }
}
