//! Requests, cancels and follows the transfers of existing volumes.

use anyhow::{Context, Result, bail, ensure};
use client::Api;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::ResourceExt;
use kube::api::PostParams;
use rules::volume_transfer::{self, Phase, Source, Transfer, place_of};
use rules::volumes::claim_ref;
use why::transfers::describe;

use super::follow::{Progress, follow};
use super::inventory::Volume;
use crate::support::requests::api_error;

/// Number of updates that are tried while controllers write the volume.
const ATTEMPTS: usize = 10;

pub(super) async fn move_volume(client: &kube::Client, volume: &Volume, to_node: Option<&str>) -> Result<()> {
    check_node(client, to_node).await?;
    wait(client, &[start(client, volume, &Source::Node, to_node).await?]).await
}

/// Fails if a requested node does not exist.
pub(super) async fn check_node(client: &kube::Client, name: Option<&str>) -> Result<()> {
    let Some(name) = name else { return Ok(()) };
    ensure!(api::names::subdomain(name).is_empty(), "invalid node name {name:?}");
    Api::<Node>::all(client.clone()).get(name).await.map(drop).map_err(api_error)
}

/// Requests a transfer, and returns it with the label of its volume.
pub(super) async fn start(
    client: &kube::Client,
    volume: &Volume,
    source: &Source,
    to_node: Option<&str>,
) -> Result<(String, Transfer)> {
    let edit = |current: &mut PersistentVolume| request(current, &volume.object, source, to_node);
    Ok((volume.label(), update(client, volume, edit).await.with_context(|| volume.label())?))
}

/// Records a transfer, or returns the equal one that is in progress.
///
/// Invariant: only the directory and the claim that the user has seen are affected.
pub(super) fn request(
    current: &mut PersistentVolume,
    seen: &PersistentVolume,
    source: &Source,
    to_node: Option<&str>,
) -> Result<Transfer> {
    let identity = |volume: &PersistentVolume| {
        (volume.uid(), place_of(volume), claim_ref(volume).map(|claim| claim.uid.clone()))
    };
    ensure!(identity(current) == identity(seen), "the volume has changed meanwhile: repeat the command");
    let Some(running) = Transfer::read(current).filter(|transfer| !transfer.has_ended()) else {
        return Ok(volume_transfer::request(
            current,
            source.clone(),
            to_node.map(str::to_owned),
            Timestamp::now(),
        )?);
    };
    let is_equal = running.source == *source && (to_node.is_none() || to_node == running.to_node.as_deref());
    ensure!(is_equal, "another move or restore is in progress: wait for it, or use `trireme volume cancel`");
    Ok(running)
}

pub(super) async fn cancel(client: &kube::Client, volume: &Volume) -> Result<()> {
    let edit = |current: &mut PersistentVolume| -> Result<Transfer> {
        volume_transfer::cancel(current)?;
        Transfer::read(current).context("the volume has no transfer")
    };
    let requests = [(volume.label(), update(client, volume, edit).await?)];
    follow(&requests, async |transfer: &Transfer| {
        poll(client, transfer).await.map(|progress| match progress {
            Progress::Done(result) => Progress::Failed(format!("too late to cancel: {result}")),
            Progress::Failed(reason) => Progress::Done(reason),
            running => running,
        })
    })
    .await
}

async fn update(
    client: &kube::Client,
    volume: &Volume,
    edit: impl Fn(&mut PersistentVolume) -> Result<Transfer>,
) -> Result<Transfer> {
    let volumes = Api::<PersistentVolume>::all(client.clone());
    let name = volume.object.name_any();
    for _ in 0..ATTEMPTS {
        let mut current = volumes.get(&name).await.map_err(api_error)?;
        let transfer = edit(&mut current)?;
        match volumes.replace(&name, &PostParams::default(), &current).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            written => return written.map(|_| transfer).map_err(api_error),
        }
    }
    bail!("other clients keep changing the volume {name}: repeat the command")
}

/// Waits for the end of labelled transfers.
pub(super) async fn wait(client: &kube::Client, transfers: &[(String, Transfer)]) -> Result<()> {
    if !transfers.is_empty() {
        eprintln!(
            "The servers continue if you interrupt this command. `trireme volume cancel CLAIM` stops them."
        );
    }
    follow(transfers, async |transfer: &Transfer| poll(client, transfer).await).await
}

async fn poll(client: &kube::Client, requested: &Transfer) -> kube::Result<Progress> {
    let volume = Api::<PersistentVolume>::all(client.clone()).get(&requested.volume).await?;
    Ok(match Transfer::read(&volume).filter(|transfer| transfer.id == requested.id) {
        Some(transfer) => progress(&transfer),
        None => {
            Progress::Failed("a later transfer has replaced this one: see `trireme volume list`".to_owned())
        }
    })
}

pub(super) fn progress(transfer: &Transfer) -> Progress {
    match transfer.phase {
        Phase::Done => Progress::Done(describe(transfer)),
        Phase::Failed => Progress::Failed(describe(transfer)),
        _ => Progress::Running(describe(transfer), transfer.bytes),
    }
}
