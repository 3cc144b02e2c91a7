//! Binds claims to volumes and updates the phases of both. See `plan` for the decisions.

use super::{
    EventDetails, LOCAL_PROVISIONER,
    plan::{self, ClaimSnapshot, ClaimStep, VolumeStep},
};
use crate::{
    caches::{BY_CLAIM, NO_CLASS, UNBOUND, claim_key},
    common::{
        api_errors::has_status_code,
        objects::{api_in, name, namespace, uid},
    },
    context::ControllerContext,
    controller::{Controller, Keys, mapped_keys, run_controller},
};
use client::{Api, ObjectKey, Recorder};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use kube::api::PostParams;
use parking_lot::Mutex;
use rules::volumes::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, annotate, bind_volume, claim_ref, class_of_volume, is_bound,
    volume_name,
};
use std::{collections::HashMap, time::Duration};

const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// Keys with a namespace are claims, those without are volumes.
pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![on_claims(&context), on_volumes(&context), on_classes(&context)];
    let recorder = context.recorder("persistentvolume-controller");
    run_controller(
        context.clone(),
        PersistentVolumeController { context, recorder, last_events: Mutex::default() },
        sources,
    )
    .await;
}

fn key_of(reference: &ObjectReference) -> Option<ObjectKey> {
    Some(ObjectKey::new(reference.namespace.as_deref()?, reference.name.as_deref()?))
}

fn on_claims(context: &ControllerContext) -> Keys {
    let volumes = context.caches.volumes.clone();
    mapped_keys(&context.caches.claims, move |change| {
        let mut keys = vec![change.key.clone()];
        let kept = volumes.by_index(BY_CLAIM, &claim_key(&change.key.namespace, &change.key.name));
        keys.extend(kept.iter().map(|volume| ObjectKey::from_object(&**volume)));
        keys
    })
}

fn on_volumes(context: &ControllerContext) -> Keys {
    let claims = context.caches.claims.clone();
    mapped_keys(&context.caches.volumes, move |change| {
        let mut keys = vec![change.key.clone()];
        keys.extend(change.both().filter_map(|volume| claim_ref(volume)).filter_map(key_of));
        let free = change.new.as_ref().filter(|volume| {
            let phase = volume.status.as_ref().and_then(|s| s.phase.as_deref());
            claim_ref(volume).is_none() && phase == Some("Available")
        });
        if let Some(volume) = free {
            let class = Some(class_of_volume(volume)).filter(|class| !class.is_empty()).unwrap_or(NO_CLASS);
            keys.extend(claims.by_index(UNBOUND, class).iter().map(|claim| ObjectKey::from_object(&**claim)));
        }
        keys
    })
}

fn on_classes(context: &ControllerContext) -> Keys {
    let claims = context.caches.claims.clone();
    mapped_keys(&context.caches.classes, move |change| {
        let of = |class: &str| claims.by_index(UNBOUND, class);
        let found = of(&change.key.name).into_iter().chain(of(NO_CLASS));
        found.map(|claim| ObjectKey::from_object(&*claim)).collect::<Vec<_>>()
    })
}

struct PersistentVolumeController {
    context: ControllerContext,
    recorder: Recorder,
    /// Last event and uid of each waiting claim, to avoid repetitions.
    last_events: Mutex<HashMap<ObjectKey, (String, EventDetails)>>,
}

impl Controller for PersistentVolumeController {
    fn name(&self) -> &'static str {
        "persistentvolume-binder"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        if key.namespace.is_empty() {
            if let Some(volume) = caches.volumes.get("", &key.name) {
                self.sync_volume(&volume).await?;
            }
        } else if let Some(claim) = caches.claims.get(&key.namespace, &key.name) {
            self.sync_claim(&claim).await?;
        } else {
            self.last_events.lock().remove(key);
        }
        Ok(None)
    }
}

impl PersistentVolumeController {
    async fn sync_claim(&self, claim: &PersistentVolumeClaim) -> Result<(), kube::Error> {
        let caches = &self.context.caches;
        let key = claim_key(namespace(&claim.metadata), name(&claim.metadata));
        let is_unbound = !is_bound(claim);
        let snapshot = ClaimSnapshot {
            named: caches.volumes.get("", volume_name(claim)),
            volumes: if is_unbound { caches.volumes.list() } else { Vec::new() },
            classes: if is_unbound { caches.classes.list() } else { Vec::new() },
            pods: if is_unbound { caches.pods.by_index(BY_CLAIM, &key) } else { Vec::new() },
        };
        let (step, event) = plan::plan_claim(claim, &snapshot);
        self.record_event(claim, event);
        match step {
            ClaimStep::Wait => self.update_claim_phase(claim, "Pending", None).await,
            ClaimStep::MarkLost => self.update_claim_phase(claim, "Lost", None).await,
            ClaimStep::Bind(volume) => self.bind(claim, &volume).await,
            ClaimStep::Reserve(volume) => {
                if let Some(reserved) = bind_volume(&volume, claim) {
                    self.update_volume(reserved).await?;
                }
                self.update_claim_phase(claim, "Pending", None).await
            }
            ClaimStep::SetClass(class) => {
                let mut changed = claim.clone();
                changed.spec.get_or_insert_default().storage_class_name = Some(class);
                self.update_claim(changed).await.map(drop)
            }
            ClaimStep::Provision(provisioner) => self.request_provisioning(claim, &provisioner).await,
        }
    }

    fn record_event(&self, claim: &PersistentVolumeClaim, event: Option<EventDetails>) {
        let key = ObjectKey::from_object(claim);
        let Some(event) = event else {
            self.last_events.lock().remove(&key);
            return;
        };
        let last = (uid(&claim.metadata).to_owned(), event.clone());
        if self.last_events.lock().insert(key, last.clone()) != Some(last) {
            self.recorder.event_for(claim, event.kind, event.reason, event.message);
        }
    }

    /// Binds the volume first: it can have only one claim, which the API enforces.
    async fn bind(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), kube::Error> {
        let volume = match bind_volume(volume, claim) {
            Some(changed) => self.update_volume(changed).await?,
            None => volume.clone(),
        };
        self.update_volume_phase(&volume, "Bound", "").await?;
        let mut bound = claim.clone();
        if volume_name(claim) != name(&volume.metadata) {
            bound.spec.get_or_insert_default().volume_name.clone_from(&volume.metadata.name);
            annotate(&mut bound.metadata, BOUND_BY_CONTROLLER, "yes");
        }
        annotate(&mut bound.metadata, BIND_COMPLETED, "yes");
        let bound = if bound == *claim { bound } else { self.update_claim(bound).await? };
        self.update_claim_phase(&bound, "Bound", Some(&volume)).await
    }

    /// Sets the annotations by which a provisioner finds the claims that it must provision.
    async fn request_provisioning(
        &self,
        claim: &PersistentVolumeClaim,
        provisioner: &str,
    ) -> Result<(), kube::Error> {
        let mut annotated = claim.clone();
        for key in PROVISIONER_ANNOTATIONS {
            annotate(&mut annotated.metadata, key, provisioner);
        }
        let annotated = if annotated == *claim { annotated } else { self.update_claim(annotated).await? };
        let message = format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by \
             the system administrator. If volume creation is delayed, please verify that the provisioner is running \
             and correctly registered."
        );
        if provisioner != LOCAL_PROVISIONER {
            self.record_event(&annotated, Some(EventDetails::normal("ExternalProvisioning", message)));
        }
        self.update_claim_phase(&annotated, "Pending", None).await
    }

    async fn sync_volume(&self, volume: &PersistentVolume) -> Result<(), kube::Error> {
        let claim = match claim_ref(volume).and_then(key_of) {
            Some(key) => self.find_claim(&key, claim_ref(volume).and_then(|r| r.uid.as_deref())).await?,
            None => None,
        };
        match plan::plan_volume(volume, claim.as_ref()) {
            VolumeStep::Wait => {
                if let Some(claim) = &claim
                    && let Some([of_volume, of_claim]) = plan::mode_mismatch(volume, claim)
                {
                    self.recorder.event_for(volume, of_volume.kind, of_volume.reason, of_volume.message);
                    self.recorder.event_for(claim, of_claim.kind, of_claim.reason, of_claim.message);
                }
                Ok(())
            }
            VolumeStep::Phase(phase) => self.update_volume_phase(volume, phase, "").await,
            VolumeStep::Unbind => {
                let free = self.update_volume(plan::unbind_volume(volume)).await?;
                self.update_volume_phase(&free, "Available", "").await
            }
            VolumeStep::Release(failure) => {
                let phase = volume.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or("");
                match failure {
                    Some(event) if phase != "Failed" => {
                        self.update_volume_phase(volume, "Failed", &event.message).await?;
                        self.recorder.event_for(volume, event.kind, event.reason, event.message);
                        Ok(())
                    }
                    None if phase != "Failed" => self.update_volume_phase(volume, "Released", "").await,
                    _ => Ok(()),
                }
            }
        }
    }

    /// Returns the claim from the cache; before it counts as deleted, the API is queried.
    async fn find_claim(
        &self,
        key: &ObjectKey,
        uid: Option<&str>,
    ) -> Result<Option<PersistentVolumeClaim>, kube::Error> {
        let known = self.context.caches.claims.get(&key.namespace, &key.name);
        if let Some(claim) = known.filter(|claim| claim.metadata.uid.as_deref() == uid) {
            return Ok(Some((*claim).clone()));
        }
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, &key.namespace);
        api.get_opt(&key.name).await
    }

    async fn update_claim(&self, claim: PersistentVolumeClaim) -> Result<PersistentVolumeClaim, kube::Error> {
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace(&claim.metadata));
        let written = api.replace(name(&claim.metadata), &PostParams::default(), &claim).await?;
        self.context.caches.claims.record_write(written.clone());
        Ok(written)
    }

    async fn update_volume(&self, volume: PersistentVolume) -> Result<PersistentVolume, kube::Error> {
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        let written = api.replace(name(&volume.metadata), &PostParams::default(), &volume).await?;
        self.context.caches.volumes.record_write(written.clone());
        Ok(written)
    }

    async fn update_volume_phase(
        &self,
        volume: &PersistentVolume,
        phase: &str,
        message: &str,
    ) -> Result<(), kube::Error> {
        if volume.status.as_ref().and_then(|s| s.phase.as_deref()) == Some(phase) {
            return Ok(());
        }
        let mut changed = volume.clone();
        let status = changed.status.get_or_insert_default();
        status.phase = Some(phase.to_owned());
        status.message = Some(message.to_owned()).filter(|m| !m.is_empty());
        let api: Api<PersistentVolume> = Api::all(self.context.client.clone());
        let written = api.replace_status(name(&volume.metadata), &PostParams::default(), &changed).await?;
        self.context.caches.volumes.record_write(written);
        Ok(())
    }

    /// Writes the phase, and the values that the claim's status takes from `volume`.
    async fn update_claim_phase(
        &self,
        claim: &PersistentVolumeClaim,
        phase: &str,
        volume: Option<&PersistentVolume>,
    ) -> Result<(), kube::Error> {
        let changed = plan::claim_with_phase(claim, phase, volume);
        if changed == *claim {
            return Ok(());
        }
        let api: Api<PersistentVolumeClaim> = api_in(&self.context.client, namespace(&claim.metadata));
        match api.replace_status(name(&claim.metadata), &PostParams::default(), &changed).await {
            Ok(written) => {
                self.context.caches.claims.record_write(written);
                Ok(())
            }
            Err(error) if has_status_code(&error, 404) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
