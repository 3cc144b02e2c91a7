//! Applies that have changed nothing. Operators and GitOps tools repeat them at each reconciliation. For the same request and the
//! same revision of the object, the merge, the defaults and the validation have the same result again. Admission may not.

use std::collections::HashSet;
use std::hash::{BuildHasher, Hash, RandomState};

use parking_lot::Mutex;

/// Size of one generation. Both take about 2 MB.
const MAX_ENTRIES: usize = 100_000;

/// Hashes of the recent ones.
#[derive(Default)]
pub(crate) struct UnchangedApplies {
    /// With a random key, so that clients cannot construct a collision.
    hasher: RandomState,
    /// The newer and the older generation.
    generations: Mutex<[HashSet<u64>; 2]>,
}

impl UnchangedApplies {
    /// `inputs` must be everything that the result depends on.
    pub(crate) fn hash(&self, inputs: impl Hash) -> u64 {
        self.hasher.hash_one(inputs)
    }

    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.generations.lock().iter().any(|generation| generation.contains(&hash))
    }

    pub(crate) fn insert(&self, hash: u64) {
        let [newer, older] = &mut *self.generations.lock();
        if newer.len() == MAX_ENTRIES {
            *older = std::mem::take(newer);
        }
        newer.insert(hash);
    }
}
