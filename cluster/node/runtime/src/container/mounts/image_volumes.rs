//! Image volumes: files of another image, mounted read-only.
//!
//! The overlay of the image's layers is mounted in the container's mount namespace only until the requested
//! part is cloned: the machine neither sees it nor keeps anything of it.

use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::mount::UnmountFlags;

use super::volumes::Volume;
use crate::container::mount::{MAX_MOUNT_OPTIONS, clone_tree, mount_overlay};
use crate::container::{Failure, ImageMount, Launch, Step};
use crate::sys;

/// Mount point below the container's directory, created if the container has image volumes.
pub const MOUNT_POINT: &str = "v";

/// Clones the requested part of every image. The working directory must be that of the layers.
pub fn collect(launch: &Launch) -> Result<Vec<Volume>, Failure> {
    let mount_point = format!("../../containers/{}/{MOUNT_POINT}", launch.dir);
    let flags = libc::MS_RDONLY | if launch.needs_nodev() { libc::MS_NODEV } else { 0 };
    launch
        .image_mounts
        .iter()
        .map(|mount| mount_and_clone(mount, &mount_point, flags, &launch.overlay_options()))
        .collect()
}

fn mount_and_clone(
    mount: &ImageMount,
    mount_point: &str,
    flags: libc::c_ulong,
    more_options: &str,
) -> Result<Volume, Failure> {
    let name = || format!("error mounting image volume to rootfs at {:?}", mount.container_path.display());
    let options = format!("lowerdir={}{more_options}", mount.layers.join(":"));
    if options.len() > MAX_MOUNT_OPTIONS {
        return Err(Failure::new(format!("{}: too many layers ({})", name(), mount.layers.len())));
    }
    mount_overlay(mount_point, flags, &options).step(name())?;
    let volume = clone_sub_path(mount, mount_point, &name());
    // The cloned mount remains.
    rustix::mount::unmount(mount_point, UnmountFlags::DETACH).step(name())?;
    volume
}

fn clone_sub_path(mount: &ImageMount, mount_point: &str, name: &str) -> Result<Volume, Failure> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(mount_point, flags, Mode::empty()).step(name)?;
    let sub_path = Path::new("/").join(&mount.sub_path);
    let source = sys::open_in_root(&root, &sub_path, OFlags::PATH)
        .step(format_args!("{name}: path {:?} of the image", mount.sub_path.display()))?;
    let is_dir = sys::is_dir(&source).step(name)?;
    let tree = clone_tree(&source, "").step(name)?;
    Ok(Volume { tree, target: mount.container_path.clone(), is_dir })
}
