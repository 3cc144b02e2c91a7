//! Metrics of memory use: bytes and objects by kind, which is the first two segments of a key.

use std::collections::HashMap;
use std::sync::Arc;

use prometheus::IntGauge;

use crate::common::metrics::Metrics;
use crate::object::{EventKind, Revision};
use crate::state::Root;

/// Maximum number of kinds with their own metric; further ones count as `other`.
const MAX_KINDS: usize = 512;
const OTHER: &str = "other";

/// Counts objects by following the history, so that a write only updates its own kind.
pub(crate) struct KindMetrics {
    metrics: Arc<Metrics>,
    kinds: HashMap<Box<str>, Kind>,
    /// Revision up to which all changes are counted.
    counted_revision: Option<Revision>,
}

struct Kind {
    bytes: IntGauge,
    objects: IntGauge,
}

impl KindMetrics {
    pub(crate) fn new(metrics: Arc<Metrics>) -> KindMetrics {
        KindMetrics { metrics, kinds: HashMap::new(), counted_revision: None }
    }

    /// Counts the changes since the last call, or all objects if the history does not reach back to it.
    pub(crate) fn update(&mut self, root: &Root) {
        match self.counted_revision {
            Some(counted_revision) if counted_revision >= root.oldest_revision => {
                let first = root.position_after(counted_revision);
                for change in root.history.focus().narrow(first..) {
                    let put = change.kind == EventKind::Put;
                    let mut bytes = 0;
                    let mut objects = 0;
                    if put {
                        (bytes, objects) = (change.object.memory_bytes() as i64, 1);
                    }
                    if let Some(previous) = &change.previous {
                        (bytes, objects) = (bytes - previous.memory_bytes() as i64, objects - 1);
                    }
                    self.add(&change.object.key, bytes, objects);
                }
            }
            _ => self.recount(root),
        }
        self.counted_revision = Some(root.revision);
    }

    /// Counts all objects again, as after another state was loaded.
    pub(crate) fn recount(&mut self, root: &Root) {
        for kind in self.kinds.values() {
            kind.bytes.set(0);
            kind.objects.set(0);
        }
        root.objects.values().for_each(|object| self.add(&object.key, object.memory_bytes() as i64, 1));
        self.counted_revision = Some(root.revision);
    }

    fn add(&mut self, key: &str, bytes: i64, objects: i64) {
        let mut name = kind_of(key);
        if !self.kinds.contains_key(name) {
            if self.kinds.len() >= MAX_KINDS {
                name = OTHER;
            }
            let kind = Kind {
                bytes: self.metrics.sizes.kind_bytes.with_label_values(&[name]),
                objects: self.metrics.sizes.kind_objects.with_label_values(&[name]),
            };
            self.kinds.entry(name.into()).or_insert(kind);
        }
        if let Some(kind) = self.kinds.get(name) {
            kind.bytes.add(bytes);
            kind.objects.add(objects);
            if kind.objects.get() == 0 {
                self.forget(name);
            }
        }
    }

    /// Removes the series of a kind without objects, because its definition may be deleted. Nothing is removed while objects are
    /// counted as `other`: their kind would take the free place, and their deletions would be subtracted from the wrong series.
    fn forget(&mut self, name: &str) {
        if name == OTHER || !self.kinds.contains_key(OTHER) {
            self.kinds.remove(name);
            for gauges in [&self.metrics.sizes.kind_bytes, &self.metrics.sizes.kind_objects] {
                // The kind had both series.
                let _ = gauges.remove_label_values(&[name]);
            }
        }
    }
}

/// Returns the kind of a key: `apps/deployments` for `/apps/deployments/default/web`.
fn kind_of(key: &str) -> &str {
    let key = key.strip_prefix('/').unwrap_or(key);
    let ends = key.match_indices('/').map(|(at, _)| at);
    ends.take(2).last().map_or(key, |end| &key[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_is_the_first_two_segments_of_a_key() {
        let cases = [
            ("/apps/deployments/default/web", "apps/deployments"),
            ("/core/nodes/n1", "core/nodes"),
            ("/k/1", "k"),
            ("/k", "k"),
            ("k", "k"),
            ("", ""),
        ];
        for (key, kind) in cases {
            assert_eq!(kind_of(key), kind, "{key:?}");
        }
    }
}
