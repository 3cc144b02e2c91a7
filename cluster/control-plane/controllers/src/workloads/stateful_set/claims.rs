//! Volume claims of a StatefulSet's pods: their names, and the owners that `persistentVolumeClaimRetentionPolicy`
//! requires. The garbage collector deletes a claim with its owner, or orphans it if it or its volume is protected.

use crate::common::objects::{Labels, name, owner_reference, uid};
use k8s_openapi::{
    api::{
        apps::v1::StatefulSet,
        core::v1::{PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};

/// Parsed `persistentVolumeClaimRetentionPolicy`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RetentionPolicy {
    /// `whenDeleted: Delete`: claims are deleted with the StatefulSet.
    with_set: bool,
    /// `whenScaled: Delete`: a claim is deleted with its pod when the StatefulSet is scaled down.
    with_surplus_pod: bool,
}

impl RetentionPolicy {
    pub fn new(set: &StatefulSet) -> Self {
        let policy = set.spec.as_ref().and_then(|s| s.persistent_volume_claim_retention_policy.as_ref());
        let is_delete = |value: Option<&String>| value.is_some_and(|value| value == "Delete");
        Self {
            with_set: is_delete(policy.and_then(|policy| policy.when_deleted.as_ref())),
            with_surplus_pod: is_delete(policy.and_then(|policy| policy.when_scaled.as_ref())),
        }
    }

    /// Returns the required owner of a claim, besides owners that others have set.
    fn owner(self, set: &StatefulSet, pod: &Pod, is_surplus: bool) -> Option<OwnerReference> {
        match () {
            () if self.with_surplus_pod && is_surplus => Some(owner_reference(pod)),
            () if self.with_set => Some(owner_reference(set)),
            () => None,
        }
    }

    /// Returns `claim` with the owners that the policy requires; `None` if it has them. `is_surplus`: the StatefulSet
    /// has too few replicas for the pod.
    pub fn update_owners(
        self,
        claim: &PersistentVolumeClaim,
        set: &StatefulSet,
        pod: &Pod,
        is_surplus: bool,
    ) -> Option<PersistentVolumeClaim> {
        let owners = claim.metadata.owner_references.as_deref().unwrap_or(&[]);
        let references = [owner_reference(set), owner_reference(pod)];
        let is_own = |owner: &OwnerReference| references.iter().any(|own| is_same_name(owner, own));
        // The claim of an earlier set or pod of this name: the garbage collector decides.
        if owners.iter().any(|owner| is_own(owner) && references.iter().all(|own| own.uid != owner.uid)) {
            return None;
        }
        let mut required: Vec<OwnerReference> =
            owners.iter().filter(|owner| !is_own(owner)).cloned().collect();
        if !self.has_conflict(claim, set, pod) {
            required.extend(self.owner(set, pod, is_surplus));
        }
        let same = required.len() == owners.len() && required.iter().all(|owner| owners.contains(owner));
        (!same).then(|| {
            let mut updated = claim.clone();
            updated.metadata.owner_references = Some(required);
            updated
        })
    }

    /// Returns whether the policy deletes claims, but cannot apply to `claim` because that has another controller.
    pub fn has_conflict(self, claim: &PersistentVolumeClaim, set: &StatefulSet, pod: &Pod) -> bool {
        let is_other =
            |owner: &OwnerReference| owner.uid != uid(&set.metadata) && owner.uid != uid(&pod.metadata);
        let mut owners = claim.metadata.owner_references.iter().flatten();
        (self.with_set || self.with_surplus_pod)
            && owners.any(|owner| owner.controller == Some(true) && is_other(owner))
    }

    /// Returns whether `claim` will be deleted with an earlier pod of this name: the next one must not use it.
    pub fn is_deleted_soon(self, claim: &PersistentVolumeClaim, pod_name: &str) -> bool {
        let owners = claim.metadata.owner_references.iter().flatten();
        self.with_surplus_pod && owners.into_iter().any(|owner| owner.kind == "Pod" && owner.name == pod_name)
    }
}

/// Returns whether the change of owners from `claim` to `updated` cancels a deletion.
pub(super) fn cancels_deletion(claim: &PersistentVolumeClaim, updated: &PersistentVolumeClaim) -> bool {
    let before = claim.metadata.owner_references.as_deref().unwrap_or(&[]);
    let after = updated.metadata.owner_references.as_deref().unwrap_or(&[]);
    after.len() < before.len() || before.iter().any(|owner| owner.kind == "Pod" && !after.contains(owner))
}

fn is_same_name(a: &OwnerReference, b: &OwnerReference) -> bool {
    (&a.api_version, &a.kind, &a.name) == (&b.api_version, &b.kind, &b.name)
}

/// Returns the name of a pod's claim.
pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!("{}-{}-{ordinal}", name(&template.metadata), name(&set.metadata))
}

/// Returns a new claim from `template`.
pub(super) fn new_claim(
    set: &StatefulSet,
    template: &PersistentVolumeClaim,
    claim_name: String,
) -> PersistentVolumeClaim {
    let mut claim = template.clone();
    claim.metadata.name = Some(claim_name);
    claim.metadata.namespace.clone_from(&set.metadata.namespace);
    let selected: Option<Labels> = set.spec.as_ref().and_then(|spec| spec.selector.match_labels.clone());
    claim.metadata.labels.get_or_insert_default().extend(selected.unwrap_or_default());
    if RetentionPolicy::new(set).with_set {
        claim.metadata.owner_references = Some(vec![owner_reference(set)]);
    }
    claim.status = None;
    claim
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::{Value, json};

    fn set(deleted: &str, scaled: &str) -> StatefulSet {
        let policy = json!({ "whenDeleted": deleted, "whenScaled": scaled });
        object(json!({ "metadata": { "name": "db", "uid": "set" },
            "spec": { "selector": {}, "template": {}, "persistentVolumeClaimRetentionPolicy": policy } }))
    }

    /// A claim with these owners: `set`, `pod`, `other`; `old-` for an earlier object of the same name.
    fn claim(owners: &str) -> PersistentVolumeClaim {
        let reference = |uid: &str| {
            let (version, kind, name) = match uid.trim_start_matches("old-") {
                "set" => ("apps/v1", "StatefulSet", "db"),
                "pod" => ("v1", "Pod", "db-1"),
                _ => ("example.com/v1", "Backup", "b"),
            };
            json!({ "apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": true,
                "blockOwnerDeletion": true })
        };
        let owners: Vec<Value> = owners.split_whitespace().map(reference).collect();
        object(json!({ "metadata": { "name": "data-db-1", "ownerReferences": owners } }))
    }

    fn owners(claim: &PersistentVolumeClaim) -> String {
        let owners = claim.metadata.owner_references.iter().flatten();
        owners.map(|owner| owner.uid.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn owners_follow_the_retention_policy() {
        let pod: Pod = object(json!({ "metadata": { "name": "db-1", "uid": "pod" } }));
        // whenDeleted, whenScaled, whether the pod is surplus, owners before and after.
        for (deleted, scaled, is_surplus, before, after) in [
            ("Retain", "Retain", false, "", ""),
            ("Retain", "Retain", true, "set", ""),
            ("Delete", "Retain", false, "", "set"),
            ("Delete", "Retain", true, "set", "set"),
            ("Retain", "Delete", false, "pod", ""),
            ("Retain", "Delete", true, "", "pod"),
            ("Delete", "Delete", false, "pod", "set"),
            ("Delete", "Delete", true, "set", "pod"),
            // Claims with another controller, or of an earlier set or pod, are not taken over.
            ("Delete", "Delete", true, "other", "other"),
            ("Delete", "Delete", true, "set other", "other"),
            ("Delete", "Delete", true, "old-set", "old-set"),
            ("Delete", "Delete", false, "old-pod", "old-pod"),
        ] {
            let set = set(deleted, scaled);
            let claim = claim(before);
            let updated = RetentionPolicy::new(&set).update_owners(&claim, &set, &pod, is_surplus);
            let expected = (before != after).then(|| after.to_owned());
            assert_eq!(updated.as_ref().map(owners), expected, "{deleted} {scaled} {is_surplus} {before}");
        }
    }

    #[test]
    fn new_claims_belong_to_the_set_if_they_are_deleted_with_it() {
        for (deleted, expected) in [("Retain", ""), ("Delete", "set")] {
            let claim = new_claim(&set(deleted, "Retain"), &claim(""), "data-db-1".to_owned());
            assert_eq!(owners(&claim), expected);
        }
    }

    #[test]
    fn the_claim_of_an_earlier_surplus_pod_is_not_used_again() {
        for (scaled, owner, expected) in
            [("Delete", "old-pod", true), ("Delete", "set", false), ("Retain", "old-pod", false)]
        {
            let policy = RetentionPolicy::new(&set("Retain", scaled));
            assert_eq!(policy.is_deleted_soon(&claim(owner), "db-1"), expected, "{scaled} {owner}");
        }
    }
}
