//! Decides which pods ask for fencing, and with which limits.

use super::workload::Workload;
use crate::node::options::{NodeMonitoring, SILENT_GRACE};
use crate::{
    caches::Caches,
    common::{
        objects::{controller_of, namespace},
        pods::node_name,
    },
};
use api::accessors::Annotated;
use api::annotations::{FENCE_BY_DEFAULT, FENCING, is_off, is_on};
use api::well_known::SYSTEM_NAMESPACE;
use fencing::Limits;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::ResourceExt;
use rules::{
    fencing::{is_node_local, must_run_once, stop_duration, unreachable_toleration},
    nodes::has_kubelet,
    volumes::{claims_of, volume_name},
};
use std::time::Duration;

/// Time in which a node begins the graceful termination, so that the pod gets its whole grace period.
const REACTION: Duration = Duration::from_secs(1);

/// Information about a pod that is in other objects.
#[derive(Clone)]
pub(super) struct Surroundings {
    pub must_run_once: bool,
    pub has_local_volume: bool,
    /// Values of the annotation [`FENCING`].
    pub workload_choice: Option<String>,
    pub namespace_choice: Option<String>,
    pub is_cluster_default: bool,
    pub has_kubelet: bool,
}

impl Surroundings {
    /// Returns `None` while an object is missing on which the decision depends.
    pub fn of_pod(pod: &Pod, caches: &Caches, options: &NodeMonitoring) -> Option<Self> {
        let namespace = namespace(&pod.metadata);
        let node = node_name(pod)?;
        let claim = |name: &str| caches.claims.get(namespace, name);
        let volumes = claims_of(pod).map(|name| caches.volumes.get("", volume_name(&*claim(&name)?)));
        let volumes: Vec<_> = volumes.collect::<Option<_>>()?;
        let system = caches.namespaces.get("", SYSTEM_NAMESPACE)?;
        let is_stored_default = system.annotations().get(FENCE_BY_DEFAULT).is_some_and(|value| is_on(value));
        let choice = |metadata: &ObjectMeta| metadata.annotation(FENCING).map(str::to_owned);
        Some(Self {
            must_run_once: must_run_once(pod, claim),
            has_local_volume: volumes.iter().any(|volume| is_node_local(volume, node)),
            workload_choice: Workload::of_pod(pod, caches).and_then(|workload| choice(workload.metadata())),
            namespace_choice: choice(&caches.namespaces.get("", namespace)?.metadata),
            is_cluster_default: options.fence_by_default.unwrap_or(is_stored_default),
            has_kubelet: has_kubelet(&*caches.nodes.get("", node)?),
        })
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Request {
    /// With the reason of the condition.
    Fence(Limits, &'static str),
    None,
    /// An annotation cannot be honoured: reason and message.
    Refused(&'static str, String),
}

pub(super) fn decide(pod: &Pod, around: &Surroundings, options: &NodeMonitoring) -> Request {
    let toleration = unreachable_toleration(pod);
    let own_choice = pod.metadata.annotation(FENCING);
    let choices = [
        (own_choice, "PodAnnotation"),
        (around.workload_choice.as_deref(), "WorkloadAnnotation"),
        (around.namespace_choice.as_deref(), "NamespaceAnnotation"),
        (around.is_cluster_default.then_some("true"), "FenceByDefault"),
    ];
    let reason = match choices.into_iter().find_map(|(choice, reason)| Some((choice?, reason))) {
        None => return Request::None,
        Some((choice, _)) if is_off(choice) => return Request::None,
        Some((choice, reason)) if is_on(choice) => reason,
        Some((other, reason)) => {
            let place = reason.trim_end_matches("Annotation").to_lowercase();
            let message = format!(
                "The annotation {FENCING} of the {place} is {other:.64?}. Set it to \"true\" or \"false\"."
            );
            return Request::Refused("InvalidAnnotation", message);
        }
    };
    let owner = controller_of(&pod.metadata).map_or("", |owner| &owner.kind);
    let obstacle = match toleration {
        // Only its own annotation fences such a pod.
        _ if !around.must_run_once => return Request::None,
        _ if around.has_local_volume || matches!(owner, "DaemonSet" | "Node") => {
            "it has a local volume, belongs to a DaemonSet or is static, so it cannot run elsewhere"
        }
        None => "it tolerates an unreachable node without a time limit",
        _ if around.has_kubelet => "its node runs a kubelet",
        Some(toleration) => return Request::Fence(limits(pod, toleration, options), reason),
    };
    match own_choice {
        Some(_) => Request::Refused("NotApplicable", format!("The pod is not fenced: {obstacle}.")),
        None => Request::None,
    }
}

fn limits(pod: &Pod, toleration: Duration, options: &NodeMonitoring) -> Limits {
    let seconds = |time: Duration| u32::try_from(time.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
    let stop_after = options.silent_grace().max(SILENT_GRACE) + toleration;
    Limits {
        stop_after_seconds: seconds(stop_after),
        kill_after_seconds: seconds(stop_after + REACTION + stop_duration(pod)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;
    use serde_json::{Value, json};

    fn metadata(choice: &str) -> Value {
        if choice.is_empty() { json!({}) } else { json!({ "annotations": { FENCING: choice } }) }
    }

    fn pod(choice: &str, seconds: Option<i64>) -> Pod {
        let toleration = json!({ "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds });
        object(
            json!({ "metadata": metadata(choice), "spec": { "containers": [], "tolerations": [toleration] } }),
        )
    }

    #[test]
    fn only_pods_that_ask_are_fenced_and_the_nearest_choice_counts() {
        for (own, seconds, of_namespace, circumstance, expected) in [
            ("", Some(300), "", "", "none"),
            ("", Some(2), "", "", "none"),
            ("", Some(300), "false", "workload true", "WorkloadAnnotation"),
            ("", Some(300), "true", "cluster, workload false", "none"),
            ("", Some(300), "true", "workload 2", "InvalidAnnotation"),
            ("false", Some(300), "", "workload true", "none"),
            ("true", Some(300), "", "replica", "PodAnnotation"),
            ("", Some(2), "true", "cluster, replica, workload true", "none"),
            ("true", Some(300), "false", "", "PodAnnotation"),
            ("false", Some(2), "true", "cluster", "none"),
            ("", Some(300), "true", "", "NamespaceAnnotation"),
            ("", Some(300), "", "cluster", "FenceByDefault"),
            ("", Some(300), "false", "cluster", "none"),
            ("", None, "true", "cluster", "none"),
            ("", Some(2), "true", "pinned", "none"),
            ("true", None, "", "", "NotApplicable"),
            ("true", Some(2), "", "pinned", "NotApplicable"),
            ("true", Some(2), "", "kubelet", "NotApplicable"),
            ("True", Some(300), "", "", "PodAnnotation"),
            ("always", Some(300), "", "", "InvalidAnnotation"),
            ("", Some(300), "False", "cluster", "none"),
            ("", Some(300), "never", "cluster", "InvalidAnnotation"),
        ] {
            let pod = pod(own, seconds);
            let around = Surroundings {
                must_run_once: !circumstance.contains("replica") || must_run_once(&pod, |_| None),
                has_local_volume: circumstance == "pinned",
                workload_choice: circumstance.split_once("workload ").map(|(_, choice)| choice.to_owned()),
                namespace_choice: (!of_namespace.is_empty()).then(|| of_namespace.to_owned()),
                is_cluster_default: circumstance.contains("cluster"),
                has_kubelet: circumstance == "kubelet",
            };
            let found = match decide(&pod, &around, &NodeMonitoring::default()) {
                Request::Fence(_, reason) | Request::Refused(reason, _) => reason,
                Request::None => "none",
            };
            assert_eq!(found, expected, "{own:?} {seconds:?} {of_namespace:?} {circumstance}");
        }
    }

    #[test]
    fn limits_add_detection_toleration_and_grace_period() {
        for (grace_s, toleration_s, expected) in
            [(None, 300, (305, 336)), (Some(3), 0, (5, 36)), (Some(40), 2, (42, 73))]
        {
            let options = NodeMonitoring {
                monitor_grace_period: grace_s.map(Duration::from_secs),
                ..Default::default()
            };
            let found = limits(&pod("", None), Duration::from_secs(toleration_s), &options);
            assert_eq!((found.stop_after_seconds, found.kill_after_seconds), expected);
        }
    }
}
