//! Selects the volumes of a purge. Pure.
//!
//! A volume belongs to the claim whose UID its newest record has. The `volumeName` of a claim proves nothing: a tenant can write
//! any name there.

use std::collections::BTreeMap;

use crate::history::entries::{self, Entry};
use api::accessors::Annotated;
use api::annotations::{COPY_OF, VOLUME_NODE};
use api::json::{Value, text};
use api::{Status, meta};
use registry::storage::View;
use rules::volumes::LOCAL_PROVISIONER;

use super::data::{VOLUMES, claim_of, claim_ref, directory, has_left, is_local, is_retained, keeps_data};

/// The claims and volumes that a user has asked, and is allowed, to purge.
#[derive(Default)]
pub(super) struct VolumeSelector<'r> {
    /// Claims that are deleted or about to be, by UID. The value is null if the entry is unreadable.
    pub claims: BTreeMap<String, Value>,
    /// Those of `claims` whose volumes are only reported, each with the reason.
    pub spared: BTreeMap<String, &'static str>,
    /// Reports claims with any UID: a namespace, and a name or `None` for all. Only for users who may delete every claim.
    pub claim_name: Option<(&'r str, Option<&'r str>)>,
    pub volume_name: Option<&'r str>,
}

/// Treatment of one volume.
pub(super) enum VolumeAction {
    /// Erase the kept data. Without a node, all nodes are asked.
    Erase { node: Option<String>, directory: String },
    /// Another provisioner has deleted the data: only the history is left.
    Forget,
    /// Leave the volume, for this reason.
    Leave(&'static str),
    /// Report that the volume needs a purge of its own, for this reason.
    Report(&'static str),
    /// The same, unless its node has no kept data.
    ReportIfKept { node: Option<String>, directory: String, reason: &'static str },
}

impl VolumeAction {
    /// Returns the action for a volume that the purge must not change.
    fn spare(self, reason: &'static str) -> Self {
        match self {
            Self::Erase { node, directory } => Self::ReportIfKept { node, directory, reason },
            other => other,
        }
    }
}

/// The volumes of a purge.
#[derive(Default)]
pub(super) struct VolumePlan {
    /// Actions by the name of the volume.
    pub actions: BTreeMap<String, VolumeAction>,
    /// Keys of the volumes whose deletion must end first.
    pub leaving: Vec<String>,
}

impl VolumeSelector<'_> {
    pub(super) fn plan(&self, view: &View) -> Result<VolumePlan, Status> {
        let mut plan = VolumePlan::default();
        if self.claims.is_empty() && self.claim_name.is_none() && self.volume_name.is_none() {
            return Ok(plan);
        }
        plan.actions = self.without_records();
        // Each record overrides the earlier ones. Unreadable records have no name.
        let deletions =
            entries::matching(view, |key| key.verb == "delete" && key.object.starts_with(VOLUMES));
        for volume in deletions.iter().map(deleted_object) {
            let name = meta::name(&volume).to_owned();
            if self.selects(&volume) {
                plan.actions.insert(name, action_after_deletion(&volume));
            } else if let Some(reason) = self.reason_to_report(&volume) {
                match action_after_deletion(&volume) {
                    VolumeAction::Forget => plan.actions.remove(&name),
                    action => plan.actions.insert(name, action.spare(reason)),
                };
            } else if let Some(action) = plan.actions.get_mut(&name) {
                *action = VolumeAction::Leave("another claim has used it since");
            }
        }
        for object in view.range(VOLUMES, None) {
            let volume = object.parse_value()?;
            let name = meta::name(&volume).to_owned();
            let reported = self.reason_to_report(&volume);
            if self.selects(&volume) && self.is_leaving(view, &volume)? {
                // Without its node, the deletion does not end.
                if !has_left(view, volume.annotation(VOLUME_NODE).unwrap_or_default()) {
                    plan.leaving.push(object.key.to_string());
                }
                plan.actions.insert(name, action_after_deletion(&volume));
            } else if let Some(reason) = reported
                && self.is_leaving(view, &volume)?
                && keeps_data(view, &volume)?
            {
                plan.actions.insert(name, VolumeAction::Report(reason));
            } else if self.is_copy(&volume) {
                plan.actions
                    .insert(name, VolumeAction::Report("it is a copy, whose claim must be deleted first"));
            } else if self.selects(&volume) || reported.is_some() || plan.actions.contains_key(&name) {
                let reason = if is_retained(&volume) { "its reclaim policy is Retain" } else { "it exists" };
                plan.actions.insert(name, VolumeAction::Leave(reason));
            }
        }
        Ok(plan)
    }

    /// Returns the actions that apply if the entries of the volumes have been trimmed.
    fn without_records(&self) -> BTreeMap<String, VolumeAction> {
        let of_claims = self.claims.iter().filter_map(|(uid, claim)| {
            let own = format!("pvc-{uid}");
            let name = if claim.is_null() { own.as_str() } else { text(claim, "spec.volumeName") };
            let provisioner = claim.annotation("volume.kubernetes.io/storage-provisioner");
            let is_restored = self.claim_name.is_some()
                && text(claim, "status.phase") == "Bound"
                && (name.starts_with("pvc-") || name.starts_with("copy-"));
            ((name == own || is_restored) && provisioner.is_none_or(|name| name == LOCAL_PROVISIONER)).then(
                || {
                    (
                        name.to_owned(),
                        claim.annotation("volume.kubernetes.io/selected-node").map(str::to_owned),
                        self.spared.get(uid).copied(),
                    )
                },
            )
        });
        of_claims
            .chain(self.volume_name.map(|name| (name.to_owned(), None, None)))
            .filter(|(name, ..)| api::formats::names::subdomain(name).is_empty())
            .map(|(name, node, spared)| match spared {
                Some(reason) => (name.clone(), VolumeAction::ReportIfKept { node, directory: name, reason }),
                None => (name.clone(), VolumeAction::Erase { node, directory: name }),
            })
            .collect()
    }

    fn selects(&self, volume: &Value) -> bool {
        let [_, _, uid] = claim_ref(volume);
        (self.claims.contains_key(uid) && !self.spared.contains_key(uid))
            || self.volume_name == Some(meta::name(volume))
    }

    /// Returns the reason to report a volume that is not selected.
    fn reason_to_report(&self, volume: &Value) -> Option<&'static str> {
        let [namespace, name, uid] = claim_ref(volume);
        let has_name = [Some((namespace, None)), Some((namespace, Some(name)))].contains(&self.claim_name);
        let by_name = has_name.then_some("it may have belonged to an earlier namespace of this name");
        self.spared.get(uid).copied().or(self.is_copy(volume).then_some("it is a copy")).or(by_name)
    }

    /// Returns whether `undo --as` has copied the volume from one of the claims, or from the named volume.
    fn is_copy(&self, volume: &Value) -> bool {
        let parts = meta::name(volume).strip_prefix("copy-").and_then(|rest| rest.rsplit_once('-'));
        parts.is_some_and(|(uid, _)| self.claims.contains_key(uid))
            || volume.annotation(COPY_OF).is_some_and(|source| {
                self.volume_name == Some(rules::volume_transfer::volume_of_directory(source))
            })
    }

    /// Returns whether the provisioner is about to delete an existing volume.
    fn is_leaving(&self, view: &View, volume: &Value) -> Result<bool, Status> {
        let [_, _, uid] = claim_ref(volume);
        let claim = claim_of(view, volume)?;
        let is_released = match uid {
            "" => meta::is_deleting(volume),
            _ => claim.is_null() || meta::is_deleting(&claim) || self.claims.contains_key(uid),
        };
        Ok(is_released && is_local(volume) && !is_retained(volume))
    }
}

/// Returns the object in the entry of a deletion, or null if it is unreadable. Such entries must be purgeable, too.
pub(super) fn deleted_object(entry: &Entry) -> Value {
    entry.0.parse_value().map(|contents| contents["before"].clone()).unwrap_or_default()
}

fn action_after_deletion(volume: &Value) -> VolumeAction {
    match directory(volume) {
        Some(directory) => VolumeAction::Erase {
            node: volume.annotation(VOLUME_NODE).map(str::to_owned),
            directory: directory.to_owned(),
        },
        None if is_retained(volume) => VolumeAction::Leave("its reclaim policy was Retain"),
        None => VolumeAction::Forget,
    }
}
