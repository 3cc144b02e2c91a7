//! Taint-based eviction: deletes pods from nodes whose NoExecute taints they do not tolerate, or only for a
//! limited time.

use super::taints::is_about_readiness;
use crate::{
    caches::BY_NODE,
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name, namespace, time, uid, uid_precondition},
        pods::{fenced_by, is_deleting, node_name},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, pod_keys, run_controller},
    sabotage::{self, Sabotage},
};
use api::accessors::Conditions;
use api::well_known::UNREACHABLE_TAINT;
use client::{Api, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use rules::{
    nodes::has_agent,
    placement::{taints, toleration_limit},
};
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// Delay before the next check of a pod whose eviction the API's Node does not confirm.
const RECHECK: Duration = Duration::from_secs(1);
/// Reason of the condition `DisruptionTarget` of evicted pods.
const EVICTED: &str = "DeletionByTaintManager";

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
        let relevant = |node: Option<&Node>| {
            let taints = no_execute_taints(node);
            (!taints.is_empty() && node.is_some_and(has_agent), taints)
        };
        if relevant(change.old.as_deref()) == relevant(change.new.as_deref()) {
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
    uid: String,
    timers: Vec<TaintTimer>,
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

/// The time for which a pod has been exposed to one taint.
struct TaintTimer {
    taint: Taint,
    /// `None` if the pod tolerates the taint without a limit.
    limit: Option<Duration>,
    /// By the monotonic clock: a change of the system time evicts no pod.
    since: Instant,
}

fn is_evicted(pod: &Pod) -> bool {
    let target = pod.condition("DisruptionTarget");
    is_deleting(pod) && target.is_some_and(|target| target.reason.as_deref() == Some(EVICTED))
}

/// Returns a timer for each taint, so that a taint that comes and goes does not restart the toleration of another.
fn update_timers(pod: &Pod, node: &Node, earlier: &[TaintTimer], now: Instant) -> Vec<TaintTimer> {
    // A ReplicaSet would replace an evicted pod at once. A fenced one is released when it has been stopped.
    let is_fenced = fenced_by(pod).is_some() && has_agent(node);
    let timer = |taint: &Taint| {
        let limit = toleration_limit(pod, taint);
        let continues = |old: &&TaintTimer| match old.taint.key == taint.key {
            true => old.taint.time_added == taint.time_added,
            // A node that alternates between not ready and unreachable has not recovered.
            false => is_about_readiness(&old.taint) && is_about_readiness(taint) && old.limit == limit,
        };
        let since = earlier.iter().find(continues).map_or(now, |old| old.since);
        TaintTimer { taint: taint.clone(), limit, since }
    };
    no_execute(node).filter(|taint| !is_fenced || taint.key != UNREACHABLE_TAINT).map(timer).collect()
}

fn plan(timers: &[TaintTimer], now: Instant) -> Decision {
    let remaining = |timer: &TaintTimer| {
        let elapsed: Duration = match &timer.taint.time_added {
            Some(added) if sabotage::is(Sabotage::EvictionByWallClock) => {
                Timestamp::now().duration_since(added.0).try_into().unwrap_or_default()
            }
            _ => now - timer.since,
        };
        timer.limit.map(|limit| limit.saturating_sub(elapsed))
    };
    match timers.iter().filter_map(remaining).min() {
        None => Decision::Keep,
        Some(left) if left.is_zero() || sabotage::is(Sabotage::TolerationsIgnored) => Decision::Evict,
        Some(left) => Decision::EvictAfter(left),
    }
}

impl Controller for TaintEvictionController {
    fn name(&self) -> &'static str {
        "taint-eviction"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let pod = caches.pods.get(&key.namespace, &key.name).filter(|pod| !is_evicted(pod));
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
        let (mut first_seen, now) = (self.first_seen.lock(), Instant::now());
        let earlier = first_seen.remove(key).filter(|seen| seen.uid == uid(&pod.metadata));
        let (earlier, was_scheduled) =
            earlier.map(|seen| (seen.timers, seen.is_scheduled)).unwrap_or_default();
        let timers = update_timers(pod, node, &earlier, now);
        let decision = plan(&timers, now);
        if was_scheduled && decision == Decision::Keep {
            report(&self.recorder, pod, "Cancelling deletion of");
        }
        let is_scheduled = matches!(decision, Decision::EvictAfter(_));
        first_seen
            .insert(key.clone(), FirstSeen { uid: uid(&pod.metadata).to_owned(), timers, is_scheduled });
        decision
    }

    /// Returns whether the API's Node has the taints of the cached one, and they are not about to be removed.
    async fn is_confirmed(&self, cached: &Node) -> Result<bool, kube::Error> {
        if sabotage::is(Sabotage::EvictionFromCache) {
            return Ok(true);
        }
        let current = Api::<Node>::all(self.context.client.clone()).get_opt(name(&cached.metadata)).await?;
        Ok(current.is_some_and(|node| {
            let is_back = node.is_true("Ready") && no_execute(&node).any(is_about_readiness);
            no_execute(&node).eq(no_execute(cached)) && !is_back
        }))
    }
}

fn report(recorder: &Recorder, pod: &Pod, action: &str) {
    let message = format!("{action} Pod {}/{}", namespace(&pod.metadata), name(&pod.metadata));
    recorder.event_for(pod, EventType::Normal, "TaintManagerEviction", message);
}

/// Deletes a pod because of a NoExecute taint of its node.
async fn evict(context: &ControllerContext, recorder: &Recorder, pod: &Pod) -> Result<(), kube::Error> {
    let api: Api<Pod> = api_in(&context.client, namespace(&pod.metadata));
    report(recorder, pod, "Marking for deletion");
    let message = "Taint manager: deleting due to NoExecute taint";
    add_disruption_target(&api, pod, EVICTED, message, None).await?;
    if !is_deleting(pod)
        && let Some(deleted) =
            ignore_not_found(api.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await)?
        && let Some(deleted) = deleted.filter(is_deleting)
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
        "message": message, "observedGeneration": pod.metadata.generation, "lastTransitionTime": time(Timestamp::now()) });
    let mut patch = serde_json::json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "conditions": [condition] } });
    if let Some(phase) = phase {
        patch["status"]["phase"] = phase.into();
        patch["status"]["observedGeneration"] = pod.metadata.generation.into();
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
        let start = Instant::now();
        plan(&update_timers(&pod, &node, &[], start), start + Duration::from_secs(tainted_s))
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
        let longest = Decision::EvictAfter(api::formats::duration::LONGEST);
        assert_eq!(decide(tolerates(json!(i64::MAX)), unreachable.clone(), 0), longest);
        assert_eq!(decide(json!([]), json!([{ "key": "k", "effect": "NoSchedule" }]), 0), Decision::Keep);
        // Of several taints the shortest toleration counts.
        let two = json!([{ "key": "unreachable", "effect": "NoExecute", "timeAdded": START },
            { "key": "b", "effect": "NoExecute", "timeAdded": START }]);
        let mixed = json!([{ "key": "unreachable", "operator": "Exists" },
            { "key": "b", "operator": "Exists", "tolerationSeconds": 1 }]);
        assert_eq!(decide(mixed, two, 1), Decision::Evict);
    }

    #[test]
    fn other_taints_do_not_restart_a_toleration() {
        let tolerations = json!([{ "operator": "Exists", "tolerationSeconds": 300 }]);
        let pod = pod("a", json!({ "node": "n1", "spec": { "containers": [], "tolerations": tolerations } }));
        let node = |taints: Value| -> Node {
            object(json!({ "metadata": { "name": "n1" }, "spec": { "taints": taints } }))
        };
        let first = json!({ "key": UNREACHABLE_TAINT, "effect": "NoExecute", "timeAdded": START });
        let new =
            |key: &str| json!({ "key": key, "effect": "NoExecute", "timeAdded": "2040-01-01T00:00:00Z" });
        let start = Instant::now();
        let earlier = update_timers(&pod, &node(json!([first])), &[], start);
        let now = start + Duration::from_secs(200);
        for (taints, left_s) in [
            (json!([first, new("other")]), 100),
            (json!([new("node.kubernetes.io/not-ready")]), 100),
            // The node has recovered in between.
            (json!([new(UNREACHABLE_TAINT)]), 300),
            (json!([new("other")]), 300),
        ] {
            let timers = update_timers(&pod, &node(taints.clone()), &earlier, now);
            assert_eq!(plan(&timers, now), Decision::EvictAfter(Duration::from_secs(left_s)), "{taints}");
        }
    }

    #[test]
    fn the_first_matching_toleration_applies() {
        for (limits, expected) in [([None, Some(0)], Decision::Keep), ([Some(0), None], Decision::Evict)] {
            let tolerations = limits.map(|limit| json!({ "operator": "Exists", "tolerationSeconds": limit }));
            assert_eq!(
                decide(json!(tolerations), json!([{ "key": "t", "effect": "NoExecute" }]), 0),
                expected
            );
        }
    }
}
