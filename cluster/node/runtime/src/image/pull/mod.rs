//! Pulls images: manifest, configuration and layers. Concurrent pulls share their downloads.
//!
//! `documents.rs` fetches the manifests and the configuration; `layers.rs` downloads and unpacks the layers.

mod documents;
mod layers;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use futures::future::{BoxFuture, FutureExt, Shared};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::ImageInfo;
use super::cache::BlobCache;
use super::document::{Config, can_run, no_match};
use super::name::ImageName;
use super::registry::hosts::{self, Endpoint};
use super::registry::response::RegistryError;
use super::registry::{Registries, Repository};
use super::store::SyncTime;
use super::store::{Store, UnfinishedPulls, sha256_digest};
use crate::error::{ImageError, PullError};
use crate::spec::{RegistryAuth, RegistryConfig};

type Outcome = Result<Pulled, Arc<PullError>>;
/// Key of a running pull: full name of the image, the credentials, and the requester.
type Key = (String, Vec<RegistryAuth>, Requester);

/// Returns the current settings for a pull from the registry with this host. It may block.
pub type RegistrySource = Box<dyn Fn(&str, Requester) -> RegistryConfig + Send + Sync>;

/// Origin of a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Requester {
    /// A pod names the image.
    Pod,
    /// A command of the machine's user.
    User,
}

/// Result of a pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pulled {
    /// The pulled image.
    pub image: ImageInfo,
    /// Index of the given credentials with which the pull succeeded; `None` if none of them was used.
    pub credential: Option<usize>,
}

/// Progress of a pull. Layers that were already present count as done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullProgress {
    /// Number of layers; 0 until the manifest is known.
    pub layers: usize,
    /// Number of layers that are downloaded and unpacked.
    pub layers_done: usize,
    /// Compressed size of all layers, in bytes.
    pub bytes: u64,
    /// Number of these bytes that are downloaded or not needed.
    pub bytes_done: u64,
}

/// A running pull. It continues if all waiting callers are cancelled.
#[derive(Clone)]
pub struct Pulling {
    /// Current progress.
    pub progress: watch::Receiver<PullProgress>,
    outcome: Shared<BoxFuture<'static, Outcome>>,
}

impl Pulling {
    /// Waits for the result.
    pub async fn finish(self) -> Result<Pulled, PullError> {
        self.outcome.await.map_err(|e| Arc::try_unwrap(e).unwrap_or_else(PullError::Shared))
    }
}

/// Pulls images into a store.
pub struct Puller {
    inner: Arc<Inner>,
    running: Arc<Mutex<HashMap<Key, Pulling>>>,
}

struct Inner {
    store: Arc<Store>,
    /// Clients and tokens of the last settings.
    registries: Mutex<Arc<Registries>>,
    source: OnceLock<RegistrySource>,
    cache: Option<BlobCache>,
    /// Locks by layer digest, held while the layer is downloaded, because several images may share it.
    layer_locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

/// Attempt to pull an image from one endpoint.
struct Attempt<'a> {
    inner: &'a Arc<Inner>,
    name: &'a ImageName,
    repository: Repository<'a>,
    progress: &'a watch::Sender<PullProgress>,
}

impl Puller {
    /// Creates a puller for `store`.
    pub fn new(store: Arc<Store>, cfg: RegistryConfig) -> Puller {
        let cache = cfg.cache_dir.as_deref().map(BlobCache::below);
        let registries = Mutex::new(Arc::new(Registries::new(cfg)));
        let inner =
            Inner { store, cache, registries, source: OnceLock::new(), layer_locks: Mutex::default() };
        Puller { inner: Arc::new(inner), running: Arc::default() }
    }

    /// Makes each later pull take its settings from `source`. Only the first call has an effect.
    pub fn follow(&self, source: RegistrySource) {
        self.inner.source.get_or_init(|| source);
    }

    /// Starts to pull an image, or joins a running pull of it with the same credentials. `layers_in_use`
    /// returns the names of the layer directories that containers use.
    pub fn begin(
        &self,
        image: &str,
        auth: &[RegistryAuth],
        requester: Requester,
        layers_in_use: impl FnOnce() -> std::io::Result<BTreeSet<String>> + Send + 'static,
    ) -> Result<Pulling, PullError> {
        let name = ImageName::parse(image).map_err(|e| match e {
            ImageError::InvalidName { name, reason } => PullError::InvalidName { name, reason },
            source => PullError::Store { image: image.to_owned(), source },
        })?;
        let key = (name.to_string(), auth.to_vec(), requester);
        let mut running = self.running.lock();
        if let Some(pull) = running.get(&key) {
            return Ok(pull.clone());
        }
        let (sender, progress) = watch::channel(PullProgress::default());
        let inner = self.inner.clone();
        let all = self.running.clone();
        let done = key.clone();
        let work = async move {
            let outcome = pull_from_endpoints(&inner, &name, &done.1, requester, &sender).await;
            collect_garbage(&inner, outcome.as_ref().err(), layers_in_use).await;
            all.lock().remove(&done);
            outcome.map_err(Arc::new)
        };
        // A separate task, so that the pull continues if its first caller is cancelled.
        let task = tokio::spawn(work);
        let image = key.0.clone();
        let outcome = async move {
            task.await.unwrap_or_else(|e| {
                let source = ImageError::Document(format!("the pull was aborted: {e}"));
                Err(Arc::new(PullError::Store { image, source }))
            })
        };
        let pull = Pulling { progress, outcome: outcome.boxed().shared() };
        running.insert(key, pull.clone());
        Ok(pull)
    }
}

/// Removes the remains of pulls. If this one may succeed later, its downloads are kept.
async fn collect_garbage(
    inner: &Arc<Inner>,
    failure: Option<&PullError>,
    layers_in_use: impl FnOnce() -> std::io::Result<BTreeSet<String>> + Send + 'static,
) {
    let unfinished = match failure.map(PullError::last) {
        Some(PullError::Manifest { .. } | PullError::BadDigest { .. } | PullError::Store { .. }) => {
            UnfinishedPulls::Remove
        }
        _ => UnfinishedPulls::Keep,
    };
    let store = inner.store.clone();
    match tokio::task::spawn_blocking(move || store.collect_garbage(unfinished, layers_in_use)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot remove unused layers and downloads"),
        Err(error) => tracing::error!(%error, "removal of unused layers and downloads panicked"),
    }
}

/// Returns the clients with the current settings for a registry.
async fn current_registries(inner: &Arc<Inner>, registry: &str, requester: Requester) -> Arc<Registries> {
    let (shared, registry) = (inner.clone(), registry.to_owned());
    let read =
        tokio::task::spawn_blocking(move || shared.source.get().map(|source| source(&registry, requester)))
            .await;
    let mut registries = inner.registries.lock();
    if let Ok(Some(current)) = read
        && current != *registries.config()
    {
        *registries = Arc::new(Registries::new(current));
    }
    registries.clone()
}

/// Tries all endpoints, until the first success or a failure of this machine.
async fn pull_from_endpoints(
    inner: &Arc<Inner>,
    name: &ImageName,
    auth: &[RegistryAuth],
    requester: Requester,
    progress: &watch::Sender<PullProgress>,
) -> Result<Pulled, PullError> {
    let registries = &current_registries(inner, &name.registry, requester).await;
    let endpoints = hosts::endpoints(registries.config(), name).map_err(|reason| PullError::Registry {
        image: name.to_string(),
        registry: name.registry.clone(),
        reason,
    })?;
    let mut errors = Vec::new();
    for endpoint in endpoints {
        let mut outcome = pull_from(inner, registries, name, &endpoint, auth, progress).await;
        if let (Err(error), Some(secure)) = (&outcome, endpoint.with_local_tls())
            && may_need_tls(error)
        {
            match pull_from(inner, registries, name, &secure, auth, progress).await {
                Err(PullError::Unreachable { .. }) => {}
                other => outcome = other,
            }
        }
        match outcome {
            Ok(_) | Err(PullError::Store { source: ImageError::Io { .. }, .. }) => return outcome,
            Err(error) => errors.push((endpoint.base.trim_end_matches("/v2").to_owned(), error)),
        }
    }
    match errors.len() {
        1 => Err(errors.remove(0).1),
        _ => Err(PullError::Endpoints { image: name.to_string(), errors }),
    }
}

/// Returns whether a server with TLS could have caused this error of a plain request.
fn may_need_tls(error: &PullError) -> bool {
    match error {
        PullError::Registry { reason, .. } => reason.starts_with("400 ") || reason.starts_with("502 "),
        other => matches!(other, PullError::Unreachable { .. }),
    }
}

/// Tries all credentials on an endpoint, because some registries answer wrong ones with 404 or 500. A mirror gets those of
/// the pod only if it refuses the node, and if they do not cross the network without TLS.
async fn pull_from(
    inner: &Arc<Inner>,
    registries: &Registries,
    name: &ImageName,
    endpoint: &Endpoint,
    auth: &[RegistryAuth],
    progress: &watch::Sender<PullProgress>,
) -> Result<Pulled, PullError> {
    let is_exposed =
        endpoint.base.starts_with("http:") && !super::registry::address::is_loopback(&endpoint.host);
    let auth = if endpoint.registry.is_some() && is_exposed { &[] } else { auth };
    let as_node = (endpoint.registry.is_some() || auth.is_empty()).then_some(None);
    let mut failure = PullError::NotFound { image: name.to_string() };
    for credential in as_node.into_iter().chain((0..auth.len()).map(Some)) {
        let repository = registries.repository(endpoint, credential.map(|i| &auth[i]));
        progress.send_replace(PullProgress::default());
        failure = match (Attempt { inner, name, repository, progress }).run().await {
            Ok(image) => return Ok(Pulled { image, credential }),
            Err(error) => error,
        };
        match failure {
            PullError::Unauthorized { .. } => {}
            PullError::NotFound { .. } | PullError::Registry { .. } if credential.is_some() => {}
            _ => break,
        }
    }
    Err(failure)
}

impl Attempt<'_> {
    fn registry_error(&self, error: RegistryError) -> PullError {
        let image = self.name.to_string();
        let registry = self.repository.endpoint.host.clone();
        match error {
            RegistryError::NotFound => PullError::NotFound { image },
            RegistryError::Unauthorized(reason) => PullError::Unauthorized { image, reason },
            RegistryError::Unreachable(reason) | RegistryError::Interrupted(reason) => {
                PullError::Unreachable { image, registry, reason }
            }
            RegistryError::Busy(reason, _) | RegistryError::Server(reason) | RegistryError::Other(reason) => {
                PullError::Registry { image, registry, reason }
            }
        }
    }

    fn image_error(&self, error: ImageError) -> PullError {
        let image = self.name.to_string();
        match error {
            ImageError::BadDigest { expected, got } => PullError::BadDigest { image, expected, got },
            ImageError::Document(reason) => PullError::Manifest { image, reason },
            source => PullError::Store { image, source },
        }
    }

    /// Returns the stored image of this name, if it has this digest.
    fn find_unchanged(&self, digest: &str) -> Option<ImageInfo> {
        let image = self.inner.store.find(&self.name.with_digest(digest))?.info;
        (self.name.digest.is_some() || image.names.contains(&self.name.to_string())).then_some(image)
    }

    async fn run(&self) -> Result<ImageInfo, PullError> {
        let current = self.current_digest().await?;
        if let Some(image) = current.as_deref().and_then(|digest| self.find_unchanged(digest)) {
            return Ok(image);
        }
        let top = self.top_manifest(current.as_deref()).await?;
        let top_digest = sha256_digest(&top);
        let (bytes, manifest, is_unlabelled) = self.select_manifest(top).await?;
        let missing = || ImageError::Document("manifest without configuration".into());
        let descriptor = manifest.config.clone().ok_or_else(missing).map_err(|e| self.image_error(e))?;
        let digests = [sha256_digest(&bytes), descriptor.digest.clone()];
        let _documents = self.inner.store.claim(&digests);
        let config_bytes = self.config(&descriptor).await?;
        let config = Config::parse(&config_bytes).map_err(|e| self.image_error(e))?;
        // Otherwise the architecture is not compared: cross-compiled images often name that of their builder.
        if is_unlabelled && !can_run(&config.architecture) {
            return Err(self.image_error(no_match(&config.architecture)));
        }
        let layers = manifest.layers_of(&config).map_err(|e| self.image_error(e))?;
        let compressed = layers.iter().map(|layer| &layer.digest);
        let _layers = self.inner.store.claim(config.rootfs.diff_ids.iter().chain(compressed));
        self.fetch_layers(&config.rootfs.diff_ids, &layers).await?;
        let size = layers.iter().map(|l| l.size).sum::<u64>() + config_bytes.len() as u64;
        let store = self.inner.store.clone();
        let names = [self.name.clone()];
        let digests = [self.name.with_digest(&top_digest)];
        let add =
            move || store.add_image(&config_bytes, Some(&bytes), &names, &digests, size, SyncTime::Later);
        self.blocking(add).await.inspect(|_| self.inner.store.sync_in_background())
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, PullError> {
        let result = tokio::task::spawn_blocking(work).await;
        let result =
            result.unwrap_or_else(|e| Err(ImageError::Document(format!("unpacking was aborted: {e}"))));
        result.map_err(|e| self.image_error(e))
    }
}
