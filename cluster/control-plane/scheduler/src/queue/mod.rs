//! Scheduling queue: pods to schedule now (active), pods in backoff after a failed attempt, and unschedulable pods. Those are
//! filed by the plugins that rejected them, and only events that matter to one of these wake them.
//!
//! `freed_capacity` wakes pods for resources that have become free.

mod freed_capacity;
#[cfg(test)]
mod tests;

pub(crate) use freed_capacity::CapacityOffers;

use crate::{
    plugin_set::{Plugin, PluginSet},
    state::pod_info::PodInfo,
};
use base::Backoff;
use client::ObjectKey;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Longest time that an unschedulable pod waits for a cluster event before it is scheduled again all the same.
const MAX_WAIT: Duration = Duration::from_secs(300);
/// Volume requests of a pod that are not followed by a backoff.
const VOLUME_ATTEMPTS_WITHOUT_BACKOFF: u32 = 3;

/// Scheduling order: priority, highest first, then arrival. Identifies a pod in the queue.
type Order = (Reverse<i32>, u64);

/// Cause of a pod's move to a queue: the label `event` of `scheduler_queue_incoming_pods_total`.
pub type Event = &'static str;

/// All pods without a node.
#[derive(Debug)]
pub struct SchedulingQueue {
    /// Backoff after the first failed attempt, and the limit up to which it doubles.
    pub backoff_limits: (Duration, Duration),
    /// Moves by queue and event, since the metrics last took them.
    pub incoming: HashMap<(&'static str, Event), u64>,
    pods: HashMap<Order, QueuedPod>,
    by_uid: HashMap<String, Order>,
    by_group: HashMap<ObjectKey, BTreeSet<Order>>,
    active: BTreeSet<Order>,
    /// Pods in backoff, by the time at which they become active.
    backoff: BTreeSet<(Instant, Order)>,
    /// Unschedulable pods, by the time at which they are scheduled again without a cluster event.
    retries: BTreeSet<(Instant, Order)>,
    /// Unschedulable pods by plugin, each with the value of `cycle` when it was filed.
    by_plugin: [BTreeMap<Order, (Arc<PodInfo>, u64)>; Plugin::ALL.len()],
    /// Number of unschedulable pods by profile and plugin.
    by_profile: HashMap<String, [i64; Plugin::ALL.len()]>,
    /// Pods whose volumes are being provisioned, by deadline.
    volume_deadlines: BTreeSet<(Instant, Order)>,
    /// Rises with each arrival and each failed attempt.
    cycle: u64,
}

#[derive(Debug)]
pub struct QueuedPod {
    pub pod: Arc<PodInfo>,
    pub arrived: Instant,
    pub attempts: u32,
    pub state: QueueState,
    /// Hash and time of the last FailedScheduling event.
    pub last_event: Option<(u64, Instant)>,
    /// Start of the time in which the pod has a node and waits for its gang.
    pub waits_for_gang_since: Option<Instant>,
    /// Number of times that volumes or devices were requested for it.
    claim_writes: u32,
    /// End of the backoff after the last failed attempt.
    not_before: Instant,
    /// Set while the pod's volumes are being provisioned.
    volume_deadline: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueState {
    Active,
    Backoff,
    /// Waits for a cluster event that matters to one of the plugins.
    Unschedulable {
        plugins: PluginSet,
        retry_at: Instant,
    },
    /// Is being decided, or its decision is being executed.
    InFlight,
    /// Its binding was requested; the watch has yet to show it.
    Binding,
}

impl SchedulingQueue {
    pub fn new(backoff_limits: (Duration, Duration)) -> Self {
        Self {
            backoff_limits,
            incoming: HashMap::new(),
            pods: HashMap::new(),
            by_uid: HashMap::new(),
            by_group: HashMap::new(),
            active: BTreeSet::new(),
            backoff: BTreeSet::new(),
            retries: BTreeSet::new(),
            by_plugin: Default::default(),
            by_profile: HashMap::new(),
            volume_deadlines: BTreeSet::new(),
            cycle: 0,
        }
    }

    /// Adds a pod or updates it. An update of the spec, the labels or the claims of an unschedulable pod wakes it.
    pub fn put(&mut self, pod: Arc<PodInfo>, now: Instant) {
        if let Some((order, queued)) = self.entry(pod.uid()) {
            let old = std::mem::replace(&mut queued.pod, pod.clone());
            let claims = |own: &PodInfo| {
                own.pod.status.as_ref().and_then(|status| status.resource_claim_statuses.clone())
            };
            let is_same = old.spec() == pod.spec()
                && claims(&old) == claims(&pod)
                && old.is_extra_replica == pod.is_extra_replica
                && old.pod.metadata.labels == pod.pod.metadata.labels;
            if !is_same && matches!(queued.state, QueueState::Unschedulable { .. }) {
                self.enqueue(order, now, "UnschedulablePodUpdate");
            }
            return;
        }
        self.cycle += 1;
        let order = (Reverse(pod.priority), self.cycle);
        self.by_uid.insert(pod.uid().to_owned(), order);
        if let Some(group) = pod.group() {
            self.by_group.entry(group).or_default().insert(order);
        }
        let arrived = now;
        let not_before = now;
        let state = QueueState::InFlight;
        let queued = QueuedPod {
            pod,
            arrived,
            attempts: 0,
            state,
            last_event: None,
            waits_for_gang_since: None,
            claim_writes: 0,
            not_before,
            volume_deadline: None,
        };
        self.pods.insert(order, queued);
        self.enqueue(order, now, "UnschedulablePodAdd");
    }

    /// Removes a pod that was bound, deleted or has terminated.
    pub fn remove(&mut self, uid: &str) -> Option<QueuedPod> {
        let order = self.by_uid.remove(uid)?;
        self.clear_volume_deadline(order);
        self.set_state(order, QueueState::InFlight);
        let queued = self.pods.remove(&order)?;
        if let Some(group) = queued.pod.group()
            && self
                .by_group
                .get_mut(&group)
                .is_some_and(|members| members.remove(&order) && members.is_empty())
        {
            self.by_group.remove(&group);
        }
        Some(queued)
    }

    /// Returns the next pod to schedule. It is in flight until another method with its uid is called.
    pub fn pop(&mut self, now: Instant) -> Option<Arc<PodInfo>> {
        let due = |deadlines: &BTreeSet<(Instant, Order)>| {
            deadlines.first().filter(|(at, _)| *at <= now).map(|(_, own)| *own)
        };
        while let Some(order) = due(&self.backoff) {
            self.enqueue(order, now, "BackoffComplete");
        }
        while let Some(order) = due(&self.retries) {
            self.enqueue(order, now, "UnschedulableTimeout");
        }
        let pod = self.pods[self.active.first()?].pod.clone();
        self.take(pod.uid());
        Some(pod)
    }

    /// Starts an attempt for a pod out of its turn, as [`Self::pop`] does.
    pub fn take(&mut self, uid: &str) {
        if let Some((order, queued)) =
            self.entry(uid).filter(|(_, queued)| queued.state != QueueState::InFlight)
        {
            queued.attempts += 1;
            self.set_state(order, QueueState::InFlight);
        }
    }

    /// The next time at which a backoff, a volume timeout or the wait for a cluster event expires.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [&self.backoff, &self.volume_deadlines, &self.retries];
        deadlines.into_iter().filter_map(|deadlines| deadlines.first()).map(|(at, _)| *at).min()
    }

    /// Returns a pod that still needs a node.
    pub fn get(&self, uid: &str) -> Option<&QueuedPod> {
        self.pods.get(self.by_uid.get(uid)?)
    }

    pub fn all_pods(&self) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.pods.values().map(|queued| &queued.pod)
    }

    pub fn get_mut(&mut self, uid: &str) -> Option<&mut QueuedPod> {
        self.entry(uid).map(|(_, queued)| queued)
    }

    /// Returns whether the pod needs a node, and its binding was not requested.
    pub fn is_unbound(&self, uid: &str) -> bool {
        self.get(uid).is_some_and(|queued| queued.state != QueueState::Binding)
    }

    /// Returns the pods of a PodGroup in scheduling order.
    pub fn members(&self, group: &ObjectKey) -> impl Iterator<Item = &QueuedPod> {
        self.by_group.get(group).into_iter().flatten().map(|order| &self.pods[order])
    }

    pub fn mark_binding(&mut self, uid: &str) {
        if let Some((order, _)) = self.entry(uid) {
            self.clear_volume_deadline(order);
            self.set_state(order, QueueState::Binding);
        }
    }

    /// The plugins rejected all nodes: the pod waits for a cluster event, at most for [`MAX_WAIT`].
    pub fn mark_unschedulable(&mut self, uid: &str, plugins: PluginSet, now: Instant) {
        let limits = self.backoff_limits;
        let Some((order, queued)) = self.entry(uid) else { return };
        let not_before = now + backoff(limits, queued.attempts);
        self.clear_volume_deadline(order);
        self.file(order, plugins, not_before, now);
    }

    /// The pod waits for its ResourceClaims, its victims or its gang. Does not count as an attempt.
    pub fn wait(&mut self, uid: &str, plugins: PluginSet, now: Instant) {
        let Some((order, queued)) = self.entry(uid) else { return };
        queued.attempts = queued.attempts.saturating_sub(1);
        self.clear_volume_deadline(order);
        self.file(order, plugins, now, now);
    }

    /// The pod has a node, but its volumes are not bound yet: it waits for a change of its claims, at most for `timeout`
    /// in total. Does not count as an attempt.
    pub fn wait_for_volumes(&mut self, uid: &str, timeout: Duration, now: Instant) {
        let Some((order, queued)) = self.entry(uid) else { return };
        queued.attempts = queued.attempts.saturating_sub(1);
        let deadline = *queued.volume_deadline.get_or_insert(now + timeout);
        self.volume_deadlines.insert((deadline, order));
        self.file(order, Plugin::VolumeBinding.into(), now, now);
    }

    /// Moves pods whose volumes were not provisioned in time to backoff, and returns them.
    pub fn take_volume_timeouts(&mut self, now: Instant) -> Vec<Arc<PodInfo>> {
        let expired = self.volume_deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        let expired: Vec<Order> = expired.map(|(_, order)| *order).collect();
        expired.into_iter().filter_map(|order| self.fail_volumes(order, now)).collect()
    }

    /// Moves pods that match `affected` and wait for volumes to backoff, and returns them: provisioning failed.
    pub fn take_volume_failures(
        &mut self,
        now: Instant,
        affected: impl Fn(&PodInfo) -> bool,
    ) -> Vec<Arc<PodInfo>> {
        let waiting = self.volume_deadlines.iter().map(|(_, order)| *order);
        let failed: Vec<Order> = waiting.filter(|order| affected(&self.pods[order].pod)).collect();
        failed.into_iter().filter_map(|order| self.fail_volumes(order, now)).collect()
    }

    /// The pod's claims were updated to request volumes or devices: schedules the pod again. After
    /// [`VOLUME_ATTEMPTS_WITHOUT_BACKOFF`] such updates with a backoff.
    pub fn claims_written(&mut self, uid: &str, now: Instant) {
        let limits = self.backoff_limits;
        let Some((order, queued)) = self.entry(uid) else { return };
        queued.claim_writes += 1;
        let repeated = queued.claim_writes.saturating_sub(VOLUME_ATTEMPTS_WITHOUT_BACKOFF);
        let not_before = if repeated == 0 { now } else { now + backoff(limits, repeated) };
        self.clear_volume_deadline(order);
        self.retry_at(order, not_before, now);
    }

    /// Executing the decision failed: schedules the pod again after a backoff.
    pub fn retry_with_backoff(&mut self, uid: &str, now: Instant) {
        let limits = self.backoff_limits;
        let Some((order, queued)) = self.entry(uid) else { return };
        let not_before = now + backoff(limits, queued.attempts);
        self.clear_volume_deadline(order);
        self.retry_at(order, not_before, now);
    }

    /// Wakes the pods that one of the plugins rejected and that match `affected`.
    pub fn wake(
        &mut self,
        now: Instant,
        event: Event,
        plugins: PluginSet,
        affected: impl Fn(&PodInfo) -> bool,
    ) {
        for plugin in plugins.iter() {
            let filed = self.by_plugin[plugin as usize].iter().filter(|(_, (pod, _))| affected(pod));
            let woken: Vec<Order> = filed.map(|(order, _)| *order).collect();
            woken.into_iter().for_each(|order| self.enqueue(order, now, event));
        }
    }

    pub fn wake_all(&mut self, now: Instant, event: Event) {
        self.wake(now, event, PluginSet::ALL, |_| true);
    }

    /// Wakes a pod if it is unschedulable.
    pub fn wake_pod(&mut self, uid: &str, now: Instant, event: Event) {
        if let Some((order, QueuedPod { state: QueueState::Unschedulable { .. }, .. })) = self.entry(uid) {
            self.enqueue(order, now, event);
        }
    }

    pub fn wake_group(&mut self, group: &ObjectKey, now: Instant, event: Event) {
        let members: Vec<_> = self.members(group).map(|queued| queued.pod.clone()).collect();
        members.iter().for_each(|pod| self.wake_pod(pod.uid(), now, event));
    }

    /// Number of active, backoff and unschedulable pods.
    pub fn counts(&self) -> [usize; 3] {
        [self.active.len(), self.backoff.len(), self.retries.len()]
    }

    /// Returns the number of unschedulable pods of each profile, in the order of [`Plugin::ALL`].
    pub fn counts_by_plugin(&self) -> impl Iterator<Item = (&String, &[i64; Plugin::ALL.len()])> {
        self.by_profile.iter()
    }

    fn entry(&mut self, uid: &str) -> Option<(Order, &mut QueuedPod)> {
        let order = *self.by_uid.get(uid)?;
        Some((order, self.pods.get_mut(&order)?))
    }

    fn clear_volume_deadline(&mut self, order: Order) {
        if let Some(deadline) = self.pods.get_mut(&order).and_then(|queued| queued.volume_deadline.take()) {
            self.volume_deadlines.remove(&(deadline, order));
        }
    }

    fn fail_volumes(&mut self, order: Order, now: Instant) -> Option<Arc<PodInfo>> {
        self.clear_volume_deadline(order);
        let queued = self
            .pods
            .get_mut(&order)
            .filter(|queued| matches!(queued.state, QueueState::Unschedulable { .. }))?;
        queued.attempts += 1;
        let pod = queued.pod.clone();
        self.retry_with_backoff(pod.uid(), now);
        Some(pod)
    }

    fn file(&mut self, order: Order, plugins: PluginSet, not_before: Instant, now: Instant) {
        self.set_not_before(order, not_before);
        self.cycle += 1;
        self.set_state(order, QueueState::Unschedulable { plugins, retry_at: now + MAX_WAIT });
        *self.incoming.entry(("unschedulable", "ScheduleAttemptFailure")).or_default() += 1;
    }

    fn retry_at(&mut self, order: Order, not_before: Instant, now: Instant) {
        self.set_not_before(order, not_before);
        self.enqueue(order, now, "ScheduleAttemptFailure");
    }

    fn set_not_before(&mut self, order: Order, not_before: Instant) {
        self.set_state(order, QueueState::InFlight);
        self.pods.entry(order).and_modify(|queued| queued.not_before = not_before);
    }

    /// Makes a pod active, or puts it into backoff until `not_before`.
    fn enqueue(&mut self, order: Order, now: Instant, event: Event) {
        let is_early = self.pods[&order].not_before > now;
        let (state, name) =
            if is_early { (QueueState::Backoff, "backoff") } else { (QueueState::Active, "active") };
        self.set_state(order, state);
        *self.incoming.entry((name, event)).or_default() += 1;
    }

    /// Moves a pod from the index of its state to that of the new one.
    fn set_state(&mut self, order: Order, state: QueueState) {
        let Some(queued) = self.pods.get_mut(&order) else { return };
        let old = std::mem::replace(&mut queued.state, state);
        for (state, is_member) in [(old, false), (state, true)] {
            match state {
                QueueState::Active => set_member(&mut self.active, order, is_member),
                QueueState::Backoff => set_member(&mut self.backoff, (queued.not_before, order), is_member),
                QueueState::Unschedulable { plugins, retry_at } => {
                    set_member(&mut self.retries, (retry_at, order), is_member);
                    let counts = self.by_profile.entry(queued.pod.scheduler_name().to_owned()).or_default();
                    for plugin in plugins.iter().map(|plugin| plugin as usize) {
                        counts[plugin] += if is_member { 1 } else { -1 };
                        match is_member {
                            true => self.by_plugin[plugin].insert(order, (queued.pod.clone(), self.cycle)),
                            false => self.by_plugin[plugin].remove(&order),
                        };
                    }
                }
                QueueState::InFlight | QueueState::Binding => {}
            }
        }
    }
}

fn set_member<T: Ord>(set: &mut BTreeSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item)
    } else {
        set.remove(&item)
    };
}

fn backoff((initial, max): (Duration, Duration), attempts: u32) -> Duration {
    Backoff::exact(initial, max).delay_after(attempts)
}
