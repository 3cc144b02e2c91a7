//! Fencing: which pods an isolated node stops, and when. Pure.
//!
//! The node lifecycle controller is the counterpart: it replaces such a pod after the time returned here, the pod's
//! grace period and a margin.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use rules::fencing::{must_run_once, unreachable_toleration};

use super::sabotage::{self, Sabotage};
use crate::pod::spec;

/// Returns the time without contact after which the pod must be stopped, because it must not run twice and may have
/// been replaced; `None` if it keeps running. `owns_volume`: the pod uses a volume that other nodes must not use
/// meanwhile.
pub fn limit(pod: &Pod, owns_volume: bool, monitor_grace: Duration) -> Option<Duration> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let is_daemon = owners.any(|owner| owner.controller == Some(true) && owner.kind == "DaemonSet");
    // Volumes are covered by `owns_volume`, which comes from this node's own records.
    let without_volumes =
        Pod { metadata: pod.metadata.clone(), spec: Some(PodSpec::default()), status: None };
    let must_be_one = owns_volume || must_run_once(&without_volumes, |_| None);
    if !must_be_one || is_daemon || spec::is_static(pod) {
        return None;
    }
    if sabotage::is(Sabotage::TolerationNotAwaited) {
        return Some(monitor_grace);
    }
    unreachable_toleration(pod).map(|tolerated| monitor_grace + tolerated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn only_pods_that_must_not_run_twice_are_stopped() {
        let of_file = || json!({"kubernetes.io/config.source": "file"});
        for (owner, owns_volume, notes, tolerated, expected) in [
            ("StatefulSet", false, json!({}), json!(5), Some(10)),
            ("StatefulSet", false, json!({}), json!(300), Some(305)),
            ("StatefulSet", false, json!({}), Value::Null, None),
            ("ReplicaSet", false, json!({}), json!(5), None),
            ("Job", false, json!({}), json!(5), None),
            ("ReplicaSet", true, json!({}), json!(5), Some(10)),
            ("DaemonSet", true, json!({}), json!(5), None),
            ("StatefulSet", true, of_file(), json!(5), None),
        ] {
            let case = format!("{owner} {owns_volume} {notes} {tolerated}");
            let owner = json!([{"kind": owner, "name": "o", "uid": "u", "apiVersion": "apps/v1", "controller": true}]);
            let tolerations = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                "effect": "NoExecute", "tolerationSeconds": tolerated}]);
            let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
            let pod: Pod =
                serde_json::from_value(json!({"metadata": {"ownerReferences": owner, "annotations": notes},
                "spec": {"containers": [], "tolerations": tolerations, "volumes": claim}}))
                .unwrap();
            let limit = limit(&pod, owns_volume, Duration::from_secs(5));
            assert_eq!(limit.map(|limit| limit.as_secs()), expected, "{case}");
        }
    }
}
