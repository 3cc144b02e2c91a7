//! Keeps the VolumeBackups of a namespace in line with the records: it makes their requests, and shows the other backups.

use std::sync::Arc;
use std::time::Duration;

use client::{Api, ObjectKey};
use controllers::{Controller, ControllerContext};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use rules::volume_transfer::is_local;
use rules::volume_usage::format_bytes;
use rules::volumes::class_of_volume;
use serde_json::json;

use super::writes::{Objects, bound_claim, tenants};
use crate::backups::ServerState;
use crate::choice::Entry;
use crate::error::VolumeError;
use crate::identity::backup_source;
use crate::kinds::{BackupSpec, BackupStatus, Record, State, VolumeBackup, is_generated, mark_generated};
use crate::settings::veto;
use api::well_known::BACKUP_REQUEST_ANNOTATION;

/// Shortest beginning of an ID that names a backup.
const SHORT_ID: usize = 8;

/// State of the request of a VolumeBackup.
enum RequestState {
    /// It waits for this reason.
    Pending(String),
    Running {
        step: String,
    },
    Saved {
        backup_id: String,
    },
    Failed(String),
}

struct Backups {
    state: Arc<ServerState>,
    objects: Objects<VolumeBackup>,
}

pub(super) async fn run(context: &ControllerContext, state: &Arc<ServerState>) {
    let Some(objects) = Objects::start(context).await else { return };
    let volumes = state.caches.volumes.clone();
    let records = state.records.changes().flat_map(move |states| {
        let of_backups =
            states.iter().flat_map(|record| &record.backups).map(|backup| backup.owner.namespace.clone());
        let of_volumes = states.iter().filter_map(|record| {
            rules::volumes::claim_ref(&*volumes.get("", &record.volume)?)?.namespace.clone()
        });
        let names = std::collections::BTreeSet::from_iter(of_backups.chain(of_volumes));
        futures::stream::iter(names.into_iter().map(|name| ObjectKey::new("", name)))
    });
    let mut sources = vec![objects.namespaces(), records.boxed()];
    sources.extend(tenants(&state.caches));
    context.run(Backups { state: state.clone(), objects }, sources).await;
}

/// Returns the backup that an object shows.
fn find<'e>(object: &VolumeBackup, entries: &'e [Entry]) -> Option<&'e Entry> {
    let BackupSpec { claim_name, backup_id, .. } = &object.spec;
    let mut of_claim = entries.iter().filter(|entry| entry.facts.owner.claim == *claim_name);
    of_claim.find(|entry| match (object.status.backup_id.as_str(), backup_id.as_str()) {
        ("", "") => Some(&entry.facts.request) == object.metadata.uid.as_ref(),
        ("", id) | (id, _) => id.len() >= SHORT_ID && entry.facts.id.starts_with(id),
    })
}

impl Controller for Backups {
    fn name(&self) -> &'static str {
        "volume-backups"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let namespace = self.state.caches.namespaces.get("", &key.name);
        let Some(namespace) = namespace.filter(|namespace| namespace.metadata.deletion_timestamp.is_none())
        else {
            return Ok(None);
        };
        let mut entries = Vec::new();
        for record in self.state.records.cached() {
            let of_namespace =
                record.backups.iter().filter(|backup| backup.belongs_to(&namespace, record.grant.as_deref()));
            entries.extend(
                of_namespace.map(|facts| Entry { volume: record.volume.clone(), facts: facts.clone() }),
            );
        }
        entries.sort_by_key(|entry| !entry.facts.is_available());
        let mut objects = self.objects.cache.list_in(&key.name);
        objects.retain(|object| !is_generated(&object.metadata));
        let mut shown =
            Vec::from_iter(objects.iter().filter_map(|object| Some(&find(object, &entries)?.facts.id)));
        let mut wanted = Vec::new();
        for Entry { facts, .. } in &entries {
            if !shown.contains(&&facts.id) {
                shown.push(&facts.id);
                let spec = BackupSpec {
                    claim_name: facts.owner.claim.clone(),
                    backup_id: facts.id.clone(),
                    pinned: None,
                };
                let metadata = mark_generated(&facts.owner.claim, facts.short_id());
                wanted.push(VolumeBackup { metadata, spec, ..VolumeBackup::default() });
            }
        }
        objects.extend(self.objects.generate(&key.name, wanted).await?);
        let mut result = Ok(None);
        for object in objects {
            result = result.and(self.update(&object, &namespace, &entries).await.map(|()| None));
        }
        result
    }
}

impl Backups {
    async fn update(
        &self,
        object: &VolumeBackup,
        namespace: &Namespace,
        entries: &[Entry],
    ) -> kube::Result<()> {
        let old = &object.status;
        let with = |phase: State, message: String| BackupStatus {
            progress: old.progress.next(phase, message),
            ..old.clone()
        };
        let status = match find(object, entries) {
            Some(entry) => self.show(object, entry).await?,
            None if !old.backup_id.is_empty() => {
                BackupStatus { pinned: false, ..with(State::Failed, "the backup has expired".into()) }
            }
            None if !object.spec.backup_id.is_empty() => {
                with(State::Failed, "the claim has no backup with this ID".into())
            }
            None if old.progress.has_ended() => return Ok(()),
            None => match self.request(object, namespace).await? {
                RequestState::Pending(obstacle) => with(State::Pending, obstacle),
                RequestState::Running { step } => with(State::Running, step),
                RequestState::Saved { backup_id } => BackupStatus { backup_id, ..old.clone() },
                RequestState::Failed(reason) => with(State::Failed, reason),
            },
        };
        self.objects.write_status(object, &VolumeBackup { status, ..object.clone() }).await.map(drop)
    }

    /// Applies `spec.pinned`, and returns the status. A `false` applies only once, so that no other object loses its pin.
    async fn show(
        &self,
        object: &VolumeBackup,
        Entry { volume, facts }: &Entry,
    ) -> kube::Result<BackupStatus> {
        let (mut message, mut pinned) = (facts.remarks().join(", "), facts.is_pinned);
        let mut observed_generation = object.metadata.generation.unwrap_or_default();
        let is_new_spec = object.status.observed_generation != observed_generation;
        if let Some(wants_pin) = object.spec.pinned
            && wants_pin != pinned
            && (wants_pin || is_new_spec)
        {
            match self.state.records.pin(volume, &facts.id, wants_pin).await {
                Ok(()) => pinned = wants_pin,
                Err(error @ VolumeError::Pin(_)) => {
                    (message, observed_generation) =
                        (format!("not pinned: {error}"), object.status.observed_generation);
                }
                Err(error) => return Err(error.into()),
            }
        }
        let phase = if facts.is_sound() { State::Complete } else { State::Failed };
        Ok(BackupStatus {
            progress: object.status.progress.next(phase, message),
            observed_generation,
            backup_id: facts.id.clone(),
            time: Some(facts.at),
            size: format_bytes(facts.bytes),
            pinned,
        })
    }

    /// Requests the backup, and returns its state.
    async fn request(&self, object: &VolumeBackup, namespace: &Namespace) -> kube::Result<RequestState> {
        let (caches, name) = (&self.state.caches, &object.spec.claim_name);
        let waiting = || Ok(RequestState::Pending(format!("waiting until the claim {name} is bound")));
        let Some((_, volume)) = bound_claim(caches, &namespace.name_any(), name) else { return waiting() };
        let class = caches.classes.get("", class_of_volume(&volume));
        let foreign =
            || (!is_local(&volume)).then(|| "its volume is not of the built-in provisioner".to_owned());
        if let Some(reason) = veto(Some(namespace), class.as_deref()).or_else(foreign) {
            return Ok(RequestState::Failed(format!("the claim gets no backups: {reason}")));
        }
        if backup_source(&volume).is_none() {
            return waiting();
        }
        let record = self.state.records.cached_one(&volume.name_any());
        let uid = object.uid().unwrap_or_default();
        if volume.annotations().get(BACKUP_REQUEST_ANNOTATION) == Some(&uid) {
            return Ok(progress(&record, &volume));
        }
        if record.open_request(&volume).is_none() {
            let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": {BACKUP_REQUEST_ANNOTATION: uid}});
            let volumes = Api::<PersistentVolume>::all(self.objects.client.clone());
            let patch = Patch::Merge(json!({"metadata": metadata}));
            caches
                .volumes
                .record_write(volumes.patch(&volume.name_any(), &PatchParams::default(), &patch).await?);
        }
        Ok(RequestState::Pending("waiting for its turn".to_owned()))
    }
}

fn progress(record: &Record, volume: &PersistentVolume) -> RequestState {
    match (record.open_request(volume), &record.activity, &record.failure, record.backups.first()) {
        (Some(_), Some(activity), ..) => RequestState::Running { step: activity.step.clone() },
        (Some(_), None, ..) => RequestState::Pending("waiting for its turn".to_owned()),
        (None, _, Some(failure), _) => RequestState::Failed(failure.reason.clone()),
        // The backup has arrived since this pass read the records.
        (None, _, None, Some(backup)) => RequestState::Saved { backup_id: backup.id.clone() },
        (None, _, None, None) => RequestState::Failed("the cluster reported no backup".to_owned()),
    }
}
