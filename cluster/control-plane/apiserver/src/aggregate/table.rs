//! All APIServices of the cluster, watched by this server, and their backends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::json::Value;
use arc_swap::ArcSwap;
use pki::Pki;
use registry::pipeline::Writer;
use rustls::client::ResolvesClientCert;
use store::EventKind;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backend::Backend;
use super::metrics::Metrics;
use super::priorities::OWN_GROUP;
use super::service::ApiService;
use crate::config::Config;
use crate::health::{Startup, Step};
use crate::nodes::Agents;
use registry::storage::Object;

pub(super) use registry::served::API_SERVICES as PREFIX;

/// Shared state of API aggregation.
pub(crate) struct Aggregator {
    pub(super) writer: Arc<Writer>,
    agents: Arc<Agents>,
    pub(super) pki: Pki,
    /// See [`Config::backend_check`].
    pub(super) backend_check: Duration,
    /// See [`Config::backend_refresh`].
    pub(super) backend_refresh: Duration,
    /// See [`crate::Isolation`].
    is_isolated: bool,
    /// Counts proxied long-running requests.
    pub(super) request_metrics: Arc<crate::metrics::Metrics>,
    /// Ends proxied responses.
    pub(super) stop: CancellationToken,
    table: ArcSwap<Table>,
    /// Number of changes of the table.
    changes: watch::Sender<u64>,
    /// Number of changes of the table and of the fetched documents.
    generation: AtomicU64,
    identity: Arc<dyn ResolvesClientCert>,
    pub(super) metrics: Metrics,
}

/// Snapshot of the APIServices.
#[derive(Clone, Default)]
pub(super) struct Table {
    services: BTreeMap<String, Arc<ApiService>>,
    /// By group, then version.
    backends: BTreeMap<String, BTreeMap<String, Arc<Backend>>>,
}

impl Aggregator {
    /// `identity` is the front-proxy certificate.
    ///
    /// # Errors
    /// A metric of the same name is already registered.
    pub(crate) fn new(
        cfg: &Config,
        identity: Arc<dyn ResolvesClientCert>,
        writer: Arc<Writer>,
        agents: Arc<Agents>,
        request_metrics: Arc<crate::metrics::Metrics>,
        stop: CancellationToken,
    ) -> Result<Self, prometheus::Error> {
        Ok(Self {
            table: ArcSwap::default(),
            changes: watch::Sender::new(0),
            generation: AtomicU64::new(0),
            identity,
            writer,
            agents,
            pki: cfg.pki.clone(),
            backend_check: cfg.backend_check,
            backend_refresh: cfg.backend_refresh,
            is_isolated: cfg.extensions.isolation.is_some(),
            request_metrics,
            stop,
            metrics: Metrics::new(&cfg.registry)?,
        })
    }

    pub(super) fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// Returns the backend of a group-version; none if this server serves it.
    pub(crate) fn backend(&self, group: &str, version: &str) -> Option<Arc<Backend>> {
        self.table.load().backends.get(group)?.get(version).cloned()
    }

    pub(super) fn table_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Invalidates the cached documents.
    pub(super) fn invalidate_documents(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Returns a counter that increases with every change.
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    fn replace(&self, change: impl FnOnce(&mut Table)) {
        let mut table = (*self.table()).clone();
        change(&mut table);
        self.table.store(Arc::new(table));
        self.invalidate_documents();
        self.changes.send_modify(|count| *count += 1);
    }

    fn set(&self, table: &mut Table, object: &Object) {
        let value: Value = match object.parse_value() {
            Ok(value) => value,
            Err(error) => return tracing::error!(key = %object.key, %error, "cannot parse an APIService"),
        };
        let service = Arc::new(ApiService::from_object(&value));
        let known = table.backends.get(&service.group).and_then(|v| v.get(&service.version)).cloned();
        table.remove(&service.name);
        if self.is_isolated && service.remote.is_some() {
            return;
        }
        self.metrics.available(&service.name, service.available);
        let ours = service.group.is_empty() || service.group == OWN_GROUP;
        if let Some(address) = service.remote.as_ref().filter(|_| !ours) {
            let backend = match known.filter(|backend| backend.address == *address) {
                Some(backend) => backend,
                None => Arc::new(Backend::new(
                    &service,
                    address,
                    &self.identity,
                    &self.agents,
                    &self.writer.store,
                )),
            };
            backend.set_available(service.available);
            let versions = table.backends.entry(service.group.clone()).or_default();
            versions.insert(service.version.clone(), backend);
        }
        table.services.insert(service.name.clone(), service);
    }
}

impl Table {
    pub(super) fn backends(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.backends.values().flat_map(BTreeMap::values)
    }

    /// Returns the APIService of a group-version.
    pub(super) fn service(&self, group: &str, version: &str) -> Option<&Arc<ApiService>> {
        self.services.get(&format!("{version}.{group}"))
    }

    fn remove(&mut self, name: &str) {
        let Some(gone) = self.services.remove(name) else { return };
        if let Some(versions) = self.backends.get_mut(&gone.group) {
            versions.remove(&gone.version);
            if versions.is_empty() {
                self.backends.remove(&gone.group);
            }
        }
    }
}

/// Watches the APIServices.
pub(super) async fn task(aggregator: Arc<Aggregator>, startup: Startup) {
    let aggregator = &aggregator;
    let store = &aggregator.writer.store;
    store
        .follow_prefix(
            PREFIX,
            |view| {
                aggregator.replace(|table| {
                    let found: Vec<Object> = view.range(PREFIX, None).collect();
                    let name = |object: &Object| object.key.strip_prefix(PREFIX).map(str::to_owned);
                    let names: Vec<String> = found.iter().filter_map(name).collect();
                    let gone = table.services.keys().filter(|name| !names.contains(name)).cloned();
                    for name in gone.collect::<Vec<_>>() {
                        aggregator.metrics.remove(&name);
                        table.remove(&name);
                    }
                    for object in found {
                        aggregator.set(table, &object);
                    }
                });
                startup.finish(Step::ApiServices);
            },
            |event| {
                aggregator.replace(|table| match event.kind {
                    EventKind::Put => aggregator.set(table, &event.object),
                    EventKind::Delete => {
                        let name = event.object.key.strip_prefix(PREFIX).unwrap_or_default();
                        aggregator.metrics.remove(name);
                        table.remove(name);
                    }
                });
            },
        )
        .await;
}
