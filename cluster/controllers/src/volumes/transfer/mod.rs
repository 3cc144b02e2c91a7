//! Moves local volumes to other nodes, and restores them from backups, as the records of [`rules::volume_transfer`] ask.
//!
//! Invariants
//! - A volume switches only to a complete directory. That of a move was copied after the source was sealed and unused.
//! - The volumes of a group all switch, or none does: a two-phase commit whose decision is the record of the first one.
//! - A seal is lifted, and a directory is retired, only after the decision is stored. Names of directories and IDs of transfers
//!   are not reused, so a deposed leader's late request harms no later transfer.
//! - No directory is retired unless the volume's own one exists, or the volume is deleted.
//! - A transfer does not fail while its target reports that a pod has had the new directory, as after a restore of the store.
//! - A volume gets no backup of another namespace.
//!
//! `plan` and `cleanup` decide on a `snapshot`; `calls` has their requests; `found` recovers from a restore of the store;
//! `tenant` finds the owner of a backup.

mod calls;
mod cleanup;
mod found;
mod plan;
#[cfg(test)]
mod simulation;
mod snapshot;
mod tenant;

use super::{LOCAL_PROVISIONER, keep_data};
use crate::{
    caches::{BY_CLAIM, BY_ENDING, claim_key},
    context::ControllerContext,
    controller::{Controller, keys_of_changes, mapped_keys, run_controller},
    objects::{api_in, name},
};
use client::{Api, EventType, ObjectKey, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::{
    ResourceExt,
    api::{Patch, PatchParams, PostParams},
};
use plan::Step;
use rules::{
    volume_transfer::{MOVE_FINALIZER, Phase, Transfer, is_ready},
    volumes::{claim_ref, claims_of, class_of_volume, volume_name},
};
use serde_json::json;
use snapshot::Snapshot;
use std::{sync::Arc, time::Duration};

/// Intervals of polls: while pods are stopped, during the rest of a transfer, and after it.
const FAST_POLL: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_secs(1);
const SLOW_POLL: Duration = Duration::from_secs(10);
/// Interval of searches while a directory is missing or sealed.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// Keys with a namespace are pods, those without are volumes. The empty key starts a search for unusable directories.
pub(crate) async fn run(context: ControllerContext) {
    let caches = &context.caches;
    let volumes = mapped_keys(&caches.volumes, |change| {
        // Progress must not trigger the next poll.
        let state = |volume: Option<&PersistentVolume>| {
            let own = Transfer::read(volume?)?;
            Some((own.id, own.phase, own.passes, own.is_cancelled, own.cleanups))
        };
        (state(change.old.as_deref()) != state(change.new.as_deref())).then(|| change.key.clone())
    });
    let pods = keys_of_changes(caches.pods.changes_from_index(BY_ENDING), |change| {
        change.new.as_deref().is_some_and(is_held).then(|| change.key.clone())
    });
    let all = caches.volumes.clone();
    let nodes = mapped_keys(&caches.nodes, move |change| {
        let [old, new] = [change.old.as_deref(), change.new.as_deref()];
        let is_cordoned =
            |node: &Node| node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
        let is_back = new.is_some_and(is_ready) && !old.is_some_and(is_ready);
        let mut keys = Vec::from_iter(is_back.then(|| ObjectKey::new("", "")));
        if (is_back && old.is_some()) || (old.is_some_and(is_cordoned) && !new.is_some_and(is_cordoned)) {
            let transfers = all.list().into_iter().filter_map(|volume| Transfer::read(&volume));
            keys.extend(transfers.map(|own| ObjectKey::new("", own.volume)));
        }
        keys
    });
    let recorder = context.recorder(LOCAL_PROVISIONER);
    run_controller(context.clone(), VolumeTransfers { context, recorder }, vec![volumes, pods, nodes]).await;
}

struct VolumeTransfers {
    context: ControllerContext,
    recorder: Recorder,
}

impl Controller for VolumeTransfers {
    fn name(&self) -> &'static str {
        "volume-transfers"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        if key.name.is_empty() {
            let (volumes, is_repeated) = found::search(&self.context).await;
            for volume in &volumes {
                self.write(volume, None).await?;
            }
            return Ok(is_repeated.then_some(SEARCH_INTERVAL));
        }
        if !key.namespace.is_empty() {
            return self.release(key).await;
        }
        let Some(mut snapshot) = self.observe(&key.name).await? else { return Ok(None) };
        loop {
            match plan::plan(&snapshot) {
                Step::Call(call) => {
                    let answer = calls::send(&self.context.client, &call).await;
                    snapshot.answers.push((*call, answer));
                    continue;
                }
                Step::Write(volume) => self.write(&volume, Some(snapshot.transfer.phase)).await?,
                Step::Wait => {}
            }
            return Ok(next_poll(&snapshot));
        }
    }
}

impl VolumeTransfers {
    fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.context.client.clone())
    }

    async fn observe(&self, name: &str) -> Result<Option<Snapshot>, kube::Error> {
        let caches = &self.context.caches;
        let Some(volume) = self.volumes().get_opt(name).await? else { return Ok(None) };
        let Some(transfer) = Transfer::read(&volume) else { return Ok(None) };
        let mut peers = Vec::new();
        for peer in transfer.group.keys() {
            if peer != name && !transfer.has_ended() {
                peers.extend(self.volumes().get_opt(peer).await?.as_ref().and_then(Transfer::read));
            }
        }
        let key = self
            .claim(&volume)
            .map(|claim| claim_key(&claim.namespace().unwrap_or_default(), &claim.name_any()));
        let class = caches.classes.get("", class_of_volume(&volume));
        Ok(Some(Snapshot {
            keeps_data: keep_data::keeps_data(&volume, class.as_deref()),
            ownership: tenant::ownership(&self.context.client, &volume, &transfer).await?,
            volume,
            transfer,
            peers,
            nodes: caches.nodes.list(),
            pods: key.map(|key| caches.pods.by_index(BY_CLAIM, &key)).unwrap_or_default(),
            answers: Vec::new(),
            now: Timestamp::now(),
        }))
    }

    fn claim(&self, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
        let reference = claim_ref(volume)?;
        let claim =
            self.context.caches.claims.get(reference.namespace.as_ref()?, reference.name.as_ref()?)?;
        (claim.metadata.uid == reference.uid).then_some(claim)
    }

    /// Updates a volume, and reports a new phase in an event of its claim.
    async fn write(&self, volume: &PersistentVolume, last: Option<Phase>) -> Result<(), kube::Error> {
        self.volumes().replace(name(&volume.metadata), &PostParams::default(), volume).await?;
        let Some(transfer) = Transfer::read(volume).filter(|own| Some(own.phase) != last) else {
            return Ok(());
        };
        let Transfer { phase, message, .. } = transfer;
        tracing::info!(volume = name(&volume.metadata), ?phase, detail = %message, "transfer entered a phase");
        let (kind, reason) = match phase {
            Phase::Failed => (EventType::Warning, "VolumeTransferFailed"),
            Phase::Done => (EventType::Normal, "VolumeTransferred"),
            _ => (EventType::Normal, "VolumeTransferring"),
        };
        if let Some(claim) = self.claim(volume) {
            self.recorder.event_for(&*claim, kind, reason, message);
        }
        Ok(())
    }

    /// Removes the finalizer of an evicted pod when the moves that have stopped it are decided.
    async fn release(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let Some(pod) = caches.pods.get(&key.namespace, &key.name).filter(|pod| is_held(pod)) else {
            return Ok(None);
        };
        let claims: Vec<_> =
            claims_of(&pod).filter_map(|claim| caches.claims.get(&key.namespace, &claim)).collect();
        for claim in &claims {
            if !volume_name(claim).is_empty()
                && let Some(volume) = self.volumes().get_opt(volume_name(claim)).await?
                && Transfer::read(&volume).is_some_and(|own| own.is_open() && own.phase >= Phase::Stopping)
            {
                return Ok(Some(FAST_POLL));
            }
        }
        let finalizers: Vec<_> = pod.finalizers().iter().filter(|own| *own != MOVE_FINALIZER).collect();
        let patch =
            json!({"metadata": {"resourceVersion": pod.metadata.resource_version, "finalizers": finalizers}});
        let pods: Api<Pod> = api_in(&self.context.client, &key.namespace);
        pods.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        Ok(None)
    }
}

fn is_held(pod: &Pod) -> bool {
    pod.finalizers().iter().any(|own| own == MOVE_FINALIZER)
}

fn next_poll(snapshot: &Snapshot) -> Option<Duration> {
    let transfer = &snapshot.transfer;
    if transfer.has_ended() {
        return (transfer.pods_return || !transfer.cleanups.is_empty()).then_some(SLOW_POLL);
    }
    let is_urgent = transfer.phase >= Phase::Finishing && transfer.blocked_since_s.is_none();
    Some(if is_urgent { FAST_POLL } else { POLL })
}
