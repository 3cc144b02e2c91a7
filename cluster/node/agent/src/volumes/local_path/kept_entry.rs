//! Entries of the directory with the data of deleted volumes, and decisions about them. Pure.
//!
//! The name of an entry is its whole record, `STATE-MILLISECONDS-VOLUME`, so that one rename changes data and record together.

use std::time::Duration;

use jiff::Timestamp;
use rules::volume_transfer::volume_of_directory;

/// Number of removed volumes for which the reason of the removal is remembered.
const MAX_RECORDS: usize = 1000;
/// Precision of the reported time of expiry.
const EXPIRY_PRECISION: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// The data is complete.
    Kept,
    /// The data is removed, or about to be, because its time is over.
    Expired,
    /// The same, because the disk needed the space.
    Evicted,
}

const STATES: [(State, &str); 3] =
    [(State::Kept, "kept"), (State::Expired, "expired"), (State::Evicted, "evicted")];

/// One deletion of a volume. Entries are ordered by age, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    /// Time of the deletion, since the Unix epoch.
    pub deleted_ms: u64,
    pub volume: String,
    pub state: State,
    /// The entry is a directory. After the removal of its data, it is an empty file.
    pub has_data: bool,
}

impl Entry {
    /// Parses the name of an entry; `None` for other files.
    pub fn parse(name: &str, has_data: bool) -> Option<Entry> {
        let mut parts = name.splitn(3, '-');
        let state = parts.next()?;
        let deleted_ms = parts.next()?.parse().ok()?;
        let volume = parts.next()?;
        let (state, _) = STATES.into_iter().find(|(_, text)| *text == state)?;
        Some(Entry { deleted_ms, volume: volume.to_owned(), state, has_data })
            .filter(|entry| entry.file_name() == name)
    }

    /// Returns an entry for files of a volume that are never restored. No volume has its name, which starts with a dot.
    pub fn leftover(volume: &str, deleted_ms: u64) -> Entry {
        Entry { deleted_ms, volume: format!(".{volume}"), state: State::Expired, has_data: true }
    }

    /// Returns whether the entry has files of a volume, also as a leftover or from before a transfer.
    pub fn has_files_of(&self, volume: &str) -> bool {
        self.has_data
            && volume_of_directory(self.volume.trim_start_matches('.')) == volume_of_directory(volume)
    }

    pub fn file_name(&self) -> String {
        format!("{}-{}-{}", STATES[self.state as usize].1, self.deleted_ms, self.volume)
    }

    pub fn is_kept(&self) -> bool {
        self.state == State::Kept
    }

    /// Returns the time at which data with `left` of its retention expires. It is constant while the agent runs and the clock
    /// is not set.
    pub fn expiry(&self, retention: Duration, left: Duration, now_ms: u64) -> Timestamp {
        let planned = Duration::from_millis(self.deleted_ms).saturating_add(retention);
        let actual = Duration::from_millis(now_ms).saturating_add(left);
        let since_epoch = if planned.abs_diff(actual) < EXPIRY_PRECISION { planned } else { actual };
        Timestamp::UNIX_EPOCH.saturating_add(since_epoch).unwrap_or(Timestamp::MAX)
    }
}

/// Returns the records beyond the limit. `entries` are sorted.
pub(crate) fn surplus_records(entries: &[Entry]) -> impl Iterator<Item = &Entry> {
    entries.iter().rev().filter(|entry| !entry.has_data).skip(MAX_RECORDS)
}

/// State of the directory with a volume's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Directory {
    Absent,
    Empty,
    Filled,
}

/// Location of a volume's data.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Kept(Entry),
    InPlace,
    /// The data cannot be restored, for this reason.
    Missing(&'static str),
}

/// Returns the location of a volume's data. `entries` are sorted.
///
/// A restore leaves no entry of its volume. So a directory beside an entry was created after the deletion, and lacks the data.
pub(crate) fn locate(entries: &[Entry], volume: &str, directory: Directory) -> Location {
    // Only the last deletion counts: data of an earlier one would be outdated.
    match entries.iter().rfind(|entry| entry.volume == volume) {
        Some(entry) if entry.is_kept() && directory == Directory::Filled => {
            Location::Missing("the directory of the volume has other files than the kept ones")
        }
        Some(entry) if entry.is_kept() => Location::Kept(entry.clone()),
        Some(Entry { state: State::Evicted, .. }) => {
            Location::Missing("the data was removed because the disk needed the space")
        }
        Some(_) => Location::Missing("the data has expired"),
        None if directory == Directory::Absent => Location::Missing("the node has not kept the data"),
        None => Location::InPlace,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(names: &[&str]) -> Vec<Entry> {
        names.iter().map(|name| Entry::parse(name, name.starts_with("kept")).unwrap()).collect()
    }

    #[test]
    fn names_are_records() {
        for name in ["kept-5-pvc-1", "expired-0-a", "evicted-1798707868000-a-b-c"] {
            assert_eq!(entries(&[name])[0].file_name(), name);
        }
        for name in ["", "kept-5", "kept-x-a", "lost-5-a", "lost+found"] {
            assert_eq!(Entry::parse(name, true), None, "{name}");
        }
    }

    #[test]
    fn the_last_deletion_of_a_volume_decides() {
        use Directory::{Absent, Empty, Filled};
        for (names, directory, expected) in [
            (&["kept-1-a", "kept-2-a", "kept-3-a-b"][..], Absent, "kept-2-a"),
            (&["expired-1-a", "kept-2-a", "expired-3-.a"], Empty, "kept-2-a"),
            (&["kept-1-a"], Filled, "the directory of the volume has other files than the kept ones"),
            (&["kept-1-a", "expired-2-a"], Absent, "the data has expired"),
            (&["evicted-1-a"], Empty, "the data was removed because the disk needed the space"),
            (&["kept-1-b"], Absent, "the node has not kept the data"),
            (&["kept-1-b"], Empty, "in place"),
        ] {
            let found = match locate(&entries(names), "a", directory) {
                Location::Kept(entry) => entry.file_name(),
                Location::InPlace => "in place".to_owned(),
                Location::Missing(reason) => reason.to_owned(),
            };
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn data_expires_after_the_retention() {
        let entry = &entries(&["kept-10000-a"])[0];
        // The clock was set forward in the last row.
        for (now_ms, expiry_s) in [(30_000, 70), (31_000, 70), (9_000_000, 9040)] {
            assert_eq!(
                entry.expiry(Duration::from_secs(60), Duration::from_secs(40), now_ms).as_second(),
                expiry_s
            );
        }
    }

    #[test]
    fn only_the_oldest_records_without_data_are_forgotten() {
        let mut all = entries(&["kept-0-a"]);
        all.extend((1..=MAX_RECORDS + 1).filter_map(|n| Entry::parse(&format!("expired-{n}-b"), false)));
        assert_eq!(surplus_records(&all).map(Entry::file_name).collect::<Vec<_>>(), ["expired-1-b"]);
    }
}
