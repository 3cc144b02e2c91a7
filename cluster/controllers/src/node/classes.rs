//! Classes of pods, by the harm of replacing them while their node is unreachable.

use super::options::DEFAULT_TOLERATION;
use crate::{
    caches::Caches,
    objects::{controller_of, namespace},
    pods::node_name,
    sabotage::{self, Sabotage},
};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use rules::{
    fencing::{is_node_local, must_run_once, unreachable_toleration},
    volumes::{claims_of, volume_name},
};

/// Class of a pod, by the harm of replacing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Any other replica can do its work.
    Interchangeable,
    /// Must not run twice; it can be fenced.
    RunsOnce,
    /// Must not run twice, and cannot run elsewhere; no node stops it.
    Pinned,
    Other,
}

/// Information about a pod that is in other objects.
struct Related<'a> {
    must_run_once: bool,
    has_local_volume: bool,
    /// Template of its ReplicaSet or ReplicationController.
    template: Option<&'a PodSpec>,
}

/// Returns the class of a pod. One that sets its own toleration has chosen when it is replaced.
fn classify(pod: &Pod, related: &Related<'_>) -> Class {
    if sabotage::is(Sabotage::AllPodsPinned) {
        return Class::Pinned;
    }
    if related.must_run_once {
        let is_daemon = controller_of(&pod.metadata).is_some_and(|owner| owner.kind == "DaemonSet");
        return if related.has_local_volume || is_daemon { Class::Pinned } else { Class::RunsOnce };
    }
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let has_persistent_volume = volumes.any(|volume| {
        volume.persistent_volume_claim.is_some()
            || volume.ephemeral.is_some()
            || volume.nfs.is_some()
            || volume.iscsi.is_some()
    });
    let is_replica =
        related.template.is_some_and(|template| !rules::fencing::tolerates_unreachable(template));
    let has_default = unreachable_toleration(pod).is_some_and(|toleration| toleration <= DEFAULT_TOLERATION);
    if is_replica && has_default && !has_persistent_volume { Class::Interchangeable } else { Class::Other }
}

/// Returns the class of a pod, from the cached objects.
pub(super) fn class_of(pod: &Pod, caches: &Caches) -> Class {
    let claim = |name: &str| caches.claims.get(namespace(&pod.metadata), name);
    let mut volumes = claims_of(pod).filter_map(|name| caches.volumes.get("", volume_name(&*claim(&name)?)));
    let owner = controller_of(&pod.metadata)
        .filter(|owner| matches!(owner.kind.as_str(), "ReplicaSet" | "ReplicationController"));
    let template = owner.and_then(|_| template_of(pod, caches));
    let related = Related {
        must_run_once: must_run_once(pod, claim),
        has_local_volume: volumes.any(|volume| is_node_local(&volume, node_name(pod).unwrap_or_default())),
        template: template.as_ref(),
    };
    classify(pod, &related)
}

/// Returns the pod template of the pod's owner.
pub(super) fn template_of(pod: &Pod, caches: &Caches) -> Option<PodSpec> {
    let namespace = namespace(&pod.metadata);
    let owner = controller_of(&pod.metadata)?;
    match owner.kind.as_str() {
        "ReplicaSet" => {
            caches.replica_sets.get(namespace, &owner.name)?.spec.as_ref()?.template.as_ref()?.spec.clone()
        }
        "ReplicationController" => caches
            .replication_controllers
            .get(namespace, &owner.name)?
            .spec
            .as_ref()?
            .template
            .as_ref()?
            .spec
            .clone(),
        "StatefulSet" => {
            caches.stateful_sets.get(namespace, &owner.name)?.spec.as_ref()?.template.spec.clone()
        }
        "Job" => caches.jobs.get(namespace, &owner.name)?.spec.as_ref()?.template.spec.clone(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Class::{Interchangeable, Other, Pinned, RunsOnce};
    use super::*;
    use crate::testing::object;
    use rules::fencing::UNREACHABLE;
    use serde_json::{Value, json};

    fn spec(toleration: Option<u32>, volumes: Value) -> Value {
        let toleration = toleration.map(|seconds| {
            json!({ "key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds })
        });
        json!({ "containers": [], "tolerations": Vec::from_iter(toleration), "volumes": volumes })
    }

    #[test]
    fn only_replicas_without_state_and_without_their_own_toleration_are_interchangeable() {
        let claim = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "shared" } }]);
        let scratch = json!([{ "name": "v", "emptyDir": {} }]);
        for (owner, template_toleration, toleration, volumes, must_run_once, has_local_volume, expected) in [
            ("ReplicaSet", None, 300, &scratch, false, false, Interchangeable),
            ("ReplicaSet", None, 300, &claim, false, false, Other),
            ("ReplicaSet", Some(300), 300, &scratch, false, false, Other),
            ("ReplicaSet", None, 3600, &scratch, false, false, Other),
            ("ReplicaSet", None, 300, &claim, true, false, RunsOnce),
            ("Job", None, 300, &scratch, false, false, Other),
            ("StatefulSet", None, 300, &scratch, true, false, RunsOnce),
            ("StatefulSet", None, 300, &claim, true, true, Pinned),
            ("DaemonSet", None, 300, &claim, true, false, Pinned),
        ] {
            let owners =
                json!([{ "apiVersion": "v", "kind": owner, "name": "o", "uid": "u", "controller": true }]);
            let pod = json!({ "metadata": { "ownerReferences": owners }, "spec": spec(Some(toleration), volumes.clone()) });
            let template: PodSpec = object(spec(template_toleration, volumes.clone()));
            let template = Some(&template).filter(|_| owner == "ReplicaSet");
            let class =
                classify(&object(pod.clone()), &Related { must_run_once, has_local_volume, template });
            assert_eq!(class, expected, "{pod} {template_toleration:?}");
        }
    }
}
