//! State of the cluster's backups.

use anyhow::Result;
use backup::record::{self, Record};
use client::kube;

use crate::commands::admin::backup::size;

/// Returns the lines about the last backup and a current problem. Empty before the first backup.
pub(super) async fn lines(client: &kube::Client) -> Result<Vec<String>> {
    Ok(describe(&Record::of(record::read(client).await?.as_ref())))
}

fn describe(record: &Record) -> Vec<String> {
    let success = record.last_success.as_ref().map(|backup| {
        let time = backup.at.strftime("%F %H:%M UTC");
        format!("Last backup: {time}, {} in {}", size(backup.bytes), backup.location)
    });
    let failure = record.current_failure().map(|failure| {
        let time = failure.at.strftime("%F %H:%M UTC");
        format!("Backup failed: {time}, on {}: {}", failure.server, failure.reason)
    });
    let advice = record.last_success.as_ref().and_then(|backup| backup.key_advice());
    success.into_iter().chain(advice).chain(failure).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_backup_and_a_later_failure_are_shown() {
        let record: Record = serde_json::from_value(serde_json::json!({
            "lastSuccess": {
                "at": "2026-03-04T06:00:00Z", "name": "n", "location": "s3://b", "bytes": 2_500_000, "durationMs": 1,
            },
            "lastFailure": {"at": "2026-03-04T12:00:01Z", "server": "s1", "reason": "disk full"},
        }))
        .unwrap();
        assert_eq!(
            describe(&record),
            [
                "Last backup: 2026-03-04 06:00 UTC, 2.5 MB in s3://b",
                "Backup failed: 2026-03-04 12:00 UTC, on s1: disk full"
            ]
        );
        assert!(describe(&Record::default()).is_empty());
    }
}
