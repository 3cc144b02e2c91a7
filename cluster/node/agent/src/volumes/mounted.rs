//! Volumes that containers mount, or use as devices. As with a kubelet, the other volumes of a pod are not set up. Pure.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod, Volume};

use super::VolumePaths;
use crate::pod::spec;

/// Returns the names of the volumes that `container` uses.
pub(super) fn by_container(container: &Container) -> BTreeSet<String> {
    let mounts = container.volume_mounts.iter().flatten().map(|mount| &mount.name);
    let devices = container.volume_devices.iter().flatten().map(|device| &device.name);
    mounts.chain(devices).cloned().collect()
}

/// Returns the names of the volumes that any container of `pod` uses.
pub(super) fn by_pod(pod: &Pod) -> BTreeSet<String> {
    spec::all_containers(pod).iter().flat_map(|(_, container)| by_container(container)).collect()
}

/// Returns the used volumes that get a path on the node. The runtime mounts the content of an image itself.
pub(super) fn needing_paths(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let used = by_pod(pod);
    let volumes = spec::spec(pod).volumes.iter().flatten();
    volumes.filter(move |volume| volume.image.is_none() && used.contains(&volume.name))
}

/// Returns whether `container` uses a volume that is not set up. An ephemeral container can be the first to use one.
pub fn lacks_volume(pod: &Pod, container: &Container, paths: &VolumePaths) -> bool {
    let names = by_container(container);
    let mut used = spec::spec(pod).volumes.iter().flatten().filter(|volume| names.contains(&volume.name));
    used.any(|volume| volume.image.is_none() && !paths.contains_key(&volume.name))
}
