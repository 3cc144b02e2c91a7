//! The tables of volumes and of backups.

use anyhow::Result;
use jiff::Timestamp;
use kube::ResourceExt;
use rules::volume_transfer::{Phase, Transfer};
use rules::volume_usage::{format_bytes, used_bytes};
use rules::volumes::capacity;
use serde_json::{Value, json};
use why::cause::printable;
use why::transfers::describe;

use super::inventory::{Inventory, Volume, age};
use crate::settings::Mode;
use terminal::output::{OutputFormat, table};

pub(super) fn volumes(inventory: &Inventory, format: OutputFormat) -> Result<()> {
    if format.is_structured() {
        return format.print(&inventory.volumes.iter().map(to_json).collect::<Vec<_>>());
    }
    let now = Timestamp::now();
    let rows = inventory.volumes.iter().map(|volume| {
        [
            volume.label(),
            volume.node(),
            volume.claim.as_deref().and_then(used_bytes).map(format_bytes).unwrap_or_default(),
            format_bytes(capacity(&volume.object).unsigned_abs()),
            match volume.mode {
                Mode::Consistent => "on",
                Mode::Live => "live",
                Mode::Off | Mode::Skipped(_) => "off",
            }
            .to_owned(),
            volume
                .last_backup
                .as_ref()
                .map_or("none".to_owned(), |backup| age(backup.facts.at, now) + " ago"),
            state(volume),
            volume.object.name_any(),
        ]
    });
    let header = ["CLAIM", "NODE", "USED", "SIZE", "BACKUPS", "LAST BACKUP", "STATE", "VOLUME"];
    let columns = if format == OutputFormat::Wide { 8 } else { 7 };
    print_table(&header[..columns], rows.collect(), "No local volumes.");
    for skipped in &inventory.skipped {
        println!("{} asks for backups, and gets none: {}.", skipped.claim.label(), skipped.reason);
    }
    Ok(())
}

fn to_json(volume: &Volume) -> Value {
    let claim = volume.claim.as_deref();
    json!({
        "namespace": claim.and_then(ResourceExt::namespace),
        "claim": claim.map(ResourceExt::name_any),
        "volume": volume.object.name_any(),
        "node": volume.node(),
        "usedBytes": claim.and_then(used_bytes),
        "capacityBytes": capacity(&volume.object),
        "wantsBackup": volume.mode.is_on(),
        "lastBackup": volume.last_backup,
        "state": state(volume),
    })
}

/// Returns the work in progress and the last failures.
fn state(volume: &Volume) -> String {
    let transfer = Transfer::read(&volume.object).filter(|transfer| transfer.phase != Phase::Done);
    let running = volume.record.activity.as_ref().map(|activity| format!("backup: {}", activity.step));
    let failed = volume.record.failure.as_ref().map(|failure| format!("backup failed: {}", failure.reason));
    let damage = volume
        .last_backup
        .as_ref()
        .and_then(|last| last.facts.damage)
        .map(|_| "the last backup is damaged".to_owned());
    transfer.iter().map(describe).chain(running.or(failed)).chain(damage).collect::<Vec<_>>().join("; ")
}

pub(super) fn backups(inventory: &Inventory, format: OutputFormat) -> Result<()> {
    let mut backups: Vec<_> = inventory.backups.iter().collect();
    backups.sort_by_key(|&backup| (&backup.facts.owner.namespace, &backup.facts.owner.claim));
    if format.is_structured() {
        return format.print(&backups);
    }
    let now = Timestamp::now();
    let rows = backups.iter().map(|backup| {
        let facts = &backup.facts;
        [
            facts.owner.label(),
            facts.short_id().to_owned(),
            facts.at.strftime("%FT%TZ").to_string(),
            age(facts.at, now),
            format_bytes(facts.bytes),
            backup.volume.clone(),
            facts.remarks().join(", "),
            facts.server.clone(),
            format_bytes(facts.sent_bytes),
            format!("{} ms", facts.pause_ms),
        ]
    });
    let header = ["CLAIM", "ID", "CREATED", "AGE", "SIZE", "VOLUME", "REMARKS", "SERVER", "SENT", "PAUSE"];
    let columns = if format == OutputFormat::Wide { 10 } else { 7 };
    print_table(&header[..columns], rows.collect(), "No backups. `trireme volume backup CLAIM` makes one.");
    Ok(())
}

/// Prints the columns that have a header.
fn print_table<const N: usize>(header: &[&str], rows: Vec<[String; N]>, if_empty: &str) {
    let mut table = table(header);
    for row in &rows {
        table.add_row(row[..header.len()].iter().map(|cell| printable(cell)));
    }
    if rows.is_empty() { println!("{if_empty}") } else { println!("{table}") }
}
