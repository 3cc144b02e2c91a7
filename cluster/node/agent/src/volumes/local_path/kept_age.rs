//! Ages of the kept data of deleted volumes.
//!
//! Invariant: an age is never more than the time that has passed since the deletion. It counts the time for which the agent has
//! run, by the monotonic clock: after a boot, a wall clock that is ahead cannot be told from a long outage. A lost record
//! only keeps data for longer.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use base::atomic_file::{self, Durability, FileMode};

use super::kept_entry::Entry;

/// A restart loses at most this much of an age.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);

pub(super) struct Ages {
    path: PathBuf,
    /// Ages at `counted_at`, by the names of the entries.
    by_name: BTreeMap<String, Duration>,
    counted_at: Instant,
    saved_at: Instant,
}

impl Ages {
    pub fn load(path: PathBuf, now: Instant) -> Ages {
        let read =
            std::fs::read(&path).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::other));
        let by_name = read.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "ages of deleted volumes not read; their retention starts again");
            }
            BTreeMap::new()
        });
        Ages { path, by_name, counted_at: now, saved_at: now }
    }

    pub fn get(&self, entry: &Entry, now: Instant) -> Duration {
        let counted = self.by_name.get(&entry.file_name());
        counted.map_or(Duration::ZERO, |age| age.saturating_add(now - self.counted_at))
    }

    /// Starts to count for new entries, forgets removed ones, and saves the ages if that is due.
    pub fn update(&mut self, entries: &[Entry], now: Instant) {
        let kept = entries.iter().filter(|entry| entry.is_kept());
        self.by_name = kept.map(|entry| (entry.file_name(), self.get(entry, now))).collect();
        self.counted_at = now;
        if now - self.saved_at >= SAVE_INTERVAL && !self.by_name.is_empty() {
            self.saved_at = now;
            if let Err(error) = self.save() {
                tracing::warn!(%error, "ages of deleted volumes not saved");
            }
        }
    }

    fn save(&self) -> io::Result<()> {
        atomic_file::write(
            &self.path,
            serde_json::to_vec(&self.by_name)?,
            FileMode::Private,
            Durability::BestEffort,
        )
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn ages_follow_the_running_time_through_power_cuts() {
        for seed in 0..10 {
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            let dir = tempfile::tempdir().unwrap();
            let entries = [Entry::parse("kept-5-a", true).unwrap()];
            let mut now = Instant::now();
            let mut running = Duration::ZERO;
            for cuts in 0..5_u32 {
                now += Duration::from_secs(random.random_range(0..100_000_000));
                let mut ages = Ages::load(dir.path().join("ages"), now);
                ages.update(&entries, now);
                for _ in 0..random.random_range(0..30_u32) {
                    let step = Duration::from_secs(random.random_range(0..100));
                    now += step;
                    running += step;
                    ages.update(&entries, now);
                    let age = ages.get(&entries[0], now);
                    assert!(age <= running && running - age <= SAVE_INTERVAL * cuts, "seed {seed}");
                }
            }
        }
    }
}
