//! The lines of `trireme status` about backups and transfers of local volumes.

use anyhow::Result;
use jiff::{SignedDuration, Timestamp};
use terminal::errors::api_error;
use why::cause::printable;

use super::inventory::{Inventory, age};
use api::annotations::BACKUP;

/// Number of volumes that one line names.
const NAMED_VOLUMES: usize = 5;
/// Time for which a volume that has shrunk is named.
const SHRINK_SPAN: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Returns no lines for a cluster without local volumes.
pub async fn status_lines(client: &kube::Client) -> Result<Vec<String>> {
    Ok(describe(Inventory::read(client).await.map_err(api_error)?, Timestamp::now()))
}

fn describe(mut inventory: Inventory, now: Timestamp) -> Vec<String> {
    inventory.volumes.sort_by_key(|volume| volume.last_backup.as_ref().map(|backup| backup.facts.at));
    let [mut saved, mut waiting, mut unsaved, mut failed, mut transfers]: [Vec<String>; 5] =
        Default::default();
    for volume in &inventory.volumes {
        let label = volume.label();
        failed.extend(volume.record.failure.as_ref().map(|failure| format!("{label} ({})", failure.reason)));
        transfers.extend(
            volume
                .running_transfer()
                .map(|transfer| format!("{label} ({})", why::transfers::describe(&transfer))),
        );
        match (volume.last_backup.as_ref().map(|backup| age(backup.facts.at, now)), volume.mode.is_on()) {
            (Some(age), true) => saved.push(format!("{label} {age} old")),
            (Some(age), false) => saved.push(format!("{label} {age} old (not scheduled)")),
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
    lines.into_iter().chain(doubts(&inventory, now)).flatten().collect()
}

/// Returns the lines that tell how far the backups can be trusted.
fn doubts(inventory: &Inventory, now: Timestamp) -> [Option<String>; 5] {
    let mut volumes = Vec::from_iter(inventory.volumes.iter().filter(|volume| {
        volume.last_backup.as_ref().is_some_and(|last| last.volume == volume.record.volume)
    }));
    volumes.sort_by_key(|volume| volume.record.verified_at);
    let [mut verified, mut failed, mut shrunk]: [Vec<String>; 3] = Default::default();
    for volume in volumes {
        let (label, record) = (volume.label(), &volume.record);
        verified.push(format!(
            "{label} {}",
            record.verified_at.map_or("never".to_owned(), |at| age(at, now) + " ago")
        ));
        failed.extend(
            record
                .last_trial
                .iter()
                .filter(|trial| record.find(&trial.backup).is_some())
                .filter_map(|trial| Some(format!("{label} ({})", trial.failure.as_ref()?))),
        );
        shrunk.extend(record.shrinkage(SHRINK_SPAN).map(|warning| format!("{label} ({warning})")));
    }
    let damaged = inventory.backups.iter().filter(|entry| entry.facts.damage.is_some());
    let damaged = Vec::from_iter(
        damaged.map(|entry| format!("{} {}", entry.facts.owner.label(), entry.facts.short_id())),
    );
    let skipped = Vec::from_iter(
        inventory.skipped.iter().map(|skipped| format!("{} ({})", skipped.claim.label(), skipped.reason)),
    );
    [
        line(
            "Last successful trial restores, oldest first",
            &verified,
            ". To try now: trireme volume verify",
        ),
        line("Trial restore failed", &failed, ""),
        line("Damaged volume backups", &damaged, ". Check the disk of the backup target"),
        line("Volumes that have shrunk", &shrunk, ""),
        line("Claims that ask for backups and get none", &skipped, ""),
    ]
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
        let mut inventory = crate::command::tests::shop();
        inventory.volumes[1].mode = crate::settings::Mode::Consistent;
        inventory.volumes[3].mode = crate::settings::Mode::Live;
        let expected = [
            "Volume backups, oldest first: shop/copy 1h30m old (not scheduled), shop/db 1h30m old",
            "Volumes with no backup yet: shop/new. To make one now: trireme volume backup",
            "Volumes with no backup: shop/forged. To ask for backups: kubectl annotate pvc NAME trireme.io/backup=true",
            "Last successful trial restores, oldest first: shop/db never. To try now: trireme volume verify",
        ];
        assert_eq!(describe(inventory, now), expected);
        assert!(describe(Inventory::default(), now).is_empty());
    }
}
