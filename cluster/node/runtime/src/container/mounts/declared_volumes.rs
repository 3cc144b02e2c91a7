//! Volumes declared by the container's image (`VOLUME` in a Dockerfile). They are writable even if the root file
//! system is read-only.
//!
//! If the image has no files at the path, the volume is a directory outside of the overlay, as Docker in Docker and
//! other programs require. Otherwise it is the directory in the overlay: copying its files could take minutes.

use std::ffi::CStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use rustix::fs::{Dir, Gid, Mode, OFlags, Uid};

use super::volumes::Volume;
use crate::container::mount::clone_tree;
use crate::container::{Failure, Launch, Step};
use crate::selinux::label_directory;
use crate::sys::{self, MountAttr};

/// Directory of the volumes' data, below the container's directory.
pub const DATA_DIR: &str = "d";

const DIRECTORY: OFlags =
    OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Returns the paths of the volumes' directories, relative to the container's directory.
pub fn data_dirs(launch: &Launch) -> impl Iterator<Item = PathBuf> {
    (0..launch.declared_volumes.len()).map(|number| PathBuf::from(DATA_DIR).join(number.to_string()))
}

/// Returns the volumes. The working directory must be that of the layers.
pub fn collect(rootfs: &OwnedFd, launch: &Launch) -> Result<Vec<Volume>, Failure> {
    let base = PathBuf::from("../../containers").join(&launch.dir);
    let volumes = launch.declared_volumes.iter().zip(data_dirs(launch));
    let prepare = |(target, dir): (&PathBuf, PathBuf)| {
        let name = || format!("error creating the image's volume {:?}", target.display());
        let data = rustix::fs::open(base.join(dir), DIRECTORY, Mode::empty()).step(name())?;
        let source = sys::make_dir_in_root(rootfs, target).step(name())?;
        let source = rustix::fs::openat(&source, ".", DIRECTORY, Mode::empty()).step(name())?;
        let tree = if is_empty(&source).step(name())? {
            launch.file_label().map_or(Ok(()), |label| label_directory(&data, label)).step(name())?;
            copy_attributes(&source, &data).step(name())?;
            clone_tree(&data, "")
        } else {
            clone_tree(&source, "")
        };
        let tree = tree.step(name())?;
        let set = launch.bind_attrs();
        let attr = MountAttr { set, propagation: libc::MS_PRIVATE, ..MountAttr::default() };
        sys::mount_setattr(&tree, c"", true, attr).step(name())?;
        Ok(Volume { tree, target: target.clone(), is_dir: true })
    };
    volumes.map(prepare).collect()
}

/// Returns whether a directory has no entries.
fn is_empty(dir: &OwnedFd) -> io::Result<bool> {
    let mut names = Dir::read_from(dir)?.map(|entry| entry.map(|entry| entry.file_name().to_owned()));
    let first = names.find(|name| !matches!(name.as_deref().map(CStr::to_bytes), Ok(b"." | b"..")));
    Ok(first.transpose()?.is_none())
}

/// Gives a directory the owner and the mode of another one.
fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> io::Result<()> {
    let stat = rustix::fs::fstat(from)?;
    let uid = Uid::from_raw(stat.st_uid);
    let gid = Gid::from_raw(stat.st_gid);
    rustix::fs::fchown(to, Some(uid), Some(gid))?;
    Ok(rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?)
}
