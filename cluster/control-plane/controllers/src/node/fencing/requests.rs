//! Decides which pods ask for fencing, and with which limits, and writes that into their conditions. Agents follow the request.

use crate::node::options::{DEFAULT_TOLERATION, NodeMonitoring, SILENT_GRACE};
use crate::{
    caches::{Caches, MAY_BE_FENCED},
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, controller_of, name},
        pods::{is_terminal, may_be_fenced, node_name},
    },
    context::ControllerContext,
    controller::{Controller, keys_of_changes, mapped_keys, run_controller},
};
use api::annotations::FENCING;
use api::well_known::SYSTEM_NAMESPACE;
use client::{EventType, ObjectKey, Recorder};
use fencing::Limits;
use k8s_openapi::{
    api::core::v1::{Namespace, Pod, PodCondition, PodSpec},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::api::{Patch, PatchParams};
use rules::{
    fencing::{
        conditions::{self as conditions, REQUESTED},
        fences_by_default, fences_by_toleration, is_node_local, must_run_once, stop_duration,
        tolerates_unreachable, unreachable_toleration,
    },
    nodes::has_kubelet,
    volumes::{claims_of, volume_name},
};
use std::time::Duration;

/// Time in which a node begins the graceful termination, so that the pod gets its whole grace period.
const REACTION: Duration = Duration::from_secs(1);
/// Delay before the next check of a pod whose node, namespace or volumes are not in the caches.
const RECHECK: Duration = Duration::from_secs(2);

pub(crate) async fn run(context: ControllerContext, options: NodeMonitoring) {
    let caches = &context.caches;
    let pods = keys_of_changes(caches.pods.changes_from_index(MAY_BE_FENCED), |change| {
        change.new.as_deref().is_some_and(may_be_fenced).then(|| change.key.clone())
    });
    let all = caches.pods.clone();
    let namespaces = mapped_keys(&caches.namespaces, move |change| {
        let affected = match &*change.key.name {
            SYSTEM_NAMESPACE => all.index_values(MAY_BE_FENCED),
            other => vec![other.to_owned()],
        };
        let pods = affected.iter().flat_map(|namespace| all.by_index(MAY_BE_FENCED, namespace));
        pods.map(|pod| ObjectKey::from_object(&*pod)).collect::<Vec<_>>()
    });
    let controller =
        FencingRequests { recorder: context.recorder("node-controller"), context: context.clone(), options };
    run_controller(context, controller, vec![pods, namespaces]).await;
}

/// Information about a pod that is in other objects.
struct Surroundings<'a> {
    must_run_once: bool,
    has_local_volume: bool,
    namespace: &'a Namespace,
    /// The template of its owner has a toleration for an unreachable node.
    is_toleration_in_template: bool,
    is_cluster_default: bool,
    /// The cluster keeps the rule of release 0.4.
    fences_by_toleration: bool,
    has_kubelet: bool,
}

#[derive(Debug, PartialEq)]
enum Request {
    /// With the reason of the condition.
    Fence(Limits, &'static str),
    None,
    /// An annotation cannot be honoured: reason and message.
    Refused(&'static str, String),
}

fn decide(pod: &Pod, around: &Surroundings<'_>, options: &NodeMonitoring) -> Request {
    let toleration = unreachable_toleration(pod);
    // Admission has added a toleration to each pod that had none.
    let is_unusual =
        toleration.is_some_and(|time| time != DEFAULT_TOLERATION && time != options.default_toleration);
    let has_own = around.fences_by_toleration
        && pod.spec.as_ref().is_some_and(tolerates_unreachable)
        && (is_unusual || around.is_toleration_in_template);
    let own_choice = annotation(&pod.metadata);
    let choices = [
        (own_choice, "PodAnnotation"),
        (has_own.then_some("true"), "Toleration"),
        (annotation(&around.namespace.metadata), "NamespaceAnnotation"),
        (around.is_cluster_default.then_some("true"), "ClusterDefault"),
    ];
    let reason = match choices.into_iter().find_map(|(choice, reason)| Some((choice?, reason))) {
        None | Some(("false", _)) => return Request::None,
        Some(("true", reason)) => reason,
        Some((other, _)) => {
            let place = if own_choice.is_some() { "pod" } else { "namespace" };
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

fn annotation(metadata: &ObjectMeta) -> Option<&str> {
    metadata.annotations.as_ref()?.get(FENCING).map(String::as_str)
}

fn limits(pod: &Pod, toleration: Duration, options: &NodeMonitoring) -> Limits {
    let seconds = |time: Duration| u32::try_from(time.as_millis().div_ceil(1000)).unwrap_or(u32::MAX);
    let stop_after = options.silent_grace().max(SILENT_GRACE) + toleration;
    Limits {
        stop_after_seconds: seconds(stop_after),
        kill_after_seconds: seconds(stop_after + REACTION + stop_duration(pod)),
    }
}

/// Returns the condition to write; `None` if the pod is up to date.
fn changed_condition(pod: &Pod, request: &Request) -> Option<PodCondition> {
    let found = conditions::find(pod, REQUESTED);
    let (status, reason, message) = match request {
        Request::Fence(limits, reason) => ("True", *reason, serde_json::json!(limits).to_string()),
        Request::Refused(reason, message) => ("False", *reason, message.clone()),
        Request::None if found.is_none() => return None,
        Request::None => ("False", "NotRequested", "The pod no longer asks for fencing.".to_owned()),
    };
    let new = conditions::condition(REQUESTED, status, reason, message);
    let is_same = |old: &PodCondition| {
        old.status == new.status && old.reason == new.reason && old.message == new.message
    };
    (!found.is_some_and(is_same)).then_some(new)
}

struct FencingRequests {
    context: ControllerContext,
    recorder: Recorder,
    options: NodeMonitoring,
}

impl Controller for FencingRequests {
    fn name(&self) -> &'static str {
        "fencing_requests"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let pods = &self.context.caches.pods;
        let pod = pods.get(&key.namespace, &key.name).filter(|pod| may_be_fenced(pod) && !is_terminal(pod));
        let Some(pod) = pod else { return Ok(None) };
        let Some(request) = self.request(&pod, &key.namespace) else { return Ok(Some(RECHECK)) };
        let Some(condition) = changed_condition(&pod, &request) else { return Ok(None) };
        let patch = Patch::Strategic(conditions::patch(&pod, condition, Time(jiff::Timestamp::now())));
        let api = api_in::<Pod>(&self.context.client, &key.namespace);
        let patched = api.patch_status(name(&pod.metadata), &PatchParams::default(), &patch).await;
        let Some(patched) = ignore_not_found(patched)? else { return Ok(None) };
        pods.record_write(patched);
        if let Request::Refused(_, message) = request {
            self.recorder.event_for(&*pod, EventType::Warning, "NotFenced", message);
        }
        Ok(None)
    }
}

impl FencingRequests {
    /// Returns `None` while an object is missing on which the decision depends.
    fn request(&self, pod: &Pod, namespace: &str) -> Option<Request> {
        let caches = &self.context.caches;
        let node = node_name(pod)?;
        let claim = |name: &str| caches.claims.get(namespace, name);
        let volumes = claims_of(pod).map(|name| caches.volumes.get("", volume_name(&*claim(&name)?)));
        let volumes: Vec<_> = volumes.collect::<Option<_>>()?;
        let system = caches.namespaces.get("", SYSTEM_NAMESPACE)?;
        let around = Surroundings {
            must_run_once: must_run_once(pod, claim),
            has_local_volume: volumes.iter().any(|volume| is_node_local(volume, node)),
            namespace: &*caches.namespaces.get("", namespace)?,
            is_toleration_in_template: template_of(pod, namespace, caches)
                .as_ref()
                .is_some_and(tolerates_unreachable),
            is_cluster_default: self.options.fence_by_default.unwrap_or_else(|| fences_by_default(&system)),
            fences_by_toleration: fences_by_toleration(&system),
            has_kubelet: has_kubelet(&*caches.nodes.get("", node)?),
        };
        Some(decide(pod, &around, &self.options))
    }
}

/// Returns the pod template of the pod's owner.
fn template_of(pod: &Pod, namespace: &str, caches: &Caches) -> Option<PodSpec> {
    let owner = controller_of(&pod.metadata)?;
    let template = match owner.kind.as_str() {
        "ReplicaSet" => caches.replica_sets.get(namespace, &owner.name)?.spec.clone()?.template?,
        "ReplicationController" => {
            caches.replication_controllers.get(namespace, &owner.name)?.spec.clone()?.template?
        }
        "StatefulSet" => caches.stateful_sets.get(namespace, &owner.name)?.spec.clone()?.template,
        "Job" => caches.jobs.get(namespace, &owner.name)?.spec.clone()?.template,
        _ => return None,
    };
    template.spec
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
            ("", Some(300), "", "template", "none"),
            ("", Some(60), "", "of 0.4", "none"),
            ("", Some(2), "false", "of 0.4", "Toleration"),
            ("", Some(300), "", "of 0.4, template", "Toleration"),
            ("true", Some(300), "", "replica", "PodAnnotation"),
            ("", Some(2), "true", "of 0.4, cluster, replica", "none"),
            ("true", Some(300), "false", "", "PodAnnotation"),
            ("false", Some(2), "true", "cluster", "none"),
            ("", Some(300), "true", "", "NamespaceAnnotation"),
            ("", Some(300), "", "cluster", "ClusterDefault"),
            ("", Some(300), "false", "cluster", "none"),
            ("", None, "true", "cluster", "none"),
            ("", Some(2), "true", "pinned", "none"),
            ("true", None, "", "", "NotApplicable"),
            ("true", Some(2), "", "pinned", "NotApplicable"),
            ("true", Some(2), "", "kubelet", "NotApplicable"),
            ("yes", Some(300), "", "", "InvalidAnnotation"),
            ("", Some(300), "off", "cluster", "InvalidAnnotation"),
        ] {
            let pod = pod(own, seconds);
            let around = Surroundings {
                must_run_once: !circumstance.contains("replica") || must_run_once(&pod, |_| None),
                has_local_volume: circumstance == "pinned",
                namespace: &object(json!({ "metadata": metadata(of_namespace) })),
                is_toleration_in_template: circumstance.contains("template"),
                is_cluster_default: circumstance.contains("cluster"),
                fences_by_toleration: circumstance.contains("of 0.4"),
                has_kubelet: circumstance == "kubelet",
            };
            let options =
                NodeMonitoring { default_toleration: Duration::from_secs(60), ..Default::default() };
            let found = match decide(&pod, &around, &options) {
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
