//! PersistentVolumes of type `local`: their set-up for a pod, and their expansion.

use std::path::PathBuf;

use client::Api;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Patch, PatchParams};

use super::expand::{self, StatusReport, Step};
use super::file_system::{FileSystem, FileSystemError, at};
use super::{disks, local_device};
use crate::common::blocking;
use crate::pod::spec;
use crate::volumes::host_path::{self, HostPathError};
use crate::volumes::layout::Layout;
use crate::volumes::local_path::{local, seals};
use crate::volumes::ownership;

/// Error of a local volume.
#[derive(Debug, thiserror::Error)]
pub enum LocalVolumeError {
    #[error(transparent)]
    FileSystem(#[from] FileSystemError),
    #[error(transparent)]
    Path(#[from] HostPathError),
    #[error("size of the claim not updated: {0}")]
    Api(#[from] kube::Error),
}

/// Directory of this node, or a block device.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalVolume {
    pub path: PathBuf,
    /// Containers get the device itself, not a file system.
    pub is_block: bool,
    /// Type and mount options of the file system on a block device.
    pub fs_type: Option<String>,
    pub mount_options: Vec<String>,
    /// Capacity, in the API's notation.
    pub size: String,
    pub claim: Box<PersistentVolumeClaim>,
    /// No server has answered, and these facts are from a copy on the disk.
    pub is_unconfirmed: bool,
}

impl LocalVolume {
    /// Sets up the volume `name` of a pod. Returns its directory, or the device of a block volume. Blocking.
    pub fn set_up(
        &self,
        layout: &Layout,
        pod: &Pod,
        name: &str,
        read_only: bool,
    ) -> Result<PathBuf, LocalVolumeError> {
        let mut path = local::own_path(layout, &self.path);
        if self.is_unconfirmed {
            seals::check_offline_start(layout, &path).map_err(at(&path))?;
        }
        disks::check(layout, &path).map_err(at(&path))?;
        local::link(layout, spec::uid(pod), name, &path).map_err(at(&path))?;
        if let Ok(size) = api::formats::quantity::Quantity::parse(&self.size) {
            layout.meter.set_size(&path, size.value().try_into().unwrap_or(0));
        }
        if self.has_own_file_system() {
            path = layout.local_devices(spec::uid(pod)).join(name);
            let wanted = FileSystem {
                fs_type: self.fs_type.as_deref(),
                mount_options: &self.mount_options,
                read_only,
            };
            local_device::mount(&self.path, &path, wanted)?;
        }
        host_path::check(&path.to_string_lossy(), if self.is_block { "BlockDevice" } else { "Directory" })?;
        if !self.is_block && !read_only && !ownership::is_adopted(pod, &path) {
            ownership::set_group(pod, &path).map_err(at(&path))?;
        }
        Ok(path)
    }

    fn has_own_file_system(&self) -> bool {
        !self.is_block && local_device::is_device(&self.path)
    }

    /// Returns whether the node completes expansions. The provisioner completes those of its own volumes.
    pub fn is_expanded_by_node(&self, layout: &Layout) -> bool {
        !self.path.starts_with(layout.local_volumes())
    }

    /// Returns the new size and how to report it, if the volume has grown beyond the size in the claim's status.
    pub fn pending_expansion(&self) -> Option<(String, StatusReport)> {
        // The volume is on no other node, so the claim's status has the size that this node has seen.
        match expand::plan(&self.claim, &self.size, i64::MAX) {
            Step::Expand { size, report, .. } => Some((size, report)),
            Step::Nothing | Step::RecordSize(_) => None,
        }
    }

    /// Completes a pending expansion of the volume `name` of a pod: grows the file system on a device, and reports the
    /// size in the claim.
    pub async fn expand(
        &self,
        client: &kube::Client,
        layout: &Layout,
        pod: &Pod,
        name: &str,
    ) -> Result<(), LocalVolumeError> {
        let Some((size, report)) = self.pending_expansion() else { return Ok(()) };
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), spec::namespace(pod));
        let claim_name = self.claim.metadata.name.as_deref().unwrap_or_default();
        let params = PatchParams::default();
        let mut claim = PersistentVolumeClaim::clone(&self.claim);
        if report == StatusReport::All {
            claim = claims.patch_status(claim_name, &params, &Patch::Merge(expand::started(&claim))).await?;
        }
        let volume = self.clone();
        let dir = layout.local_devices(spec::uid(pod)).join(name);
        let grow = move || if volume.has_own_file_system() { local_device::grow(&dir) } else { Ok(()) };
        blocking::run_apart(grow).await.map_err(at(&self.path))??;
        claims.patch_status(claim_name, &params, &Patch::Merge(expand::done(&claim, &size))).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_may_have_been_restored_needs_a_server() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let pod: Pod = serde_json::from_value(serde_json::json!({"metadata": {"uid": "u"}})).unwrap();
        seals::record_backup(&layout, "saved").unwrap();
        for (name, starts_offline) in [("plain", true), ("saved", false), ("moved--1f", false)] {
            let path = local::create(&layout, name).unwrap();
            let starts = [true, false].map(|is_unconfirmed| {
                let volume = LocalVolume { path: path.clone(), is_unconfirmed, ..LocalVolume::default() };
                volume.set_up(&layout, &pod, name, true).is_ok()
            });
            assert_eq!(starts, [starts_offline, true], "{name}");
        }
    }
}
