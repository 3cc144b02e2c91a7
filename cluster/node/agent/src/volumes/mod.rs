//! Pod volumes: set up before the first container starts, updated while the pod lives, and removed with it.
//!
//! - `set_up`: set-up of one volume, by its type; `needs_root`: volumes that a node without root refuses; `mounted`: volumes that
//!   containers use (pure)
//! - Types: `projected`: files from the API; `persistent`: claims and their drivers; `local_path`: the node's own provisioner;
//!   [`empty_dir`]; `host_path`, with `host_path_map` for paths that stand for others
//! - [`layout`]: directories and mounts; `removal`: their removal; `ownership`: `fsGroup`
//! - `usage`: measurements and quotas; [`stats`]: usage for metrics
//! - `record`: locations of a pod's volumes, for an agent that starts while no API server answers; `path`: one location, and its check
//!
//! Secrets and tokens are in a tmpfs below the data directory, and only `offline` writes them to disk. After a restart,
//! the agent finds its mounts in `/proc/self/mountinfo`, which serves as their journal.

mod empty_dir;
mod host_path;
mod host_path_map;
pub mod layout;
pub(crate) mod local_path;
mod mounted;
mod needs_root;
mod ownership;
mod path;
pub(crate) mod persistent;
pub(crate) mod projected;
mod record;
mod removal;
mod set_up;
pub mod stats;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use parking_lot::Mutex;

use crate::common::blocking;
use crate::common::events::EventRecorder;
use crate::contact::offline::OfflineCopies;
use crate::contact::service_account_token::TokenError;
use crate::pod::spec;
use crate::pod_settings::env::{NodeValues, ReferencedObjects};
use empty_dir::EmptyDirError;
use host_path::HostPathError;
pub use host_path_map::{HostPathMap, HostPathMapError, MappedPath, PathOwner};
pub use layout::Layout;
pub use local_path::kept::{DiskReserve, KeptVolumes, VOLUME_RETENTION};
pub use local_path::kept_copy::CopyProgress;
pub use mounted::lacks_volume;
use ownership::has_run;
use path::PathError;
#[cfg(test)]
pub use path::VolumePath;
pub use path::VolumePaths;
use persistent::claims::{Backing, ClaimError, ClaimedVolume};
use persistent::csi::{Csi, CsiError, CsiMount};
use persistent::external::{ExternalSource, ResolvedVolume};
pub use persistent::in_use::VolumesInUse;
use persistent::iscsi::{Iscsi, IscsiError, IscsiVolume};
use persistent::local_volume::LocalVolumeError;
use persistent::nfs::{NfsError, NfsVolume};
pub use projected::certificates::CertificateRequests;
use projected::certificates::PodCertificates;
use projected::content::{ContentError, ContentInput, is_api_data};
use projected::large::LargeVolumes;
pub use projected::signing_key::SigningKey;
use projected::token::Tokens;
use record::VolumeRecord;
use set_up::{set_up, write_files};

/// Check interval for local volumes and those of CSI drivers. Nodes may not watch claims.
const CHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(60);
/// Delay before files that could not be written are written again.
const RETRY: SignedDuration = SignedDuration::from_secs(10);
const CLOSED: &str = "the pod's volumes are being removed";

/// Error of a volume.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error(transparent)]
    HostPath(#[from] HostPathError),
    #[error(transparent)]
    Nfs(#[from] NfsError),
    #[error(transparent)]
    Iscsi(#[from] IscsiError),
    #[error(transparent)]
    Local(#[from] LocalVolumeError),
    #[error(transparent)]
    EmptyDir(#[from] EmptyDirError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Csi(#[from] CsiError),
    #[error(transparent)]
    Path(#[from] PathError),
    #[error(transparent)]
    Rootless(#[from] crate::pod_settings::rootless::RootlessError),
    #[error("failed to fetch token: {0}")]
    Token(#[from] TokenError),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("the {0} volume type is not supported by this node")]
    Unsupported(&'static str),
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> VolumeError + '_ {
    move |source| VolumeError::Io { path: path.to_owned(), source }
}

/// Sets up volumes for the pods of a node.
#[derive(Clone)]
pub struct VolumeManager {
    pub layout: Layout,
    pub client: kube::Client,
    pub offline: OfflineCopies,
    pub signing_key: tokio::sync::watch::Receiver<Option<SigningKey>>,
    pub certificate_requests: Arc<CertificateRequests>,
    pub events: EventRecorder,
    pub node_name: String,
    pub csi: Arc<Csi>,
    pub iscsi: Arc<Iscsi>,
    /// `PATH` for the `mount` of NFS volumes; by default that of the agent.
    pub search_path: Option<std::ffi::OsString>,
}

/// State of volume operations, which run one at a time.
#[derive(Default)]
struct Work {
    tokens: Tokens,
    /// Time of the next run, tokens aside.
    next_run: Option<Timestamp>,
    /// The volumes are being removed: nothing new may be created.
    closed: bool,
    large: LargeVolumes,
}

/// Volumes of one pod: set up by [`PodVolumes::prepare`], updated by [`PodVolumes::refresh`].
pub struct PodVolumes {
    manager: VolumeManager,
    pub certificates: PodCertificates,
    /// Held while files are written.
    files: tokio::sync::Mutex<Work>,
    /// Held during calls to CSI drivers and storage servers, which may take long.
    drivers: tokio::sync::Mutex<Work>,
    paths: Mutex<Arc<VolumePaths>>,
    /// One of the resolved claims has a volume that no other node can use.
    has_local_volume: AtomicBool,
    /// Names of the PersistentVolumes that the agent sets up itself, by their names in the pod.
    persistent: Mutex<BTreeMap<String, String>>,
}

impl PodVolumes {
    pub fn new(manager: VolumeManager) -> Self {
        let work = || Work { tokens: Tokens::new(manager.signing_key.clone()), ..Work::default() }.into();
        let files = work();
        let drivers = work();
        PodVolumes {
            certificates: PodCertificates::new(manager.certificate_requests.clone(), manager.events.clone()),
            manager,
            files,
            drivers,
            paths: Mutex::default(),
            has_local_volume: AtomicBool::default(),
            persistent: Mutex::default(),
        }
    }

    /// Requests the certificates and tokens that [`Self::prepare`] needs, in parallel with other preparations. On
    /// failure, `prepare` requests the tokens again.
    pub async fn request_credentials(&self, pod: &Arc<Pod>) {
        self.certificates.start(&self.manager.layout, pod).await;
        let mut work = self.files.lock().await;
        if work.closed {
            return;
        }
        if let Err(error) =
            work.tokens.renew(&self.manager.client, &self.manager.offline, pod, Timestamp::now()).await
        {
            tracing::debug!(pod = %spec::display(pod), %error, "token not available yet");
        }
    }

    /// Sets up the volumes that containers use, or those that are missing. The error message names the volume.
    pub async fn prepare(
        &self,
        pod: &Arc<Pod>,
        objects: &ReferencedObjects,
        node: &NodeValues,
    ) -> Result<(), String> {
        let mut resolved = BTreeMap::new();
        let mut work = self.drivers.lock().await;
        if work.closed {
            return Err(CLOSED.to_owned());
        }
        let used = mounted::by_pod(pod);
        for volume in spec::spec(pod).volumes.iter().flatten() {
            let one = if used.contains(&volume.name) {
                self.resolve(pod, volume, &mut work).await
            } else {
                self.external_source(pod, volume).await.map(|source| source.map(ExternalSource::into_unused))
            };
            let one = one.map_err(|e| set_up_failed(&volume.name, &e))?;
            resolved.extend(one.map(|one| (volume.name.clone(), one)));
        }
        drop(work);
        self.write(pod, objects, node, Some(resolved)).await?;
        self.show_by_claim(pod).await;
        Ok(())
    }

    /// Only logs a failure: the pod does not need these mounts.
    async fn show_by_claim(&self, pod: &Pod) {
        let work = self.drivers.lock().await;
        let (persistent, paths) = (self.persistent.lock().clone(), self.paths());
        if work.closed || persistent.is_empty() {
            return;
        }
        let layout = self.manager.layout.clone();
        let uid = spec::uid(pod).to_owned();
        let show = move || {
            let mut all = persistent.iter().filter_map(|(volume, name)| Some((name, paths.get(volume)?)));
            all.try_for_each(|(name, volume)| layout.show_by_claim(&uid, name, &volume.path))
        };
        if let Err(error) = blocking::run_apart(show).await.flatten() {
            tracing::warn!(pod = %spec::display(pod), %error, "backup programs will not find a volume");
        }
    }

    /// Resolves a volume that needs the API, a CSI driver or a storage server; `None` for others.
    async fn resolve(
        &self,
        pod: &Pod,
        volume: &Volume,
        work: &mut Work,
    ) -> Result<Option<ResolvedVolume>, VolumeError> {
        let source = self.external_source(pod, volume).await?;
        needs_root::check(pod, volume, source.as_ref())?;
        match source {
            Some(ExternalSource::Csi { mount, is_exclusive }) => {
                work.next_run = Some(Timestamp::now() + CHECK_INTERVAL);
                let path = self.manager.csi.mount(pod, &mount, &mut work.tokens).await?;
                Ok(Some(ResolvedVolume::Mounted { path, read_only: mount.read_only, is_exclusive }))
            }
            Some(ExternalSource::Iscsi { source, read_only, is_exclusive }) => {
                let path = self.manager.iscsi.mount(pod, &volume.name, &source, read_only).await?;
                if !source.is_block && !read_only && !has_run(pod) {
                    ownership::set_group_apart(pod, &path).await.map_err(at(&path))?;
                }
                Ok(Some(ResolvedVolume::Mounted { path, read_only, is_exclusive }))
            }
            Some(ExternalSource::Nfs { source, read_only, is_exclusive }) => {
                let path = self.manager.layout.nfs(spec::uid(pod), &volume.name);
                source.mount(self.manager.search_path.as_deref(), &path).await?;
                Ok(Some(ResolvedVolume::Mounted { path, read_only, is_exclusive }))
            }
            Some(ExternalSource::Claim(claimed)) => {
                if let Some(local) = claimed.expandable(&self.manager.layout) {
                    let delay = local.pending_expansion().map_or(CHECK_INTERVAL, |_| SignedDuration::ZERO);
                    work.next_run = work.next_run.into_iter().chain([Timestamp::now() + delay]).min();
                }
                Ok(Some(ResolvedVolume::Claimed(claimed)))
            }
            None => Ok(None),
        }
    }

    async fn external_source(
        &self,
        pod: &Pod,
        volume: &Volume,
    ) -> Result<Option<ExternalSource>, VolumeError> {
        if let Some(mount) = persistent::csi::inline(pod, volume) {
            return Ok(Some(ExternalSource::Csi { mount: Box::new(mount), is_exclusive: false }));
        }
        if let Some(source) = volume.iscsi.as_ref().map(IscsiVolume::inline) {
            let read_only = source.is_read_only();
            return Ok(Some(ExternalSource::Iscsi {
                source: Box::new(source),
                read_only,
                is_exclusive: !read_only,
            }));
        }
        if let Some(source) = volume.nfs.as_ref().map(|source| NfsVolume::new(source, Vec::new())) {
            return Ok(Some(ExternalSource::Nfs {
                read_only: source.read_only,
                source,
                is_exclusive: false,
            }));
        }
        let VolumeManager { client, offline, node_name, .. } = &self.manager;
        let claimed = persistent::claims::resolve(client, offline, node_name, pod, volume).await?;
        persistent::single_pod::reserve(&self.manager.layout, pod, &volume.name, claimed.as_ref()).await?;
        self.has_local_volume.fetch_or(claimed.as_ref().is_some_and(|c| c.is_node_local), Ordering::Relaxed);
        // Not those of iSCSI: an agent of release 0.2 could not release their devices.
        let own = claimed.iter().filter(|c| matches!(c.backing, Backing::Local(_) | Backing::Nfs(_)));
        self.persistent.lock().extend(own.map(|claimed| (volume.name.clone(), claimed.name.clone())));
        Ok(match claimed {
            Some(ClaimedVolume { backing: Backing::Csi(found), read_only, is_exclusive, .. }) => {
                let name = volume.name.clone();
                let mount = CsiMount { name, volume: *found, read_only, is_ephemeral: false };
                Some(ExternalSource::Csi { mount: Box::new(mount), is_exclusive })
            }
            Some(ClaimedVolume { backing: Backing::Iscsi(source), read_only, is_exclusive, .. }) => {
                Some(ExternalSource::Iscsi { source, read_only, is_exclusive })
            }
            Some(ClaimedVolume { backing: Backing::Nfs(source), read_only, is_exclusive, .. }) => {
                Some(ExternalSource::Nfs { source, read_only, is_exclusive })
            }
            other => other.map(ExternalSource::Claim),
        })
    }

    /// Updates the files from ConfigMaps, Secrets, the downward API and tokens. Also calls the CSI drivers that are
    /// due, and expands local volumes.
    pub async fn refresh(
        &self,
        pod: &Arc<Pod>,
        objects: &ReferencedObjects,
        node: &NodeValues,
    ) -> Result<(), String> {
        // An error in the files of one volume must not delay CSI drivers.
        let written = self.write(pod, objects, node, None).await;
        let now = Timestamp::now();
        self.files.lock().await.next_run = written.is_err().then_some(now + RETRY);
        let mut work = self.drivers.lock().await;
        if work.closed || work.next_run.is_none_or(|next| next > now) {
            return written;
        }
        work.next_run = Some(now + CHECK_INTERVAL);
        let VolumeManager { csi, client, layout, .. } = &self.manager;
        let used = mounted::by_pod(pod);
        for volume in spec::spec(pod).volumes.iter().flatten().filter(|volume| used.contains(&volume.name)) {
            let maintained = match self.external_source(pod, volume).await {
                Ok(Some(ExternalSource::Csi { mount, .. })) => {
                    csi.maintain(pod, &mount, &mut work.tokens).await.map_err(VolumeError::from)
                }
                Ok(Some(ExternalSource::Claim(claimed))) => match claimed.expandable(layout) {
                    Some(local) => {
                        local.expand(client, layout, pod, &volume.name).await.map_err(VolumeError::from)
                    }
                    None => Ok(()),
                },
                other => other.map(drop),
            };
            if let Err(error) = maintained {
                csi.report_failure(pod, set_up_failed(&volume.name, &error));
            }
        }
        written
    }

    /// Time at which the next volume or token is due for an update.
    pub async fn next_refresh(&self) -> Option<Timestamp> {
        let (tokens, files) = {
            let work = self.files.lock().await;
            (work.tokens.renew_at(), work.next_run)
        };
        let drivers = self.drivers.lock().await.next_run;
        tokens.into_iter().chain(files).chain(drivers).min()
    }

    /// Takes over the volumes of a running pod as a previous agent prepared them, for when the API cannot be queried.
    /// Returns whether they are on record, and still there.
    pub async fn restore(&self, pod: &Pod) -> bool {
        let layout = self.manager.layout.clone();
        let uid = spec::uid(pod).to_owned();
        let read = move || {
            layout.volume_record(&uid).filter(|record| {
                record.paths.values().all(|volume| {
                    volume.check().is_ok()
                        && local_path::seals::check_start(&layout, &volume.path, true).is_ok()
                })
            })
        };
        let Ok(Some(record)) = blocking::run_apart_if(may_hang(pod), read).await else { return false };
        *self.paths.lock() = Arc::new(record.paths);
        let soon = Some(Timestamp::now() + RETRY);
        self.files.lock().await.next_run = soon;
        self.drivers.lock().await.next_run = soon;
        true
    }

    /// Fails if a volume of `container` is no longer where it was set up. The error message names the volume.
    pub async fn check(&self, pod: &Pod, container: &Container) -> Result<(), String> {
        let names = mounted::by_container(container);
        let paths = self.paths();
        let check = move || {
            let mut used = paths.iter().filter(|(name, _)| names.contains(*name));
            used.try_for_each(|(name, volume)| volume.check().map_err(|e| set_up_failed(name, &e.into())))
        };
        blocking::run_apart_if(may_hang(pod), check).await.map_err(|e| e.to_string())?
    }

    /// Stops all work on the volumes, before they are removed.
    pub async fn close(&self) {
        self.certificates.stop().await;
        self.drivers.lock().await.closed = true;
        self.files.lock().await.closed = true;
    }

    /// Locations of the volumes, once they are prepared.
    pub fn paths(&self) -> Arc<VolumePaths> {
        self.paths.lock().clone()
    }

    /// Writes the files that come from the API. With `resolved`, sets up all other volumes, too.
    async fn write(
        &self,
        pod: &Arc<Pod>,
        objects: &ReferencedObjects,
        node: &NodeValues,
        resolved: Option<BTreeMap<String, ResolvedVolume>>,
    ) -> Result<(), String> {
        let mut work = self.files.lock().await;
        if work.closed {
            return Err(CLOSED.to_owned());
        }
        work.tokens
            .renew(&self.manager.client, &self.manager.offline, pod, Timestamp::now())
            .await
            .map_err(|e| token_failed(pod, e))?;
        let tokens = work.tokens.values();
        let certificates = self.certificates.current();
        let layout = self.manager.layout.clone();
        let has_local_volume = self.has_local_volume.load(Ordering::Relaxed);
        let may_hang = resolved.is_some() && may_hang(pod);
        let pod = pod.clone();
        let objects = objects.clone();
        let node = node.clone();
        let mut large = std::mem::take(&mut work.large);
        let write = move || {
            let input = ContentInput {
                pod: &pod,
                node: &node,
                objects: &objects,
                tokens: &tokens,
                certificates: &certificates,
            };
            let mut paths = VolumePaths::new();
            let mut used_bytes = 0;
            let mut first_error = None;
            for volume in mounted::needing_paths(&pod) {
                let path = match &resolved {
                    None if large.is_unchanged(&objects, volume, &mut used_bytes) => Ok(None),
                    _ if is_api_data(volume) => {
                        let before = used_bytes;
                        let path = write_files(&layout, &input, volume, &mut used_bytes);
                        large.note(&objects, volume, used_bytes - before);
                        path.map(Some)
                    }
                    Some(all) => set_up(&layout, &input, volume, all.get(&volume.name)).map(Some),
                    None => Ok(None),
                };
                match path {
                    Ok(path) => paths.extend(path.map(|path| (volume.name.clone(), path))),
                    Err(e) if resolved.is_some() => return Err(set_up_failed(&volume.name, &e)),
                    // The other volumes are still updated: their tokens would expire.
                    Err(e) => first_error = first_error.or(Some(set_up_failed(&volume.name, &e))),
                }
            }
            if let Some(message) = first_error {
                return Err(message);
            }
            if let Some(all) = &resolved {
                let owns_volume = all.values().any(ResolvedVolume::is_exclusive);
                let record = VolumeRecord::new(owns_volume, has_local_volume, paths.clone());
                layout
                    .write_volume_record(spec::uid(&pod), &record)
                    .map_err(|e| format!("volumes of the pod not recorded: {e}"))?;
            }
            Ok::<_, String>((resolved.map(|_| paths), large))
        };
        let (paths, large) = blocking::run_apart_if(may_hang, write).await.map_err(|e| e.to_string())??;
        work.large = large;
        if let Some(paths) = paths {
            *self.paths.lock() = Arc::new(paths);
        }
        Ok(())
    }
}

/// Returns whether a pod has volumes whose storage may not respond.
fn may_hang(pod: &Pod) -> bool {
    let is_own =
        |volume: &Volume| is_api_data(volume) || volume.empty_dir.is_some() || volume.image.is_some();
    !spec::spec(pod).volumes.iter().flatten().all(is_own)
}

fn set_up_failed(volume: &str, error: &VolumeError) -> String {
    format!("MountVolume.SetUp failed for volume \"{volume}\" : {error}")
}

/// Returns the message for a failed token request. It names the first volume with a token.
fn token_failed(pod: &Pod, error: TokenError) -> String {
    let mut volumes = spec::spec(pod).volumes.iter().flatten();
    let volume = volumes.find(|v| projected::content::token_projections(v).next().is_some());
    set_up_failed(volume.map_or("", |v| &v.name), &error.into())
}
