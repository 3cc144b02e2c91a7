//! Records the identity of each volume where a restore of the servers cannot undo it: on its node, and in the backup target.

use std::sync::Arc;
use std::time::Duration;

use client::ObjectKey;
use controllers::{Controller, ControllerContext, mapped_keys};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use rules::volume_transfer::is_ready;

use crate::agents::{self, CallError};
use crate::backups::{self, ServerState};
use crate::identity::{Identity, Origin, backup_source};
use crate::kinds::Record;

/// Time until a node or a target that is absent is tried again.
const RETRY: Duration = Duration::from_secs(60);

struct Directories {
    state: Arc<ServerState>,
    client: kube::Client,
}

pub(super) async fn run(context: &ControllerContext, state: &Arc<ServerState>) {
    let volumes = mapped_keys(&state.caches.volumes, |change| {
        let placed_identity = |volume: Option<&PersistentVolume>| {
            Some((backup_source(volume?)?, Identity::from_volume(volume?)))
        };
        let new = placed_identity(change.new.as_deref());
        (new.is_some() && new != placed_identity(change.old.as_deref())).then(|| change.key.clone())
    });
    context.run(Directories { state: state.clone(), client: context.client.clone() }, vec![volumes]).await;
}

impl Controller for Directories {
    fn name(&self) -> &'static str {
        "volume-identities"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let Some(volume) = self.state.caches.volumes.get("", &key.name) else { return Ok(None) };
        Ok((!identify(&self.state, &self.client, &volume).await?).then_some(RETRY))
    }
}

/// Returns whether the node and the target have got the identity.
pub async fn identify(
    state: &ServerState,
    client: &kube::Client,
    volume: &PersistentVolume,
) -> kube::Result<bool> {
    let Some(place) = backup_source(volume) else { return Ok(true) };
    let identity = Identity::from_volume(volume);
    let mut is_stored = true;
    if identity.origin.is_some() {
        let remember = |record: &mut Record| {
            record.origin = Origin::latest([record.origin.take(), identity.origin.clone()])
        };
        state.records.update(&volume.name_any(), remember).await?;
        // Backups report the problems of the target.
        is_stored = backups::refresh(state, &[volume.name_any()]).await.is_ok();
    }
    if !state.caches.nodes.get("", &place.node).is_some_and(|node| is_ready(&node)) {
        return Ok(false);
    }
    Ok(match agents::identify(client, &place, &identity).await {
        Ok(()) | Err(CallError::Kubelet { .. }) => is_stored,
        Err(CallError::Failed { .. }) => false,
    })
}
