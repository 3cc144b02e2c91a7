//! Locations of the log's entries on the disk. The log of an idle cluster has hundreds of thousands of small entries, so
//! each takes only its position and length; leader and segment are kept once for a run of entries.

use std::collections::VecDeque;

use crate::raft::{LeaderId, LogId};

/// Location of one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryLocation {
    pub id: LogId,
    pub segment: u64,
    /// Position in the segment.
    pub at: u64,
    /// Length of the record in bytes.
    pub len: u32,
}

/// Consecutive entries of one leader in one segment.
struct Run {
    first_index: u64,
    leader: LeaderId,
    segment: u64,
    /// Position from which those of the entries count.
    start: u64,
}

/// Locations of entries with consecutive indexes.
#[derive(Default)]
pub(super) struct Locations {
    /// Index of the first entry, if there is one.
    first_index: u64,
    /// Position after the start of its run, and length of each entry.
    records: VecDeque<(u32, u32)>,
    /// Each has at least one of the entries.
    runs: VecDeque<Run>,
}

impl Locations {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the location of the entry with this log index.
    pub(super) fn get(&self, index: u64) -> Option<EntryLocation> {
        let &(offset, len) = self.records.get(usize::try_from(index.checked_sub(self.first_index)?).ok()?)?;
        let run = &self.runs[self.runs.partition_point(|run| run.first_index <= index) - 1];
        let at = run.start + u64::from(offset);
        Some(EntryLocation { id: LogId::new(run.leader, index), segment: run.segment, at, len })
    }

    pub(super) fn first(&self) -> Option<EntryLocation> {
        self.get(self.first_index)
    }

    pub(super) fn last(&self) -> Option<EntryLocation> {
        self.get(self.end().checked_sub(1)?)
    }

    /// Returns all locations, oldest first.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = EntryLocation> {
        (self.first_index..self.end()).filter_map(|index| self.get(index))
    }

    fn end(&self) -> u64 {
        self.first_index + self.records.len() as u64
    }

    /// Appends the entry that follows the last one, or any entry if there is none.
    pub(super) fn push(&mut self, EntryLocation { id, segment, at, len }: EntryLocation) {
        if self.is_empty() {
            self.first_index = id.index;
        }
        debug_assert_eq!(id.index, self.end());
        let run = self.runs.back().filter(|run| run.leader == id.leader_id && run.segment == segment);
        let offset = run.and_then(|run| u32::try_from(at.checked_sub(run.start)?).ok());
        if offset.is_none() {
            self.runs.push_back(Run { first_index: id.index, leader: id.leader_id, segment, start: at });
        }
        self.records.push_back((offset.unwrap_or(0), len));
    }

    /// Removes the entries from this log index on.
    pub(super) fn remove_from(&mut self, index: u64) {
        self.records.truncate(self.count_before(index));
        while self.runs.back().is_some_and(|run| self.is_empty() || run.first_index >= self.end()) {
            self.runs.pop_back();
        }
    }

    /// Removes the entries before this log index.
    pub(super) fn remove_before(&mut self, index: u64) {
        let count = self.count_before(index);
        self.records.drain(..count);
        self.first_index += count as u64;
        if self.is_empty() {
            self.runs.clear();
        }
        while self.runs.get(1).is_some_and(|next| next.first_index <= self.first_index) {
            self.runs.pop_front();
        }
    }

    fn count_before(&self, index: u64) -> usize {
        (index.clamp(self.first_index, self.end()) - self.first_index) as usize
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn locations_equal_those_of_a_plain_list() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut locations = Locations::default();
            let mut model = Vec::<EntryLocation>::new();
            let mut term = 1;
            let mut segment = 1;
            let mut at = 0;
            for _ in 0..200 {
                let next = model.last().map_or_else(|| random.random_range(0..50), |last| last.id.index + 1);
                let near = (next + 2).saturating_sub(random.random_range(0..20));
                match random.random_range(0..20) {
                    0 => term += 1,
                    1 => (segment, at) = (segment + 1, 0),
                    2 => at += u64::from(u32::MAX),
                    3 => {
                        locations.remove_from(near);
                        model.retain(|location| location.id.index < near);
                    }
                    4 => {
                        locations.remove_before(near);
                        model.retain(|location| location.id.index >= near);
                    }
                    len => {
                        let id = LogId::new(LeaderId::new(term, 7), next);
                        model.push(EntryLocation { id, segment, at, len });
                        locations.push(EntryLocation { id, segment, at, len });
                        at += u64::from(len);
                    }
                }
                assert_eq!(locations.iter().collect::<Vec<_>>(), model, "seed {seed}");
                assert_eq!(
                    [locations.first(), locations.last()],
                    [model.first().copied(), model.last().copied()]
                );
                assert!(locations.runs.len() <= model.len(), "seed {seed}");
            }
        }
    }
}
