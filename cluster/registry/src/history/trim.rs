//! Chooses the entries that go when the history exceeds its limits.

use std::collections::HashMap;

use crate::history_key::HistoryKey;

/// Maximum number of entries of one object.
pub(super) const MAX_ENTRIES: usize = 50;

/// An entry with its size in bytes.
pub(super) type SizedEntry<'k> = (HistoryKey<'k>, u64);

/// Returns the positions of the entries to delete, given all with the oldest first.
///
/// Of one namespace, older entries always go before newer ones. So a deletion that is still there has all the deletions
/// that followed from it. The only exception is the limit for one object.
pub(super) fn excess(entries: &[SizedEntry<'_>], max_bytes: u64) -> Vec<usize> {
    let mut is_kept = vec![false; entries.len()];
    let mut counts: HashMap<&str, usize> = HashMap::new();
    let mut tenants: HashMap<&str, u64> = HashMap::new();
    for (at, (key, bytes)) in entries.iter().enumerate().rev() {
        let count = counts.entry(key.object).or_default();
        *count += 1;
        is_kept[at] = *count <= MAX_ENTRIES;
        *tenants.entry(key.tenant()).or_default() += if is_kept[at] { *bytes } else { 0 };
    }
    let mut total: u64 = tenants.values().sum();
    // First from namespaces with more than half of the space, then from all.
    for share in [max_bytes / 2, 0] {
        for (at, (key, bytes)) in entries.iter().enumerate() {
            let used = tenants.entry(key.tenant()).or_default();
            if is_kept[at] && total > max_bytes && *used > share {
                is_kept[at] = false;
                *used -= bytes;
                total -= bytes;
            }
        }
    }
    (0..entries.len()).filter(|at| !is_kept[*at]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excess_of(objects: &[(&str, u64)], max_bytes: u64) -> Vec<usize> {
        let keys: Vec<_> =
            objects.iter().map(|(object, _)| format!("/trireme/history/core/{object}/update-1-a")).collect();
        let sized =
            keys.iter().zip(objects).map(|(key, (_, bytes))| (HistoryKey::parse(key).unwrap(), *bytes));
        excess(&sized.collect::<Vec<_>>(), max_bytes)
    }

    #[test]
    fn the_oldest_entries_go_first_but_a_large_namespace_costs_itself() {
        let even = [("secrets/a/x", 10), ("secrets/b/x", 10), ("secrets/c/x", 10)];
        assert_eq!(excess_of(&even, 30), [0; 0]);
        assert_eq!(excess_of(&even, 20), [0]);
        assert_eq!(excess_of(&even, 0), [0, 1, 2]);
        let large = [("secrets/a/x", 10), ("namespaces/b", 1), ("secrets/b/x", 40), ("secrets/b/y", 40)];
        assert_eq!(excess_of(&large, 80), [1, 2]);
    }

    #[test]
    fn an_object_keeps_its_newest_entries() {
        let mut entries = vec![("secrets/a/quiet", 1)];
        entries.extend([("secrets/a/busy", 1); MAX_ENTRIES + 2]);
        assert_eq!(excess_of(&entries, 1000), [1, 2]);
    }
}
