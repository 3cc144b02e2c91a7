//! `trireme volume restore CLAIM`: in the place of its data, or into a new claim.

use anyhow::{Context, Result, bail, ensure};
use api::annotations::{BACKUP, MOVE_ON_DRAIN, RESTORE_PARTIAL, Values};
use client::Api;
use controllers::common::pods::node_name;
use k8s_openapi::api::core::v1::{Event, Namespace, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{ListParams, PostParams};
use rules::volume_transfer::{BackupRef, Phase, Transfer};
use rules::volumes::{annotate, claims_of, is_bound};
use terminal::confirm;
use terminal::errors::api_error;

use super::follow::{Progress, follow};
use super::inventory::{Inventory, Volume};
use super::{RestoreOptions, plan, transfer};
use crate::choice::{Action, Entry, Goal, Subject};
use crate::records::Records;
use crate::transfers::TransferRequest;

pub(super) async fn in_place(
    client: &kube::Client,
    inventory: &Inventory,
    options: &RestoreOptions,
) -> Result<()> {
    let volume = inventory.named_volume()?;
    let goal = if options.take_back { Goal::TakeBack } else { Goal::Backup };
    let question = options.question(vec![Subject::Volume(Box::new(volume.object.clone()))], goal);
    let (action, data) = plan::ask_one(client, &question, &volume.label()).await?;
    let request = TransferRequest::from_action(&action, options.to_node.as_deref(), options.partial)?
        .context("the server has chosen no data")?;
    // A refusal precedes the question.
    request.record(&mut volume.object.clone(), &volume.object)?;
    println!("Replace the data of {} with {data}.", volume.label());
    print_pods(client, volume).await?;
    println!("Later writes are lost. While the node keeps the replaced data, --take-back brings it back.");
    if let Action::Restore(backup) = &action
        && volume.last_backup.as_ref().is_none_or(|last| last.facts.id != backup.facts.id)
    {
        grant(client, backup, options).await?;
    }
    if options.dry_run {
        return Ok(());
    }
    if !options.yes {
        confirm::ask("yes")?;
    }
    transfer::wait(client, &[transfer::start(client, volume, &request).await?]).await
}

/// Prints the pods that the restore of a volume deletes.
pub(super) async fn print_pods(client: &kube::Client, volume: &Volume) -> Result<()> {
    let Some(claim) = &volume.claim else { return Ok(()) };
    let pods = Api::<Pod>::namespaced(client.clone(), &claim.namespace().unwrap_or_default());
    for pod in pods.list(&ListParams::default()).await.map_err(api_error)? {
        if node_name(&pod).is_some() && claims_of(&pod).any(|name| name == claim.name_any()) {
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
    ensure!(api::formats::names::subdomain(name).is_empty(), "invalid claim name {name:?}");
    let (namespace, original) = (&inventory.subject.namespace, inventory.volumes.first());
    let subject = match original {
        Some(volume) => Subject::Volume(Box::new(volume.object.clone())),
        None => Subject::Claim { namespace: namespace.clone(), name: inventory.subject.claim.clone() },
    };
    let (action, data) =
        plan::ask_one(client, &options.question(vec![subject], Goal::Backup), &inventory.subject.label())
            .await?;
    let Action::Restore(backup) = &action else { bail!("the server has chosen no backup") };
    let label = format!("{namespace}/{name}");
    ensure!(
        backup.facts.owner.namespace == *namespace,
        "the backup is of another namespace: make one of the claim first"
    );
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), namespace);
    let claim = match claims.get_opt(name).await.map_err(api_error)? {
        Some(existing) => {
            let is_resumed =
                !is_bound(&existing) && BackupRef::from_claim(&existing) == Some(backup.reference());
            ensure!(is_resumed, "the claim {label} exists: choose another name");
            grant(client, backup, options).await?;
            existing
        }
        None => {
            let mut claim = new_claim(name, backup, original.and_then(|volume| volume.claim.as_deref()))?;
            if options.partial {
                annotate(&mut claim.metadata, RESTORE_PARTIAL, "true");
            }
            grant(client, backup, options).await?;
            let params = PostParams { dry_run: options.dry_run, ..PostParams::default() };
            claims.create(&params, &claim).await.map_err(api_error)?
        }
    };
    println!("Create the claim {label} from {data}.");
    if options.dry_run {
        return Ok(());
    }
    follow(&[(label, claim)], async |claim: &PersistentVolumeClaim| poll(client, claim).await).await
}

/// Gives the backup of a deleted namespace to the present one with its name, after a confirmation.
async fn grant(client: &kube::Client, backup: &Entry, options: &RestoreOptions) -> Result<()> {
    let name = &backup.facts.owner.namespace;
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
    Records::new(client)
        .update(&backup.volume, |record| record.grant = Some(backup.facts.grant(&uid)))
        .await?;
    Ok(())
}

/// Returns a claim for a backup. It has no labels of the original, by which an operator would adopt or delete it.
fn new_claim(
    name: &str,
    backup: &Entry,
    original: Option<&PersistentVolumeClaim>,
) -> Result<PersistentVolumeClaim> {
    let mut annotations = original.map(|claim| claim.annotations().clone()).unwrap_or_default();
    annotations.retain(|key, _| [BACKUP, MOVE_ON_DRAIN, api::annotations::KEEP_DATA].contains(&key.as_str()));
    // Admission refuses an unknown value in a new claim. In a stored one, each of these is on.
    for value in annotations.values_mut().filter(|value| !Values::SwitchOr("live").accepts(value)) {
        "true".clone_into(value);
    }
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
