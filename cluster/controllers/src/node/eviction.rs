//! Taint-based eviction: deletes pods from nodes whose NoExecute taints they do not tolerate, or only for a
//! limited time.

use super::taints::{condition, is_about_readiness};
use crate::{
    api_errors::ignore_not_found,
    caches::BY_NODE,
    context::ControllerContext,
    controller::{Controller, mapped_keys, pod_keys, run_controller},
    objects::{api_in, name, namespace, time, uid, uid_precondition},
    pods::{fenced_by, is_active, node_name},
    sabotage::{self, Sabotage},
};
use client::{EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use parking_lot::Mutex;
use rules::{
    fencing::{UNREACHABLE, keeps_declarations},
    placement::{taints, tolerates},
};
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// Delay before the next check of a pod whose eviction the API's Node does not confirm.
const RECHECK: Duration = Duration::from_secs(1);

pub(crate) async fn run(context: ControllerContext) {
    let pods = pod_keys(&context.caches.pods, |change| {
        let [old, new] = [&change.old, &change.new].map(|pod| {
            let spec = pod.as_ref()?.spec.as_ref()?;
            Some((spec.node_name.as_ref()?, &spec.tolerations, fenced_by(pod.as_ref()?)))
        });
        (old != new).then(|| change.key.clone())
    });
    let all = context.caches.pods.clone();
    let nodes = mapped_keys(&context.caches.nodes, move |change| {
        let no_execute_taints = |node: Option<&Node>| {
            node.map(|node| no_execute(node).cloned().collect::<Vec<_>>()).unwrap_or_default()
        };
        if no_execute_taints(change.old.as_deref()) == no_execute_taints(change.new.as_deref()) {
            return Vec::new();
        }
        all.by_index(BY_NODE, &change.key.name).iter().map(|pod| ObjectKey::from_object(&**pod)).collect()
    });
    let recorder = context.recorder("taint-eviction-controller");
    let controller =
        TaintEvictionController { context: context.clone(), recorder, first_seen: Mutex::default() };
    run_controller(context, controller, vec![pods, nodes]).await;
}

struct TaintEvictionController {
    context: ControllerContext,
    recorder: Recorder,
    /// Time when each pod was first seen with the taints of its node in this term of leadership. Tolerations do not expire
    /// earlier: nodes may have been unable to report while there was no leader.
    first_seen: Mutex<HashMap<ObjectKey, FirstSeen>>,
}

struct FirstSeen {
    /// By the monotonic clock: a change of the system time evicts no pod.
    at: Instant,
    uid: String,
    /// Times at which the taints were added. A new one restarts the tolerations.
    added: Vec<Timestamp>,
    /// The pod will be evicted when its toleration expires.
    is_scheduled: bool,
}

fn no_execute(node: &Node) -> impl Iterator<Item = &Taint> {
    taints(node).iter().filter(|taint| taint.effect == "NoExecute")
}

/// Decision about a pod on a tainted node.
#[derive(Debug, PartialEq)]
enum Decision {
    Keep,
    Evict,
    EvictAfter(Duration),
}

fn plan(pod: &Pod, node: &Node, tainted_for: Duration) -> Decision {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or(&[]);
    let mut shortest: Option<i64> = None;
    let mut tainted = false;
    // A ReplicaSet would replace an evicted pod at once. A fenced one is released when it has been stopped.
    let is_fenced = fenced_by(pod).is_some() && keeps_declarations(node);
    for taint in no_execute(node).filter(|taint| !is_fenced || taint.key != UNREACHABLE) {
        tainted = true;
        let mut matching = tolerations.iter().filter(|toleration| tolerates(toleration, taint)).peekable();
        if matching.peek().is_none() {
            return Decision::Evict;
        }
        let limit = matching.filter_map(|toleration| toleration.toleration_seconds).min();
        shortest = match (shortest, limit) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
    }
    match shortest {
        Some(_) if sabotage::is(Sabotage::TolerationsIgnored) => Decision::Evict,
        Some(seconds) if tainted => match api::duration::seconds(seconds).saturating_sub(tainted_for) {
            Duration::ZERO => Decision::Evict,
            left => Decision::EvictAfter(left),
        },
        _ => Decision::Keep,
    }
}

impl Controller for TaintEvictionController {
    fn name(&self) -> &'static str {
        "taint-eviction"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let pod = caches.pods.get(&key.namespace, &key.name).filter(|pod| is_active(pod));
        let node = pod.as_deref().and_then(node_name).and_then(|node| caches.nodes.get("", node));
        let is_tainted = node.as_deref().is_some_and(|node| no_execute(node).next().is_some());
        let (Some(pod), Some(node), true) = (&pod, &node, is_tainted) else {
            let was_scheduled = self.first_seen.lock().remove(key).is_some_and(|seen| seen.is_scheduled);
            if let (Some(pod), Some(_), true) = (&pod, &node, was_scheduled) {
                report(&self.recorder, pod, "Cancelling deletion of");
            }
            return Ok(None);
        };
        match self.decide(key, pod, node) {
            Decision::Keep => Ok(None),
            Decision::EvictAfter(delay) => Ok(Some(delay)),
            Decision::Evict if !self.is_confirmed(node).await? => Ok(Some(RECHECK)),
            Decision::Evict => {
                evict(&self.context, &self.recorder, pod).await?;
                Ok(None)
            }
        }
    }
}

impl TaintEvictionController {
    fn decide(&self, key: &ObjectKey, pod: &Pod, node: &Node) -> Decision {
        let added: Vec<_> = no_execute(node).filter_map(|taint| Some(taint.time_added.as_ref()?.0)).collect();
        let (mut first_seen, now) = (self.first_seen.lock(), Instant::now());
        let earlier = first_seen.get(key).filter(|seen| {
            seen.uid == uid(&pod.metadata) && added.iter().all(|time| seen.added.contains(time))
        });
        let at = earlier.map_or(now, |seen| seen.at);
        let tainted_for = match added.iter().max().filter(|_| sabotage::is(Sabotage::EvictionByWallClock)) {
            Some(added) => Timestamp::now().duration_since(*added).try_into().unwrap_or_default(),
            None => now - at,
        };
        let decision = plan(pod, node, tainted_for);
        let is_scheduled = matches!(decision, Decision::EvictAfter(_));
        first_seen
            .insert(key.clone(), FirstSeen { at, uid: uid(&pod.metadata).to_owned(), added, is_scheduled });
        decision
    }

    /// Returns whether the API's Node has the taints of the cached one, and they are not about to be removed.
    async fn is_confirmed(&self, cached: &Node) -> Result<bool, kube::Error> {
        if sabotage::is(Sabotage::EvictionFromCache) {
            return Ok(true);
        }
        let current = Api::<Node>::all(self.context.client.clone()).get_opt(name(&cached.metadata)).await?;
        Ok(current.is_some_and(|node| {
            let is_back =
                condition(&node, "Ready") == Some("True") && no_execute(&node).any(is_about_readiness);
            no_execute(&node).eq(no_execute(cached)) && !is_back
        }))
    }
}

fn report(recorder: &Recorder, pod: &Pod, action: &str) {
    let message = format!("{action} Pod {}/{}", namespace(&pod.metadata), name(&pod.metadata));
    recorder.event_for(pod, EventType::Normal, "TaintManagerEviction", message);
}

/// Deletes a pod because of a NoExecute taint of its node.
pub(super) async fn evict(
    context: &ControllerContext,
    recorder: &Recorder,
    pod: &Pod,
) -> Result<(), kube::Error> {
    let api: Api<Pod> = api_in(&context.client, namespace(&pod.metadata));
    report(recorder, pod, "Marking for deletion");
    let message = "Taint manager: deleting due to NoExecute taint";
    add_disruption_target(&api, pod, "DeletionByTaintManager", message, None).await?;
    if let Some(deleted) =
        ignore_not_found(api.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await)?
        && let Some(deleted) = deleted.left().filter(crate::pods::is_deleting)
    {
        context.caches.pods.record_write(deleted);
    }
    Ok(())
}

/// Sets the condition `DisruptionTarget` on the pod with the reason for its deletion and, if given, its final
/// phase.
pub(crate) async fn add_disruption_target(
    api: &Api<Pod>,
    pod: &Pod,
    reason: &str,
    message: &str,
    phase: Option<&str>,
) -> Result<(), kube::Error> {
    let condition = serde_json::json!({ "type": "DisruptionTarget", "status": "True", "reason": reason,
        "message": message, "lastTransitionTime": time(Timestamp::now()) });
    let mut patch = serde_json::json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "conditions": [condition] } });
    if let Some(phase) = phase {
        patch["status"]["phase"] = phase.into();
    }
    ignore_not_found(
        api.patch_status(name(&pod.metadata), &PatchParams::default(), &Patch::Strategic(patch)).await,
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, object, pod};
    use serde_json::{Value, json};

    fn decide(tolerations: Value, taints: Value, tainted_s: u64) -> Decision {
        let pod = pod("a", json!({ "node": "n1", "spec": { "containers": [], "tolerations": tolerations } }));
        let node: Node = object(json!({ "metadata": { "name": "n1" }, "spec": { "taints": taints } }));
        plan(&pod, &node, Duration::from_secs(tainted_s))
    }

    #[test]
    fn which_pods_are_evicted_and_when() {
        let unreachable = json!([{ "key": "unreachable", "effect": "NoExecute", "timeAdded": START }]);
        let tolerates = |seconds: Value| json!([{ "key": "unreachable", "operator": "Exists", "tolerationSeconds": seconds }]);
        assert_eq!(decide(json!([]), unreachable.clone(), 0), Decision::Evict);
        let after = |seconds| Decision::EvictAfter(Duration::from_secs(seconds));
        assert_eq!(decide(tolerates(json!(5)), unreachable.clone(), 2), after(3));
        assert_eq!(decide(tolerates(json!(5)), unreachable.clone(), 5), Decision::Evict);
        assert_eq!(decide(tolerates(Value::Null), unreachable.clone(), 500), Decision::Keep);
        // A toleration may have any length.
        let longest = Decision::EvictAfter(api::duration::LONGEST);
        assert_eq!(decide(tolerates(json!(i64::MAX)), unreachable.clone(), 0), longest);
        assert_eq!(decide(json!([]), json!([{ "key": "k", "effect": "NoSchedule" }]), 0), Decision::Keep);
        // Of several taints the shortest toleration counts.
        let two = json!([{ "key": "unreachable", "effect": "NoExecute", "timeAdded": START },
            { "key": "b", "effect": "NoExecute", "timeAdded": START }]);
        let mixed = json!([{ "key": "unreachable", "operator": "Exists" },
            { "key": "b", "operator": "Exists", "tolerationSeconds": 1 }]);
        assert_eq!(decide(mixed, two, 1), Decision::Evict);
    }
}
