//! Set-up of one volume on the node's own storage. Blocking.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume};

use super::host_path_map::PathOwner;
use super::layout::Layout;
use super::local_path::local;
use super::ownership::fs_group;
use super::path::VolumePath;
use super::persistent::claims::{Backing, ClaimedVolume};
use super::persistent::external::ResolvedVolume;
use super::persistent::local_device;
use super::persistent::local_volume::LocalVolume;
use super::projected::content::{self, ContentInput};
use super::projected::{atomic, nested};
use super::{VolumeError, at, empty_dir, host_path, needs_root};
use crate::pod::spec;

/// Writes the files of a volume that come from the API.
pub(super) fn write_files(
    layout: &Layout,
    input: &ContentInput<'_>,
    volume: &Volume,
    used_bytes: &mut usize,
) -> Result<VolumePath, VolumeError> {
    let dir = layout.volume(spec::uid(input.pod), volume);
    let (Some(path), Some(payload)) = (dir, content::payload(input, volume, used_bytes)?) else {
        return Err(VolumeError::Unsupported(kind(volume)));
    };
    if path.starts_with(layout.pod_memory(spec::uid(input.pod))) {
        layout.restore_memory().map_err(at(&path))?;
    }
    let group = fs_group(input.pod);
    fs::create_dir_all(&path).map_err(at(&path))?;
    atomic::set_directory(&path, group).map_err(at(&path))?;
    // These come before the files: behind the link to a version, a mount would be lost with the next update.
    let points = nested::mount_points(input.pod, &volume.name, &payload);
    for point in points.iter().map(|point| path.join(point)).filter(|point| !point.exists()) {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(&point).map_err(at(&point))?;
    }
    atomic::write(&path, &payload, group, Timestamp::now()).map_err(at(&path))?;
    Ok(VolumePath::new(path, true))
}

/// Sets up a volume whose files do not come from the API.
pub(super) fn set_up(
    layout: &Layout,
    input: &ContentInput<'_>,
    volume: &Volume,
    resolved: Option<&ResolvedVolume>,
) -> Result<VolumePath, VolumeError> {
    if let (Some(source), Some(path)) = (&volume.empty_dir, layout.volume(spec::uid(input.pod), volume)) {
        empty_dir::set_up(&path, input.pod, source, input.node.memory_bytes)?;
        let is_on_disk = source.medium.as_deref().is_none_or(str::is_empty);
        return Ok(if is_on_disk {
            VolumePath::new(path, false)
        } else {
            VolumePath::observe(layout, path, false)?
        });
    }
    if let Some(source) = &volume.host_path {
        let kind = source.type_.as_deref().unwrap_or("");
        if let Some(mapped) = layout.mapped(Path::new(&source.path)).map_err(at(Path::new(&source.path)))? {
            return Ok(host_path::set_up_mapped(mapped, kind)?);
        }
        host_path::check(&source.path, kind)?;
        return Ok(VolumePath { is_managed: false, ..VolumePath::new(PathBuf::from(&source.path), false) });
    }
    let ClaimedVolume { backing, read_only, .. } = match resolved {
        Some(ResolvedVolume::Claimed(claimed)) => claimed,
        Some(ResolvedVolume::Mounted { path, read_only, .. }) => {
            return Ok(VolumePath::observe(layout, path.clone(), *read_only)?);
        }
        Some(ResolvedVolume::Unused { .. }) | None => return Err(VolumeError::Unsupported(kind(volume))),
    };
    let uid = spec::uid(input.pod);
    let record =
        layout.read_volume_record(uid).map_err(|source| VolumeError::Io { path: layout.pod(uid), source })?;
    record.iter().filter_map(|record| record.paths.get(&volume.name)).try_for_each(VolumePath::check_disk)?;
    set_up_claimed(layout, input.pod, &volume.name, backing, *read_only)
}

/// Sets up the PersistentVolume that a pod calls `name`.
fn set_up_claimed(
    layout: &Layout,
    pod: &Pod,
    name: &str,
    backing: &Backing,
    read_only: bool,
) -> Result<VolumePath, VolumeError> {
    let mapped = match backing {
        Backing::HostPath { path, .. } => layout.mapped(Path::new(path)).map_err(at(Path::new(path)))?,
        Backing::Local(source) => {
            layout.mapped(&local::own_path(layout, &source.path)).map_err(at(&source.path))?
        }
        _ => None,
    };
    let read_only = read_only || mapped.as_ref().is_some_and(|mapped| mapped.read_only);
    let set_up_mapped =
        |mapped, kind| Ok(VolumePath { read_only, ..host_path::set_up_mapped(mapped, kind)? });
    let path = match (backing, mapped) {
        (Backing::HostPath { kind, .. }, Some(mapped)) => return set_up_mapped(mapped, kind),
        (Backing::HostPath { path, kind }, None) => {
            host_path::check(path, kind)?;
            PathBuf::from(path)
        }
        // `fsGroup` must not change the user's files.
        (Backing::Local(source), Some(mapped))
            if mapped.owner != PathOwner::Node
                && !source.is_block
                && !local_device::is_device(&mapped.path) =>
        {
            return set_up_mapped(mapped, "Directory");
        }
        (Backing::Local(source), mapped) => {
            let path = mapped.map_or_else(|| source.path.clone(), |mapped| mapped.path);
            let source = LocalVolume { path, ..LocalVolume::clone(source) };
            needs_root::check_local(&source)?;
            source.set_up(layout, pod, name, read_only)?
        }
        (Backing::Nfs(_), _) => return Err(VolumeError::Unsupported("nfs")),
        (Backing::Iscsi(_), _) => return Err(VolumeError::Unsupported("iscsi")),
        (Backing::Csi(_), _) => return Err(VolumeError::Unsupported("csi")),
    };
    let is_managed = !matches!(backing, Backing::HostPath { .. });
    Ok(VolumePath { is_managed, ..VolumePath::observe(layout, path, read_only)? })
}

fn kind(volume: &Volume) -> &'static str {
    let kinds = [
        (volume.csi.is_some(), "csi"),
        (volume.fc.is_some(), "fc"),
        (volume.flex_volume.is_some(), "flexVolume"),
        (volume.git_repo.is_some(), "gitRepo"),
    ];
    kinds.into_iter().find(|(is, _)| *is).map_or("given", |(_, name)| name)
}
