//! Usage of pod volumes, for `/stats/summary` and the `kubelet_volume_stats_*` metrics.
//!
//! CSI drivers report the usage of their volumes. Volumes of the node's own provisioner report their files and their size.
//! Other local volumes, and those of NFS and iSCSI, report their file system. Files from
//! the API are counted here, `emptyDir` volumes with the rest of a pod's disk usage (see `disk_usage`). As in Kubernetes,
//! hostPath volumes are not reported.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Volume};
use rules::volumes::claim_of;
use runtime::tree_usage;
use rustix::fs::statvfs;

use super::layout::{Layout, is_mount_point};
use super::persistent::csi::{Csi, VolumeUsage};
use super::projected::content::is_api_data;
use crate::common::blocking;
use crate::common::keyed_lock::KeyedLock;
use crate::pod::spec;

/// Time for which a measurement waits for the file systems of a pod.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeStats {
    /// Name of the volume in the pod.
    pub name: String,
    /// Its claim, in the pod's namespace.
    pub claim: Option<String>,
    pub usage: VolumeUsage,
}

/// Measures the usage of pod volumes.
pub struct VolumeStatsProvider {
    csi: Arc<Csi>,
    layout: Layout,
    /// Locks by pod uid, held while its file systems are queried: a server that hangs takes one thread for each pod.
    measuring: KeyedLock,
}

impl VolumeStatsProvider {
    pub fn new(csi: Arc<Csi>, layout: Layout) -> Self {
        VolumeStatsProvider { csi, layout, measuring: KeyedLock::default() }
    }

    /// Usage of the volumes of `pod`.
    pub async fn measure(&self, pod: &Pod) -> Vec<VolumeStats> {
        let of_drivers = self.csi.usage(spec::uid(pod)).await;
        let layout = self.layout.clone();
        let pod = pod.clone();
        let measured = async {
            let guard = self.measuring.lock(spec::uid(&pod).to_owned()).await;
            let may_hang = super::may_hang(&pod);
            let work = move || {
                let _guard = guard;
                usage_of_volumes(&layout, &pod, &of_drivers)
            };
            blocking::run_apart_if(may_hang, work).await.ok()
        };
        tokio::time::timeout(TIMEOUT, measured).await.ok().flatten().unwrap_or_default()
    }
}

/// Usage of the volumes of `pod`, with those that CSI drivers have reported. Blocking.
fn usage_of_volumes(
    layout: &Layout,
    pod: &Pod,
    of_drivers: &BTreeMap<String, VolumeUsage>,
) -> Vec<VolumeStats> {
    let uid = spec::uid(pod);
    let of_node = |name: &str| {
        let mounts =
            [layout.local_devices(uid).join(name), layout.iscsi(uid).join(name), layout.nfs(uid, name)];
        // A mount point without a mount would report the node's disk.
        match mounts.iter().find(|dir| is_mount_point(dir).unwrap_or(false)) {
            Some(dir) => fs_usage(dir),
            None => {
                let local = layout.local_links(uid);
                let iscsi = layout.iscsi_links(uid);
                // `by_claim` renames a link with the name of a PersistentVolume.
                [local.join(name), local.join(format!(".{name}")), iscsi.join(name)]
                    .iter()
                    .find_map(|link| linked_usage(layout, link))
            }
        }
    };
    let one = |volume: &Volume| {
        let usage = match layout.volume(uid, volume).filter(|_| is_api_data(volume)) {
            Some(dir) => dir_usage(&dir),
            None => of_drivers.get(&volume.name).copied().or_else(|| of_node(&volume.name)),
        };
        let claim = claim_of(pod, volume).map(|(claim, _)| claim);
        Some(VolumeStats { name: volume.name.clone(), claim, usage: usage? })
    };
    spec::spec(pod).volumes.iter().flatten().filter_map(one).collect()
}

/// Usage of the volume that `link` leads to.
fn linked_usage(layout: &Layout, link: &Path) -> Option<VolumeUsage> {
    let mut usage = fs_usage(link)?;
    let own = fs::read_link(link).ok().filter(|dir| dir.parent() == Some(layout.local_volumes().as_path()));
    let Some(dir) = own else { return Some(usage) };
    // An agent that has not reached a server since its start has no size.
    let size = layout.meter.size(&dir).unwrap_or(usage.bytes[1]);
    let files = layout.meter.usage(&[dir]).pop()??;
    usage.bytes = [size.saturating_sub(files.used_bytes).min(usage.bytes[0]), size, files.used_bytes];
    usage.inodes[2] = files.inodes;
    Some(usage)
}

/// Usage of the whole file system, or size of a block device; `None` if `path` does not exist.
fn fs_usage(path: &Path) -> Option<VolumeUsage> {
    if fs::metadata(path).ok()?.file_type().is_block_device() {
        let size = File::open(path).ok()?.seek(SeekFrom::End(0)).ok()?;
        return Some(VolumeUsage { bytes: [0, size, 0], ..VolumeUsage::default() });
    }
    let disk = statvfs(path).ok()?;
    Some(VolumeUsage {
        bytes: [disk.f_bavail, disk.f_blocks, disk.f_blocks.saturating_sub(disk.f_bfree)]
            .map(|n| n * disk.f_frsize),
        inodes: [disk.f_ffree, disk.f_files, disk.f_files.saturating_sub(disk.f_ffree)],
        abnormal: None,
    })
}

/// Usage of the files in `dir`, with the capacity of its file system.
fn dir_usage(dir: &Path) -> Option<VolumeUsage> {
    let own = tree_usage(dir);
    let mut usage = fs_usage(dir)?;
    (usage.bytes[2], usage.inodes[2]) = (own.used_bytes, own.inodes);
    Some(usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_volume_reports_its_own_files_and_size() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let dir = layout.local_volumes().join("v");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("f"), vec![1; 1 << 16]).unwrap();
        let link = root.path().join("link");
        std::os::unix::fs::symlink(&dir, &link).unwrap();
        test_support::wait::until("the volume is measured", || linked_usage(&layout, &link).is_some());
        for size in [1000, 1 << 20] {
            layout.meter.set_size(&dir, size);
            let [available, capacity, used] = linked_usage(&layout, &link).unwrap().bytes;
            assert!((65_536..200_000).contains(&used), "{used}");
            assert_eq!((available, capacity), (size.saturating_sub(used), size));
        }
    }

    #[test]
    fn usage_of_directories_and_file_systems() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("f"), vec![1; 10_000]).unwrap();
        let all = fs_usage(dir.path()).unwrap();
        let own = dir_usage(dir.path()).unwrap();
        assert_eq!((own.inodes[2], own.bytes[1]), (2, all.bytes[1]));
        assert!((10_000..100_000).contains(&own.bytes[2]) && all.bytes[2] <= all.bytes[1], "{own:?} {all:?}");
        assert_eq!(fs_usage(&dir.path().join("none")), None);
    }
}
