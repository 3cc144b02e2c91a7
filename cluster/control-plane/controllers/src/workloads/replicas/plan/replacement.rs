//! Pods whose eviction waits for a replacement. The API server marks them (`cluster/control-plane/apiserver/src/routes/subresources/eviction.rs`); they do
//! not count as replicas, so that others are created.

use super::Owner;
use crate::common::{
    objects::remaining,
    pods::{is_available, is_ready, next_available},
};
use api::accessors::Annotated;
use api::annotations::REPLACEMENT_REQUESTED;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use rules::eviction::LONGEST_WAIT_S;
use std::{sync::Arc, time::Duration};

/// Time for which a mark outlasts the wait, so that a client that retries gets the ordinary eviction, and no new wait.
const MARK_MARGIN_S: i32 = 120;
/// Time that a client has to repeat its eviction, with its own options, after the replacement is available. `kubectl drain`
/// pauses for 5 s; the descheduler gives up.
const RETRY_MARGIN_S: i32 = 15;
/// Pause before an eviction that a disruption budget has refused is repeated.
const EVICTION_PAUSE: Duration = Duration::from_secs(5);

/// Active pods of an owner, by their role in replacements.
#[derive(Debug, Default)]
pub(crate) struct Replacements {
    /// Number of pods that count as replicas.
    pub counted: usize,
    /// Pods that the owner has too many of.
    pub surplus: Vec<Arc<Pod>>,
    /// Replaced pods to evict.
    pub evict: Vec<Arc<Pod>>,
    /// Pods whose mark is expired or invalid, and is to be removed.
    pub unmark: Vec<Arc<Pod>>,
    pub again_after: Option<Duration>,
}

/// Plans the replacements. `ranked`: the owner's active pods, in the order of deletion.
pub(super) fn plan(owner: &Owner, ranked: Vec<Arc<Pod>>, now: Timestamp) -> Replacements {
    let desired = usize::try_from(owner.replicas).unwrap_or(0);
    let wait_s = owner.progress_deadline_seconds.unwrap_or(LONGEST_WAIT_S).min(LONGEST_WAIT_S);
    let lifetime = api::formats::duration::seconds((wait_s + MARK_MARGIN_S).into());
    let time_left = |pod: &Pod| {
        let requested: Timestamp = pod.metadata.annotation(REPLACEMENT_REQUESTED)?.parse().ok()?;
        remaining(now, lifetime, requested).and(remaining(requested, lifetime, now))
    };
    let has_mark = |pod: &Pod| pod.metadata.annotation(REPLACEMENT_REQUESTED).is_some();
    let (mut marked, mut counted): (Vec<_>, Vec<_>) =
        ranked.into_iter().partition(|pod| time_left(pod).is_some());
    // After a mark has expired, the replacement goes: a budget may have refused the eviction of the marked pod.
    counted.sort_by_key(|pod| has_mark(pod) && is_ready(pod));
    let mut plan = Replacements { counted: counted.len(), ..Replacements::default() };
    // Each replica has at most one pod that it replaces. That ends replacements when a rollout scales the owner down.
    for pods in [&mut counted, &mut marked] {
        plan.surplus.extend(pods.drain(..pods.len().saturating_sub(desired)));
    }
    plan.unmark = counted.iter().filter(|pod| has_mark(pod)).cloned().collect();
    if marked.is_empty() {
        return plan;
    }
    let settled_s = owner.min_ready_seconds.saturating_add(RETRY_MARGIN_S);
    let next_step = if counted.iter().filter(|pod| is_available(pod, settled_s, now)).count() >= desired {
        plan.evict.clone_from(&marked);
        Some(EVICTION_PAUSE)
    } else {
        next_available(counted.iter().map(|pod| &**pod), settled_s, now)
    };
    plan.again_after = marked.iter().filter_map(|pod| time_left(pod)).chain(next_step).min();
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        common::objects::name,
        testing::{START, at, object, pod},
    };
    use serde_json::json;

    /// Returns a pod from a word such as `a:ready:marked`.
    fn replica(word: &str) -> Arc<Pod> {
        let has = if word.contains(":ready") { json!({ "ready": true }) } else { json!({}) };
        let mut pod = (*pod(word.split(':').next().unwrap(), has)).clone();
        for (flag, mark) in [(":marked", START), (":invalid", "soon"), (":future", "2999-01-01T00:00:00Z")] {
            if word.contains(flag) {
                pod.metadata.annotations = Some([(REPLACEMENT_REQUESTED.to_owned(), mark.to_owned())].into());
            }
        }
        Arc::new(pod)
    }

    #[test]
    fn marked_pods_are_replaced_and_then_evicted() {
        // Counted pods; pods to delete, to evict and to unmark; seconds until the next plan.
        for (replicas, pods, seconds, expected) in [
            (1, "a:ready", 0, "1 [] [] [] None"),
            (1, "a:ready:marked", 0, "0 [] [] [] Some(720s)"),
            (1, "x a:ready:marked", 700, "1 [] [] [] Some(20s)"),
            (1, "x:ready a:ready:marked", 4, "1 [] [] [] Some(11s)"),
            (1, "x:ready a:ready:marked", 15, "1 [] [a] [] Some(5s)"),
            (2, "y x:ready a:ready:marked b:ready:marked", 20, "2 [] [] [] Some(700s)"),
            // The time is over.
            (1, "x a:ready:marked", 720, "2 [x] [] [a] None"),
            (1, "a:ready:marked x:ready", 720, "2 [x] [] [a] None"),
            (1, "a:marked x:ready", 720, "2 [a] [] [] None"),
            (2, "a:ready:invalid b:ready:future", 0, "2 [] [] [a b] None"),
            // The owner was scaled down.
            (0, "x a:ready:marked", 0, "1 [x a] [] [] None"),
            (1, "x y a:ready:marked b:ready:marked", 0, "2 [x a] [] [] Some(720s)"),
        ] {
            let set =
                json!({ "spec": { "replicas": replicas, "selector": { "matchLabels": { "app": "web" } } } });
            let mut owner = Owner::from_replica_set(&object(set)).unwrap();
            owner.progress_deadline_seconds = Some(600);
            let plan = plan(&owner, pods.split(' ').map(replica).collect(), at(seconds));
            let [surplus, evict, unmark] = [&plan.surplus, &plan.evict, &plan.unmark]
                .map(|pods| pods.iter().map(|pod| name(&pod.metadata)).collect::<Vec<_>>().join(" "));
            let found = format!("{} [{surplus}] [{evict}] [{unmark}] {:?}", plan.counted, plan.again_after);
            assert_eq!(found, expected, "{pods} after {seconds} s");
        }
    }
}
