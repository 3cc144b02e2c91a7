//! Simulated watchers: watch a prefix or a field, disconnect, and resume at other members.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use store::{Consistency, WatchError, WatchItem, WatchRequest, WatchStream};

use super::cluster::SimCluster;
use super::observe::record_item;
use super::process::RunningMember;
use super::rng::SimRng;
use super::world::World;
use crate::history::What;

pub struct SimWatcher {
    world: Arc<World>,
    cluster: Arc<SimCluster>,
    rng: SimRng,
    prefix: String,
    node: Option<u64>,
    /// All events up to this revision were received.
    from: u64,
}

impl SimWatcher {
    #[must_use]
    pub fn new(id: u64, cluster: &Arc<SimCluster>) -> SimWatcher {
        let world = cluster.world.clone();
        let rng = world.rng(&format!("watcher {id}"));
        let prefix = if id.is_multiple_of(2) { "/" } else { "/g/" }.to_owned();
        let node = (id > 1).then_some(id % 3);
        SimWatcher { world, cluster: cluster.clone(), rng, prefix, node, from: 0 }
    }

    /// Watches until it is dropped.
    pub async fn run(mut self) {
        loop {
            let wait = Duration::from_millis(self.rng.between(1, 200));
            tokio::time::sleep(wait).await;
            let ids = self.cluster.ids();
            let Some(running) = self.rng.choose(&ids).and_then(|id| self.cluster.running(id)) else {
                continue;
            };
            self.watch(&running).await;
        }
    }

    async fn watch(&mut self, running: &RunningMember) {
        let prefix = self.prefix.clone();
        let from = self.from;
        let node = self.node;
        let field = node.map(|node| ("node".to_owned(), node.to_string()));
        let stream = match running.store.watch(WatchRequest { prefix: prefix.clone(), from, field }) {
            Ok(stream) => stream,
            Err(refusal) => {
                if let WatchError::Compacted(compacted) = refusal {
                    self.cluster.check_refusal(running.process.member, &compacted);
                }
                // List again, as clients do after a compaction.
                if let Ok(view) = running.store.view(Consistency::Linearizable).await {
                    self.from = view.revision();
                }
                return;
            }
        };
        let watch = self.world.id();
        self.world.record(What::Watch { watch, member: running.process.member, prefix, from, node });
        let stay = Duration::from_millis(self.rng.between(100, 6_000));
        let follow = self.follow(watch, stream);
        let followed = running.process.end.run_until_cancelled(tokio::time::timeout(stay, follow)).await;
        if followed.is_none() {
            self.end(watch, "the process was killed", false);
        }
    }

    fn end(&self, watch: u64, reason: &str, whole: bool) {
        self.world.record(What::End { watch, reason: reason.to_owned(), whole });
    }

    async fn follow(&mut self, watch: u64, mut stream: WatchStream) {
        let items = self.rng.between(1, 40);
        let mut last = self.from;
        for _ in 0..items {
            let Some(item) = stream.next().await else { return };
            if !self.handle(watch, item, &mut last) {
                return;
            }
        }
        // The events of a transaction become available together: drain them, so that `whole` is true.
        while let Some(Some(item)) = stream.next().now_or_never() {
            if !self.handle(watch, item, &mut last) {
                return;
            }
        }
        self.from = last;
        self.end(watch, "disconnected", true);
    }

    /// Records an item. Returns false if the watch has ended.
    fn handle(&mut self, watch: u64, item: Result<WatchItem, store::WatchEnd>, last: &mut u64) -> bool {
        match item {
            Ok(item) => {
                let revision = record_item(&self.world, watch, &item);
                // An event completes the revisions before its own, a progress notice its own, too.
                let complete = if matches!(item, WatchItem::Progress(_)) { revision } else { *last };
                if revision > *last {
                    self.from = self.from.max(complete);
                }
                *last = revision;
                true
            }
            Err(end) => {
                self.end(watch, &end.to_string(), false);
                if end == store::WatchEnd::Compacted {
                    self.from = 0;
                }
                false
            }
        }
    }
}
