//! Decides which pods ask for fencing, and with which limits, and writes that into their conditions. Agents follow the request.

use super::{
    classes::{Class, class_of, template_of},
    options::{DEFAULT_TOLERATION, NodeMonitoring, SILENT_GRACE},
};
use crate::{
    api_errors::ignore_not_found,
    caches::MAY_BE_FENCED,
    context::ControllerContext,
    controller::{Controller, keys_of_changes, mapped_keys, run_controller},
    objects::{api_in, name},
    pods::{is_terminal, may_be_fenced, node_name},
};
use client::{EventType, ObjectKey, Recorder};
use fencing::Limits;
use k8s_openapi::{
    api::core::v1::{Namespace, Pod, PodCondition},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::api::{Patch, PatchParams};
use rules::{
    fencing::{FENCING, fences_by_default, stop_duration, tolerates_unreachable, unreachable_toleration},
    fencing_conditions::{self as conditions, REQUESTED},
    nodes::has_kubelet,
    volumes::{claims_of, volume_name},
};
use std::time::Duration;

const SYSTEM_NAMESPACE: &str = "kube-system";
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
    class: Class,
    namespace: &'a Namespace,
    /// The template of its owner has a toleration for an unreachable node.
    is_toleration_in_template: bool,
    is_cluster_default: bool,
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
    let has_own = pod.spec.as_ref().is_some_and(tolerates_unreachable)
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
    let obstacle = match (around.class, toleration) {
        (Class::Interchangeable | Class::Other, _) => {
            "it belongs to no StatefulSet, and has no volume that only one node may use"
        }
        (Class::Pinned, _) => "it has a local volume or belongs to a DaemonSet, so it cannot run elsewhere",
        (Class::RunsOnce, None) => "it tolerates an unreachable node without a time limit",
        (Class::RunsOnce, _) if around.has_kubelet => "its node runs a kubelet",
        (Class::RunsOnce, Some(toleration)) => {
            return Request::Fence(limits(pod, toleration, options), reason);
        }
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
        for claim in claims_of(pod) {
            caches.volumes.get("", volume_name(&*caches.claims.get(namespace, &claim)?))?;
        }
        let stored_default = || Some(fences_by_default(&*caches.namespaces.get("", SYSTEM_NAMESPACE)?));
        let namespace = caches.namespaces.get("", namespace)?;
        let around = Surroundings {
            class: class_of(pod, caches),
            namespace: &namespace,
            is_toleration_in_template: template_of(pod, caches).as_ref().is_some_and(tolerates_unreachable),
            is_cluster_default: self.options.fence_by_default.or_else(stored_default)?,
            has_kubelet: has_kubelet(&*caches.nodes.get("", node_name(pod)?)?),
        };
        Some(decide(pod, &around, &self.options))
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
            ("", Some(60), "", "", "none"),
            ("", Some(2), "false", "", "Toleration"),
            ("", Some(300), "", "template", "Toleration"),
            ("true", Some(300), "false", "", "PodAnnotation"),
            ("false", Some(2), "true", "cluster", "none"),
            ("", Some(300), "true", "", "NamespaceAnnotation"),
            ("", Some(300), "", "cluster", "ClusterDefault"),
            ("", Some(300), "false", "cluster", "none"),
            ("", None, "true", "cluster", "none"),
            ("", Some(2), "", "pinned", "none"),
            ("true", None, "", "", "NotApplicable"),
            ("true", Some(2), "", "pinned", "NotApplicable"),
            ("true", Some(2), "", "kubelet", "NotApplicable"),
            ("yes", Some(300), "", "", "InvalidAnnotation"),
            ("", Some(300), "off", "cluster", "InvalidAnnotation"),
        ] {
            let around = Surroundings {
                class: if circumstance == "pinned" { Class::Pinned } else { Class::RunsOnce },
                namespace: &object(json!({ "metadata": metadata(of_namespace) })),
                is_toleration_in_template: circumstance == "template",
                is_cluster_default: circumstance == "cluster",
                has_kubelet: circumstance == "kubelet",
            };
            let options =
                NodeMonitoring { default_toleration: Duration::from_secs(60), ..Default::default() };
            let found = match decide(&pod(own, seconds), &around, &options) {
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
