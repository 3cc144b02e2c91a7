//! Pods that arrive, are placed or leave, and the waiting pods that this may make schedulable.

use super::SchedulingLoop;
use crate::{
    config::Config,
    plugin_set::{Plugin, PluginSet},
    plugins::{
        pod_affinity::are_related,
        topology_spread::{may_count, own_constraints},
    },
    queue::{Event, QueueState},
    state::{
        columns::NodeId,
        pod_info::{PodInfo, scheduler_name},
    },
};
use client::Change;
use k8s_openapi::api::core::v1::Pod;
use std::sync::Arc;
use tokio::time::Instant;

const DELETED: Event = "AssignedPodDelete";

impl SchedulingLoop {
    pub(super) fn on_pod(&mut self, change: &Change<Pod>) {
        let uid = |pod: &Option<Arc<Pod>>| pod.as_ref().and_then(|pod| pod.metadata.uid.clone());
        if let Some(old) = uid(&change.old).filter(|old| Some(old) != uid(&change.new).as_ref()) {
            self.remove_pod(&old);
        }
        let (Some(pod), Some(uid)) = (&change.new, uid(&change.new)) else { return };
        let node =
            pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).filter(|name| !name.is_empty());
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
        let info = || match change.stored.clone() {
            Some(stored) => PodInfo::packed(pod, stored),
            None => PodInfo::new(pod.clone()),
        };
        match node {
            _ if matches!(phase, "Succeeded" | "Failed") => self.remove_pod(&uid),
            Some(node) => self.on_assigned(info(), node),
            None if pod.metadata.deletion_timestamp.is_some() => self.remove_pod(&uid),
            None => self.on_pending(info()),
        }
    }

    /// Applies a new configuration to all pods without a node. Those of a removed profile leave the queue at their turn.
    pub(super) fn on_config(&mut self, config: Arc<Config>) {
        self.queue.backoff_limits = config.backoff;
        self.config = config;
        let mut parked: Vec<_> = self.gated.drain().chain(self.foreign.drain()).map(|(_, pod)| pod).collect();
        parked.sort_by_cached_key(|pod| pod.pod.read_once().metadata.creation_timestamp.clone());
        parked.into_iter().for_each(|pod| self.on_pending(pod));
        self.queue.wake_all(Instant::now(), "ForceActivate");
    }

    fn on_assigned(&mut self, pod: Arc<PodInfo>, node: &str) {
        let uid = pod.uid();
        let now = Instant::now();
        self.gated.remove(uid);
        self.foreign.remove(uid);
        let was_binding = self.queue.get(uid).is_some_and(|queued| queued.state == QueueState::Binding);
        if let Some(queued) = self.queue.remove(uid).filter(|_| was_binding) {
            self.metrics.observe_bound(&queued);
        }
        let old = self.cluster.put_pod(node, pod.clone());
        let id = self.cluster.nodes.id(node);
        if let Some(nominated) =
            self.cluster.remove_nomination(uid).filter(|nominated| Some(*nominated) != id)
        {
            self.on_departure(nominated, &pod);
        }
        // The other pods of its gang may wait for this one.
        let is_new = old.as_ref().is_none_or(|(_, old)| !old.is_bound);
        if let Some(group) = pod.group().filter(|_| is_new) {
            self.queue.wake_group(&group, now, "AssignedPodAdd");
        }
        let Some((old_node, old)) = old else { return self.wake_related(&pod, "AssignedPodAdd") };
        let placement = |own: &PodInfo| (own.is_bound, own.is_terminating);
        if Some(old_node) != id {
            self.on_departure(old_node, &old);
        } else if pod.requests.is_below(&old.requests) {
            self.offers.offer(old_node, &self.queue);
        }
        // As in Kubernetes, a preemptor waits for the end of its victims, although spread constraints do not count them any more.
        let is_victim = self.cluster.preempted.contains(uid);
        if (placement(&old) != placement(&pod) && !is_victim) || old.labels != pod.labels {
            [&old, &pod].into_iter().for_each(|version| self.wake_related(version, "AssignedPodUpdate"));
        }
    }

    /// Queues a pod without a node, unless it is gated or for another scheduler. One that an earlier leader has nominated keeps
    /// its nomination.
    pub(super) fn on_pending(&mut self, pod: Arc<PodInfo>) {
        let uid = pod.uid().to_owned();
        // Batch systems keep thousands of pods waiting behind gates or for their own scheduler. These stay packed.
        let object = pod.pod.read_once();
        let gates = object.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_ref());
        let has_gates = gates.is_some_and(|gates| !gates.is_empty());
        let is_queued = self.queue.get(&uid).is_some();
        match self.config.profile(scheduler_name(&object)) {
            None if !is_queued => return drop(self.foreign.insert(uid, pod)),
            Some(profile) if has_gates && !is_queued && profile.has(Plugin::SchedulingGates) => {
                return drop(self.gated.insert(uid, pod));
            }
            _ => drop(self.gated.remove(&uid)),
        }
        let node = match is_queued {
            true => self.cluster.nominated_node(&uid).map(|node| self.cluster.node_name(node).to_owned()),
            false => pod.pod.status.as_ref().and_then(|status| status.nominated_node_name.clone()),
        };
        if let Some(node) = node.filter(|name| !name.is_empty()) {
            self.cluster.nominate(&node, pod.clone());
        }
        self.queue.put(pod, Instant::now());
    }

    /// Removes a pod that was deleted, has terminated, or is no longer for this scheduler.
    pub(super) fn remove_pod(&mut self, uid: &str) {
        self.gated.remove(uid);
        self.foreign.remove(uid);
        self.cluster.preempted.remove(uid);
        self.release(uid);
        let Some(queued) = self.queue.remove(uid) else { return };
        self.release_nomination(&queued.pod);
        // Its gang may have become too small for the room that it keeps.
        if let Some(group) = queued.pod.group() {
            self.queue.wake_group(&group, Instant::now(), "UnschedulablePodDelete");
        }
    }

    /// Queues a pod whose victims were deleted. If they counted for its spread constraints, it waits until one of them is gone.
    pub(super) fn on_preempted(&mut self, pod: &PodInfo, victims: &[Arc<PodInfo>]) {
        let waits = self.cluster.nominated_node(pod.uid()).is_some()
            && !own_constraints(pod).is_empty()
            && victims.iter().any(|victim| may_count(pod, victim))
            && victims.iter().all(|victim| self.cluster.preempted.contains(victim.uid()));
        if waits {
            let plugins = [Plugin::PodTopologySpread, Plugin::NodeResourcesFit, Plugin::DefaultPreemption];
            self.queue.wait(pod.uid(), plugins.into_iter().collect(), Instant::now());
        } else {
            self.queue.retry_with_backoff(pod.uid(), Instant::now());
        }
    }

    /// Stops counting a pod on its node.
    pub(super) fn release(&mut self, uid: &str) {
        if let Some((node, pod)) = self.cluster.remove_pod(uid) {
            self.on_departure(node, &pod);
        }
    }

    pub(super) fn release_nomination(&mut self, pod: &PodInfo) {
        if let Some(node) = self.cluster.remove_nomination(pod.uid()) {
            self.on_departure(node, pod);
        }
    }

    /// Wakes the pods that `pod` may have kept from a node while it was assigned, assumed or nominated there.
    pub(super) fn on_departure(&mut self, node: NodeId, pod: &PodInfo) {
        let now = Instant::now();
        self.offers.offer(node, &self.queue);
        for nominated in &self.cluster.nodes.infos[node].nominated {
            self.queue.wake_pod(nominated.uid(), now, DELETED);
        }
        let plugins = [
            (true, Plugin::Extender),
            (!pod.ports.is_empty(), Plugin::NodePorts),
            (!pod.claims.is_empty(), Plugin::NodeVolumeLimits),
            (!pod.claims.is_empty() || !pod.disks.is_empty(), Plugin::VolumeRestrictions),
        ];
        let plugins: PluginSet =
            plugins.into_iter().filter(|(is_used, _)| *is_used).map(|(_, plugin)| plugin).collect();
        self.queue.wake(now, DELETED, plugins, |_| true);
        self.wake_related(pod, DELETED);
    }

    /// Wakes the pods whose affinity or spread constraints count `other`.
    fn wake_related(&mut self, other: &PodInfo, event: Event) {
        let now = Instant::now();
        let namespaces = self.cluster.namespaces();
        let is_other = |pod: &PodInfo| pod.uid() != other.uid();
        self.queue.wake(now, event, Plugin::InterPodAffinity.into(), |pod| {
            is_other(pod) && are_related(pod, other, namespaces)
        });
        self.queue
            .wake(now, event, Plugin::PodTopologySpread.into(), |pod| is_other(pod) && may_count(pod, other));
    }
}
