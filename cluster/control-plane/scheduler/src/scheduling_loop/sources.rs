//! The watches of the scheduling loop, each with the method that applies its events.

use super::SchedulingLoop;
use crate::scheduling_loop::caches::Caches;
use client::{Cache, Cacheable, Change};
use futures::StreamExt;
use std::task::{Context, Poll};

/// Events of one watch that are applied before other tasks get their turn.
const CHUNK: usize = 1024;

/// Applies one event; returns false if there is none.
type Source = Box<dyn FnMut(&mut SchedulingLoop, &mut Context) -> bool + Send>;

pub struct Sources(Vec<Source>);

impl Sources {
    pub fn new(caches: &Caches) -> Self {
        Self(vec![
            source(&caches.nodes, SchedulingLoop::on_node),
            source(&caches.namespaces, SchedulingLoop::on_namespace),
            source(&caches.classes, SchedulingLoop::on_class),
            source(&caches.csi_nodes, SchedulingLoop::on_csi_node),
            source(&caches.attachments, SchedulingLoop::on_attachment),
            source(&caches.drivers, SchedulingLoop::on_driver),
            source(&caches.capacities, SchedulingLoop::on_capacity),
            source(&caches.volumes, SchedulingLoop::on_volume),
            source(&caches.claims, SchedulingLoop::on_claim),
            source(&caches.budgets, SchedulingLoop::on_budget),
            source(&caches.device_classes, SchedulingLoop::on_device_class),
            source(&caches.device_taint_rules, SchedulingLoop::on_device_taint_rule),
            source(&caches.resource_slices, SchedulingLoop::on_resource_slice),
            source(&caches.resource_claims, SchedulingLoop::on_resource_claim),
            source(&caches.services, SchedulingLoop::on_service),
            source(&caches.replica_sets, SchedulingLoop::on_replica_set),
            source(&caches.stateful_sets, SchedulingLoop::on_stateful_set),
            source(&caches.replication_controllers, SchedulingLoop::on_replication_controller),
            source(&caches.groups, SchedulingLoop::on_group),
            source(&caches.pods, SchedulingLoop::on_pod),
        ])
    }

    /// Applies pending events. Ready if there were any, with whether none is left.
    pub fn poll(&mut self, scheduling: &mut SchedulingLoop, context: &mut Context) -> Poll<bool> {
        let applied =
            self.0.iter_mut().map(|source| (0..CHUNK).take_while(|_| source(scheduling, context)).count());
        match applied.max() {
            None | Some(0) => Poll::Pending,
            Some(most) => Poll::Ready(most < CHUNK),
        }
    }
}

fn source<K: Cacheable>(cache: &Cache<K>, apply: fn(&mut SchedulingLoop, &Change<K>)) -> Source {
    let mut changes = cache.changes();
    Box::new(move |scheduling, context| {
        let Poll::Ready(Some(change)) = changes.poll_next_unpin(context) else { return false };
        apply(scheduling, &change);
        true
    })
}
