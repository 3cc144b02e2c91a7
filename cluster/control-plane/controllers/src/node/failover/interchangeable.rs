//! Selects the pods for which an extra replica is known to be harmless. Pure.
//!
//! Every rule lists what is allowed, so that a new kind of volume or owner gets the times of Kubernetes.

use crate::{
    common::pods::{extra_replica_for, fenced_by, is_active, is_ready},
    node::{
        self,
        options::{DEFAULT_TOLERATION, NodeMonitoring},
    },
    sabotage::{self, Sabotage},
};
use api::accessors::Annotated;
use api::annotations::REPLACEMENT_REQUESTED;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, Volume};
use rules::{
    fencing::{must_run_once, tolerates_unreachable, unreachable_toleration},
    placement::{selects_node, taints, untolerated},
};
use std::{sync::Arc, time::Duration};

/// Time after the node's grace period at which a pod gets its extra replica, unless a toleration sets the time.
pub(super) const DEFAULT_DELAY: Duration = Duration::from_secs(5);
/// Another scheduler might preempt pods for an extra replica.
const SCHEDULER: &str = "default-scheduler";

/// Returns the time for which the pod's machine must be silent until the pod gets an extra replica; `None` if it gets none.
/// `template` is that of its ReplicaSet.
pub(super) fn delay(pod: &Pod, template: &PodSpec, options: &NodeMonitoring) -> Option<Duration> {
    let spec = pod.spec.as_ref()?;
    let is_replica = is_active(pod)
        && !is_ready(pod)
        && extra_replica_for(pod).is_none()
        // A drain has started its replacement already.
        && pod.metadata.annotation(REPLACEMENT_REQUESTED).is_none();
    let may_run_twice = !must_run_once(pod, |_| None) && fenced_by(pod).is_none();
    let is_stateless = spec.volumes.iter().flatten().all(holds_no_state)
        && spec.resource_claims.as_ref().is_none_or(Vec::is_empty);
    let is_scheduled = template.node_name.as_ref().is_none_or(String::is_empty)
        && spec.scheduler_name.as_deref().is_none_or(|name| name == SCHEDULER);
    let toleration = unreachable_toleration(pod)?;
    let is_chosen =
        tolerates_unreachable(template) || !options.replaces_early || toleration > DEFAULT_TOLERATION;
    (is_replica && may_run_twice && is_stateless && is_scheduled)
        .then(|| options.silent_grace() + if is_chosen { toleration } else { DEFAULT_DELAY })
}

fn holds_no_state(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.image.is_some()
        || sabotage::is(Sabotage::EveryVolumeStateless)
}

/// Returns whether a ready node suits the pod's selectors and tolerations. The scheduler decides whether it has room.
pub(super) fn has_other_node(pod: &Pod, nodes: &[Arc<Node>]) -> bool {
    let suits = |spec: &PodSpec, node: &Node| {
        node::is_ready(node)
            && node.metadata.name != spec.node_name
            && selects_node(spec, node)
            && untolerated(spec, taints(node), &["NoSchedule", "NoExecute"]).is_none()
    };
    pod.spec.as_ref().is_some_and(|spec| nodes.iter().any(|node| suits(spec, node)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, pod};
    use api::annotations::EXTRA_REPLICA_FOR;
    use api::annotations::FENCING;
    use api::well_known::UNREACHABLE_TAINT;
    use serde_json::{Value, json};

    fn tolerating(seconds: Value) -> Value {
        json!([{ "key": UNREACHABLE_TAINT, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds }])
    }

    /// Returns an unready pod on `n1` with the default toleration, and these further fields in its spec.
    fn replica(fields: &Value) -> Pod {
        let mut spec = json!({ "containers": [], "nodeName": "n1", "tolerations": tolerating(json!(300)) });
        fields.as_object().unwrap().iter().for_each(|(key, value)| spec[key] = value.clone());
        (*pod("a", json!({ "spec": spec }))).clone()
    }

    fn delay_s(pod: &Pod, template: Value) -> Option<u64> {
        delay(pod, &object(template), &NodeMonitoring::default()).map(|delay| delay.as_secs())
    }

    #[test]
    fn only_listed_volumes_are_harmless() {
        for (kind, source, is_harmless) in [
            ("configMap", json!({ "name": "c" }), true),
            ("secret", json!({}), true),
            ("projected", json!({}), true),
            ("downwardAPI", json!({}), true),
            ("image", json!({}), true),
            ("emptyDir", json!({}), false),
            ("hostPath", json!({ "path": "/data" }), false),
            ("persistentVolumeClaim", json!({ "claimName": "shared" }), false),
            ("ephemeral", json!({}), false),
            ("nfs", json!({ "server": "s", "path": "/" }), false),
            ("csi", json!({ "driver": "d" }), false),
        ] {
            let volumes = json!([{ "name": "token", "projected": {} }, { "name": "v", kind: source }]);
            let found = delay_s(&replica(&json!({ "volumes": volumes })), json!({}));
            assert_eq!(found, is_harmless.then_some(10), "{kind}");
        }
    }

    #[test]
    fn a_toleration_sets_the_time_and_other_settings_rule_an_extra_replica_out() {
        let own = |seconds: Value| json!({ "tolerations": tolerating(seconds) });
        for (of_pod, of_template, expected) in [
            (json!({}), json!({}), Some(10)),
            (own(json!(30)), own(json!(30)), Some(35)),
            (own(json!(300)), own(json!(300)), Some(305)),
            (own(json!(3600)), json!({}), Some(3605)),
            (own(Value::Null), own(Value::Null), None),
            (json!({}), json!({ "nodeName": "n1" }), None),
            (json!({ "schedulerName": "volcano" }), json!({}), None),
            (json!({ "resourceClaims": [{ "name": "gpu" }] }), json!({}), None),
        ] {
            assert_eq!(delay_s(&replica(&of_pod), of_template), expected, "{of_pod}");
        }
        for (key, value) in [(FENCING, "true"), (EXTRA_REPLICA_FOR, "b"), (REPLACEMENT_REQUESTED, "")] {
            let mut pod = replica(&json!({}));
            pod.metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
            assert_eq!(delay_s(&pod, json!({})), None, "{key}");
        }
        let option = NodeMonitoring { replaces_early: false, ..NodeMonitoring::default() };
        assert_eq!(delay(&replica(&json!({})), &PodSpec::default(), &option), Some(Duration::from_secs(305)));
    }

    #[test]
    fn another_node_must_be_ready_selected_and_tolerated() {
        let cordon = json!([{ "key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule" }]);
        for (name, ready, taints, selector, expected) in [
            ("n2", "True", json!([]), json!({}), true),
            ("n1", "True", json!([]), json!({}), false),
            ("n2", "Unknown", json!([]), json!({}), false),
            ("n2", "True", cordon, json!({}), false),
            ("n2", "True", json!([]), json!({ "kubernetes.io/hostname": "n1" }), false),
        ] {
            let node = json!({ "metadata": { "name": name }, "spec": { "taints": taints },
                "status": { "conditions": [{ "type": "Ready", "status": ready }] } });
            let pod = replica(&json!({ "nodeSelector": selector }));
            assert_eq!(
                has_other_node(&pod, &[Arc::new(object(node.clone()))]),
                expected,
                "{node} {selector}"
            );
        }
    }
}
