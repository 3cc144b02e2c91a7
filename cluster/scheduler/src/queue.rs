//! Scheduling queue: pods to schedule now (active), pods in backoff after a failed attempt, and unschedulable pods that
//! wait for a cluster event.

use k8s_openapi::api::core::v1::Pod;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Backoff after the first failed attempt; it doubles with each further one, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Time for which a pod reserves its node's resources while its volumes are provisioned.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest time that an unschedulable pod waits for a cluster event before it is scheduled again all the same.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Volume requests of a pod that are not followed by a backoff.
const VOLUME_ATTEMPTS_WITHOUT_BACKOFF: u32 = 3;

/// Scheduling order: priority, highest first, then arrival.
type Order = (Reverse<i32>, u64, String);

/// All pods without a node, by uid.
#[derive(Debug, Default)]
pub(crate) struct SchedulingQueue {
    pods: HashMap<String, QueuedPod>,
    active: BTreeMap<Order, ()>,
    /// Pods in backoff, by the time at which they become active.
    backoff: BTreeSet<(Instant, String)>,
    /// Unschedulable pods, by the time at which they are scheduled again without a cluster event.
    retries: BTreeSet<(Instant, String)>,
    /// Pods whose volumes are being provisioned, by deadline.
    volume_deadlines: BTreeSet<(Instant, String)>,
    arrivals: u64,
}

#[derive(Debug)]
struct QueuedPod {
    pod: Arc<Pod>,
    arrival: u64,
    attempts: u32,
    /// Number of times that volumes or devices were requested for it.
    claim_writes: u32,
    /// End of the backoff after the last failed attempt.
    not_before: Instant,
    /// Its entry in `retries`.
    retry_at: Option<Instant>,
    /// Set while the pod's volumes are being provisioned.
    volume_deadline: Option<Instant>,
    state: QueueState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueueState {
    Active,
    Backoff,
    /// Waits for a cluster event.
    Unschedulable,
    /// Returned by `pop`; its decision is being executed.
    InFlight,
}

impl SchedulingQueue {
    /// Adds a pod or updates it. An update of the spec, the labels or the claims of an unschedulable pod requeues it.
    pub fn put(&mut self, pod: Arc<Pod>, now: Instant) {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        match self.pods.get_mut(&uid) {
            Some(queued) => {
                let claims =
                    |pod: &Pod| pod.status.as_ref().and_then(|status| status.resource_claim_statuses.clone());
                let same = queued.pod.spec == pod.spec
                    && claims(&queued.pod) == claims(&pod)
                    && queued.pod.metadata.labels == pod.metadata.labels;
                queued.pod = pod;
                if !same && queued.state == QueueState::Unschedulable {
                    self.enqueue(&uid, now);
                }
            }
            None => {
                self.arrivals += 1;
                let (arrival, state) = (self.arrivals, QueueState::Unschedulable);
                let queued = QueuedPod {
                    pod,
                    arrival,
                    attempts: 0,
                    claim_writes: 0,
                    not_before: now,
                    retry_at: None,
                    volume_deadline: None,
                    state,
                };
                self.pods.insert(uid.clone(), queued);
                self.enqueue(&uid, now);
            }
        }
    }

    /// Removes a pod that was bound, deleted or has terminated.
    pub fn remove(&mut self, uid: &str) {
        self.clear_volume_deadline(uid);
        self.clear_retry(uid);
        if let Some(queued) = self.pods.remove(uid) {
            self.active.remove(&order(uid, &queued));
            self.backoff.remove(&(queued.not_before, uid.to_owned()));
        }
    }

    /// Returns the next pod to schedule. It is in flight until another method with its uid is called.
    pub fn pop(&mut self, now: Instant) -> Option<Arc<Pod>> {
        while let Some((at, uid)) = self.backoff.first().cloned() {
            if at > now {
                break;
            }
            self.backoff.pop_first();
            self.enqueue(&uid, now);
        }
        while let Some((_, uid)) = self.retries.first().filter(|(at, _)| *at <= now).cloned() {
            self.enqueue(&uid, now);
        }
        let ((_, _, uid), ()) = self.active.pop_first()?;
        let queued = self.pods.get_mut(&uid)?;
        queued.state = QueueState::InFlight;
        queued.attempts += 1;
        Some(queued.pod.clone())
    }

    /// The next time at which a backoff, a volume timeout or the wait for a cluster event expires.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [&self.backoff, &self.volume_deadlines, &self.retries];
        deadlines.into_iter().filter_map(|deadlines| deadlines.first()).map(|(at, _)| *at).min()
    }

    /// No node fits the pod: it waits for a cluster event, at most for [`MAX_WAIT`].
    pub fn mark_unschedulable(&mut self, uid: &str, now: Instant) {
        self.clear_volume_deadline(uid);
        self.clear_retry(uid);
        if let Some(queued) = self.pods.get_mut(uid) {
            queued.not_before = now + backoff(queued.attempts);
            queued.state = QueueState::Unschedulable;
            queued.retry_at = Some(now + MAX_WAIT);
            self.retries.insert((now + MAX_WAIT, uid.to_owned()));
        }
    }

    /// The pod waits for a change of its ResourceClaims or for its victims. Does not count as an attempt.
    pub fn wait(&mut self, uid: &str, now: Instant) {
        self.mark_unschedulable(uid, now);
        if let Some(queued) = self.pods.get_mut(uid) {
            queued.attempts = queued.attempts.saturating_sub(1);
            queued.not_before = now;
        }
    }

    /// Returns whether the pod needs a node, and no decision for it is being executed.
    pub fn is_waiting(&self, uid: &str) -> bool {
        self.pods.get(uid).is_some_and(|queued| queued.state != QueueState::InFlight)
    }

    /// Returns whether the pod still needs a node.
    pub fn contains(&self, uid: &str) -> bool {
        self.pods.contains_key(uid)
    }

    fn clear_retry(&mut self, uid: &str) {
        if let Some(at) = self.pods.get_mut(uid).and_then(|queued| queued.retry_at.take()) {
            self.retries.remove(&(at, uid.to_owned()));
        }
    }

    /// The pod has a node, but its volumes are not bound yet: it waits for a change of its claims. Does not count as an
    /// attempt.
    pub fn wait_for_volumes(&mut self, uid: &str, now: Instant) {
        if let Some(queued) = self.pods.get_mut(uid) {
            queued.attempts = queued.attempts.saturating_sub(1);
            queued.not_before = now;
            queued.state = QueueState::Unschedulable;
            let deadline = *queued.volume_deadline.get_or_insert(now + VOLUME_TIMEOUT);
            self.volume_deadlines.insert((deadline, uid.to_owned()));
        }
    }

    /// Moves pods whose volumes were not provisioned within [`VOLUME_TIMEOUT`] to backoff, and returns them.
    pub fn take_volume_timeouts(&mut self, now: Instant) -> Vec<Arc<Pod>> {
        let expired = self.volume_deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        let expired: Vec<String> = expired.map(|(_, uid)| uid.clone()).collect();
        expired.iter().filter_map(|uid| self.fail_volumes(uid, now)).collect()
    }

    /// Moves pods that match `affected` and wait for volumes to backoff, and returns them: provisioning failed.
    pub fn take_volume_failures(&mut self, now: Instant, affected: impl Fn(&Pod) -> bool) -> Vec<Arc<Pod>> {
        let waiting = self.volume_deadlines.iter().map(|(_, uid)| uid.clone());
        let failed: Vec<String> =
            waiting.filter(|uid| self.pods.get(uid).is_some_and(|queued| affected(&queued.pod))).collect();
        failed.iter().filter_map(|uid| self.fail_volumes(uid, now)).collect()
    }

    fn clear_volume_deadline(&mut self, uid: &str) {
        let deadline = self.pods.get_mut(uid).and_then(|queued| queued.volume_deadline.take());
        if let Some(deadline) = deadline {
            self.volume_deadlines.remove(&(deadline, uid.to_owned()));
        }
    }

    fn fail_volumes(&mut self, uid: &str, now: Instant) -> Option<Arc<Pod>> {
        self.clear_volume_deadline(uid);
        let queued = self.pods.get_mut(uid)?;
        if queued.state != QueueState::Unschedulable {
            return None;
        }
        queued.attempts += 1;
        let pod = queued.pod.clone();
        self.retry_with_backoff(uid, now);
        Some(pod)
    }

    /// The pod's claims were updated to request volumes or devices: schedules the pod again. After
    /// [`VOLUME_ATTEMPTS_WITHOUT_BACKOFF`] such updates with a backoff.
    pub fn claims_written(&mut self, uid: &str, now: Instant) {
        self.clear_volume_deadline(uid);
        if let Some(queued) = self.pods.get_mut(uid) {
            queued.claim_writes += 1;
            let repeated = queued.claim_writes.saturating_sub(VOLUME_ATTEMPTS_WITHOUT_BACKOFF);
            queued.not_before = if repeated == 0 { now } else { now + backoff(repeated) };
        }
        self.enqueue(uid, now);
    }

    /// Executing the decision failed: schedules the pod again after a backoff.
    pub fn retry_with_backoff(&mut self, uid: &str, now: Instant) {
        self.mark_unschedulable(uid, now);
        self.enqueue(uid, now);
    }

    /// Requeues all unschedulable pods after a cluster event.
    pub fn requeue_all(&mut self, now: Instant) {
        self.requeue(now, |_| true);
    }

    /// Requeues the unschedulable pods that match `affected`.
    pub fn requeue(&mut self, now: Instant, affected: impl Fn(&Pod) -> bool) {
        let matches = |queued: &QueuedPod| queued.state == QueueState::Unschedulable && affected(&queued.pod);
        let requeued = self.pods.iter().filter(|(_, queued)| matches(queued));
        let requeued: Vec<String> = requeued.map(|(uid, _)| uid.clone()).collect();
        for uid in requeued {
            self.enqueue(&uid, now);
        }
    }

    /// Makes a pod active, or puts it into backoff until `not_before`.
    fn enqueue(&mut self, uid: &str, now: Instant) {
        self.clear_retry(uid);
        let Some(queued) = self.pods.get_mut(uid) else { return };
        if queued.not_before > now {
            queued.state = QueueState::Backoff;
            self.backoff.insert((queued.not_before, uid.to_owned()));
        } else {
            queued.state = QueueState::Active;
            self.active.insert(order(uid, queued), ());
        }
    }

    /// Number of active, backoff and unschedulable pods.
    pub fn counts(&self) -> [usize; 3] {
        let is_unschedulable = |queued: &&QueuedPod| queued.state == QueueState::Unschedulable;
        [self.active.len(), self.backoff.len(), self.pods.values().filter(is_unschedulable).count()]
    }
}

fn order(uid: &str, queued: &QueuedPod) -> Order {
    let priority = queued.pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
    (Reverse(priority), queued.arrival, uid.to_owned())
}

fn backoff(attempts: u32) -> Duration {
    INITIAL_BACKOFF.saturating_mul(1 << attempts.saturating_sub(1).min(16)).min(MAX_BACKOFF)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod;
    use serde_json::json;

    #[test]
    fn waiting_for_volumes_has_no_backoff_but_repeated_requests_do() {
        let now = Instant::now();
        let mut queue = SchedulingQueue::default();
        queue.put(pod("a", json!({})), now);
        for _ in 0..9 {
            assert!(pop_uid(&mut queue, now).is_some());
            queue.wait_for_volumes("a-uid", now);
            queue.requeue(now, |pod| pod.metadata.name.as_deref() == Some("b"));
            assert!(pop_uid(&mut queue, now).is_none());
            queue.requeue_all(now);
        }
        for _ in 0..VOLUME_ATTEMPTS_WITHOUT_BACKOFF {
            assert!(pop_uid(&mut queue, now).is_some());
            queue.claims_written("a-uid", now);
        }
        assert!(pop_uid(&mut queue, now).is_some());
        queue.claims_written("a-uid", now);
        assert!(pop_uid(&mut queue, now).is_none() && queue.next_deadline().is_some());
    }

    #[test]
    fn waiting_for_volumes_times_out() {
        let now = Instant::now();
        let mut queue = SchedulingQueue::default();
        queue.put(pod("a", json!({})), now);
        assert!(pop_uid(&mut queue, now).is_some());
        queue.wait_for_volumes("a-uid", now);
        assert_eq!(queue.next_deadline(), Some(now + VOLUME_TIMEOUT));
        // Scheduling the pod again does not extend the deadline.
        queue.requeue_all(now);
        let later = now + VOLUME_TIMEOUT;
        assert!(pop_uid(&mut queue, later).is_some());
        queue.wait_for_volumes("a-uid", later);
        assert_eq!(
            (queue.take_volume_timeouts(later).len(), queue.take_volume_timeouts(later).len()),
            (1, 0)
        );
        assert!(
            pop_uid(&mut queue, later).is_none() && pop_uid(&mut queue, later + INITIAL_BACKOFF).is_some()
        );

        queue.wait_for_volumes("a-uid", later);
        assert!(queue.take_volume_failures(later, |_| false).is_empty());
        assert_eq!(queue.take_volume_failures(later, |_| true).len(), 1);
        queue.requeue_all(later);
        assert!(pop_uid(&mut queue, later).is_none(), "backoff first");
        queue.remove("a-uid");
        assert_eq!(queue.next_deadline(), None);
    }

    fn pop_uid(queue: &mut SchedulingQueue, now: Instant) -> Option<String> {
        queue.pop(now).and_then(|pod| pod.metadata.uid.clone())
    }

    #[test]
    fn higher_priority_first_then_arrival_order() {
        let now = Instant::now();
        let mut queue = SchedulingQueue::default();
        for (name, priority) in [("a", 0), ("b", 0), ("c", 9)] {
            queue.put(pod(name, json!({ "priority": priority })), now);
        }
        let order: Vec<_> = std::iter::from_fn(|| pop_uid(&mut queue, now)).collect();
        assert_eq!(order, ["c-uid", "a-uid", "b-uid"]);
    }

    #[test]
    fn an_unschedulable_pod_is_scheduled_again_after_some_time_without_events() {
        let now = Instant::now();
        let mut queue = SchedulingQueue::default();
        queue.put(pod("a", json!({})), now);
        for attempt in 0..3 {
            let now = now + attempt * MAX_WAIT;
            assert!(pop_uid(&mut queue, now).is_some(), "{attempt}");
            queue.mark_unschedulable("a-uid", now);
            assert_eq!(queue.next_deadline(), Some(now + MAX_WAIT));
            assert!(pop_uid(&mut queue, now + MAX_WAIT - INITIAL_BACKOFF).is_none(), "{attempt}");
        }
        queue.remove("a-uid");
        assert_eq!(queue.next_deadline(), None);
    }

    #[test]
    fn failed_pods_retry_after_backoff_and_unschedulable_pods_after_events() {
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut queue = SchedulingQueue::default();
        queue.put(pod("a", json!({})), start);
        assert!(pop_uid(&mut queue, start).is_some());
        queue.mark_unschedulable("a-uid", start);
        assert_eq!(pop_uid(&mut queue, after(500)), None);
        queue.requeue_all(after(500));
        assert_eq!(pop_uid(&mut queue, after(500)).as_deref(), Some("a-uid"));
        queue.retry_with_backoff("a-uid", after(500));
        assert_eq!(pop_uid(&mut queue, after(600)), None);
        assert_eq!(queue.next_deadline(), Some(after(700)));
        assert_eq!(pop_uid(&mut queue, after(700)).as_deref(), Some("a-uid"));
        queue.mark_unschedulable("a-uid", after(700));
        queue.put(pod("a", json!({ "cpu": "1m" })), after(5000));
        assert_eq!(
            pop_uid(&mut queue, after(5000)).as_deref(),
            Some("a-uid"),
            "an update of the pod requeues it"
        );
        queue.remove("a-uid");
        queue.requeue_all(after(9000));
        assert_eq!(pop_uid(&mut queue, after(9000)), None);
    }
}
