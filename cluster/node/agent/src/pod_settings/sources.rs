//! ConfigMaps, Secrets and ClusterTrustBundles referenced by this node's pods, watched while a pod needs them. Each
//! ConfigMap and Secret is watched by name, because a node may not read others; the bundles share one watch. Copies are
//! kept in a memory file system, which outlives the agent, so that the next agent can restart containers while no API
//! server answers. With `--start-pods-offline` they are on disk, and outlive a reboot.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::well_known::ROOT_CA_CONFIG_MAP;
use client::newer_kinds::ClusterTrustBundle;
use client::{Api, Cache, Cacheable, ToJson, url_encode};
use futures::stream::{BoxStream, SelectAll, StreamExt};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use parking_lot::{Mutex, RwLock};

use crate::pod_settings::env::{ReferencedObjects, SourceRef};

/// Time limit for the first response about an object. Then the pod has to retry.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// ConfigMaps are watched this much longer than a pod needs them: the next pod of the namespace mostly refers to the
/// same ones (each refers to the cluster's CA bundle), and need not wait for them.
const KEEP_WATCHING: Duration = Duration::from_secs(30);

/// A server allows 1,000 requests on a connection. If watches used them all, the agent's other requests would wait for ever.
const WATCHES_PER_CONNECTION: usize = 500;

/// Changes of trust bundles that cause only one update of a pod: the first list has a change for each bundle.
const MERGED_CHANGES: usize = 1024;

/// The objects were not received: no API server, or no permission.
#[derive(Debug, thiserror::Error)]
#[error("failed to sync {0} cache: timed out waiting for the condition")]
pub struct NotSynced(&'static str);

/// All watched objects of the node. Clones share them.
#[derive(Clone)]
pub struct Sources {
    /// The agent's own client comes first.
    connections: Arc<Mutex<Vec<Arc<kube::Client>>>>,
    /// Source of further connections.
    servers: Option<client::Servers>,
    /// Directory of the copies.
    copies: PathBuf,
    watched: Arc<Mutex<ByName>>,
}

/// By namespace and reference. The namespace of trust bundles is empty.
type ByName = HashMap<(String, SourceRef), Weak<Watched>>;

struct Watched {
    cache: WatchedCache,
    /// Counts this watch on its connection.
    connection: Arc<kube::Client>,
}

enum WatchedCache {
    ConfigMap(Cache<ConfigMap>),
    Secret(Cache<Secret>),
    TrustBundles(Cache<ClusterTrustBundle>),
}

/// Objects referenced by one pod. The watches last as long as this value, those of ConfigMaps a little longer.
pub struct PodSources {
    namespace: String,
    watched: RwLock<Vec<(SourceRef, Arc<Watched>)>>,
    /// Objects that are read once before their first use. Their watches are older than the pod, and may lag behind the
    /// change for which it was created.
    unconfirmed: Mutex<BTreeSet<SourceRef>>,
}

/// File name of an object's copy. Unambiguous, because neither namespaces nor names contain an underscore.
/// The API does not validate the names in the volumes of a pod, so they may contain `/`.
fn file_name(namespace: &str, source: &SourceRef) -> String {
    match source {
        SourceRef::ConfigMap(name) => format!("{namespace}_configmap_{}.json", url_encode(name)),
        SourceRef::Secret(name) => format!("{namespace}_secret_{}.json", url_encode(name)),
        SourceRef::TrustBundles => "clustertrustbundles.json".to_owned(),
    }
}

impl Sources {
    pub fn new(client: kube::Client, servers: Option<client::Servers>, copies: PathBuf) -> Self {
        Sources {
            connections: Arc::new(Mutex::new(vec![Arc::new(client)])),
            servers,
            copies,
            watched: Arc::default(),
        }
    }

    /// Returns a connection with room for a watch. Each clone of it counts as one.
    fn connection(&self) -> Arc<kube::Client> {
        let mut all = self.connections.lock();
        if let Some(free) = all.iter().find(|client| Arc::strong_count(client) <= WATCHES_PER_CONNECTION) {
            return free.clone();
        }
        match self.servers.as_ref().map(client::Servers::connect_more) {
            Some(Ok(client)) => all.push(Arc::new(client)),
            Some(Err(error)) => {
                tracing::error!(%error, "cannot open a further connection for ConfigMaps and Secrets")
            }
            None => {}
        }
        all[all.len() - 1].clone()
    }

    fn watch_one<K>(&self, client: &kube::Client, namespace: &str, name: &str, copy: &str) -> Cache<K>
    where
        K: Cacheable + ToJson + kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        let api = Api::namespaced(client.clone(), namespace);
        Cache::builder(api).named(name).keep_in(self.copies.join(copy)).start()
    }

    /// Removes leftover copies of a previous agent. Call this once all pods are known.
    pub fn remove_stale_copies(&self) -> io::Result<()> {
        let all = self.watched.lock();
        let known: BTreeSet<String> =
            all.keys().map(|(namespace, source)| file_name(namespace, source)).collect();
        for entry in std::fs::read_dir(&self.copies)? {
            let entry = entry?;
            // A copy that is being written has the extension "new".
            let name = PathBuf::from(entry.file_name()).with_extension("json");
            if !name.to_str().is_some_and(|name| known.contains(name)) {
                std::fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Removes the copies of objects that no pod needs any more.
    pub fn remove_unused(&self) {
        let mut all = self.watched.lock();
        all.retain(|(namespace, source), watched| {
            let is_used = watched.strong_count() > 0;
            if !is_used
                && let Err(error) = std::fs::remove_file(self.copies.join(file_name(namespace, source)))
            {
                tracing::debug!(%namespace, %error, "copy of an object not removed");
            }
            is_used
        });
    }

    /// Starts to watch the objects referenced by a pod of `namespace`. A pod that `is_new` gets versions that are at least as
    /// new as it is.
    pub fn open(&self, namespace: &str, refs: BTreeSet<SourceRef>, is_new: bool) -> PodSources {
        let may_lag = |source: &SourceRef| {
            let is_constant = matches!(source, SourceRef::ConfigMap(name) if name == ROOT_CA_CONFIG_MAP);
            is_new
                && !is_constant
                && self.watched.lock().contains_key(&(namespace.to_owned(), source.clone()))
        };
        let unconfirmed = Mutex::new(refs.iter().filter(|source| may_lag(source)).cloned().collect());
        let watched = RwLock::new(self.watch(namespace, refs));
        PodSources { namespace: namespace.to_owned(), watched, unconfirmed }
    }

    fn watch(&self, namespace: &str, refs: BTreeSet<SourceRef>) -> Vec<(SourceRef, Arc<Watched>)> {
        self.remove_unused();
        let mut all = self.watched.lock();
        refs.into_iter()
            .map(|r| {
                let namespace = if r == SourceRef::TrustBundles { "" } else { namespace };
                let key = (namespace.to_owned(), r.clone());
                if let Some(known) = all.get(&key).and_then(Weak::upgrade) {
                    return (r, known);
                }
                let copy = file_name(namespace, &r);
                let client = self.connection();
                let cache = match &r {
                    SourceRef::ConfigMap(name) => {
                        WatchedCache::ConfigMap(self.watch_one(&client, namespace, name, &copy))
                    }
                    SourceRef::Secret(name) => {
                        WatchedCache::Secret(self.watch_one(&client, namespace, name, &copy))
                    }
                    SourceRef::TrustBundles => {
                        let all = Cache::builder(Api::all((*client).clone()));
                        WatchedCache::TrustBundles(all.keep_in(self.copies.join(copy)).start())
                    }
                };
                let new = Arc::new(Watched { cache, connection: client });
                all.insert(key, Arc::downgrade(&new));
                (r, new)
            })
            .collect()
    }
}

impl PodSources {
    /// Watches additional references, for example of a new ephemeral container. Returns whether there were any.
    pub fn extend(&self, sources: &Sources, mut refs: BTreeSet<SourceRef>) -> bool {
        refs.retain(|r| !self.watched.read().iter().any(|(known, _)| known == r));
        if refs.is_empty() {
            return false;
        }
        let more = sources.watch(&self.namespace, refs);
        self.watched.write().extend(more);
        true
    }

    /// Current objects. Waits for the first response about each.
    pub async fn objects(&self) -> Result<ReferencedObjects, NotSynced> {
        let mut objects = ReferencedObjects::default();
        let all = self.watched.read().clone();
        for (r, watched) in &all {
            match (&watched.cache, r) {
                (WatchedCache::ConfigMap(cache), SourceRef::ConfigMap(name)) => {
                    synced(cache, "configmap").await?;
                    self.confirm(r, name, cache, &watched.connection).await.ok_or(NotSynced("configmap"))?;
                    if let Some(object) = cache.get(&self.namespace, name) {
                        objects.config_maps.insert(name.clone(), object);
                    }
                }
                (WatchedCache::Secret(cache), SourceRef::Secret(name)) => {
                    synced(cache, "secret").await?;
                    self.confirm(r, name, cache, &watched.connection).await.ok_or(NotSynced("secret"))?;
                    if let Some(object) = cache.get(&self.namespace, name) {
                        objects.secrets.insert(name.clone(), object);
                    }
                }
                (WatchedCache::TrustBundles(cache), _) => {
                    synced(cache, "clustertrustbundle").await?;
                    objects.trust_bundles = cache.list();
                }
                (WatchedCache::ConfigMap(_) | WatchedCache::Secret(_), _) => {}
            }
        }
        Ok(objects)
    }

    /// Puts the current version of an unconfirmed object into its cache. Returns `None` if no server has answered.
    async fn confirm<K>(
        &self,
        source: &SourceRef,
        name: &str,
        cache: &Cache<K>,
        client: &kube::Client,
    ) -> Option<()>
    where
        K: Cacheable + kube::Resource<DynamicType = (), Scope = k8s_openapi::NamespaceResourceScope>,
    {
        if self.unconfirmed.lock().contains(source) {
            let api = Api::<K>::namespaced(client.clone(), &self.namespace);
            let read = tokio::time::timeout(SYNC_TIMEOUT, api.get_opt(name)).await.ok()?;
            let read =
                read.inspect_err(|error| tracing::debug!(name, %error, "cannot read a pod's configuration"));
            read.ok()?.into_iter().for_each(|object| cache.record_write(object));
            self.unconfirmed.lock().remove(source);
        }
        Some(())
    }

    /// Yields whenever one of the objects changes, and once for each that exists.
    pub fn changes(&self) -> SelectAll<BoxStream<'static, ()>> {
        let one = |watched: &Watched| match &watched.cache {
            WatchedCache::ConfigMap(cache) => cache.changes().map(|_| ()).boxed(),
            WatchedCache::Secret(cache) => cache.changes().map(|_| ()).boxed(),
            WatchedCache::TrustBundles(cache) => {
                cache.changes().ready_chunks(MERGED_CHANGES).map(|_| ()).boxed()
            }
        };
        futures::stream::select_all(self.watched.read().iter().map(|(_, w)| one(w)))
    }
}

impl Drop for PodSources {
    fn drop(&mut self) {
        // Outside of the async runtime, the agent is ending.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for (_, watched) in self.watched.get_mut().drain(..) {
            if let WatchedCache::ConfigMap(cache) = &watched.cache {
                runtime.spawn(keep_watching(cache.clone(), watched));
            }
        }
    }
}

/// Holds a watch for [`KEEP_WATCHING`], or until it fails: without a pod that needs the object, the node may not resume it.
async fn keep_watching(cache: Cache<ConfigMap>, _watch: Arc<Watched>) {
    // Both outcomes end it.
    let _ = tokio::time::timeout(KEEP_WATCHING, cache.failure()).await;
}

async fn synced<K: Cacheable>(cache: &Cache<K>, kind: &'static str) -> Result<(), NotSynced> {
    if cache.is_synced() {
        return Ok(());
    }
    tokio::time::timeout(SYNC_TIMEOUT, cache.synced()).await.map_err(|_| NotSynced(kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources_without_server(dir: &tempfile::TempDir) -> Sources {
        let ca = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
        let endpoints = client::Endpoints {
            urls: vec!["https://127.0.0.1:1".to_owned()],
            ca_pem: ca.cert.pem(),
            identity: None,
            token: None,
            ..Default::default()
        };
        let (_sender, endpoints) = tokio::sync::watch::channel(endpoints);
        let (client, servers) = client::connect_live(endpoints, client::Route::default()).unwrap();
        Sources::new(client, Some(servers), dir.path().to_owned())
    }

    #[tokio::test]
    async fn a_failed_watch_ends_with_its_last_pod() {
        let dir = tempfile::tempdir().unwrap();
        let sources = sources_without_server(&dir);
        drop(sources.open("shop", [SourceRef::ConfigMap("settings".to_owned())].into(), false));
        let is_watched = || sources.watched.lock().values().any(|watched| watched.strong_count() > 0);
        assert!(is_watched(), "it is kept for the next pod");
        let ended = async {
            while is_watched() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(KEEP_WATCHING / 2, ended).await.expect("the watch ends");
    }

    #[tokio::test]
    async fn watches_leave_room_on_their_connections() {
        let dir = tempfile::tempdir().unwrap();
        let sources = sources_without_server(&dir);
        let open = |namespace, count| {
            sources.open(
                namespace,
                (0..count).map(|n: usize| SourceRef::Secret(n.to_string())).collect(),
                false,
            )
        };
        let watches =
            || Vec::from_iter(sources.connections.lock().iter().map(|client| Arc::strong_count(client) - 1));
        let greedy = open("greedy", 1000);
        let _neighbour = open("neighbour", 1);
        assert_eq!(watches(), [500, 500, 1]);
        drop(greedy);
        let _later = open("later", 2);
        assert_eq!(watches(), [2, 0, 1]);
    }
}
