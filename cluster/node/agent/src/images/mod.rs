//! Container images: presence, pulls, and access control.
//!
//! - `keyring`: selection of credentials; `redact`: redaction of secrets; `provider` (with `provider_config`):
//!   credential provider plugins
//! - `records`: which pods may use a present image; `needed`: images that pods need; `gc`: garbage collection

pub mod gc;
mod keyring;
mod needed;
mod provider;
mod provider_config;
mod records;
mod redact;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::EventType;
use k8s_openapi::api::core::v1::{Container, ObjectReference, Pod, PodSpec, Secret, Volume};
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, Opts};
use runtime::{ImageInfo, PullError, PullProgress, Pulled, RegistryAuth, Runtime};
use tokio::sync::{Notify, OnceCell, Semaphore};

use crate::common::events::EventRecorder;
use crate::contact::offline::OfflineCopies;
use crate::pod::input::PullFailure;
use keyring::{Credential, Keyring, Source};
use provider::Providers;
use records::{ImageRecords, ImageRef};

pub use needed::{PodImages, PodsUnknown};
pub use provider_config::{ConfigError as ProviderError, check as check_provider_config};
pub use records::Verification;

/// Prefix of images that are built into the program and in no registry.
const BUILT_IN: &str = "docker.io/trireme/";
/// Interval of progress events during a long pull.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Image settings.
#[derive(Clone, Debug, Default)]
pub struct ImageSettings {
    /// Garbage collection.
    pub gc: gc::Policy,
    /// Policy for pods that use images pulled for others.
    pub verification: Verification,
    /// Configuration and program directory of the credential provider plugins.
    pub providers: Option<(PathBuf, PathBuf)>,
    /// Maximum number of concurrent pulls, at least 1; `None`: no limit.
    pub max_parallel_pulls: Option<u16>,
    /// Directory of the archives that are imported at the start; `None`: `images` in the data directory.
    pub import_dir: Option<PathBuf>,
}

/// Error at the start of the image manager.
#[derive(Debug, thiserror::Error)]
pub enum ImagesError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    CredentialProvider(#[from] ProviderError),
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// Images of the node, shared by all pods.
pub struct ImageManager {
    runtime: Arc<Runtime>,
    events: EventRecorder,
    pods: Arc<PodImages>,
    records: ImageRecords,
    providers: Providers,
    /// Credentials of the node itself: `config.json` in its data directory, in Docker's format.
    node_credentials: Keyring,
    metrics: Metrics,
    /// Notified after each pull.
    pulled: Notify,
    /// Each running pull holds a permit.
    pull_slots: Semaphore,
    import_dir: PathBuf,
    /// Set when the archives of that directory have been imported.
    imported: OnceCell<()>,
}

/// Metrics under the kubelet's names.
struct Metrics {
    pulls: HistogramVec,
    collected: IntCounterVec,
}

impl Metrics {
    fn register(registry: &prometheus::Registry) -> Result<Metrics, prometheus::Error> {
        let pulls = HistogramOpts::new(
            "kubelet_image_pull_duration_seconds",
            "Duration in seconds to pull an image.",
        );
        let pulls =
            pulls.buckets(vec![1.0, 5.0, 10.0, 20.0, 30.0, 60.0, 180.0, 300.0, 600.0, 900.0, 1200.0, 1800.0]);
        let collected =
            Opts::new("kubelet_image_garbage_collected_total", "Unused images removed, by reason.");
        let metrics = Metrics {
            pulls: HistogramVec::new(pulls, &["image_size_in_bytes"])?,
            collected: IntCounterVec::new(collected, &["reason"])?,
        };
        registry.register(Box::new(metrics.pulls.clone()))?;
        registry.register(Box::new(metrics.collected.clone()))?;
        Ok(metrics)
    }
}

/// Pull policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}

impl PullPolicy {
    fn parse(text: Option<&str>) -> PullPolicy {
        match text {
            Some("Always") => PullPolicy::Always,
            Some("Never") => PullPolicy::Never,
            _ => PullPolicy::IfNotPresent,
        }
    }
}

/// Image that a container requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredImage {
    /// As written in the pod's specification.
    image: String,
    policy: PullPolicy,
    /// Name of its volume, if it is not the container's own image.
    pub volume: Option<String>,
}

impl RequiredImage {
    /// Accepts a present image in spite of the pull policy Always, if the node starts its pods without a server.
    pub async fn relax_if_offline(&mut self, offline: &OfflineCopies) {
        if self.policy == PullPolicy::Always && offline.is_offline().await {
            self.policy = PullPolicy::IfNotPresent;
        }
    }
}

/// Images required before `container` can be created: those of the volumes that it mounts, then its own.
pub fn required_images(pod: &PodSpec, container: &Container) -> Vec<RequiredImage> {
    let mounted = |volume: &&Volume| container.volume_mounts.iter().flatten().any(|m| m.name == volume.name);
    let volumes = pod.volumes.iter().flatten().filter(mounted).filter_map(|volume| {
        let source = volume.image.as_ref()?;
        Some(RequiredImage {
            image: source.reference.clone().unwrap_or_default(),
            policy: PullPolicy::parse(source.pull_policy.as_deref()),
            volume: Some(volume.name.clone()),
        })
    });
    let own = RequiredImage {
        image: container.image.clone().unwrap_or_default(),
        policy: PullPolicy::parse(container.image_pull_policy.as_deref()),
        volume: None,
    };
    volumes.chain([own]).collect()
}

/// Returns whether an image is built into the program.
fn is_built_in(image: &ImageInfo) -> bool {
    image.names.iter().any(|name| name.starts_with(BUILT_IN))
}

impl ImageManager {
    /// Opens the records and reads the configured credentials.
    pub fn open(
        settings: &ImageSettings,
        data_dir: &Path,
        runtime: Arc<Runtime>,
        pods: Arc<PodImages>,
        client: &kube::Client,
        events: EventRecorder,
        registry: &prometheus::Registry,
    ) -> Result<ImageManager, ImagesError> {
        let at = |path: PathBuf| move |source| ImagesError::File { path, source };
        let path = data_dir.join("image-pulls.json");
        let records = ImageRecords::open(&path, settings.verification.clone()).map_err(at(path.clone()))?;
        records.recover(&runtime.images()).map_err(at(path))?;
        let providers = match &settings.providers {
            Some((config, programs)) => Providers::open(config, programs, client.clone())?,
            None => Providers::none(client.clone()),
        };
        let node_credentials = read_node_credentials(&data_dir.join("config.json"))?;
        let metrics = Metrics::register(registry)?;
        let pulled = Notify::new();
        let pull_slots =
            Semaphore::new(settings.max_parallel_pulls.map_or(Semaphore::MAX_PERMITS, usize::from));
        Ok(ImageManager {
            runtime,
            events,
            pods,
            records,
            providers,
            node_credentials,
            metrics,
            pulled,
            pull_slots,
            import_dir: settings.import_dir.clone().unwrap_or_else(|| data_dir.join("images")),
            imported: OnceCell::new(),
        })
    }

    /// Imports the node's archives once, and waits for that. The node's heartbeats and running containers do not wait.
    async fn import_archives(&self) {
        let import = async || {
            for error in self.runtime.import_directory(&self.import_dir).await {
                tracing::warn!(%error, "images not imported");
                self.events.node(true, "ImageImportFailed", format!("Failed to import images: {error}"));
            }
        };
        self.imported.get_or_init(import).await;
    }

    /// Provides an image for a pod with these pull secrets. Records the usual events.
    pub async fn ensure(
        &self,
        pod: &Pod,
        required: &RequiredImage,
        secrets: &[Arc<Secret>],
        about: &ObjectReference,
    ) -> Result<ImageInfo, PullFailure> {
        let image = required.image.as_str();
        let Some(image_ref) = ImageRef::parse(image) else {
            let image = runtime::image::redact_credentials(image);
            let message = format!(
                "Failed to apply default image tag \"{image}\": couldn't parse image name \"{image}\": invalid \
                 reference format"
            );
            self.events.object(about, EventType::Warning, "InspectFailed", message.clone());
            return Err(PullFailure { reason: "InvalidImageName", message });
        };
        self.import_archives().await;
        let loaded = self.provide_locally(image, &image_ref, about).await?;
        let is_loaded = loaded.is_some() && self.records.may_use_preloaded(&image_ref);
        let present = loaded.or_else(|| self.runtime.image(image));
        let needs_no_registry = is_loaded || present.as_ref().is_some_and(is_built_in);
        let mut credentials = None;
        if let Some(info) = present
            && (needs_no_registry || required.policy != PullPolicy::Always)
        {
            let mut usable = needs_no_registry || self.records.may_use(&info, &image_ref, &[]);
            if !usable {
                let own = self.credentials(pod, &image_ref.repository, secrets, about).await;
                let sources: Vec<Source> = own.iter().map(|c| c.source.clone()).collect();
                usable = self.records.may_use(&info, &image_ref, &sources);
                credentials = Some(own);
            }
            if usable {
                let message = format!(
                    "Container image \"{image}\" already present on machine and can be accessed by the pod"
                );
                self.events.object(about, EventType::Normal, "Pulled", message);
                return Ok(info);
            }
        }
        if required.policy == PullPolicy::Never {
            // Also if the image is present but not accessible to this pod, which must not learn of it.
            let message = format!("Container image \"{image}\" is not present with pull policy of Never");
            self.events.object(about, EventType::Warning, "ErrImageNeverPull", message.clone());
            return Err(PullFailure { reason: "ErrImageNeverPull", message });
        }
        let credentials = match credentials {
            Some(known) => known,
            None => self.credentials(pod, &image_ref.repository, secrets, about).await,
        };
        self.pull(image, &image_ref, &credentials, about).await.map_err(|mut failure| {
            // Only pods that may use the image learn that it is present.
            let is_usable = self.runtime.image(image).is_some_and(|info| self.records.may_use(&info, &image_ref, &[]));
            if is_usable && required.policy == PullPolicy::Always {
                failure.message += ". The image is on this node, but the pull policy Always asks the registry: use IfNotPresent";
            }
            failure
        })
    }

    /// Makes the gateway's image, or unpacks and returns an image that was loaded into the local cluster.
    async fn provide_locally(
        &self,
        image: &str,
        image_ref: &ImageRef,
        about: &ObjectReference,
    ) -> Result<Option<ImageInfo>, PullFailure> {
        let (action, result) = match image_ref.name == runtime::image::GATEWAY_IMAGE {
            true => ("make the built-in", self.runtime.make_gateway_image().await.map(|()| None)),
            false => ("read the loaded", self.runtime.loaded_image(image).await),
        };
        result.map_err(|error| {
            let message = format!("Failed to {action} image \"{image}\": {error}");
            self.events.object(about, EventType::Warning, "Failed", message.clone());
            PullFailure { reason: "ErrImagePull", message }
        })
    }

    /// Credentials for a repository: first those of the pod's secrets, then the node's, then those of plugins.
    async fn credentials(
        &self,
        pod: &Pod,
        repository: &str,
        secrets: &[Arc<Secret>],
        about: &ObjectReference,
    ) -> Vec<Credential> {
        let mut keyring = Keyring::default();
        for secret in secrets {
            if let Err(error) = keyring.add_secret(secret) {
                let name = secret.metadata.name.as_deref().unwrap_or_default();
                let message = format!("Image pull secret \"{name}\" is not used: {error}");
                self.events.object(about, EventType::Warning, "FailedToRetrieveImagePullSecret", message);
            }
        }
        let mut found = keyring.lookup(repository);
        found.extend(self.node_credentials.lookup(repository));
        found.extend(self.providers.credentials(pod, repository).await);
        found
    }

    async fn pull(
        &self,
        image: &str,
        image_ref: &ImageRef,
        credentials: &[Credential],
        about: &ObjectReference,
    ) -> Result<ImageInfo, PullFailure> {
        let event = |kind, reason: &str, message: String| self.events.object(about, kind, reason, message);
        let failed = |message: String| PullFailure { reason: "ErrImagePull", message };
        self.records.begin(image_ref).map_err(|e| {
            failed(format!("Failed to record image pull intent for container image \"{image}\": {e}"))
        })?;
        event(EventType::Normal, "Pulling", format!("Pulling image \"{image}\""));
        let queued = Instant::now();
        let _slot = self.pull_slots.acquire().await.map_err(|error| failed(error.to_string()))?;
        let started = Instant::now();
        let auth: Vec<RegistryAuth> = credentials.iter().map(|c| c.auth.clone()).collect();
        let outcome = self.transfer(image, &auth, about).await;
        let source = |i: Option<usize>| i.map_or(Source::Node, |i| credentials[i].source.clone());
        let pulled = outcome.as_ref().ok().map(|p| (p.image.id.as_str(), source(p.credential)));
        if let Err(error) = self.records.end(image_ref, pulled) {
            tracing::warn!(image, %error, "image pull not recorded: the next pod has to verify its credentials");
        }
        match outcome {
            Ok(Pulled { image: info, .. }) => {
                let took = started.elapsed();
                let text = go_duration(took);
                let total = go_duration(queued.elapsed());
                let size = info.size;
                let message = format!(
                    "Successfully pulled image \"{image}\" in {text} ({total} including waiting). Image size: {size} \
                     bytes."
                );
                event(EventType::Normal, "Pulled", message);
                self.metrics.pulls.with_label_values(&[size_label(size)]).observe(took.as_secs_f64());
                self.pulled.notify_one();
                Ok(info)
            }
            Err(error) => {
                let message = error.root().to_string();
                event(EventType::Warning, "Failed", format!("Failed to pull image \"{image}\": {message}"));
                Err(failed(message))
            }
        }
    }

    /// Waits for a pull. Records progress events if it takes long.
    async fn transfer(
        &self,
        image: &str,
        auth: &[RegistryAuth],
        about: &ObjectReference,
    ) -> Result<Pulled, PullError> {
        let pulling = self.runtime.begin_pull(image, auth)?;
        let progress = pulling.progress.clone();
        let mut end = std::pin::pin!(pulling.finish());
        loop {
            tokio::select! {
                outcome = &mut end => return outcome,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => {
                    let message = format!("Pulling image \"{image}\": {}", progress_text(&progress.borrow()));
                    self.events.object(about, EventType::Normal, "Pulling", message);
                }
            }
        }
    }
}

/// Credentials of the node; empty if the file does not exist.
fn read_node_credentials(path: &Path) -> Result<Keyring, ImagesError> {
    let entries = match std::fs::read(path) {
        Ok(bytes) => keyring::parse_config(&bytes).map_err(std::io::Error::other),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(e) => Err(e),
    };
    let entries = entries.map_err(|source| ImagesError::File { path: path.to_owned(), source })?;
    let mut keyring = Keyring::default();
    keyring.add(entries, |_| Source::Node);
    Ok(keyring)
}

fn progress_text(p: &PullProgress) -> String {
    let mb = |bytes: u64| bytes as f64 / 1e6;
    let layers = if p.layers == 1 { "layer" } else { "layers" };
    format!("{:.1} of {:.1} MB, {} of {} {layers}", mb(p.bytes_done), mb(p.bytes), p.layers_done, p.layers)
}

/// Formats a duration in milliseconds like Go: `350ms`, `1.2s`, `1m15.204s`.
fn go_duration(d: Duration) -> String {
    let ms = d.as_millis();
    if ms < 1000 {
        return format!("{ms}ms");
    }
    let minutes = ms / 60_000;
    let ms = ms % 60_000;
    let seconds = format!("{}.{:03}", ms / 1000, ms % 1000);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, m) => format!("{m}m{seconds}s"),
        (h, m) => format!("{h}h{m}m{seconds}s"),
    }
}

/// Size class, as in the kubelet's metric.
fn size_label(bytes: u64) -> &'static str {
    let classes = [
        (0, "0-10MB"),
        (10, "10MB-100MB"),
        (100, "100MB-500MB"),
        (500, "500MB-1GB"),
        (1 << 10, "1GB-5GB"),
        (5 << 10, "5GB-10GB"),
        (10 << 10, "10GB-20GB"),
        (20 << 10, "20GB-30GB"),
        (30 << 10, "30GB-40GB"),
        (40 << 10, "40GB-60GB"),
        (60 << 10, "60GB-100GB"),
        (100 << 10, "GT100GB"),
    ];
    classes.iter().rev().find(|(megabytes, _)| bytes > megabytes << 20).map_or("N/A", |(_, label)| label)
}

/// Image reference in a container's status.
pub fn status_reference(info: &ImageInfo) -> String {
    info.digests.first().cloned().unwrap_or_else(|| info.id.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn image_volumes_mounted_by_the_container_come_first() {
        let volume = |name: &str| json!({"name": name, "image": {"reference": name, "pullPolicy": "Always"}});
        let pod: PodSpec = serde_json::from_value(json!({
            "volumes": [volume("used"), volume("unused"), {"name": "e", "emptyDir": {}}],
            "containers": [{"name": "c", "image": "own", "imagePullPolicy": "Never",
                "volumeMounts": [{"name": "used", "mountPath": "/a"}, {"name": "e", "mountPath": "/b"}]}]}))
        .unwrap();
        let required = |image: &str, policy, volume: Option<&str>| RequiredImage {
            image: image.to_owned(),
            policy,
            volume: volume.map(str::to_owned),
        };
        let expected =
            [required("used", PullPolicy::Always, Some("used")), required("own", PullPolicy::Never, None)];
        assert_eq!(required_images(&pod, &pod.containers[0]), expected);
    }

    #[test]
    fn durations_are_formatted_like_in_go() {
        for (ms, text) in [
            (350, "350ms"),
            (1000, "1s"),
            (1204, "1.204s"),
            (1200, "1.2s"),
            (75_204, "1m15.204s"),
            (60_000, "1m0s"),
            (3_661_500, "1h1m1.5s"),
        ] {
            assert_eq!(go_duration(Duration::from_millis(ms)), text);
        }
        let sizes = [(0, "N/A"), (1, "0-10MB"), (11 << 20, "10MB-100MB"), (200 << 30, "GT100GB")];
        assert!(sizes.into_iter().all(|(bytes, label)| size_label(bytes) == label));
    }
}
