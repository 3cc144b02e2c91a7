//! Watches the metadata of every resource, as resources are added and removed.

use super::{Collector, graph_updater::GraphUpdater};
use crate::common::discovered::{DISCOVERY_DELAY, Discovered, Meta, definitions, discover};
use client::{Api, Cache, Change};
use futures::{StreamExt, stream::BoxStream};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Delay before discovery is retried after a failure.
const DISCOVERY_RETRY: Duration = Duration::from_secs(1);
/// Interval of discoveries while the initial objects are loaded.
const REDISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// Resources whose objects neither have nor are owners, but change constantly.
const IGNORED: [&str; 2] = ["events", "events.events.k8s.io"];

pub(crate) struct Watches {
    collector: Collector,
    running: HashMap<Discovered, Watch>,
    /// Number of watches that were started.
    started: u32,
    /// Notified when resources may have been added or removed.
    changed: mpsc::Receiver<()>,
    _definitions: [Cache<Meta>; 2],
}

/// Watch that keeps the objects of one resource in the graph.
struct Watch {
    updater: Arc<GraphUpdater>,
    _stop: DropGuard,
}

impl Watches {
    pub fn new(collector: Collector) -> Self {
        let (sender, changed) = mpsc::channel(1);
        let definitions = definitions(&collector.client);
        for cache in &definitions {
            let mut changes: BoxStream<'static, Change<Meta>> = cache.changes().boxed();
            let sender = sender.clone();
            tokio::spawn(async move {
                while changes.next().await.is_some() {
                    // A full channel means that a notification is already pending.
                    let _ = sender.try_send(());
                }
            });
        }
        Self { collector, running: HashMap::new(), started: 0, changed, _definitions: definitions }
    }

    /// Returns when the graph has all existing objects. After `deadline`, those of built-in resources are enough: an
    /// aggregated API or a conversion webhook may fail for any time.
    pub async fn wait_for_objects(&mut self, deadline: Instant) {
        loop {
            self.refresh_until_success().await;
            // A resource that is removed before its first list never loads: the next discovery stops its watch.
            let loaded = async {
                for (resource, watch) in &self.running {
                    let mut is_loaded = watch.updater.is_loaded.subscribe();
                    // Cannot fail: the updater has the sender.
                    let loaded = async { drop(is_loaded.wait_for(|is| *is).await) };
                    if resource.is_built_in() {
                        loaded.await;
                    } else if timeout_at(deadline, loaded).await.is_err() {
                        tracing::warn!(
                            resource = resource.name(),
                            "garbage collection continues without the first list of a resource"
                        );
                    }
                }
            };
            if tokio::time::timeout(REDISCOVERY_INTERVAL, loaded).await.is_ok() {
                return;
            }
            let waiting = self.running.iter().filter(|(_, watch)| !*watch.updater.is_loaded.borrow());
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
            let owned = self.collector.graph.lock().with_unknown_owners();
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
        for (_, watch) in self.running.extract_if(|resource, _| !resources.contains(resource)) {
            watch.updater.remove_all();
        }
        for resource in resources {
            if !self.running.contains_key(&resource) {
                let watch = self.watch(&resource);
                self.running.insert(resource, watch);
            }
        }
        Ok(())
    }

    fn watch(&mut self, resource: &Discovered) -> Watch {
        self.started += 1;
        let api: Api<Meta> = Api::all_with(self.collector.client.clone(), &resource.resource);
        let graph = self.collector.graph.clone();
        let queue = self.collector.queue.clone();
        let updater = Arc::new(GraphUpdater::new(graph, queue, resource.clone(), self.started));
        let stop = CancellationToken::new();
        tokio::spawn(stop.clone().run_until_cancelled_owned(
            client::Cache::builder(api).ownership_only().deliver_to(updater.clone()),
        ));
        Watch { updater, _stop: stop.drop_guard() }
    }
}
