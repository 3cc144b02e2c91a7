//! Backups and transfers of local volumes.

use anyhow::Result;
use jiff::Timestamp;
use rules::volume_backups::BACKUP;
use why::cause::printable;

use super::with_timeout;
use crate::commands::volume::inventory::Inventory;

/// Number of volumes that one line names.
const NAMED_VOLUMES: usize = 5;

/// Returns no lines for a cluster without local volumes. Calls `connect` inside the runtime.
pub(super) fn lines(
    runtime: &tokio::runtime::Runtime,
    connect: impl FnOnce() -> Result<kube::Client>,
) -> Vec<String> {
    match with_timeout(runtime, async { Inventory::read(&connect()?).await }) {
        Ok(inventory) => describe(inventory, Timestamp::now()),
        Err(error) => vec![format!("The backups of volumes were not checked: {error}.")],
    }
}

fn describe(mut inventory: Inventory, now: Timestamp) -> Vec<String> {
    inventory.volumes.sort_by_key(|volume| volume.last_backup.as_ref().map(|backup| backup.facts.at));
    let [mut saved, mut waiting, mut unsaved, mut failed, mut transfers]: [Vec<String>; 5] =
        Default::default();
    for volume in &inventory.volumes {
        let label = volume.label();
        failed.extend(volume.record.failure.as_ref().map(|failure| format!("{label} ({})", failure.reason)));
        transfers.extend(
            volume.running_transfer().map(|own| format!("{label} ({})", why::transfers::describe(&own))),
        );
        match (&volume.last_backup, volume.wants_backup) {
            (Some(backup), true) => saved.push(format!("{label} {} old", backup.age(now))),
            (Some(backup), false) => saved.push(format!("{label} {} old (not scheduled)", backup.age(now))),
            (None, true) => waiting.push(label),
            (None, false) => unsaved.push(label),
        }
    }
    let advice = format!(". To ask for backups: kubectl annotate pvc NAME {BACKUP}=true");
    let lines = [
        line("Volume backups, oldest first", &saved, ""),
        line("Volumes with no backup yet", &waiting, ". To make one now: trireme volume backup"),
        line("Volumes with no backup", &unsaved, &advice),
        line("Volume backup failed", &failed, ""),
        line("Volume transfers", &transfers, ""),
    ];
    lines.into_iter().flatten().chain(inventory.damaged).collect()
}

fn line(title: &str, entries: &[String], advice: &str) -> Option<String> {
    let named = match entries.len().saturating_sub(NAMED_VOLUMES) {
        0 => entries.join(", "),
        more => format!("{} and {more} more in `trireme volume list`", entries[..NAMED_VOLUMES].join(", ")),
    };
    (!entries.is_empty()).then(|| printable(&format!("{title}: {named}{advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_and_volumes_without_a_backup_are_shown() {
        let now = Timestamp::from_second(5400).unwrap();
        let mut inventory = crate::commands::volume::tests::shop();
        inventory.volumes[1].wants_backup = true;
        inventory.volumes[3].wants_backup = true;
        let expected = [
            "Volume backups, oldest first: shop/copy 1h30m old (not scheduled), shop/db 1h30m old",
            "Volumes with no backup yet: shop/new. To make one now: trireme volume backup",
            "Volumes with no backup: shop/forged. To ask for backups: kubectl annotate pvc NAME trireme.io/backup=true",
        ];
        assert_eq!(describe(inventory, now), expected);
        assert!(describe(Inventory::default(), now).is_empty());
    }
}
