//! Options of `trireme server` for the history of objects.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::formats::settings::{plausible_size, size};
use serde::{Deserialize, Serialize};
use undo::HistoryLimits;

use terminal::duration;

/// The history may take this fraction of the store's size limit.
const STORE_DIVISOR: u64 = 16;
const MAX_RETENTION: Duration = Duration::from_secs(3650 * 86_400);

#[derive(clap::Args, Clone, Debug, Default, Serialize, Deserialize)]
#[group(skip)]
#[serde(rename_all = "camelCase")]
#[command(next_help_heading = "History and undo")]
pub struct HistoryOptions {
    /// Time for which changes and deleted objects are kept; 0s disables the history [default: 7d].
    #[arg(long, value_name = "DURATION")]
    history_retention: Option<String>,
    /// Size limit of the history, at most a sixteenth of that of the store; 0 disables the history and deletes it [default: 64Mi].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    history_max_bytes: Option<u64>,
}

impl HistoryOptions {
    /// Validates the options and fills in the defaults. `quota`: the option for the store's size limit.
    pub fn resolve(&self, quota: Option<u64>) -> Result<HistoryLimits> {
        let defaults = HistoryLimits::default();
        let retention = self
            .history_retention
            .as_deref()
            .map(duration::parse)
            .transpose()
            .context("--history-retention")?;
        let retention = retention.unwrap_or(defaults.retention);
        ensure!(retention <= MAX_RETENTION, "--history-retention must be at most 3650d");
        let quota =
            quota.filter(|bytes| *bytes > 0).unwrap_or_else(|| store::Limits::of_this_machine().total_bytes);
        let allowed = quota / STORE_DIVISOR;
        let given = self.history_max_bytes.map(|bytes| plausible_size(bytes, 64));
        let max_bytes =
            given.transpose().context("--history-max-bytes")?.unwrap_or(defaults.max_bytes.min(allowed));
        ensure!(
            max_bytes <= allowed,
            "--history-max-bytes must be at most {allowed}, a sixteenth of the store: lower it, or raise --quota-backend-bytes"
        );
        Ok(HistoryLimits { retention, max_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_takes_a_small_part_of_the_store() {
        let resolve = |history_max_bytes, quota| {
            let options = HistoryOptions { history_retention: None, history_max_bytes };
            options.resolve(Some(quota)).map(|limits| limits.max_bytes).ok()
        };
        assert_eq!(resolve(None, 8 << 30), Some(64 << 20));
        assert_eq!(resolve(None, 16 << 20), Some(1 << 20));
        assert_eq!(resolve(Some(64), 8 << 30), None);
        assert_eq!(resolve(Some(2 << 20), 16 << 20), None);
    }
}
