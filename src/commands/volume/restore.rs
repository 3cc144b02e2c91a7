//! `trireme volume restore CLAIM`: in the place of its data, or into a new claim.

use anyhow::{Result, ensure};
use client::Api;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Namespace, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use rules::volume_backups::{BACKUP, GRANT, NAMESPACE, record_name};
use rules::volume_transfer::{BackupRef, MOVE_ON_DRAIN, Phase, Source, Transfer};
use rules::volumes::{claims_of, is_bound};

use super::follow::{Progress, follow};
use super::inventory::{Backup, Inventory, Volume};
use super::{RestoreOptions, transfer};
use crate::support::confirm;
use crate::support::requests::api_error;

pub(super) async fn in_place(
    client: &kube::Client,
    inventory: &Inventory,
    options: &RestoreOptions,
) -> Result<()> {
    let volume = inventory.named_volume()?;
    let backup = inventory.named_backup(options.backup.as_deref())?;
    let source = Source::Backup(backup.reference());
    let to_node = options.to_node.as_deref();
    // A refusal precedes the question.
    transfer::request(&mut volume.object.clone(), &volume.object, &source, to_node)?;
    println!("Replace the data of {} with {}.", volume.label(), backup.describe());
    print_pods(client, volume).await?;
    println!("Later writes are lost. `--to NEW` restores beside the original.");
    if volume.last_backup.as_ref().is_none_or(|last| last.facts.id != backup.facts.id) {
        grant(client, backup, options).await?;
    }
    if options.dry_run {
        return Ok(());
    }
    if !options.yes {
        confirm::ask("yes")?;
    }
    transfer::wait(client, &[transfer::start(client, volume, &source, to_node).await?]).await
}

/// Prints the pods that the restore of a volume deletes.
pub(super) async fn print_pods(client: &kube::Client, volume: &Volume) -> Result<()> {
    let Some(claim) = &volume.claim else { return Ok(()) };
    let pods = Api::<Pod>::namespaced(client.clone(), &claim.namespace().unwrap_or_default());
    for pod in pods.list(&ListParams::default()).await.map_err(api_error)? {
        let has_node = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
        if has_node && claims_of(&pod).any(|name| name == claim.name_any()) {
            let has_controller = pod.owner_references().iter().any(|owner| owner.controller == Some(true));
            let remark = if has_controller { "" } else { ", which no controller creates again" };
            println!("    deletes the pod {}{remark}", pod.name_any());
        }
    }
    Ok(())
}

pub(super) async fn beside(
    client: &kube::Client,
    inventory: &Inventory,
    name: &str,
    options: &RestoreOptions,
) -> Result<()> {
    ensure!(api::names::subdomain(name).is_empty(), "invalid claim name {name:?}");
    let backup = inventory.named_backup(options.backup.as_deref())?;
    let label = format!("{}/{name}", backup.facts.namespace);
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &backup.facts.namespace);
    let claim = match claims.get_opt(name).await.map_err(api_error)? {
        Some(existing) => {
            let is_resumed =
                !is_bound(&existing) && BackupRef::from_claim(&existing) == Some(backup.reference());
            ensure!(is_resumed, "the claim {label} exists: choose another name");
            grant(client, backup, options).await?;
            existing
        }
        None => {
            let original = inventory.volumes.first().and_then(|volume| volume.claim.as_ref());
            let claim = new_claim(name, backup, original)?;
            grant(client, backup, options).await?;
            let params = PostParams { dry_run: options.dry_run, ..PostParams::default() };
            claims.create(&params, &claim).await.map_err(api_error)?
        }
    };
    println!("Create the claim {label} from {}.", backup.describe());
    if options.dry_run {
        return Ok(());
    }
    follow(&[(label, claim)], async |claim: &PersistentVolumeClaim| poll(client, claim).await).await
}

/// Gives the backup of a deleted namespace to the present one with its name, after a confirmation.
async fn grant(client: &kube::Client, backup: &Backup, options: &RestoreOptions) -> Result<()> {
    let name = &backup.facts.namespace;
    let uid =
        Api::<Namespace>::all(client.clone()).get(name).await.map_err(api_error)?.uid().unwrap_or_default();
    if uid == backup.facts.namespace_uid {
        return Ok(());
    }
    println!("The backup is of an earlier namespace {name}. The users of the present one get its data.");
    if options.dry_run {
        return Ok(());
    }
    if !options.yes {
        confirm::ask("yes")?;
    }
    let patch =
        Patch::Merge(serde_json::json!({"metadata": {"annotations": {GRANT: backup.facts.grant(&uid)}}}));
    let records = Api::<ConfigMap>::namespaced(client.clone(), NAMESPACE);
    records
        .patch(&record_name(&backup.volume), &PatchParams::default(), &patch)
        .await
        .map(drop)
        .map_err(api_error)
}

/// Returns a claim for a backup. It has no labels of the original, by which an operator would adopt or delete it.
fn new_claim(
    name: &str,
    backup: &Backup,
    original: Option<&PersistentVolumeClaim>,
) -> Result<PersistentVolumeClaim> {
    let mut annotations = original.map(|claim| claim.annotations().clone()).unwrap_or_default();
    annotations.retain(|key, _| [BACKUP, MOVE_ON_DRAIN, api::annotations::KEEP_DATA].contains(&key.as_str()));
    Ok(serde_json::from_value(serde_json::json!({
        "metadata": {"name": name, "annotations": annotations},
        "spec": {
            "accessModes": backup.facts.access_modes,
            "storageClassName": backup.facts.class,
            "resources": {"requests": {"storage": backup.facts.capacity}},
            "dataSourceRef": backup.reference().data_source(),
        },
    }))?)
}

async fn poll(client: &kube::Client, created: &PersistentVolumeClaim) -> kube::Result<Progress> {
    let namespace = created.namespace().unwrap_or_default();
    let uid = created.uid().unwrap_or_default();
    let claim =
        Api::<PersistentVolumeClaim>::namespaced(client.clone(), &namespace).get(&created.name_any()).await?;
    let volume = Api::<PersistentVolume>::all(client.clone()).get_opt(&format!("pvc-{uid}")).await?;
    Ok(match volume.as_ref().and_then(Transfer::read) {
        _ if claim.uid() != created.uid() => Progress::Failed("the claim was replaced".to_owned()),
        Some(done) if done.phase == Phase::Done && !is_bound(&claim) => {
            Progress::Running("binding the claim".to_owned(), 0)
        }
        Some(running) => transfer::progress(&running),
        None => {
            let warnings = ListParams::default().fields(&format!("involvedObject.uid={uid},type=Warning"));
            let mut events = Api::<Event>::namespaced(client.clone(), &namespace).list(&warnings).await?;
            let warning = events.items.pop().and_then(|event| event.message);
            Progress::Running(warning.unwrap_or_else(|| "waiting for the provisioner".to_owned()), 0)
        }
    })
}
