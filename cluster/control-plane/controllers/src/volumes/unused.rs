//! The condition `Unused` of claims, whose time tells since when no pod has needed the data.

use crate::common::{
    objects::{name, time},
    pods::is_terminal,
};
use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod};
use rules::volumes::{claim_of, is_made_for};

const UNUSED: &str = "Unused";

/// Returns whether the pod uses the claim, or will use it when it starts.
pub(super) fn needs_claim(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut claims = volumes.filter_map(|volume| claim_of(pod, volume));
    !is_terminal(pod)
        && claims.any(|(used, is_ephemeral)| {
            used == name(&claim.metadata) && (!is_ephemeral || is_made_for(claim, pod))
        })
}

/// Returns the claim with the right condition; `None` if it needs no change.
///
/// A claim gets the condition when it is bound. An earlier write would conflict with those that bind it.
pub(super) fn with_condition(
    claim: &PersistentVolumeClaim,
    is_used: bool,
    now: Timestamp,
) -> Option<PersistentVolumeClaim> {
    let (status, reason, message) = match is_used {
        true => ("False", "PodUsingPVC", "A pod is currently referencing this PVC"),
        false => ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC"),
    };
    let is_shown = claim.condition(UNUSED).is_some_and(|old| old.status == status);
    if is_shown || super::phase(claim) == "Pending" || claim.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let mut changed = claim.clone();
    let conditions = changed.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|other| other.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        last_transition_time: time(now),
        last_probe_time: None,
    });
    Some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object, pod};
    use serde_json::json;

    #[test]
    fn pods_need_a_claim_until_they_have_ended() {
        let claim = object(json!({"metadata": {"name": "p-v"}}));
        let named = json!({"containers": [], "volumes": [{"name": "x", "persistentVolumeClaim": {"claimName": "p-v"}}]});
        let ephemeral = json!({"containers": [], "volumes": [{"name": "v", "ephemeral": {}}]});
        for (fields, expected) in [
            (json!({"spec": named}), true),
            (json!({"node": "n", "phase": "Succeeded", "spec": named}), false),
            (json!({"node": "n", "spec": ephemeral}), false),
        ] {
            assert_eq!(needs_claim(&pod("p", fields.clone()), &claim), expected, "{fields}");
        }
    }

    #[test]
    fn the_time_is_that_of_the_last_change() {
        assert_eq!(with_condition(&PersistentVolumeClaim::default(), false, at(0)), None);
        let resizing = json!({"type": "Resizing", "status": "True"});
        let bound = object(json!({"status": {"phase": "Bound", "conditions": [resizing]}}));
        let used = with_condition(&bound, true, at(1)).unwrap();
        let unused = with_condition(&used, false, at(2)).unwrap();
        assert_eq!(with_condition(&unused, false, at(3)), None);
        let found = unused.condition(UNUSED).unwrap();
        assert_eq!((found.status.as_str(), &found.last_transition_time), ("True", &time(at(2))));
        assert_eq!(unused.status.unwrap().conditions.unwrap().len(), 2);
    }
}
