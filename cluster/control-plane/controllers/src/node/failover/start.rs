//! Starts the extra replicas for the pods of a machine that has failed alone.

use super::{
    interchangeable::{DEFAULT_DELAY, delay, has_other_node},
    lost_node::{SilentNode, is_together},
};
use crate::{
    caches::{BY_CONTROLLER, BY_NODE, Caches},
    common::{
        api_errors::error_message,
        objects::{api_in, controller_of, name, namespace, owner_reference, uid},
        pods::{self, extra_replica_for},
    },
    context::ControllerContext,
    node::{heartbeats::Heartbeats, is_unreachable, machine::Prober, options::NodeMonitoring},
    sabotage::{self, Sabotage},
    workloads::deployment::surge::Surge,
};
use api::annotations::EXTRA_REPLICA_FOR;
use client::{Cache, Cacheable, EventType, Recorder};
use k8s_openapi::api::{
    apps::v1::ReplicaSet,
    core::v1::{Node, Pod},
};
use kube::{Resource, ResourceExt, api::PostParams};
use rules::nodes::can_be_probed;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Pause between two searches while a node is unreachable: a tenth of the time since its last heartbeat, within these limits.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct ExtraReplicaStarter {
    pub context: ControllerContext,
    pub recorder: Recorder,
    pub heartbeats: Heartbeats,
    pub prober: Prober,
    pub options: NodeMonitoring,
}

/// The pods that get an extra replica now, and the time until the next search.
struct Due {
    pods: Vec<(Arc<Pod>, Arc<ReplicaSet>)>,
    next: Duration,
    /// Number of further pods that each Deployment allows, by its uid.
    rooms: HashMap<String, usize>,
}

impl ExtraReplicaStarter {
    /// Returns the time until the next search; `None` while no node is unreachable.
    pub async fn start_due(&self) -> Option<Duration> {
        let now = Instant::now();
        let nodes = self.context.caches.nodes.list();
        let unreachable = || {
            nodes
                .iter()
                .filter(|node| can_be_probed(node) && is_unreachable(node))
                .map(|node| name(&node.metadata))
        };
        let since_heartbeat =
            unreachable().map(|node| self.heartbeats.time_since_heartbeat(node, now)).min()?;
        let pause = (since_heartbeat / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        let alone_for = self.options.silent_grace() + DEFAULT_DELAY;
        let mut due = Due { pods: Vec::new(), next: pause, rooms: HashMap::new() };
        for (last_heartbeat, node, silent_for) in self.silent_nodes(unreachable(), now) {
            let left = self.silent_node(node, last_heartbeat, &nodes, now).until_alone_for(alone_for, now);
            if !left.is_zero() {
                due.next = due.next.min(left);
            } else if !sabotage::is(Sabotage::NoExtraReplicas) {
                self.find_due(node, silent_for, &nodes, &mut due);
            }
        }
        futures::future::join_all(due.pods.iter().map(|(pod, set)| self.create(pod, set))).await;
        Some(due.next)
    }

    /// Returns the last heartbeat, the name and the time of silence of each node whose machine does not answer, the earliest first.
    fn silent_nodes<'n>(
        &self,
        unreachable: impl Iterator<Item = &'n str>,
        now: Instant,
    ) -> Vec<(Instant, &'n str, Duration)> {
        let mut silent = Vec::from_iter(unreachable.filter_map(|node| {
            let since_heartbeat = self.heartbeats.time_since_heartbeat(node, now);
            let silent_for = self.prober.machine(node, since_heartbeat, now).silent_for?;
            Some((self.heartbeats.of_node(node)?.last, node, silent_for))
        }));
        silent.sort();
        // Each check reads all nodes, so it is skipped for the many that have plainly failed together with the previous one.
        let mut previous = None;
        silent.retain(|(last, ..)| {
            let is_alone = previous.replace(*last).is_none_or(|previous| !is_together(previous, *last));
            is_alone || sabotage::is(Sabotage::SimultaneousFailuresIgnored)
        });
        silent
    }

    /// Collects the heartbeats of the other agents.
    fn silent_node(
        &self,
        node: &str,
        last_heartbeat: Instant,
        nodes: &[Arc<Node>],
        now: Instant,
    ) -> SilentNode {
        let mut silent = SilentNode { last_heartbeat, others: Vec::new(), absences: Vec::new() };
        let agents = nodes.iter().filter(|other| can_be_probed(other)).map(|other| name(&other.metadata));
        for other in agents.filter(|other| *other != node) {
            let Some(heartbeats) = self.heartbeats.of_node(other) else { continue };
            if !self.prober.machine(other, now - heartbeats.last, now).answers {
                silent.others.push(heartbeats.last);
            }
            silent.absences.extend(heartbeats.absence);
        }
        silent
    }

    fn find_due(&self, node: &str, silent_for: Duration, nodes: &[Arc<Node>], due: &mut Due) {
        let caches = &self.context.caches;
        for pod in caches.pods.by_index(BY_NODE, node) {
            let Some(set) = live_controller(&*pod, &caches.replica_sets) else { continue };
            let template = set.spec.as_ref().and_then(|spec| spec.template.as_ref()?.spec.as_ref());
            let Some(delay) = template.and_then(|template| delay(&pod, template, &self.options)) else {
                continue;
            };
            if silent_for < delay {
                due.next = due.next.min(delay - silent_for);
            } else if let Some(deployment) = live_controller(&*set, &caches.deployments) {
                let room = due.rooms.entry(uid(&deployment.metadata).to_owned());
                let room = room.or_insert_with(|| Surge::from_caches(&deployment, caches).room());
                if *room > 0 && !has_extra_replica(&pod, &set, caches) && has_other_node(&pod, nodes) {
                    *room -= 1;
                    due.pods.push((pod, set));
                }
            }
        }
    }

    /// A refusal, as by a quota, is reported in an event. The next search repeats the request.
    async fn create(&self, original: &Pod, set: &ReplicaSet) {
        let Some(template) = set.spec.as_ref().and_then(|spec| spec.template.as_ref()) else { return };
        let (space, original_name) = (namespace(&set.metadata), name(&original.metadata));
        let mut extra = pods::from_template(template, name(&set.metadata), space, owner_reference(set));
        extra.annotations_mut().insert(EXTRA_REPLICA_FOR.to_owned(), original_name.to_owned());
        match api_in::<Pod>(&self.context.client, space).create(&PostParams::default(), &extra).await {
            Ok(created) => {
                let created_name = name(&created.metadata);
                let message =
                    format!("Created pod {created_name}: the node of {original_name} does not answer");
                self.recorder.event_for(set, EventType::Normal, "ExtraReplicaCreated", message);
                self.context.caches.pods.record_write(created);
            }
            Err(error) => {
                let message =
                    format!("Error creating an extra replica for {original_name}: {}", error_message(&error));
                self.recorder.event_for(set, EventType::Warning, "FailedCreate", message);
            }
        }
    }
}

/// Returns the controller of an object if it is in this cache, and is not being deleted.
pub(super) fn live_controller<K: Cacheable>(object: &impl Resource, owners: &Cache<K>) -> Option<Arc<K>> {
    let reference = controller_of(object.meta())?;
    let owner = owners.get(namespace(object.meta()), &reference.name)?;
    (uid(owner.meta()) == reference.uid && owner.meta().deletion_timestamp.is_none()).then_some(owner)
}

/// An extra replica that has failed counts, too: the next one would probably fail in the same way.
fn has_extra_replica(pod: &Pod, set: &ReplicaSet, caches: &Caches) -> bool {
    let siblings = caches.pods.by_index(BY_CONTROLLER, uid(&set.metadata));
    let is_extra = |other: &Pod| extra_replica_for(other) == Some(name(&pod.metadata));
    siblings.iter().any(|other| is_extra(other) && !pods::is_deleting(other))
}
