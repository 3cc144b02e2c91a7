//! Writes the target nodes of transfers of local volumes, and keeps room there for their pods until the transfers are decided.

use super::SchedulingLoop;
use crate::{
    scheduling_loop::caches::Caches,
    state::pod_info::PodInfo,
    transfers::{NoTarget, place, placeholders},
};
use client::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{ResourceExt, api::PostParams};
use rules::volume_transfer::{Phase, Transfer};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Pause before a transfer without a node is tried again.
const RETRY: Duration = Duration::from_secs(3);
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a placement, as a multiple of its duration. No pod is scheduled during a placement.
const PAUSE_FACTOR: u32 = 4;

#[derive(Default)]
pub struct OpenTransfers {
    /// Volumes that need a node or placeholders, with the time of the next attempt.
    due: HashMap<String, Instant>,
    paused_until: Option<Instant>,
    /// Nominated pods, by volume.
    placeholders: HashMap<String, Vec<Arc<PodInfo>>>,
}

impl OpenTransfers {
    pub fn next_deadline(&self) -> Option<Instant> {
        self.due.values().min().map(|due| self.paused_until.map_or(*due, |until| until.max(*due)))
    }
}

impl SchedulingLoop {
    /// Applies the change of a volume.
    pub(super) fn track_transfer(&mut self, volume: &str) {
        let open = self.open_transfer(volume);
        if open.as_ref().and_then(Transfer::target).is_none()
            && let Some(pods) = self.transfers.placeholders.remove(volume)
        {
            pods.iter().for_each(|pod| _ = self.cluster.remove_nomination(pod.uid()));
            self.queue.wake_all(Instant::now(), "PersistentVolumeUpdate");
        }
        if open.is_none() {
            self.transfers.due.remove(volume);
        } else if !self.transfers.placeholders.contains_key(volume) {
            self.transfers.due.entry(volume.to_owned()).or_insert_with(Instant::now);
        }
    }

    /// Handles the transfer that has been due for longest.
    pub(super) async fn place_transfer(&mut self, caches: &Caches) {
        let start = Instant::now();
        let first = self.transfers.due.iter().min_by_key(|(_, due)| **due).map(|(name, _)| name.clone());
        let Some(name) = first.filter(|_| self.transfers.next_deadline() <= Some(start)) else { return };
        self.transfers.due.insert(name.clone(), start + RETRY);
        let api = Api::<PersistentVolume>::all(self.client.clone());
        let params = PostParams::default();
        let updates = self.transfer_updates(&name, caches);
        for volume in updates {
            let own = volume.name_any();
            let result = tokio::time::timeout(WRITE_TIMEOUT, api.replace(&own, &params, &volume)).await;
            let Ok(Ok(written)) = result else {
                tracing::info!(volume = %own, ?result, "target of a transfer not written, retrying");
                break;
            };
            self.cluster.storage.set_volume(&own, Some(Arc::new(written)), &mut self.cluster.nodes);
        }
        self.keep_room(&name);
        self.transfers.paused_until = Some(Instant::now() + start.elapsed() * PAUSE_FACTOR);
    }

    fn transfer_updates(&self, name: &str, caches: &Caches) -> Vec<PersistentVolume> {
        let Some(transfer) = self.open_transfer(name).filter(|own| own.phase == Phase::Placing) else {
            return Vec::new();
        };
        let now = Timestamp::now();
        let is_pinned = |pod: &PodInfo| template_node(caches, pod).is_some_and(|node| !node.is_empty());
        place(&self.cluster, &self.config, &self.pending_pods(), &is_pinned, &transfer, now).unwrap_or_else(
            |NoTarget(message)| {
                let blocked_since_s = transfer.blocked_since_s.or(Some(now.as_second()));
                let blocked = Transfer { message, blocked_since_s, ..transfer.clone() };
                let Some(volume) = self.cluster.storage.volume(name).filter(|_| blocked != transfer) else {
                    return Vec::new();
                };
                let mut volume = PersistentVolume::clone(volume);
                blocked.write(&mut volume);
                vec![volume]
            },
        )
    }

    fn keep_room(&mut self, name: &str) {
        let Some(transfer) = self.open_transfer(name) else { return };
        let Some(target) = transfer.target() else { return };
        let mut pods = placeholders(&self.cluster, &self.pending_pods(), &transfer, Timestamp::now());
        pods.retain(|_| transfer.from.as_ref().is_none_or(|from| from.node != target.node));
        pods.iter().for_each(|pod| self.cluster.nominate(&target.node, pod.clone()));
        self.transfers.placeholders.insert(name.to_owned(), pods);
        self.transfers.due.remove(name);
    }

    fn open_transfer(&self, volume: &str) -> Option<Transfer> {
        Transfer::read(self.cluster.storage.volume(volume)?).filter(Transfer::is_open)
    }

    /// Returns the pods with claims that have no node.
    fn pending_pods(&self) -> Vec<Arc<PodInfo>> {
        let all = self.queue.all_pods().chain(self.gated.values()).chain(self.foreign.values());
        all.filter(|pod| !pod.claims.is_empty()).cloned().collect()
    }
}

/// Returns the `nodeName` in the template of the pod's StatefulSet or ReplicaSet.
fn template_node(caches: &Caches, pod: &PodInfo) -> Option<String> {
    let owner = pod.pod.owner_references().iter().find(|owner| owner.controller == Some(true))?;
    let template = match owner.kind.as_str() {
        "StatefulSet" => caches.stateful_sets.get(pod.namespace(), &owner.name)?.spec.clone()?.template,
        "ReplicaSet" => caches.replica_sets.get(pod.namespace(), &owner.name)?.spec.clone()?.template?,
        _ => return None,
    };
    template.spec?.node_name
}
