//! Creates the volumes of new claims with a backup as their data source. A transfer fills one, and its claim is bound after the
//! commit.
//!
//! Invariant: a claim gets only a backup that the servers have recorded for the claim's namespace. A later namespace with
//! that name may have another tenant, so it needs an administrator's grant.

use std::sync::Arc;
use std::time::Duration;

use client::{Api, EventType, ObjectKey, Recorder};
use controllers::common::api_errors::has_status_code;
use controllers::{Controller, ControllerContext, mapped_keys, unfilled_volume};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt;
use kube::api::PostParams;
use rules::volume_transfer::{BackupRef, Source, Transfer, asks_for_backup};
use rules::volumes::{LOCAL_PROVISIONER, claim_ref, class_of_claim, volume_name};

use crate::backups::ServerState;
use crate::kinds::VolumeBackup;
use api::annotations::RESTORE_PARTIAL;

/// Time until a missing backup or class is looked for again. The servers may still be making the backup, or reading their target.
const RECHECK: Duration = Duration::from_secs(5);

struct Claims {
    state: Arc<ServerState>,
    client: kube::Client,
    recorder: Recorder,
}

pub(super) async fn run(context: &ControllerContext, state: &Arc<ServerState>) {
    let claims = mapped_keys(&state.caches.claims, |change| {
        change.new.as_deref().is_some_and(asks_for_backup).then(|| change.key.clone())
    });
    let deletions = mapped_keys(&state.caches.volumes, |change| {
        let (Some(deleted), None) = (&change.old, &change.new) else { return None };
        let claim = claim_ref(deleted)?;
        Some(ObjectKey::new(claim.namespace.clone()?, claim.name.clone()?))
    });
    let recorder = Recorder::new(context.client.clone(), LOCAL_PROVISIONER, &state.options.server);
    let controller = Claims { state: state.clone(), client: context.client.clone(), recorder };
    context.run(controller, vec![claims, deletions]).await;
}

impl Controller for Claims {
    fn name(&self) -> &'static str {
        "volumes-from-backups"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.state.caches;
        let claim = caches.claims.get(&key.namespace, &key.name);
        let Some(claim) = claim.filter(|claim| asks_for_backup(claim) && volume_name(claim).is_empty())
        else {
            return Ok(None);
        };
        let Some(class) = caches.classes.get("", class_of_claim(&claim)) else { return Ok(Some(RECHECK)) };
        let new =
            unfilled_volume(&claim, &class).filter(|new| caches.volumes.get("", &new.name_any()).is_none());
        let Some(mut volume) = new else { return Ok(None) };
        let Some(backup) = self.find_backup(&claim).await? else {
            let message = format!(
                "failed to provision volume with StorageClass {:?}: the dataSourceRef names no backup of this namespace",
                class_of_claim(&claim)
            );
            self.recorder.event_for(&*claim, EventType::Warning, "ProvisioningFailed", message);
            return Ok(Some(RECHECK));
        };
        let is_partial =
            claim.annotations().get(RESTORE_PARTIAL).is_some_and(|value| api::annotations::is_on(value));
        Transfer { is_partial, ..Transfer::new(&volume, Source::Backup(backup), Timestamp::now()) }
            .write(&mut volume);
        match Api::<PersistentVolume>::all(self.client.clone()).create(&PostParams::default(), &volume).await
        {
            Err(error) if has_status_code(&error, 409) => {}
            created => caches.volumes.record_write(created?),
        }
        Ok(None)
    }
}

impl Claims {
    /// The data source names a VolumeBackup, or a server, a repository and an ID.
    async fn find_backup(&self, claim: &PersistentVolumeClaim) -> kube::Result<Option<BackupRef>> {
        let namespace = claim.namespace().unwrap_or_default();
        let source = claim.spec.as_ref().and_then(|spec| spec.data_source_ref.as_ref());
        let is_name = |name: &str| api::formats::names::subdomain(name).is_empty();
        let (records, id) = match (BackupRef::from_claim(claim), source) {
            (Some(backup), _) if is_name(&backup.repository) => {
                (vec![Arc::new(self.state.records.read(&backup.repository).await?)], backup.snapshot)
            }
            (None, Some(source)) if is_name(&source.name) => {
                let object = Api::<VolumeBackup>::namespaced(self.client.clone(), &namespace)
                    .get_opt(&source.name)
                    .await?;
                (self.state.records.cached(), object.unwrap_or_default().status.backup_id)
            }
            _ => return Ok(None),
        };
        // A cache could still have the earlier namespace.
        let Some(tenant) = Api::<Namespace>::all(self.client.clone()).get_opt(&namespace).await? else {
            return Ok(None);
        };
        Ok(records.iter().find_map(|record| {
            let backup = record.find(&id).filter(|backup| {
                backup.is_available() && backup.belongs_to(&tenant, record.grant.as_deref())
            })?;
            Some(BackupRef {
                server: backup.server.clone(),
                repository: record.volume.clone(),
                snapshot: id.clone(),
            })
        }))
    }
}
