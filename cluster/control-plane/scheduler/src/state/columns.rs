//! Columns: one value for each node. Computed columns are cached, and only the values of changed nodes are computed again,
//! so that all pods of a class (equal tolerations, node affinity or requests) share the work.

use std::{cell::RefCell, collections::HashMap, sync::Arc};

/// Index of a node in all columns.
pub type NodeId = usize;

/// Number of columns in one cache. The least recently used one is dropped.
const MAX_COLUMNS: usize = 256;

/// Logical time of each node's last change.
#[derive(Clone, Debug, Default)]
pub struct Generations {
    by_node: Vec<u64>,
    latest: u64,
}

impl Generations {
    /// Invalidates the cached values of a node.
    pub fn touch(&mut self, node: NodeId) {
        self.latest += 1;
        if self.by_node.len() <= node {
            self.by_node.resize(node + 1, self.latest);
        }
        self.by_node[node] = self.latest;
    }

    pub fn touch_all(&mut self) {
        self.latest += 1;
        self.by_node.fill(self.latest);
    }
}

/// Values by node, and the state that computing them needs.
#[derive(Clone, Debug, Default)]
pub struct Column<T, S = ()> {
    pub values: Vec<T>,
    pub state: S,
}

/// Columns by a key that contains all inputs of their values, except the node.
#[derive(Clone, Debug, Default)]
pub struct ColumnCache<T, S = ()> {
    entries: RefCell<HashMap<String, Entry<T, S>>>,
    uses: std::cell::Cell<u64>,
}

#[derive(Clone, Debug, Default)]
struct Entry<T, S> {
    column: Arc<Column<T, S>>,
    generation: u64,
    last_use: u64,
}

impl<T: Clone + Default, S: Clone + Default> ColumnCache<T, S> {
    /// Returns the column of `key`. Calls `compute` for the nodes that have changed since its last use.
    pub fn get(
        &self,
        key: &str,
        generations: &Generations,
        mut compute: impl FnMut(&mut S, NodeId) -> T,
    ) -> Arc<Column<T, S>> {
        let mut entries = self.entries.borrow_mut();
        if entries.len() >= MAX_COLUMNS && !entries.contains_key(key) {
            let oldest = entries.values().map(|entry| entry.last_use).min();
            entries.retain(|_, entry| Some(entry.last_use) != oldest);
        }
        let entry = entries.entry(key.to_owned()).or_default();
        self.uses.update(|uses| uses + 1);
        entry.last_use = self.uses.get();
        if entry.generation != generations.latest {
            let Column { values, state } = Arc::make_mut(&mut entry.column);
            values.resize(generations.by_node.len(), T::default());
            for (node, generation) in generations.by_node.iter().enumerate() {
                if *generation > entry.generation {
                    values[node] = compute(state, node);
                }
            }
            entry.generation = generations.latest;
        }
        entry.column.clone()
    }

    pub fn remove(&self, key: &str) {
        self.entries.borrow_mut().remove(key);
    }
}

/// Numbers above zero by node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeCounts(HashMap<NodeId, i64>);

impl NodeCounts {
    pub fn add(&mut self, node: NodeId, change: i64) {
        let count = self.0.entry(node).or_default();
        *count += change;
        if *count == 0 {
            self.0.remove(&node);
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, i64)> {
        self.0.iter().map(|(node, count)| (*node, *count))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Adds to the count of a node under `key`. Keys without counts are removed.
pub(crate) fn add_count<K: std::hash::Hash + Eq + Clone>(
    counts: &mut HashMap<K, NodeCounts>,
    key: &K,
    node: NodeId,
    change: i64,
) {
    let of_key = counts.entry(key.clone()).or_default();
    of_key.add(node, change);
    if of_key.is_empty() {
        counts.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_nodes_and_dropped_columns_are_computed_again() {
        let cache = ColumnCache::<usize>::default();
        let mut generations = Generations::default();
        let computed = |key: &str, generations: &Generations| {
            let mut nodes = Vec::new();
            cache.get(key, generations, |(), node| {
                nodes.push(node);
                node
            });
            nodes
        };
        (0..3).for_each(|node| generations.touch(node));
        assert_eq!(computed("a", &generations), [0, 1, 2]);
        assert!(computed("a", &generations).is_empty());
        generations.touch(1);
        generations.touch(3);
        assert_eq!(computed("a", &generations), [1, 3]);
        (0..MAX_COLUMNS).for_each(|other| drop(computed(&other.to_string(), &generations)));
        assert!(computed("1", &generations).is_empty());
        assert_eq!(computed("a", &generations), [0, 1, 2, 3]);
    }
}
