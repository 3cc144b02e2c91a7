//! Pods that must not run twice, and their times on an unreachable node. The crate `fencing` has the protocol.

pub mod conditions;

use std::{sync::Arc, time::Duration};

use api::accessors::Annotated;
use api::annotations::FENCING;
use api::well_known::UNREACHABLE_TAINT;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, PodSpec, Taint};

use crate::{
    placement::{toleration_limit, untolerated},
    volumes::claims_of,
};

/// Time that containers get after a preStop hook or other containers have used up the grace period.
const GRACE_EXTENSION: Duration = Duration::from_secs(2);
/// Access modes of volumes that only one node, or one pod, may use at a time.
const EXCLUSIVE: [&str; 2] = ["ReadWriteOnce", "ReadWriteOncePod"];

/// Returns whether a second copy of the pod could do harm: it asks for fencing, belongs to a StatefulSet, or uses a volume that
/// only one node or pod may use at a time. `claim` finds a claim in the pod's namespace by name; a missing claim counts
/// as such a volume.
pub fn must_run_once(pod: &Pod, claim: impl Fn(&str) -> Option<Arc<PersistentVolumeClaim>>) -> bool {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    // An orphan keeps the label, and the next StatefulSet of that name takes over its identity.
    let has_identity = pod
        .metadata
        .labels
        .as_ref()
        .is_some_and(|labels| labels.contains_key("statefulset.kubernetes.io/pod-name"));
    let choice = pod.metadata.annotation(FENCING);
    if has_identity
        || choice.is_some_and(api::annotations::is_on)
        || owners.any(|owner| owner.controller == Some(true) && owner.kind == "StatefulSet")
    {
        return true;
    }
    let exclusive = |claim: Arc<PersistentVolumeClaim>| {
        let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or(&[]);
        modes.iter().any(|mode| EXCLUSIVE.contains(&mode.as_str()))
    };
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| volume.iscsi.as_ref()).any(|disk| disk.read_only != Some(true))
        || claims_of(pod).any(|name| claim(&name).is_none_or(exclusive))
}

/// Returns whether only one node can use the volume, given that `node` does: its pods cannot run elsewhere.
pub fn is_node_local(volume: &PersistentVolume, node: &str) -> bool {
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let Some([term]) = required.map(|required| required.node_selector_terms.as_slice()) else { return false };
    // CSI drivers for local disks have their own labels with the name of the node.
    term.match_expressions.iter().chain(&term.match_fields).flatten().any(|requirement| {
        matches!(requirement.values.as_deref(), Some([value])
            if requirement.operator == "In" && (value == node || requirement.key == "kubernetes.io/hostname"))
    })
}

/// Returns the grace period with which an isolated node stops the pod.
pub fn grace_period(pod: &Pod) -> Duration {
    let seconds = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    api::formats::duration::seconds(seconds.unwrap_or(30).max(1))
}

/// Returns the longest time that an isolated node takes to stop the pod.
pub fn stop_duration(pod: &Pod) -> Duration {
    let is_extended = |spec: &PodSpec| {
        spec.containers.iter().any(|c| c.lifecycle.as_ref().is_some_and(|hooks| hooks.pre_stop.is_some()))
            || spec.init_containers.iter().flatten().any(|c| c.restart_policy.as_deref() == Some("Always"))
    };
    grace_period(pod)
        + if pod.spec.as_ref().is_some_and(is_extended) { GRACE_EXTENSION } else { Duration::ZERO }
}

fn unreachable_taint() -> Taint {
    Taint { key: UNREACHABLE_TAINT.to_owned(), effect: "NoExecute".to_owned(), ..Taint::default() }
}

/// Returns whether the spec has a toleration for an unreachable node.
pub fn tolerates_unreachable(spec: &PodSpec) -> bool {
    untolerated(spec, &[unreachable_taint()], &["NoExecute"]).is_none()
}

/// Returns how long the pod tolerates an unreachable node; `None` for ever.
pub fn unreachable_toleration(pod: &Pod) -> Option<Duration> {
    toleration_limit(pod, &unreachable_taint())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn from_json<K: serde::de::DeserializeOwned>(value: Value) -> K {
        serde_json::from_value(value).expect("a valid object")
    }

    #[test]
    fn which_pods_must_not_run_twice() {
        let uses = |name: &str| json!([{ "name": "v", "persistentVolumeClaim": { "claimName": name } }]);
        for (owner, volumes, expected) in [
            ("ReplicaSet", json!([]), false),
            ("StatefulSet", json!([]), true),
            ("ReplicaSet", uses("once"), true),
            ("ReplicaSet", uses("pod"), true),
            ("ReplicaSet", uses("many"), false),
            ("ReplicaSet", uses("missing"), true),
            ("ReplicaSet", json!([{ "name": "v", "ephemeral": {} }]), true),
            (
                "ReplicaSet",
                json!([{ "name": "v", "iscsi": { "iqn": "i", "lun": 0, "targetPortal": "t" } }]),
                true,
            ),
        ] {
            let pod: Pod =
                from_json(json!({ "metadata": { "name": "p", "ownerReferences": [{ "apiVersion": "apps/v1",
                "kind": owner, "name": "o", "uid": "u", "controller": true }] },
                "spec": { "containers": [], "volumes": volumes } }));
            let claim = |name: &str| {
                let mode = match name {
                    "once" | "p-v" => "ReadWriteOnce",
                    "pod" => "ReadWriteOncePod",
                    "many" => "ReadWriteMany",
                    _ => return None,
                };
                Some(Arc::new(from_json(json!({ "spec": { "accessModes": [mode] } }))))
            };
            assert_eq!(must_run_once(&pod, claim), expected, "{owner} {volumes}");
        }
    }

    #[test]
    fn an_orphan_of_a_stateful_set_must_not_run_twice() {
        let orphan =
            from_json(json!({ "metadata": { "labels": { "statefulset.kubernetes.io/pod-name": "db-0" } } }));
        assert!(must_run_once(&orphan, |_| None));
    }

    #[test]
    fn any_pod_that_asks_for_fencing_must_not_run_twice() {
        let annotated = |choice| from_json(json!({ "metadata": { "annotations": { FENCING: choice } } }));
        assert_eq!(
            ["true", "false"].map(|choice| must_run_once(&annotated(choice), |_| None)),
            [true, false]
        );
    }

    #[test]
    fn which_volumes_are_local_to_a_node() {
        let term = |key: &str, values: &[&str]| json!({ "matchExpressions": [{ "key": key, "operator": "In", "values": values }] });
        let host = |values: &[&str]| term("kubernetes.io/hostname", values);
        for (terms, expected) in [
            (json!([]), false),
            (json!([host(&["n1.example.com"])]), true),
            (json!([term("topology.topolvm.io/node", &["n1"])]), true),
            (
                json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["n1"] }] }]),
                true,
            ),
            (json!([host(&["n1", "n2"])]), false),
            (json!([host(&["n1"]), host(&["n2"])]), false),
            (json!([term("topology.kubernetes.io/zone", &["a"])]), false),
        ] {
            let volume = from_json(
                json!({ "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } } }),
            );
            assert_eq!(is_node_local(&volume, "n1"), expected, "{terms}");
        }
    }

    #[test]
    fn stopping_takes_the_grace_period_and_its_extension() {
        let hook = json!([{ "name": "c", "lifecycle": { "preStop": { "sleep": { "seconds": 1 } } } }]);
        for (spec, expected) in [
            (json!({ "containers": [] }), 30),
            (json!({ "containers": [], "terminationGracePeriodSeconds": 0 }), 1),
            (json!({ "containers": hook, "terminationGracePeriodSeconds": 60 }), 62),
            (json!({ "containers": [], "initContainers": [{ "name": "c", "restartPolicy": "Always" }] }), 32),
        ] {
            assert_eq!(stop_duration(&from_json(json!({ "spec": spec }))).as_secs(), expected, "{spec}");
        }
    }

    #[test]
    fn how_long_pods_stay_on_an_unreachable_node() {
        let tolerates = |key: &str, seconds: Value| json!({ "key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds });
        for (tolerations, expected) in [
            (json!([]), Some(0)),
            (json!([tolerates("node.kubernetes.io/not-ready", json!(9))]), Some(0)),
            (json!([tolerates(UNREACHABLE_TAINT, json!(5))]), Some(5)),
            (json!([tolerates(UNREACHABLE_TAINT, json!(-1))]), Some(0)),
            (json!([tolerates(UNREACHABLE_TAINT, Value::Null)]), None),
            // The first one counts.
            (
                json!([tolerates(UNREACHABLE_TAINT, json!(3600)), tolerates(UNREACHABLE_TAINT, json!(30))]),
                Some(3600),
            ),
            (json!([{ "operator": "Exists" }, tolerates(UNREACHABLE_TAINT, json!(30))]), None),
            (json!([tolerates(UNREACHABLE_TAINT, json!(300)), { "operator": "Exists" }]), Some(300)),
        ] {
            let pod: Pod = from_json(json!({ "spec": { "containers": [], "tolerations": tolerations } }));
            assert_eq!(unreachable_toleration(&pod).map(|d| d.as_secs()), expected, "{tolerations}");
        }
    }
}
