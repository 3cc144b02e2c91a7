//! Refuses the volumes that a node without root cannot set up, before any driver or server is called.

use k8s_openapi::api::core::v1::{Pod, Volume};

use super::ownership::fs_group;
use super::persistent::external::ExternalSource;
use super::persistent::local_device;
use super::persistent::local_volume::LocalVolume;
use super::projected::content;
use crate::pod_settings::rootless::{RootlessError, check_owner, needs_root};

const USE_DIRECTORY: &str = "use a claim of the default StorageClass with volumeMode Filesystem";

/// Checks one volume of a pod. `source` is its resolved source, if it has one.
pub(super) fn check(
    pod: &Pod,
    volume: &Volume,
    source: Option<&ExternalSource>,
) -> Result<(), RootlessError> {
    if !runtime::rootless::is_rootless() {
        return Ok(());
    }
    check_owner(content::common_user(pod), fs_group(pod))?;
    let medium = volume.empty_dir.as_ref().and_then(|dir| dir.medium.as_deref()).unwrap_or_default();
    if medium.starts_with("HugePages") {
        return needs_root("volumes of huge pages", "use the medium Memory");
    }
    let feature = match source {
        Some(ExternalSource::Nfs { .. }) => "NFS volumes",
        Some(ExternalSource::Iscsi { .. }) => "iSCSI volumes",
        Some(ExternalSource::Csi { mount, .. }) if mount.volume.is_block => "block volumes",
        _ => return Ok(()),
    };
    needs_root(feature, USE_DIRECTORY)
}

/// Checks a local volume. Blocking.
pub(super) fn check_local(volume: &LocalVolume) -> Result<(), RootlessError> {
    if volume.is_block || local_device::is_device(&volume.path) {
        return needs_root("volumes on block devices", USE_DIRECTORY);
    }
    Ok(())
}
