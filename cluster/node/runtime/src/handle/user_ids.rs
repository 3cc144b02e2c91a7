//! Allocates the ranges of user and group IDs to which the user namespaces of pods are mapped.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use crate::container::IDS_PER_POD;

/// IDs that Linux distributions reserve for containers (524288 to 1879048191), divided into ranges.
const RANGES: std::ops::Range<u32> = 524_288 / IDS_PER_POD..1_879_048_192 / IDS_PER_POD;

/// Allocated ranges, by their first ID.
#[derive(Default)]
pub struct UserIdRanges(Mutex<BTreeSet<u32>>);

impl UserIdRanges {
    /// Allocates a free range. It is chosen at random, because other programs and other agents on this
    /// machine allocate ranges, too.
    pub fn allocate(&self) -> Option<u32> {
        let mut allocated = self.0.lock();
        let start = rand::random_range(RANGES);
        let numbers = (start..RANGES.end).chain(RANGES.start..start);
        let free = numbers.map(|n| n * IDS_PER_POD).find(|first| !allocated.contains(first))?;
        allocated.insert(free);
        Some(free)
    }

    /// Marks the range of a running pod as allocated.
    pub fn mark_allocated(&self, first_id: Option<u32>) {
        self.0.lock().extend(first_id);
    }

    /// Releases a range.
    pub fn release(&self, first_id: Option<u32>) {
        if let Some(first_id) = first_id {
            self.0.lock().remove(&first_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_do_not_overlap() {
        let ranges = UserIdRanges::default();
        let count = RANGES.len();
        let all: BTreeSet<u32> = (0..count).map(|_| ranges.allocate().expect("free")).collect();
        assert_eq!(all.len(), count);
        assert!(all.iter().all(|first| first % IDS_PER_POD == 0 && *first >= 524_288));
        assert_eq!(ranges.allocate(), None);
        ranges.release(Some(524_288));
        assert_eq!(ranges.allocate(), Some(524_288));
    }
}
