//! Counts the watches that see a write: the more there are, the more it costs.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::request::RequestInfo;

/// Open watches of a resource, a namespace of it, or an object. Watches that the store indexes by a field's value are
/// not counted: an event costs only those that it matches.
#[derive(Default)]
pub(crate) struct WatchTracker(Arc<Counts>);

#[derive(Default)]
struct Counts {
    keys: RandomState,
    /// By hash: a collision would only distort an estimate.
    open: Mutex<HashMap<u64, usize>>,
}

/// Counts one watch until dropped.
pub(crate) struct WatchGuard {
    counts: Arc<Counts>,
    key: u64,
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        let mut open = self.counts.open.lock();
        if let Some(count) = open.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                open.remove(&self.key);
            }
        }
    }
}

impl WatchTracker {
    pub(crate) fn add(&self, info: &RequestInfo) -> WatchGuard {
        let key = self.key(info, &info.namespace, &info.name);
        *self.0.open.lock().entry(key).or_default() += 1;
        WatchGuard { counts: self.0.clone(), key }
    }

    /// Returns the number of watches that may see a write.
    pub(super) fn count(&self, info: &RequestInfo) -> usize {
        let mut keys = [Some(self.key(info, "", "")), None, None];
        if !info.namespace.is_empty() {
            keys[1] = Some(self.key(info, &info.namespace, ""));
        }
        if !info.name.is_empty() {
            keys[2] = Some(self.key(info, &info.namespace, &info.name));
        }
        let open = self.0.open.lock();
        keys.iter().flatten().filter_map(|key| open.get(key)).sum()
    }

    fn key(&self, info: &RequestInfo, namespace: &str, name: &str) -> u64 {
        self.0.keys.hash_one((&info.group, &info.resource, namespace, name))
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    #[test]
    fn counts_watches_that_match_a_write() {
        let watchers = WatchTracker::default();
        let info = |path: &str| RequestInfo::parse(&Method::GET, path, true, None);
        let open: Vec<WatchGuard> =
            ["/api/v1/pods", "/api/v1/pods", "/api/v1/namespaces/a/pods", "/api/v1/secrets"]
                .map(|path| watchers.add(&info(path)))
                .into();
        let write = |path: &str| watchers.count(&RequestInfo::parse(&Method::PUT, path, false, None));
        let one =
            watchers.add(&RequestInfo::parse(&Method::GET, "/api/v1/namespaces/a/pods", true, Some("p")));
        assert_eq!(write("/api/v1/namespaces/a/pods/p"), 4);
        assert_eq!(write("/api/v1/namespaces/a/pods/q"), 3);
        assert_eq!(write("/api/v1/namespaces/b/pods/p"), 2);
        assert_eq!(write("/apis/apps/v1/namespaces/b/deployments/p"), 0);
        drop((open, one));
        assert_eq!(write("/api/v1/namespaces/a/pods/p"), 0);
        assert!(watchers.0.open.lock().is_empty());
    }
}
