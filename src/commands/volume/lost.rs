//! `trireme volume restore --node` and `--all`: restores the volumes whose data is lost.
//!
//! Invariant: data that a node reports is never replaced. The name of a node proves nothing, because a new machine can have it.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use rules::volume_transfer::{BackupRef, Source, Transfer, is_ready};
use why::cause::printable;
use why::plural::counted;

use super::inventory::{Inventory, Volume, list};
use super::{RestoreOptions, restore, transfer};
use crate::support::requests::{api_error, request};
use crate::support::{confirm, errors};

/// Number of volumes that are looked for at the same time.
const CONCURRENCY: usize = 32;

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Intact,
    Restore(BackupRef),
    /// An earlier command has requested the restore.
    Running,
    NoBackup,
    /// The data may still exist. The text says what to do.
    Doubtful(String),
}

pub(super) async fn run(
    client: &kube::Client,
    inventory: &Inventory,
    options: &RestoreOptions,
) -> Result<()> {
    let is_selected = |volume: &&Volume| {
        let node = volume.node();
        !node.is_empty() && options.node.as_ref().is_none_or(|lost| *lost == node)
    };
    let is_needed =
        |volume: &&Volume| volume.claim.is_some() || volume.object.metadata.deletion_timestamp.is_none();
    let volumes: Vec<_> = inventory.volumes.iter().filter(is_selected).filter(is_needed).collect();
    if volumes.is_empty() {
        return report_nothing(client, inventory, options.node.as_deref()).await;
    }
    let verdicts = examine(client, &volumes).await?;
    for (volume, verdict) in volumes.iter().zip(&verdicts) {
        println!("{} on {}: {}", volume.label(), volume.node(), explain(volume, verdict));
        if matches!(verdict, Verdict::Restore(_)) {
            restore::print_pods(client, volume).await?;
        }
    }
    if verdicts.iter().any(|verdict| matches!(verdict, Verdict::Restore(_))) {
        println!(
            "\nWrites after these backups are lost, even if the node returns. Make sure that a lost machine is off: its pods would run twice."
        );
        if !options.yes && !options.dry_run {
            confirm::ask("yes")?;
            ensure!(
                examine(client, &volumes).await? == verdicts,
                "nothing was changed: the state of a node has changed. Repeat the command"
            );
        }
    }
    let mut transfers = Vec::new();
    let mut left = Vec::new();
    for (volume, verdict) in volumes.into_iter().zip(verdicts) {
        match verdict {
            Verdict::NoBackup | Verdict::Doubtful(_) => left.push(volume.label()),
            Verdict::Intact => {}
            _ if options.dry_run => {}
            Verdict::Running => transfers.extend(volume.running_transfer().map(|own| (volume.label(), own))),
            Verdict::Restore(backup) => {
                match transfer::start(client, volume, &Source::Backup(backup), options.to_node.as_deref())
                    .await
                {
                    Ok(started) => transfers.push(started),
                    Err(error) => left.push(format!("({})", printable(&errors::with_causes(&error)))),
                }
            }
        }
    }
    let result = transfer::wait(client, &transfers).await;
    let others = result.as_ref().err().map(|error| format!("; {error}")).unwrap_or_default();
    ensure!(
        left.is_empty(),
        "{} not restored: {}{others}",
        counted(left.len(), "volume is", "volumes are"),
        left.join(", ")
    );
    result
}

/// Succeeds unless the name of the node seems mistyped.
async fn report_nothing(client: &kube::Client, inventory: &Inventory, node: Option<&str>) -> Result<()> {
    let mut sources = inventory.volumes.iter().filter_map(|volume| Transfer::read(&volume.object)?.from);
    if !sources.any(|place| Some(place.node.as_str()) == node) {
        transfer::check_node(client, node).await?;
    }
    println!("No volumes to restore.");
    Ok(())
}

/// Asks the nodes for the data of the volumes.
async fn examine(client: &kube::Client, volumes: &[&Volume]) -> Result<Vec<Verdict>> {
    let nodes = list::<Node>(client).await.map_err(api_error)?;
    let ready: &BTreeMap<_, _> = &nodes.iter().map(|node| (node.name_any(), is_ready(node))).collect();
    let verdicts = volumes.iter().map(|volume| async move {
        let path = format!("/trireme/v1/persistentvolumes/{}/data", volume.object.name_any());
        let data: serde_json::Value =
            client.request(request("GET", &path, None)?).await.map_err(api_error)?;
        anyhow::Ok(judge(
            volume,
            data["state"].as_str().unwrap_or_default(),
            ready.get(&volume.node()) == Some(&true),
        ))
    });
    stream::iter(verdicts).buffered(CONCURRENCY).try_collect().await
}

/// Decides by the state of a volume's data, as `persistentvolumes/NAME/data` reports it.
pub(super) fn judge(volume: &Volume, state: &str, is_node_ready: bool) -> Verdict {
    let doubtful = |text: &str| Verdict::Doubtful(text.to_owned());
    match (state, volume.running_transfer().map(|transfer| transfer.source)) {
        ("inPlace", None | Some(Source::Node)) => Verdict::Intact,
        (_, Some(Source::Node)) => {
            doubtful("a move is in progress. Wait for its end, or use `trireme volume cancel`")
        }
        (_, Some(_)) => Verdict::Running,
        ("kept", None) => Verdict::Doubtful(format!(
            "the node keeps its data as that of a deleted volume: kubectl annotate --overwrite pv {} trireme.io/restore-data=requested",
            volume.object.name_any()
        )),
        ("unreachable", None) if is_node_ready => doubtful(
            "the node does not answer, but is still Ready. If it is lost, wait a minute or delete the Node, and repeat",
        ),
        ("missing" | "unreachable", None) => volume
            .last_backup
            .as_ref()
            .map_or(Verdict::NoBackup, |backup| Verdict::Restore(backup.reference())),
        _ => doubtful(
            "the node does not report whether it has the data. If it is lost, restore the claim with --in-place",
        ),
    }
}

fn explain(volume: &Volume, verdict: &Verdict) -> String {
    match (verdict, &volume.last_backup) {
        (Verdict::Intact, _) => "the node has its data, which stays".to_owned(),
        (Verdict::Running, _) => "its restore is in progress".to_owned(),
        (Verdict::Doubtful(text), _) => format!("not restored: {text}"),
        (_, Some(backup)) => format!("restore {}", backup.describe()),
        (_, None) => {
            "no backup. Bring its disk back, or delete the claim and its pods to start with an empty volume"
                .to_owned()
        }
    }
}
