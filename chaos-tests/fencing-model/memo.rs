//! The cache of a pure function. Millions of states share a few thousand arguments, and the crate `fencing` is not optimised.

use std::collections::BTreeMap;
use std::sync::Mutex;

pub struct Memo<K, V>(Mutex<BTreeMap<K, V>>);

impl<K, V> Default for Memo<K, V> {
    fn default() -> Self {
        Memo(Mutex::default())
    }
}

impl<K: Ord, V: Clone> Memo<K, V> {
    pub fn get(&self, key: K, calculate: impl FnOnce() -> V) -> V {
        self.0.lock().expect("no calculation has panicked").entry(key).or_insert_with(calculate).clone()
    }
}
