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
//! `plan` and `cleanup` decide on a `snapshot`; `request` begins a transfer; `found` recovers from a restore of the store;
//! `tenant` finds the owner of a backup.

mod cleanup;
mod found;
mod plan;
mod request;
mod snapshot;
mod tenant;
#[cfg(test)]
mod tests;

#[cfg(test)]
pub use found::search;
pub use request::{RequestError, Wish, update};

use crate::agents::{Answer, Call};
use crate::backups::Site;
use client::{Api, EventType, ObjectKey, Recorder};
use controllers::{Controller, ControllerContext, keeps_data, keys_of_changes, mapped_keys};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use kube::{
    ResourceExt,
    api::{Patch, PatchParams, PostParams},
};
use plan::Step;
use rules::{
    volume_transfer::{MOVE_FINALIZER, Phase, Source, Transfer, is_ready},
    volumes::{LOCAL_PROVISIONER, claims_of, class_of_volume, volume_name},
};
use serde_json::json;
use snapshot::Snapshot;
use std::{sync::Arc, time::Duration};

/// Times until a transfer is looked at again: while pods are stopped, while it waits for other objects or asks a node of
/// release 0.4, after an obstacle, and otherwise.
const FAST_POLL: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(2);
const SLOW_POLL: Duration = Duration::from_secs(10);
/// Interval of searches while a directory is missing or sealed.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// Keys with a namespace are pods, those without are volumes. The empty key starts a search for unusable directories.
pub async fn run(context: &ControllerContext, site: &Arc<Site>) {
    let caches = &site.caches;
    let volumes = mapped_keys(&caches.volumes, |change| {
        // Progress must not trigger the next poll.
        let state = |volume: Option<&PersistentVolume>| {
            let own = Transfer::read(volume?)?;
            Some((own.id, own.phase, own.passes, own.is_cancelled, own.cleanups))
        };
        (state(change.old.as_deref()) != state(change.new.as_deref())).then(|| change.key.clone())
    });
    let pods = keys_of_changes(context.ending_pods(), |change| {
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
    // The deletion of a failed job must not trigger the next attempt.
    let jobs = mapped_keys(&site.agents.jobs, |change| {
        let job = change
            .new
            .as_ref()
            .filter(|job| change.old.as_ref().is_some_and(|old| old.status != job.status))?;
        Some(ObjectKey::new("", &*job.spec.volume_name))
    });
    let recorder = Recorder::new(context.client.clone(), LOCAL_PROVISIONER, &site.options.server);
    let own = context.clone();
    let pods_of_claim = Box::new(move |namespace: &str, claim: &str| own.pods_of_claim(namespace, claim));
    let transfers =
        VolumeTransfers { site: site.clone(), client: context.client.clone(), recorder, pods: pods_of_claim };
    context.run(transfers, vec![volumes, pods, nodes, jobs]).await;
}

/// Returns the pods that use a claim of a namespace.
pub type PodsOfClaim = Box<dyn Fn(&str, &str) -> Vec<Arc<Pod>> + Send + Sync>;

pub struct VolumeTransfers {
    pub site: Arc<Site>,
    pub client: kube::Client,
    pub recorder: Recorder,
    pub pods: PodsOfClaim,
}

impl Controller for VolumeTransfers {
    fn name(&self) -> &'static str {
        "volume-transfers"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        if key.name.is_empty() {
            let (volumes, is_repeated) = found::search(&self.site, &self.client).await;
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
                    let answer = self.site.agents.send(&self.client, &call).await;
                    self.remember_damage(&snapshot.transfer, &answer).await?;
                    snapshot.answers.push((*call, answer));
                    continue;
                }
                Step::Write(volume) => self.write(&volume, Some(snapshot.transfer.phase)).await?,
                Step::Wait => {}
            }
            return Ok(self.next_poll(&snapshot));
        }
    }
}

impl VolumeTransfers {
    fn volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    async fn observe(&self, name: &str) -> Result<Option<Snapshot>, kube::Error> {
        let caches = &self.site.caches;
        let Some(volume) = self.volumes().get_opt(name).await? else { return Ok(None) };
        let Some(transfer) = Transfer::read(&volume) else { return Ok(None) };
        let mut peers = Vec::new();
        for peer in transfer.group.keys() {
            if peer != name && !transfer.has_ended() {
                peers.extend(self.volumes().get_opt(peer).await?.as_ref().and_then(Transfer::read));
            }
        }
        let pods = caches
            .claim_of(&volume)
            .map(|claim| (self.pods)(&claim.namespace().unwrap_or_default(), &claim.name_any()));
        let class = caches.classes.get("", class_of_volume(&volume));
        Ok(Some(Snapshot {
            keeps_data: keeps_data(&volume, class.as_deref()),
            ownership: tenant::ownership(&self.client, &volume, &transfer).await?,
            volume,
            transfer,
            peers,
            nodes: caches.nodes.list(),
            pods: pods.unwrap_or_default(),
            answers: Vec::new(),
            now: Timestamp::now(),
        }))
    }

    /// Has the repository checked if a job has found its backup damaged.
    async fn remember_damage(&self, transfer: &Transfer, answer: &Answer) -> Result<(), kube::Error> {
        if let (Source::Backup(backup), Answer::Body(status)) = (&transfer.source, answer)
            && status["failed"]["isDamage"] == true
        {
            self.site.records.update(&backup.repository, |record| record.suspect(&backup.snapshot)).await?;
        }
        Ok(())
    }

    /// A VolumeJob reports its own progress. The timer covers limits, and objects whose changes trigger nothing.
    fn next_poll(&self, snapshot: &Snapshot) -> Option<Duration> {
        let transfer = &snapshot.transfer;
        if transfer.has_ended() {
            return (transfer.pods_return || !transfer.cleanups.is_empty()).then_some(SLOW_POLL);
        }
        let job = snapshot.answers.iter().find_map(|(call, answer)| match (call, answer) {
            (Call::Job(place, ..), Answer::Body(status)) => Some((&place.node, status)),
            _ => None,
        });
        Some(match job {
            Some((node, status)) if status["running"].is_object() && self.site.agents.uses_objects(node) => {
                SLOW_POLL
            }
            Some((_, status)) if status["failed"].is_object() => RETRY,
            _ if transfer.phase >= Phase::Finishing && transfer.blocked_since_s.is_none() => FAST_POLL,
            _ => POLL,
        })
    }

    /// Updates a volume, and reports a new phase in an event of its claim.
    async fn write(&self, volume: &PersistentVolume, last: Option<Phase>) -> Result<(), kube::Error> {
        self.volumes().replace(&volume.name_any(), &PostParams::default(), volume).await?;
        let Some(transfer) = Transfer::read(volume).filter(|own| Some(own.phase) != last) else {
            return Ok(());
        };
        let Transfer { phase, message, .. } = transfer;
        tracing::info!(volume = volume.name_any(), ?phase, detail = %message, "transfer entered a phase");
        let (kind, reason) = match phase {
            Phase::Failed => (EventType::Warning, "VolumeTransferFailed"),
            Phase::Done => (EventType::Normal, "VolumeTransferred"),
            _ => (EventType::Normal, "VolumeTransferring"),
        };
        if let Some(claim) = self.site.caches.claim_of(volume) {
            self.recorder.event_for(&*claim, kind, reason, message);
        }
        Ok(())
    }

    /// Removes the finalizer of an evicted pod when the moves that have stopped it are decided.
    async fn release(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.site.caches;
        let pods = Api::<Pod>::namespaced(self.client.clone(), &key.namespace);
        let Some(pod) = pods.get_opt(&key.name).await?.filter(is_held) else { return Ok(None) };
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
        pods.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        Ok(None)
    }
}

fn is_held(pod: &Pod) -> bool {
    pod.finalizers().iter().any(|own| own == MOVE_FINALIZER)
}
