//! Sends changed endpoints to the proxies without a plan, so that the time and the work depend only on the change.
//!
//! Each proxy has a Secret with the endpoints that differ from those in its table. The next table makes it empty again.

use super::{
    lookup::{CacheLookup, SharedCaches, services_of},
    secrets::put,
};
use crate::plan::{
    current_endpoints,
    workload::{ENDPOINTS_KEY, endpoints_secret},
};
use client::ObjectKey;
use futures::StreamExt;
use gateway::config::{
    Address, Upstream,
    files::{self, EndpointChanges},
};
use k8s_openapi::ByteString;
use kube::api::ObjectMeta;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Notify, time::sleep};
use tokio_util::task::AbortOnDropHandle;

/// With this many changed upstreams, a new table is planned.
const UPSTREAMS: usize = 256;
/// Most endpoints in the Secret. The largest upstreams beyond that wait for the new table.
const ENDPOINTS: usize = 20_000;
/// Pause after a write: changes arrive in bursts.
const PAUSE: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(2);

type Upstreams = BTreeMap<String, Vec<Address>>;
/// By namespace and name, each with its task.
type Proxies = HashMap<(String, String), (Arc<Proxy>, AbortOnDropHandle<()>)>;

/// A table in its Secret.
pub struct Table {
    digest: String,
    /// Of the proxy's Secrets.
    metadata: ObjectMeta,
    by_service: HashMap<ObjectKey, Upstreams>,
}

pub struct Endpoints {
    client: kube::Client,
    caches: SharedCaches,
    proxies: Arc<Mutex<Proxies>>,
    pub needs_plan: Arc<Notify>,
    _dispatcher: AbortOnDropHandle<()>,
}

struct Proxy {
    name: String,
    /// Its table, and the Services to look at; `None` for all.
    pending: Mutex<(Arc<Table>, Option<HashSet<ObjectKey>>)>,
    changed: Notify,
}

impl Table {
    pub fn new(file: &[u8], metadata: ObjectMeta, upstreams: &[Upstream]) -> Arc<Self> {
        let mut by_service = HashMap::<_, Upstreams>::new();
        for upstream in upstreams {
            let Some((namespace, name)) = upstream.service() else { continue };
            by_service
                .entry(ObjectKey::new(namespace, name))
                .or_default()
                .insert(upstream.name.clone(), upstream.endpoints.clone());
        }
        Arc::new(Self { digest: files::digest(file), metadata, by_service })
    }

    /// Updates the differences for these Services. Returns whether a new table should be planned.
    fn compare(
        &self,
        lookup: &CacheLookup,
        services: Option<HashSet<ObjectKey>>,
        changes: &mut Upstreams,
    ) -> bool {
        let upstreams: Vec<_> = match services {
            Some(services) => services.iter().filter_map(|service| self.by_service.get(service)).collect(),
            None => {
                changes.clear();
                self.by_service.values().collect()
            }
        };
        for (name, planned) in upstreams.into_iter().flatten() {
            // The endpoints of a deleted Service may soon belong to other pods.
            let current = current_endpoints(lookup, name).unwrap_or_default();
            _ = if current == *planned {
                changes.remove(name)
            } else {
                changes.insert(name.clone(), current)
            };
        }
        let count = changes.len();
        let mut sizes: Vec<_> =
            changes.iter().map(|(name, endpoints)| (endpoints.len() + 8, name.clone())).collect();
        sizes.sort();
        let mut total = 0;
        for (size, name) in sizes {
            total += size;
            _ = (total > ENDPOINTS).then(|| changes.remove(&name));
        }
        count >= UPSTREAMS || changes.len() < count
    }
}

impl Endpoints {
    pub fn start(client: kube::Client, caches: SharedCaches) -> Self {
        let proxies = Arc::new(Mutex::new(Proxies::new()));
        let mut changes = caches.slices.later_changes();
        let all = Arc::clone(&proxies);
        let dispatcher = tokio::spawn(async move {
            while let Some(change) = changes.next().await {
                let services = services_of(&change);
                all.lock().values().for_each(|(proxy, _)| proxy.note(&services));
            }
        });
        Self {
            client,
            caches,
            proxies,
            needs_plan: Arc::default(),
            _dispatcher: AbortOnDropHandle::new(dispatcher),
        }
    }

    /// Follows the endpoints of a table that has been written.
    pub fn follow(&self, name: &str, table: Arc<Table>) {
        let key = (table.metadata.namespace.clone().unwrap_or_default(), name.to_owned());
        let mut proxies = self.proxies.lock();
        let (proxy, _) = proxies.entry(key).or_insert_with(|| {
            let proxy = Arc::new(Proxy {
                name: name.into(),
                pending: (table.clone(), None).into(),
                changed: Notify::new(),
            });
            let task = run(proxy.clone(), self.client.clone(), self.caches.clone(), self.needs_plan.clone());
            (proxy, AbortOnDropHandle::new(tokio::spawn(task)))
        });
        let mut pending = proxy.pending.lock();
        if (&pending.0.digest, &pending.0.metadata) != (&table.digest, &table.metadata) {
            *pending = (table, None);
            proxy.changed.notify_one();
        }
    }

    /// Stops following all other proxies.
    pub fn retain(&self, proxies: &HashSet<(String, String)>) {
        self.proxies.lock().retain(|key, _| proxies.contains(key));
    }
}

impl Proxy {
    fn note(&self, services: &[ObjectKey]) {
        let (table, pending) = &mut *self.pending.lock();
        for service in services.iter().filter(|service| table.by_service.contains_key(service)) {
            pending.iter_mut().for_each(|pending| _ = pending.insert(service.clone()));
            self.changed.notify_one();
        }
    }
}

async fn run(proxy: Arc<Proxy>, client: kube::Client, caches: SharedCaches, needs_plan: Arc<Notify>) {
    let mut upstreams = Upstreams::new();
    let mut written = Vec::new();
    let mut has_failed = false;
    loop {
        let (table, services) = {
            let (table, services) = &mut *proxy.pending.lock();
            (table.clone(), services.replace(HashSet::new()))
        };
        let metadata = table.metadata.clone();
        let lookup = CacheLookup::new(caches.clone());
        let work = move || {
            let is_due = table.compare(&lookup, services, &mut upstreams);
            let changes = EndpointChanges { table: table.digest.clone(), upstreams };
            (
                files::to_json(&changes).map(|json| files::compress(&json)).unwrap_or_default(),
                changes.upstreams,
                is_due,
            )
        };
        let Ok((file, changes, mut is_due)) = tokio::task::spawn_blocking(work).await else { return };
        upstreams = changes;
        if file != written {
            let data = [(ENDPOINTS_KEY.to_owned(), ByteString(file.clone()))].into();
            let result =
                put(&client, &metadata, &endpoints_secret(&proxy.name), data, !upstreams.is_empty()).await;
            if let Err(error) = result.as_ref().map(|_| written = file)
                && !has_failed
            {
                tracing::warn!(
                    namespace = metadata.namespace,
                    proxy = proxy.name,
                    error,
                    "cannot write changed endpoints, retrying"
                );
            }
            has_failed = result.is_err();
            is_due |= has_failed && !upstreams.is_empty();
        }
        if is_due {
            needs_plan.notify_one();
        }
        sleep(if has_failed { RETRY } else { PAUSE }).await;
        if !has_failed {
            proxy.changed.notified().await;
        }
    }
}
