//! Writes that promise space of a node: a new volume, and a larger one. The scheduler places transfers.
//!
//! The writes for one node take turns, and each is in the cache before the next is checked. So they do not get the same space,
//! whatever the scheduler has seen, and also if a tenant selects a node.

use crate::{caches::BY_NODE, context::ControllerContext};
use k8s_openapi::api::core::v1::PersistentVolume;
use rules::volume_space::{Promises, SpaceError, promising_nodes};
use std::{collections::HashMap, sync::Arc};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Turns by node.
#[derive(Default)]
pub(super) struct SpaceGate(parking_lot::Mutex<HashMap<String, Arc<Mutex<()>>>>);

impl SpaceGate {
    /// Checks that its node and the target of its transfer can hold `volume`, which is about to be written. The caller keeps
    /// the result until it has recorded the write in the cache.
    pub(super) async fn reserve(
        &self,
        context: &ControllerContext,
        volume: &PersistentVolume,
    ) -> Result<Vec<OwnedMutexGuard<()>>, SpaceError> {
        let caches = &context.caches;
        let mut turns = Vec::new();
        for name in promising_nodes(volume) {
            turns.push(self.turn(&name).lock_owned().await);
            let Some(node) = caches.nodes.get("", &name) else { continue };
            // Scheduled claims come before growth. Among themselves, the first one wins.
            let is_new = volume.metadata.uid.is_none();
            let claims = if is_new { Vec::new() } else { caches.claims.list() };
            let volumes = caches.volumes.by_index(BY_NODE, &name);
            Promises::from_objects(&caches.classes.list(), &volumes, &claims).check_volume(&node, volume)?;
        }
        Ok(turns)
    }

    fn turn(&self, node: &str) -> Arc<Mutex<()>> {
        let mut turns = self.0.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        turns.entry(node.to_owned()).or_default().clone()
    }
}
