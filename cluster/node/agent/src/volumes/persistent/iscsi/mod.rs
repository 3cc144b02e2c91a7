//! iSCSI volumes, through the machine's open-iscsi.
//!
//! - `volume`: description of a volume; `journal`: volumes of all pods; `disks`: their devices and mounts on this node
//! - `initiator`: login and logout; `host`: programs and sysfs; `error`
//!
//! A target lets any number of nodes write to a logical unit, which destroys its file system. A node therefore first
//! reports a volume in `volumesInUse`, and then checks that no other Node does. Of two nodes that do so at the same time,
//! at least one sees the other, and withdraws.

mod disks;
mod error;
mod host;
mod initiator;
pub mod journal;
mod volume;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::well_known::OUT_OF_SERVICE_TAINT;
use client::Api;
use k8s_openapi::api::core::v1::{Node, Pod, Secret};
use kube::api::ListParams;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::in_use::VolumesInUse;
use crate::common::blocking;
use crate::common::keyed_lock::KeyedLock;
use crate::pod::spec;
use crate::volumes::layout::Layout;
use disks::Disks;
pub use error::IscsiError;
use error::at;
pub use host::IscsiHost;
use initiator::Credentials;
use journal::Entry;
use volume::Access;
pub use volume::IscsiVolume;

/// Time for the Node's status to list a volume, before the pod reports an error. Then it is tried again.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Lock of a target. Blocking work holds it to its end, also if its caller is cancelled.
type TargetLock = Arc<OwnedMutexGuard<()>>;

/// iSCSI volumes of this node.
pub struct Iscsi {
    disks: Arc<Disks>,
    client: kube::Client,
    node_name: String,
    in_use: Arc<VolumesInUse>,
    /// Held while `in_use` is updated.
    updating: Mutex<()>,
    /// Locks by the name of the target.
    targets: KeyedLock,
}

impl Iscsi {
    /// Reads the journal, and adds its volumes to `in_use`.
    pub fn open(
        layout: &Layout,
        host: &IscsiHost,
        client: &kube::Client,
        node_name: &str,
        in_use: Arc<VolumesInUse>,
    ) -> io::Result<Iscsi> {
        let iscsi = Iscsi {
            disks: Arc::new(Disks { layout: layout.clone(), host: host.clone() }),
            client: client.clone(),
            node_name: node_name.to_owned(),
            in_use,
            updating: Mutex::default(),
            targets: KeyedLock::default(),
        };
        iscsi.update_in_use().map_err(io::Error::other)?;
        Ok(iscsi)
    }

    /// Sets up the volume `name` of a pod, unless it is. Returns its mount point, or the device of a block volume.
    pub async fn mount(
        &self,
        pod: &Pod,
        name: &str,
        volume: &IscsiVolume,
        read_only: bool,
    ) -> Result<PathBuf, IscsiError> {
        volume.check()?;
        let lock = Arc::new(self.targets.lock(volume.source.iqn.clone()).await);
        let earlier = self.entries_of(spec::uid(pod))?.into_iter().find(|entry| entry.volume == name);
        if let Some(earlier) = earlier {
            if let Some(path) = self.disks.find(&earlier)? {
                return Ok(path);
            }
            // Left by a reboot, or by an agent that was killed.
            self.tear_down(&lock, earlier).await?;
        }
        let entry = Entry {
            pod_uid: spec::uid(pod).to_owned(),
            volume: name.to_owned(),
            unique_name: volume.unique_name(),
            disk: volume.disk(resolve(volume).await?),
            access: volume.access(read_only),
            is_block: volume.is_block,
            may_be_mounted: false,
        };
        let credentials = self.credentials(pod, volume).await?;
        let mounted = async {
            self.reserve(&lock, &entry).await?;
            let entry = entry.clone();
            let volume = volume.clone();
            self.blocking(&lock, move |disks| disks.set_up(&entry, &volume, &credentials, read_only)).await
        };
        let mounted = mounted.await;
        if mounted.is_err() {
            // A node that cannot use the volume must not keep others from it.
            for recorded in self.entries_of(&entry.pod_uid)?.into_iter().filter(|own| own.volume == name) {
                if let Err(error) = self.tear_down(&lock, recorded).await {
                    tracing::warn!(pod = %spec::display(pod), %error, "iSCSI volume not released after a failure");
                }
            }
        }
        mounted
    }

    /// Unmounts all volumes of the pod `uid`.
    pub async fn unmount_all(&self, uid: &str) -> Result<(), IscsiError> {
        for entry in self.entries_of(uid)? {
            let lock = Arc::new(self.targets.lock(entry.disk.iqn.clone()).await);
            self.tear_down(&lock, entry).await?;
        }
        Ok(())
    }

    /// Records a volume in the journal and in the Node, and checks that other nodes allow its access.
    async fn reserve(&self, lock: &TargetLock, entry: &Entry) -> Result<(), IscsiError> {
        let users = self.disks.other_users(entry)?;
        let is_held =
            users.iter().any(|(user, _)| user.access == Access::Exclusive || user.access == entry.access);
        let must_check = !is_held && entry.access != Access::SharedWrite;
        if must_check {
            // A node that only waits for the volume does not change its status at each attempt.
            self.check_other_nodes(entry).await?;
        }
        let recorded = entry.clone();
        self.blocking(lock, move |disks| disks.record(&recorded)).await?;
        let version = self.update_in_use()?;
        if must_check && entry.access == Access::Exclusive {
            let reported = self.in_use.wait_until_reported(version.ok_or(IscsiError::NotReported)?);
            tokio::time::timeout(REPORT_TIMEOUT, reported).await.map_err(|_| IscsiError::NotReported)?;
            self.check_other_nodes(entry).await?;
        }
        Ok(())
    }

    /// Fails if another node has exclusive access. Reads the Nodes from the API: a cache may be behind.
    async fn check_other_nodes(&self, entry: &Entry) -> Result<(), IscsiError> {
        for node in Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await? {
            let name = node.metadata.name.unwrap_or_default();
            let in_use = node.status.and_then(|status| status.volumes_in_use).unwrap_or_default();
            let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
            let is_off = taints.iter().any(|taint| taint.key == OUT_OF_SERVICE_TAINT);
            if name != self.node_name && !is_off && in_use.contains(&entry.unique_name) {
                return Err(IscsiError::MultiAttach(name));
            }
        }
        Ok(())
    }

    async fn tear_down(&self, lock: &TargetLock, entry: Entry) -> Result<(), IscsiError> {
        self.blocking(lock, move |disks| disks.tear_down(&entry)).await?;
        self.update_in_use().map(drop)
    }

    async fn credentials(&self, pod: &Pod, volume: &IscsiVolume) -> Result<Credentials, IscsiError> {
        let source = &volume.source;
        if source.chap_auth_discovery != Some(true) && source.chap_auth_session != Some(true) {
            return Ok(Credentials::default());
        }
        let reference = source.secret_ref.clone().unwrap_or_default();
        let namespace =
            reference.namespace.as_deref().filter(|name| !name.is_empty()).unwrap_or(spec::namespace(pod));
        let secrets = Api::<Secret>::namespaced(self.client.clone(), namespace);
        Credentials::from_secret(volume, &secrets.get(&reference.name.unwrap_or_default()).await?)
    }

    fn entries_of(&self, uid: &str) -> Result<Vec<Entry>, IscsiError> {
        let layout = &self.disks.layout;
        journal::of_pod(layout, uid).map_err(at(&layout.iscsi(uid)))
    }

    /// Updates the node's list of volumes in use. Returns its version.
    fn update_in_use(&self) -> Result<Option<u64>, IscsiError> {
        let _updating = self.updating.lock();
        let exclusive = self.disks.entries()?.into_iter().filter(|entry| entry.access == Access::Exclusive);
        let names: BTreeSet<String> = exclusive.map(|entry| entry.unique_name).collect();
        Ok(self.in_use.set_iscsi(names.into_iter().collect()))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        lock: &TargetLock,
        work: impl FnOnce(&Disks) -> Result<T, IscsiError> + Send + 'static,
    ) -> Result<T, IscsiError> {
        let lock = lock.clone();
        let disks = self.disks.clone();
        let locked = move || {
            let _lock = lock;
            work(&disks)
        };
        blocking::run_apart(locked).await.map_err(IscsiError::Task)?
    }
}

/// Returns an address for each portal: the kernel identifies sessions by addresses.
async fn resolve(volume: &IscsiVolume) -> Result<Vec<SocketAddr>, IscsiError> {
    let mut addresses = Vec::new();
    for portal in volume.portals() {
        // The lowest one, so that all pods get the same: IPv4 before IPv6.
        let found = tokio::net::lookup_host(portal.clone()).await;
        let found = found.and_then(|all| all.min().ok_or_else(|| io::ErrorKind::NotFound.into()));
        addresses.push(found.map_err(|source| IscsiError::Portal { portal, source })?);
    }
    Ok(addresses)
}
