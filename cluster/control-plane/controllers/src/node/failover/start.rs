//! Starts the extra replicas for the pods of a machine that has failed alone.

use super::{
    interchangeable::{DEFAULT_DELAY, delay, has_other_node, surge_room},
    lost_node::SilentNode,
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
};
use api::annotations::EXTRA_REPLICA_FOR;
use client::{Cache, Cacheable, EventType, Recorder};
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{Node, Pod},
};
use kube::{Resource, ResourceExt, api::PostParams};
use rules::nodes::has_agent;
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

/// The pods that get an extra replica now, and the time until the next one does.
#[derive(Default)]
struct Due {
    pods: Vec<(Arc<Pod>, Arc<ReplicaSet>)>,
    next: Option<Duration>,
}

impl ExtraReplicaStarter {
    /// Returns the time until the next search; `None` while no node is unreachable.
    pub async fn start_due(&self) -> Option<Duration> {
        let now = Instant::now();
        let nodes = self.context.caches.nodes.list();
        let unreachable = || {
            nodes
                .iter()
                .filter(|node| has_agent(node) && is_unreachable(node))
                .map(|node| name(&node.metadata))
        };
        let since_heartbeat =
            unreachable().map(|node| self.heartbeats.time_since_heartbeat(node, now)).min()?;
        let pause = (since_heartbeat / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        // No node has failed alone if another one has failed after it.
        let silent = unreachable().filter_map(|node| {
            let since_heartbeat = self.heartbeats.time_since_heartbeat(node, now);
            let silent_for = self.prober.machine(node, since_heartbeat, now).silent_for?;
            Some((self.heartbeats.of_node(node)?.last, node, silent_for))
        });
        let Some((last_heartbeat, node, silent_for)) =
            silent.max().filter(|_| !sabotage::is(Sabotage::NoExtraReplicas))
        else {
            return Some(pause);
        };
        let alone_for = self.options.silent_grace() + DEFAULT_DELAY;
        let left = self.silent_node(node, last_heartbeat, &nodes, now).until_alone_for(alone_for, now);
        if !left.is_zero() {
            return Some(left.min(pause));
        }
        let due = self.find_due(node, silent_for, &nodes);
        futures::future::join_all(due.pods.iter().map(|(pod, set)| self.create(pod, set))).await;
        Some(due.next.map_or(pause, |next| next.min(pause)))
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
        let agents = nodes.iter().filter(|other| has_agent(other)).map(|other| name(&other.metadata));
        for other in agents.filter(|other| *other != node) {
            let Some(heartbeats) = self.heartbeats.of_node(other) else { continue };
            if !self.prober.machine(other, now - heartbeats.last, now).answers {
                silent.others.push(heartbeats.last);
            }
            silent.absences.extend(heartbeats.absence);
        }
        silent
    }

    fn find_due(&self, node: &str, silent_for: Duration, nodes: &[Arc<Node>]) -> Due {
        let caches = &self.context.caches;
        let mut due = Due::default();
        let mut rooms: HashMap<String, usize> = HashMap::new();
        for pod in caches.pods.by_index(BY_NODE, node) {
            let Some(set) = live_controller(&*pod, &caches.replica_sets) else { continue };
            let template = set.spec.as_ref().and_then(|spec| spec.template.as_ref()?.spec.as_ref());
            let Some(delay) = template.and_then(|template| delay(&pod, template, &self.options)) else {
                continue;
            };
            if silent_for < delay {
                due.next = due.next.into_iter().chain([delay - silent_for]).min();
            } else if let Some(deployment) = live_controller(&*set, &caches.deployments) {
                let room = rooms.entry(uid(&deployment.metadata).to_owned());
                let room = room.or_insert_with(|| room_of(&deployment, caches));
                if *room > 0 && !has_extra_replica(&pod, &set, caches) && has_other_node(&pod, nodes) {
                    *room -= 1;
                    due.pods.push((pod, set));
                }
            }
        }
        due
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
fn live_controller<K: Cacheable>(object: &impl Resource, owners: &Cache<K>) -> Option<Arc<K>> {
    let reference = controller_of(object.meta())?;
    let owner = owners.get(namespace(object.meta()), &reference.name)?;
    (uid(owner.meta()) == reference.uid && owner.meta().deletion_timestamp.is_none()).then_some(owner)
}

fn room_of(deployment: &Deployment, caches: &Caches) -> usize {
    let sets = caches.replica_sets.by_index(BY_CONTROLLER, uid(&deployment.metadata));
    let with_pods = |set: Arc<ReplicaSet>| {
        let pods = caches.pods.by_index(BY_CONTROLLER, uid(&set.metadata));
        (set, pods)
    };
    surge_room(deployment, &Vec::from_iter(sets.into_iter().map(with_pods)))
}

/// An extra replica that has failed counts, too: the next one would probably fail in the same way.
fn has_extra_replica(pod: &Pod, set: &ReplicaSet, caches: &Caches) -> bool {
    let siblings = caches.pods.by_index(BY_CONTROLLER, uid(&set.metadata));
    let is_extra = |other: &Pod| extra_replica_for(other) == Some(name(&pod.metadata));
    siblings.iter().any(|other| is_extra(other) && !pods::is_deleting(other))
}
