//! Applies the events of one resource's watch to the graph.

use super::graph::{Graph, Item, Source};
use crate::common::discovered::{Discovered, Meta};
use client::{Queue, WatchHandler};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use kube::api::ObjectMeta;
use parking_lot::Mutex;
use serde::Deserialize;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};
use tokio::sync::watch;

pub(super) struct GraphUpdater {
    graph: Arc<Mutex<Graph>>,
    queue: Queue<String>,
    resource: Arc<Discovered>,
    /// See [`Source`].
    watch: u32,
    list: AtomicU32,
    /// Set during a list: its objects that may need an action. They enter the graph together, because an owner that
    /// orphans its dependents must not be seen before them.
    listed: Mutex<Option<Vec<Item>>>,
    /// Set under the lock of the graph, which is not changed afterwards.
    is_stopped: AtomicBool,
    /// Set when the first list is in the graph.
    pub is_loaded: watch::Sender<bool>,
}

/// The fields that the graph needs. The others are skipped without decoding them.
#[derive(Deserialize)]
struct Object {
    #[serde(default)]
    metadata: Metadata,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    uid: Option<String>,
    namespace: Option<String>,
    name: Option<String>,
    resource_version: Option<String>,
    owner_references: Option<Vec<OwnerReference>>,
    finalizers: Option<Vec<String>>,
    deletion_timestamp: Option<Time>,
}

impl GraphUpdater {
    /// `watch` must differ from the numbers of all other watches.
    pub fn new(graph: Arc<Mutex<Graph>>, queue: Queue<String>, resource: Discovered, watch: u32) -> Self {
        let resource = Arc::new(resource);
        let is_loaded = watch::Sender::new(false);
        Self {
            graph,
            queue,
            resource,
            watch,
            list: 0.into(),
            listed: Mutex::default(),
            is_stopped: false.into(),
            is_loaded,
        }
    }

    /// Removes all objects of the resource from the graph, and ignores further events.
    pub fn remove_all(&self) {
        self.change(|graph| {
            self.is_stopped.store(true, Relaxed);
            graph.remove_from(|source| source.watch == self.watch)
        });
    }

    fn source(&self) -> Source {
        Source { watch: self.watch, list: self.list.load(Relaxed) }
    }

    /// Changes the graph, and queues the affected objects.
    fn change(&self, change: impl FnOnce(&mut Graph) -> Vec<String>) {
        let mut graph = self.graph.lock();
        let affected = if self.is_stopped.load(Relaxed) { Vec::new() } else { change(&mut graph) };
        drop(graph);
        affected.into_iter().for_each(|uid| self.queue.add(uid));
    }

    /// Returns an object, and its revision if it is not part of a list.
    fn decode(&self, object: &str) -> Option<(Item, Option<u64>)> {
        let decoded = serde_json::from_str::<Object>(object).inspect_err(|error| {
            tracing::error!(resource = self.resource.name(), %error, "skipping object: cannot decode it");
        });
        let Metadata {
            uid,
            namespace,
            name,
            resource_version,
            owner_references,
            finalizers,
            deletion_timestamp,
        } = decoded.ok()?.metadata;
        let metadata = ObjectMeta {
            uid,
            namespace,
            name,
            owner_references,
            finalizers,
            deletion_timestamp,
            ..ObjectMeta::default()
        };
        let revision = resource_version.and_then(|version| version.parse().ok()).unwrap_or(0);
        let item = Item::from_metadata(self.resource.clone(), &Meta { metadata });
        Some((item, self.listed.lock().is_none().then_some(revision)))
    }
}

impl WatchHandler for GraphUpdater {
    fn begin(&self, is_list: bool) {
        *self.listed.lock() = is_list.then(Vec::new);
        self.list.fetch_add(is_list.into(), Relaxed);
    }

    fn put(&self, object: &str) -> Option<u64> {
        let (item, revision) = self.decode(object)?;
        match &mut *self.listed.lock() {
            Some(listed) if item.may_need_action() => listed.push(item),
            _ => self.change(|graph| graph.insert(item, self.source())),
        }
        revision
    }

    fn delete(&self, object: &str) -> Option<u64> {
        let (item, revision) = self.decode(object)?;
        self.listed.lock().iter_mut().for_each(|listed| listed.retain(|other| other.uid != item.uid));
        self.change(|graph| graph.remove_deleted(&item));
        revision
    }

    fn end_list(&self, _: u64) {
        let (listed, now) = (self.listed.lock().take().unwrap_or_default(), self.source());
        self.change(|graph| {
            let mut affected: Vec<String> =
                listed.into_iter().flat_map(|item| graph.insert(item, now)).collect();
            // Objects of earlier lists that this one lacks were deleted in between.
            if now.list > 1 {
                affected.extend(graph.remove_from(|source| source.watch == now.watch && source != now));
            }
            affected
        });
        self.is_loaded.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(number: u8) -> String {
        json!({ "metadata": { "uid": uid(number), "resourceVersion": "7" } }).to_string()
    }

    fn uid(number: u8) -> String {
        uuid::Uuid::from_bytes([number; 16]).to_string()
    }

    #[tokio::test]
    async fn only_a_complete_list_removes_objects_and_only_those_of_its_resource() {
        let graph = Arc::<Mutex<Graph>>::default();
        let resource = kube::api::ApiResource::erase::<k8s_openapi::api::core::v1::ConfigMap>(&());
        let resource = Discovered { resource, namespaced: true, watchable: true, deletes_collections: true };
        let [own, other] =
            [1, 2].map(|watch| GraphUpdater::new(graph.clone(), Queue::new(), resource.clone(), watch));
        let known = || (0..5).filter(|n| graph.lock().owner(&uid(*n), "").is_some()).collect::<Vec<_>>();
        let list = |updater: &GraphUpdater, numbers: &[u8]| {
            updater.begin(true);
            numbers.iter().for_each(|n| assert_eq!(updater.put(&object(*n)), None));
        };
        list(&other, &[0]);
        list(&own, &[1, 2]);
        assert!(!*own.is_loaded.borrow());
        own.end_list(5);
        assert!(*own.is_loaded.borrow());
        own.begin(false);
        assert_eq!(own.put(&object(3)), Some(7));
        // The connection breaks during this list.
        list(&own, &[1, 4]);
        list(&own, &[2]);
        assert_eq!(known(), [0, 1, 2, 3, 4]);
        own.end_list(9);
        assert_eq!(known(), [0, 2]);
        own.remove_all();
        own.put(&object(1));
        assert_eq!(known(), [0]);

        let metadata =
            json!({ "uid": uid(4), "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["orphan"] });
        other.put(&json!({ "metadata": metadata }).to_string());
        assert!(known() == [0] && other.queue.is_empty(), "its dependents may follow in the list");
        other.end_list(9);
        assert_eq!((known(), other.queue.len()), (vec![0, 4], 1));
    }
}
