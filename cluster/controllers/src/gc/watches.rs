//! Watches the metadata of every resource, as resources are added and removed.

use super::{Collector, graph::Item};
use crate::discovered::{Discovered, Meta, discover};
use client::{Cache, Change};
use futures::{FutureExt, StreamExt, stream::BoxStream};
use kube::{
    Api,
    core::{ApiResource, GroupVersionKind},
};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Delay before discovery, as the API needs some time to serve a newly defined custom resource.
const DISCOVERY_DELAY: Duration = Duration::from_millis(200);
/// Delay before discovery is retried after a failure.
const DISCOVERY_RETRY: Duration = Duration::from_secs(1);
/// Interval of discoveries while the initial objects are loaded.
const REDISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// Resources whose objects neither have nor are owners, but change constantly.
const IGNORED: [&str; 2] = ["events", "events.events.k8s.io"];

/// Number of objects of each resource that are kept decoded. Only changes read them.
const DECODED_OBJECTS: usize = 256;

pub(crate) struct Watches {
    collector: Collector,
    running: HashMap<Discovered, Watch>,
    /// Notified when resources may have been added or removed.
    changed: mpsc::Receiver<()>,
    _definitions: Vec<Cache<Meta>>,
}

/// Watch that keeps the objects of one resource in the graph.
struct Watch {
    /// Notified when all initial objects are in the graph.
    when_loaded: oneshot::Receiver<()>,
    _stop: DropGuard,
}

impl Watches {
    pub fn new(collector: Collector) -> Self {
        let (sender, changed) = mpsc::channel(1);
        let mut definitions = Vec::new();
        for (group, version, kind) in [
            ("apiextensions.k8s.io", "v1", "CustomResourceDefinition"),
            ("apiregistration.k8s.io", "v1", "APIService"),
        ] {
            let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
            let cache: Cache<Meta> = Cache::start(Api::all_with(collector.client.clone(), &resource));
            let mut changes: BoxStream<'static, Change<Meta>> = cache.changes().boxed();
            let sender = sender.clone();
            tokio::spawn(async move {
                while changes.next().await.is_some() {
                    // A full channel means that a notification is already pending.
                    let _ = sender.try_send(());
                }
            });
            definitions.push(cache);
        }
        Self { collector, running: HashMap::new(), changed, _definitions: definitions }
    }

    /// Returns when the graph has all existing objects.
    pub async fn wait_for_objects(&mut self) {
        loop {
            self.refresh_until_success().await;
            // A resource that is removed before its first list never loads: the next discovery stops its watch.
            let receivers = self.running.values_mut().map(|watch| &mut watch.when_loaded);
            let loaded = futures::future::join_all(receivers.filter(|receiver| !receiver.is_terminated()));
            if tokio::time::timeout(REDISCOVERY_INTERVAL, loaded).await.is_ok() {
                return;
            }
            let waiting = self.running.iter().filter(|(_, watch)| !watch.when_loaded.is_terminated());
            let resources: Vec<_> = waiting.map(|(resource, _)| resource.name()).collect();
            tracing::warn!(?resources, "garbage collection waits for the first list of these resources");
        }
    }

    /// Starts and stops watches as resources are added and removed.
    pub async fn follow_resources(&mut self) {
        while self.changed.recv().await.is_some() {
            tokio::time::sleep(DISCOVERY_DELAY).await;
            self.refresh_until_success().await;
            // The API can now return owners of kinds that were not served before.
            let owned = self.collector.graph.lock().with_owners();
            owned.into_iter().for_each(|uid| self.collector.queue.add(uid));
        }
    }

    async fn refresh_until_success(&mut self) {
        while let Err(error) = self.refresh().await {
            tracing::warn!(%error, "cannot discover API resources, retrying");
            tokio::time::sleep(DISCOVERY_RETRY).await;
        }
    }

    async fn refresh(&mut self) -> Result<(), kube::Error> {
        let mut resources = discover(&self.collector.client).await?;
        self.collector.resources.lock().clone_from(&resources);
        resources.retain(|resource| resource.watchable && !IGNORED.contains(&resource.name().as_str()));
        let removed: Vec<Discovered> =
            self.running.keys().filter(|r| !resources.contains(r)).cloned().collect();
        for resource in removed {
            self.running.remove(&resource);
            let uids = self.collector.graph.lock().of_resource(&resource);
            uids.iter().for_each(|uid| self.remove(uid));
        }
        for resource in resources {
            if !self.running.contains_key(&resource) {
                let watch = self.watch(&resource);
                self.running.insert(resource, watch);
            }
        }
        Ok(())
    }

    fn remove(&self, uid: &str) {
        let affected = self.collector.graph.lock().remove(uid);
        affected.into_iter().for_each(|uid| self.collector.queue.add(uid));
    }

    fn watch(&self, resource: &Discovered) -> Watch {
        let api: Api<Meta> = Api::all_with(self.collector.client.clone(), &resource.resource);
        let cache = Cache::builder(api).trim(trim).pack(DECODED_OBJECTS).start();
        let (collector, resource) = (self.collector.clone(), Arc::new(resource.clone()));
        let (loaded, when_loaded) = oneshot::channel();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        tokio::spawn(async move {
            let listen = async {
                cache.synced().await;
                let mut changes = cache.changes();
                while let Some(Some(change)) = changes.next().now_or_never() {
                    apply_change(&collector, &resource, &change);
                }
                let _ = loaded.send(());
                while let Some(change) = changes.next().await {
                    apply_change(&collector, &resource, &change);
                }
            };
            stopped.run_until_cancelled(listen).await;
        });
        Watch { when_loaded, _stop: stop.drop_guard() }
    }
}

fn apply_change(collector: &Collector, resource: &Arc<Discovered>, change: &Change<Meta>) {
    let uid = |object: &Option<Arc<Meta>>| object.as_ref().and_then(|object| object.metadata.uid.clone());
    let (old, new) = (uid(&change.old), uid(&change.new));
    let mut graph = collector.graph.lock();
    let mut affected = Vec::new();
    // An object of the same name with another uid is a different object.
    if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
        affected.extend(graph.remove(&old));
    }
    if let Some(object) = &change.new {
        affected.extend(graph.insert(Item::from_metadata(resource.clone(), object)));
    }
    drop(graph);
    affected.into_iter().for_each(|uid| collector.queue.add(uid));
}

/// Removes the metadata that the graph does not need.
fn trim(object: &mut Meta) {
    object.metadata.labels = None;
    object.metadata.annotations = None;
}
