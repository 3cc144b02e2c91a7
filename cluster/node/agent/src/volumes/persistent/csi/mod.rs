//! CSI volumes: finds drivers by their sockets, and calls them to mount volumes, and to unmount those that are no
//! longer needed.
//!
//! - `registry`: registered drivers; `node_service`: calls to drivers; `messages`: their messages
//! - `journal`: record of the mounted volumes; `attachments`: changes of the attached ones
//! - `driver_call`: parameters of a driver's calls for one pod
//!
//! SELinux contexts are not passed as mount options: a driver's `seLinuxMount` has no effect.

mod attachments;
mod driver_call;
mod journal;
mod messages;
mod node_service;
mod registry;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use client::{Api, EventType, Recorder};
use grpc::{Code, RpcError};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use rules::volumes::{attachment_name, driver_volume, storage};
use serde_json::Value;
use tokio::sync::watch;

use super::claims::CsiVolume;
use super::expand::{self, StatusReport, Step};
use super::in_use::VolumesInUse;
use crate::common::events::pod_reference;
use crate::common::keyed_lock::KeyedLock;
use crate::common::plugin_registry::PluginHandler;
use crate::contact::service_account_token::TokenError;
use crate::pod::spec;
use crate::volumes::layout::{Layout, is_mount_point};
use crate::volumes::ownership;
use crate::volumes::projected::token::Tokens;
use attachments::AttachmentChanges;
use driver_call::DriverCall;
pub use driver_call::inline;
use journal::JournalEntry;
pub use node_service::VolumeUsage;
use registry::Drivers;

/// Time to wait for a volume to be attached before the pod reports an error. Then it is tried again.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a driver to report the usage of a volume.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);

/// Error of a CSI volume.
#[derive(Debug, thiserror::Error)]
pub enum CsiError {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NoDriver(String),
    #[error("volume mode \"{mode}\" not supported by driver {driver} ({reason})")]
    Lifecycle { mode: &'static str, driver: String, reason: String },
    #[error("volume {0} is not attached to this node yet")]
    NotAttached(String),
    #[error("secret {0} not found")]
    NoSecret(String),
    #[error("failed to fetch token: {0}")]
    Token(#[from] TokenError),
    #[error("NodeExpand is not supported by the CSI driver {0}")]
    NoExpansion(String),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("API request failed: {0}")]
    Api(#[from] kube::Error),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> CsiError + '_ {
    move |source| CsiError::Io { path: path.to_owned(), source }
}

/// Volume for one pod.
#[derive(Clone, Debug)]
pub struct CsiMount {
    /// Its name in the pod.
    pub name: String,
    /// Named after the PersistentVolume, or for an inline volume after the pod's volume.
    pub volume: CsiVolume,
    pub read_only: bool,
    /// Ephemeral inline volume with the lifetime of its pod: neither attached nor staged.
    pub is_ephemeral: bool,
}

/// CSI volumes of this node.
pub struct Csi {
    layout: Layout,
    client: kube::Client,
    recorder: Recorder,
    node_name: String,
    /// The Node object of this node.
    node: watch::Receiver<Option<Arc<Node>>>,
    drivers: Drivers,
    /// Locks by volume: operations on a volume run one at a time.
    busy: KeyedLock,
    /// Held while [`Csi::in_use`] is updated.
    updating: Mutex<()>,
    pub in_use: Arc<VolumesInUse>,
}

impl Csi {
    pub fn new(
        layout: &Layout,
        client: &kube::Client,
        recorder: &Recorder,
        node_name: &str,
        node: watch::Receiver<Option<Arc<Node>>>,
    ) -> Self {
        let (drivers, busy, updating, in_use) = Default::default();
        let layout = layout.clone();
        let client = client.clone();
        let recorder = recorder.clone();
        let node_name = node_name.to_owned();
        let csi = Csi { layout, client, recorder, node_name, node, drivers, busy, updating, in_use };
        csi.update_in_use();
        csi
    }

    /// Returns the handler that maintains the list of drivers.
    pub fn registration(&self) -> Arc<dyn PluginHandler> {
        Arc::new(registry::Registration::new(
            self.client.clone(),
            self.node_name.clone(),
            self.drivers.clone(),
        ))
    }

    async fn lock(&self, entry: &JournalEntry) -> tokio::sync::OwnedMutexGuard<()> {
        self.busy.lock(format!("{}/{}", entry.driver_name, entry.volume_handle)).await
    }

    /// Mounts the volume for `pod` and returns its path. For a block volume, this is the device.
    ///
    /// Each step is recorded before it is taken, so that [`Csi::unmount_all`] also finds incomplete mounts.
    pub async fn mount(&self, pod: &Pod, mount: &CsiMount, tokens: &mut Tokens) -> Result<PathBuf, CsiError> {
        let call = DriverCall::new(self, pod, mount).await?;
        let dir = self.dir(pod, mount);
        let mut entry = call.entry(&self.layout, mount);
        let before = journal::read(&dir).map_err(at(&dir))?;
        // After a restart of the agent the volume may already be mounted.
        entry.driver_called = !entry.attached || before.as_ref().is_some_and(|before| before.driver_called);
        entry.size = before.map_or(entry.size, |before| before.size);
        write_journal(&dir, &entry).await?;
        let version = self.update_in_use();
        if entry.attached {
            self.wait_until_attached(&mount.volume, version).await?;
        }
        let _guard = self.lock(&entry).await;
        let context = self.context(&entry, mount).await?;
        if !entry.driver_called {
            entry.driver_called = true;
            write_journal(&dir, &entry).await?;
        }
        if let Some(staging) = &entry.staging {
            // A staged volume is not accessed: its server may hang.
            if !is_mount_point(staging).map_err(at(staging))? {
                fs::create_dir_all(staging).map_err(at(staging))?;
            }
            let secrets = call.secrets(mount.volume.source.node_stage_secret_ref.as_ref()).await?;
            let parameters = call.parameters(&context, secrets);
            call.driver.stage(&parameters, &call.capability, staging).await?;
        }
        let target = self.publish(&call, &entry, &dir, &context, tokens).await?;
        self.expand(&call, &mut entry, &dir).await?;
        Ok(target)
    }

    /// Maintains a mounted volume: publishes it again if the driver requests that (`requiresRepublish`), and expands it
    /// if it has grown.
    pub async fn maintain(&self, pod: &Pod, mount: &CsiMount, tokens: &mut Tokens) -> Result<(), CsiError> {
        let call = DriverCall::new(self, pod, mount).await?;
        let dir = self.dir(pod, mount);
        let Some(mut entry) = journal::read(&dir).map_err(at(&dir))? else { return Ok(()) };
        let _guard = self.lock(&entry).await;
        if call.rules.requires_republish == Some(true) {
            let context = self.context(&entry, mount).await?;
            self.publish(&call, &entry, &dir, &context, tokens).await?;
        }
        self.expand(&call, &mut entry, &dir).await
    }

    fn dir(&self, pod: &Pod, mount: &CsiMount) -> PathBuf {
        self.layout.csi(spec::uid(pod)).join(&mount.volume.name)
    }

    async fn publish(
        &self,
        call: &DriverCall<'_>,
        entry: &JournalEntry,
        dir: &Path,
        context: &BTreeMap<String, String>,
        tokens: &mut Tokens,
    ) -> Result<PathBuf, CsiError> {
        let mount = call.mount;
        let target = entry.target(dir);
        let parent = target.parent().unwrap_or(dir);
        fs::create_dir_all(parent).map_err(at(parent))?;
        let secrets = call.secrets(mount.volume.source.node_publish_secret_ref.as_ref()).await?;
        let mut parameters = call.parameters(context, secrets);
        call.add_pod_info(&mut parameters, tokens).await?;
        let staging = entry.staging.as_deref();
        call.driver.publish(&parameters, &call.capability, staging, &target, mount.read_only).await?;
        if call.changes_group() {
            ownership::set_group_apart(call.pod, &target).await.map_err(at(&target))?;
        }
        Ok(target)
    }

    pub fn attachment_changes(&self) -> AttachmentChanges {
        AttachmentChanges::new(self.node.clone())
    }

    /// Waits until the Node lists the volume as in use, and then as attached.
    async fn wait_until_attached(&self, volume: &CsiVolume, version: u64) -> Result<(), CsiError> {
        let id = driver_volume(&volume.source.driver, &volume.source.volume_handle);
        let is_attached =
            |node: &Option<Arc<Node>>| attachments::attached(node).iter().any(|one| one.name == id);
        let mut node = self.node.clone();
        let attached = async {
            self.in_use.wait_until_reported(version).await;
            node.wait_for(is_attached).await.is_ok()
        };
        match tokio::time::timeout(ATTACH_TIMEOUT, attached).await {
            Ok(true) => Ok(()),
            _ => Err(CsiError::NotAttached(volume.name.clone())),
        }
    }

    /// Parameters from attaching the volume (`publish_context`); empty if it is not attached.
    async fn context(
        &self,
        entry: &JournalEntry,
        mount: &CsiMount,
    ) -> Result<BTreeMap<String, String>, CsiError> {
        if !entry.attached {
            return Ok(BTreeMap::new());
        }
        let api: Api<VolumeAttachment> = Api::all(self.client.clone());
        let name = attachment_name(&entry.driver_name, &entry.volume_handle, &self.node_name);
        let found = api.get_opt(&name).await?.filter(|found| found.metadata.deletion_timestamp.is_none());
        let status = found.and_then(|found| found.status).filter(|status| status.attached);
        let status = status.ok_or_else(|| CsiError::NotAttached(mount.volume.name.clone()))?;
        Ok(status.attachment_metadata.unwrap_or_default())
    }

    /// Expands the volume on this node if its storage has grown.
    async fn expand(
        &self,
        call: &DriverCall<'_>,
        entry: &mut JournalEntry,
        dir: &Path,
    ) -> Result<(), CsiError> {
        let mount = call.mount;
        let Some(claim) = &mount.volume.claim else { return Ok(()) };
        let (bytes, size, report) = match expand::plan(claim, &mount.volume.size, entry.size) {
            Step::Nothing => return Ok(()),
            Step::RecordSize(bytes) => {
                entry.size = bytes;
                return write_journal(dir, entry).await;
            }
            Step::Expand { bytes, size, report } => (bytes, size, report),
        };
        let event = |kind, reason, outcome: &str| {
            let message =
                format!("MountVolume.NodeExpandVolume {outcome} for volume \"{}\"", mount.volume.name);
            self.recorder.event(&pod_reference(call.pod, None), kind, reason, message.clone());
            self.recorder.event_for(&**claim, kind, reason, message);
        };
        if mount.read_only {
            event(EventType::Warning, "FileSystemResizeFailed", "failed requested read-only file system");
            return Ok(());
        }
        if !call.driver.can.expand {
            let driver = call.driver_name().to_owned();
            return if report == StatusReport::All { Err(CsiError::NoExpansion(driver)) } else { Ok(()) };
        }
        let mut claim = PersistentVolumeClaim::clone(claim);
        if report == StatusReport::All {
            claim = self.patch_status(&claim, expand::started(&claim)).await?;
        }
        let parameters = call.parameters(
            &BTreeMap::new(),
            call.secrets(mount.volume.source.node_expand_secret_ref.as_ref()).await?,
        );
        let staging = entry.staging.as_deref();
        let target = entry.target(dir);
        match call.driver.expand(&parameters, &call.capability, staging, &target, bytes).await {
            Ok(()) => {}
            // Expanded at the next mount. Until then the pod can use the volume in its current size.
            Err(RpcError { code: Code::FailedPrecondition, message }) => {
                event(EventType::Warning, "FileSystemResizeFailed", &format!("failed {message}"));
                entry.size = bytes;
                return write_journal(dir, entry).await;
            }
            Err(error) => {
                if let Some(patch) = expand::failed(&claim, &error, Timestamp::now()) {
                    self.patch_status(&claim, patch).await?;
                }
                return Err(error.into());
            }
        }
        event(EventType::Normal, "FileSystemResizeSuccessful", "succeeded");
        if report != StatusReport::Nothing {
            self.patch_status(&claim, expand::done(&claim, &size)).await?;
        }
        entry.size = bytes;
        write_journal(dir, entry).await
    }

    /// Records an event on the pod about a problem with a volume.
    pub fn report_failure(&self, pod: &Pod, message: String) {
        self.recorder.event(&pod_reference(pod, None), EventType::Warning, "FailedMount", message);
    }

    async fn patch_status(
        &self,
        claim: &PersistentVolumeClaim,
        patch: Value,
    ) -> Result<PersistentVolumeClaim, CsiError> {
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let name = claim.metadata.name.as_deref().unwrap_or_default();
        Ok(api.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await?)
    }

    /// Unmounts all volumes of the pod `uid`.
    pub async fn unmount_all(&self, uid: &str) -> Result<(), CsiError> {
        let parent = self.layout.csi(uid);
        for (dir, entry) in journal::of_pod(&self.layout, uid).map_err(at(&parent))? {
            let _guard = self.lock(&entry).await;
            if entry.driver_called {
                self.unmount(&dir, &entry).await?;
            }
            // The last step, so that everything is retried after a failure before it.
            journal::remove(&dir).map_err(at(&dir))?;
            self.update_in_use();
        }
        Ok(())
    }

    async fn unmount(&self, dir: &Path, entry: &JournalEntry) -> Result<(), CsiError> {
        let driver = self.drivers.get(&entry.driver_name);
        let driver = driver.ok_or_else(|| CsiError::NoDriver(entry.driver_name.clone()))?;
        let target = entry.target(dir);
        driver.unpublish(&entry.volume_handle, &target).await?;
        let all = journal::all(&self.layout).map_err(at(dir))?;
        let pods = all.iter().filter(|other| other.driver_called && other.is_same_volume(entry)).count();
        if let Some(staging) = entry.staging.as_ref().filter(|_| pods < 2) {
            driver.unstage(&entry.volume_handle, staging).await?;
            // Drivers may remove these directories themselves, and remaining files in them are not the agent's.
            let _ = fs::remove_dir(staging);
            let own = if let Some(target) = &entry.target { target.parent() } else { staging.parent() };
            let _ = own.map(fs::remove_dir);
        }
        Ok(())
    }

    /// Updates the node's list of volumes in use. Returns its version.
    fn update_in_use(&self) -> u64 {
        let _guard = self.updating.lock();
        let all = match journal::all(&self.layout) {
            Ok(all) => all,
            Err(error) => {
                // The previous list stays valid: the cluster must not detach volumes that may be mounted.
                tracing::warn!(%error, "journal of CSI volumes cannot be read");
                return self.in_use.current().version;
            }
        };
        let attached = all.iter().filter(|entry| entry.attached);
        let names: BTreeSet<String> =
            attached.map(|m| driver_volume(&m.driver_name, &m.volume_handle)).collect();
        self.in_use.set(names.into_iter().collect())
    }

    /// Usage of the pod's volumes by name, as far as their drivers report it.
    pub async fn usage(&self, uid: &str) -> BTreeMap<String, VolumeUsage> {
        let mut all = BTreeMap::new();
        for (dir, entry) in journal::of_pod(&self.layout, uid).unwrap_or_default() {
            let driver = self.drivers.get(&entry.driver_name).filter(|driver| driver.can.usage);
            let Some(driver) = driver else { continue };
            let target = entry.target(&dir);
            match tokio::time::timeout(STATS_TIMEOUT, driver.usage(&entry.volume_handle, &target)).await {
                Ok(Ok(usage)) => {
                    all.insert(entry.volume, usage);
                }
                Ok(Err(error)) => {
                    tracing::debug!(uid, volume = entry.volume, %error, "volume usage not available")
                }
                Err(_) => tracing::debug!(uid, volume = entry.volume, "volume usage timed out"),
            }
        }
        all
    }
}

/// Directories of volumes that are, or may be, mounted by drivers for the pod `uid`. Blocking.
pub fn mounted_dirs(layout: &Layout, uid: &str) -> io::Result<Vec<PathBuf>> {
    Ok(journal::of_pod(layout, uid)?.into_iter().map(|(dir, _)| dir).collect())
}

/// Writes the journal entry on a thread for blocking work, because it waits for the disk.
async fn write_journal(dir: &Path, entry: &JournalEntry) -> Result<(), CsiError> {
    let own = dir.to_owned();
    let entry = entry.clone();
    let written = tokio::task::spawn_blocking(move || journal::write(&own, &entry)).await;
    written.map_err(|e| io::Error::other(e.to_string())).flatten().map_err(at(dir))
}

#[cfg(test)]
mod tests;
