//! Settings of a cache, and the start of its tasks. Nothing here is generic: a task in a generic function would be compiled
//! again for every kind, with all of tokio's code that runs it.

use crate::cache::{
    disk::{self, DiskCopy},
    entry::Packer,
    reflector::{Reflector, WatchHandler, default_params},
    store::{Decode, Index, Store},
};
use futures::future::BoxFuture;
use kube::api::WatchParams;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The methods of [`crate::CacheBuilder`] describe the fields.
pub(crate) struct Settings {
    client: kube::Client,
    resource_url: String,
    pub params: WatchParams,
    pub indexes: Vec<(&'static str, Index)>,
    pub is_consistent: bool,
    pub is_lazy: bool,
    pub part_header: Option<&'static str>,
    pub copy: Option<DiskCopy>,
    pub packer: Option<Arc<Packer>>,
}

impl Settings {
    pub fn new(client: kube::Client, resource_url: String) -> Self {
        Self {
            client,
            resource_url,
            params: default_params(),
            indexes: Vec::new(),
            is_consistent: false,
            is_lazy: false,
            part_header: None,
            copy: None,
            packer: None,
        }
    }

    /// Starts the tasks that fill a store, pack its objects and write its copy. They end when the guard is dropped.
    pub fn start(mut self, decode: Decode) -> (Arc<Store>, Arc<DropGuard>) {
        let indexes = std::mem::take(&mut self.indexes);
        let store = Arc::new(Store::new(indexes, decode, self.packer.clone()));
        let stop = CancellationToken::new();
        if let Some(packer) = self.packer.take() {
            tokio::spawn(stop.clone().run_until_cancelled_owned(packer.run()));
        }
        if let Some(copy) = self.copy.take() {
            let writing = disk::maintain(copy, Arc::downgrade(&store));
            tokio::spawn(stop.clone().run_until_cancelled_owned(writing));
        }
        let lazy = self.is_lazy.then(|| store.clone());
        let reflector = self.into_reflector(store.clone(), store.restart.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            if let Some(store) = lazy {
                store.awaited.notified().await;
            }
            reflector.run().await;
        }));
        (store, Arc::new(stop.drop_guard()))
    }

    /// Runs the watch without a store. Boxed, so that its code is generated in this crate and not in each caller's.
    pub fn deliver_to(self, handler: Arc<dyn WatchHandler>) -> BoxFuture<'static, ()> {
        Box::pin(self.into_reflector(handler, Arc::default()).run())
    }

    fn into_reflector(self, handler: Arc<dyn WatchHandler>, restart: Arc<Notify>) -> Reflector {
        let Self { resource_url, client, params, is_consistent, part_header, .. } = self;
        Reflector { resource_url, client, params, is_consistent, part_header, restart, handler }
    }
}
