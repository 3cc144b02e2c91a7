//! Lets the deletion of a definition wait for the dependents of its objects. Once their kind is not served, the API cannot
//! confirm that the owners are gone, so a new leader would keep the dependents for good.

use super::graph::Graph;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// Time without progress after which the wait ends: admission may refuse a deletion for any time.
const PATIENCE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Read access to the graph of the garbage collector. Clones are cheap.
#[derive(Clone, Default)]
pub(crate) struct Dependents {
    /// Set while the collector runs and has all objects.
    pub(super) graph: watch::Sender<Option<Arc<Mutex<Graph>>>>,
}

impl Dependents {
    /// Returns when the deletion has begun for each object with an owner of this kind, or that reference is removed.
    pub async fn collected(&self, group: &str, kind: &str) {
        let mut graphs = self.graph.subscribe();
        let loaded = async { graphs.wait_for(Option::is_some).await.ok()?.clone() };
        let Ok(Some(graph)) = timeout(2 * PATIENCE, loaded).await else {
            tracing::warn!(
                group,
                kind,
                "cannot find the dependents of a deleted kind: not all objects are listed"
            );
            return;
        };
        let mut left = graph.lock().owned_by_kind(group, kind);
        let mut deadline = Instant::now() + PATIENCE;
        while !left.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            let before = left.len();
            let graph = graph.lock();
            left.retain(|uid| graph.get(uid).is_some_and(|item| item.depends_on_kind(group, kind)));
            if left.len() < before {
                deadline = Instant::now() + PATIENCE;
            }
        }
        if !left.is_empty() {
            tracing::warn!(group, kind, count = left.len(), "cannot delete the dependents of a deleted kind");
        }
    }
}
