//! Finds the pods of one node without reading all pods. Every node lists its own when it starts.
//!
//! The index is built on demand, for one revision, and costs writes nothing. Invariant: a pod that is on a node in any view either is
//! on it in the index, or has a change with that node between the two revisions.

use std::collections::HashMap;
use std::sync::Arc;

use store::{Revision, WatchRequest};

/// Key prefix of all pods.
pub(super) const PODS: &str = "/core/pods/";
pub(super) const NODE_NAME: &str = "spec.nodeName";
/// Number of revisions after which the index is built again.
const MAX_AGE_REVISIONS: Revision = 20_000;
const PODS_PER_YIELD: usize = 500;

/// The lock makes concurrent lists wait for one pass over the pods.
#[derive(Default)]
pub(super) struct PodsByNode(tokio::sync::Mutex<Option<Index>>);

struct Index {
    revision: Revision,
    keys: HashMap<String, Vec<Arc<str>>>,
}

impl PodsByNode {
    /// Returns sorted keys, which include those of all pods of the node in the view.
    pub(super) async fn keys(&self, store: &store::Store, view: &store::View, node: &str) -> Vec<Arc<str>> {
        let mut index = self.0.lock().await;
        if let Some(keys) = index.as_ref().and_then(|index| index.keys_at(store, view.revision(), node)) {
            return keys;
        }
        let built = Index::build(view).await;
        index.insert(built).keys.get(node).cloned().unwrap_or_default()
    }
}

impl Index {
    async fn build(view: &store::View) -> Self {
        let mut keys: HashMap<String, Vec<Arc<str>>> = HashMap::new();
        for (number, pod) in view.range(PODS, None).enumerate() {
            if number % PODS_PER_YIELD == PODS_PER_YIELD - 1 {
                tokio::task::yield_now().await;
            }
            keys.entry(pod.field(NODE_NAME).unwrap_or_default().to_owned())
                .or_default()
                .push(pod.key.clone());
        }
        Self { revision: view.revision(), keys }
    }

    /// Returns `None` if the index is too far from the revision.
    fn keys_at(&self, store: &store::Store, revision: Revision, node: &str) -> Option<Vec<Arc<str>>> {
        if self.revision.abs_diff(revision) > MAX_AGE_REVISIONS {
            return None;
        }
        let field = Some((NODE_NAME.to_owned(), node.to_owned()));
        let request = WatchRequest { prefix: PODS.to_owned(), from: self.revision.min(revision), field };
        let mut keys = store.changed_keys(&request, self.revision.max(revision)).ok()?;
        keys.extend(self.keys.get(node).into_iter().flatten().cloned());
        keys.sort_unstable();
        keys.dedup();
        Some(keys)
    }
}
