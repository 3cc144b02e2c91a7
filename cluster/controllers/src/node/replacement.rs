//! Decides about the pods of a machine that answers nobody: which are evicted before their toleration has expired,
//! and which terminating ones are removed without their agent's confirmation. Pure.

use super::{
    fencing::{Release, UnreachableNode, release},
    options::NodeMonitoring,
};
use crate::{
    objects::controller_of,
    pods::{is_active, is_deleting},
    sabotage::{self, Sabotage},
};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use rules::fencing::unreachable_toleration;
use std::time::Duration;
use tokio::time::Instant;

/// Time after the node's grace period at which interchangeable pods are replaced.
const INTERCHANGEABLE_DELAY: Duration = Duration::from_secs(5);
/// Toleration of pods that set none.
const DEFAULT_TOLERATION: Duration = Duration::from_secs(300);

/// Class of a pod, by the harm of replacing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// Any other replica can do its work.
    Interchangeable,
    /// Must not run twice; an isolated node stops it.
    RunsOnce,
    /// Must not run twice, and cannot run elsewhere; no node stops it.
    Pinned,
    Other,
}

/// Information about a pod that is in other objects.
pub(super) struct Related<'a> {
    pub must_run_once: bool,
    pub has_local_volume: bool,
    /// Template of its ReplicaSet or ReplicationController.
    pub template: Option<&'a PodSpec>,
}

/// Returns the class of a pod. One that sets its own toleration has chosen when it is replaced.
pub(super) fn classify(pod: &Pod, related: &Related<'_>) -> Class {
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

/// Node whose machine answers nobody.
pub(super) struct SilentNode {
    pub silent_for: Duration,
    /// The node has the NoExecute taint: the state of its zone allows evictions.
    pub is_tainted: bool,
    pub heartbeats: UnreachableNode,
}

/// Decision about one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Keep,
    CheckAfter(Duration),
    Evict,
    /// Delete the terminating pod without its agent's confirmation.
    Remove,
}

pub(super) fn decide(
    pod: &Pod,
    class: Class,
    node: &SilentNode,
    options: &NodeMonitoring,
    now: Instant,
) -> Action {
    let when = |release: Release, action: Action| match release {
        Release::Now => action,
        Release::After(delay) => Action::CheckAfter(delay),
        Release::Blocked => Action::Keep,
    };
    let after_silence =
        |delay: Duration| match (options.silent_grace() + delay).saturating_sub(node.silent_for) {
            Duration::ZERO => Release::Now,
            left => Release::After(left),
        };
    match class {
        Class::Interchangeable if is_deleting(pod) => {
            when(after_silence(INTERCHANGEABLE_DELAY), Action::Remove)
        }
        Class::Interchangeable if is_active(pod) && node.is_tainted && options.replaces_early => {
            let alone = node.heartbeats.alone_for(options.silent_grace() + INTERCHANGEABLE_DELAY, now);
            when(after_silence(INTERCHANGEABLE_DELAY), when(alone, Action::Evict))
        }
        Class::RunsOnce if is_deleting(pod) => {
            when(release(&node.heartbeats, pod, options, now), Action::Remove)
        }
        Class::Other if is_deleting(pod) => {
            let toleration = unreachable_toleration(pod).unwrap_or(DEFAULT_TOLERATION);
            when(after_silence(toleration.max(INTERCHANGEABLE_DELAY)), Action::Remove)
        }
        _ => Action::Keep,
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{CheckAfter, Evict, Keep, Remove};
    use super::Class::{Interchangeable, Other, Pinned, RunsOnce};
    use super::*;
    use crate::testing::{START, object};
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

    #[test]
    fn what_happens_to_each_class_and_when() {
        let start = Instant::now();
        let seconds = Duration::from_secs;
        for (class, is_terminating, silent_s, circumstance, expected) in [
            (Interchangeable, false, 6, "", CheckAfter(seconds(4))),
            (Interchangeable, false, 10, "", Evict),
            (Interchangeable, true, 10, "", Remove),
            (Interchangeable, false, 200, "another is silent", Keep),
            (Interchangeable, false, 12, "another has just returned", CheckAfter(seconds(10))),
            (Interchangeable, false, 200, "not tainted", Keep),
            (Interchangeable, false, 200, "toleration option", Keep),
            (Other, false, 1000, "", Keep),
            (Other, true, 10, "", CheckAfter(seconds(295))),
            (Other, true, 305, "", Remove),
            (RunsOnce, false, 1000, "", Keep),
            (RunsOnce, true, 305, "", CheckAfter(seconds(33))),
            (RunsOnce, true, 338, "", Remove),
            (RunsOnce, true, 1000, "another is silent", Keep),
            (Pinned, true, 1000, "", Keep),
        ] {
            let now = start + seconds(silent_s);
            let node = SilentNode {
                silent_for: seconds(silent_s),
                is_tainted: circumstance != "not tainted",
                heartbeats: UnreachableNode {
                    last: start,
                    others: vec![now, if circumstance == "another is silent" { start } else { now }],
                    returned: (circumstance == "another has just returned").then_some(now),
                    announced_grace: Duration::ZERO,
                    fences: true,
                },
            };
            let options =
                NodeMonitoring { replaces_early: circumstance != "toleration option", ..Default::default() };
            let pod = object(json!({ "metadata": { "deletionTimestamp": is_terminating.then_some(START) },
                "spec": spec(Some(300), json!([])) }));
            let case = format!("{class:?} {is_terminating} {silent_s} {circumstance}");
            assert_eq!(decide(&pod, class, &node, &options, now), expected, "{case}");
        }
    }
}
