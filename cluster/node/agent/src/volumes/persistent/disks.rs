//! The disks on which this node has seen the directories of `local` volumes. Without that record, a new pod would take the empty
//! mount point of a missing disk for its volume.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use base::atomic_file::{self, Durability, FileMode};
use sha2::{Digest, Sha256};

use crate::volumes::layout::Layout;
use crate::volumes::path::{Evidence, PathError, VolumePath};

/// Fails if `path` was on a disk that is not mounted now. Otherwise records its disk. Blocking.
pub fn check(layout: &Layout, path: &Path) -> io::Result<()> {
    if layout.contains(path) {
        return Ok(());
    }
    let file = layout.disks().join(hex::encode(&Sha256::digest(path.as_os_str().as_bytes())[..16]));
    let recorded = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        bytes => Some(PathBuf::from(OsString::from_vec(bytes?))),
    };
    let earlier = VolumePath {
        evidence: recorded.clone().map(Evidence::OnDisk),
        ..VolumePath::new(path.into(), false)
    };
    match earlier.check_disk() {
        Err(PathError::NoDisk { disk, .. }) => {
            let [disk, file] = [disk.display(), file.display()];
            let remedy = format!("mount it, or remove {file} if the data has moved");
            return Err(io::Error::other(format!(
                "it is on the disk at {disk}, which is not mounted: {remedy}"
            )));
        }
        other => other.map_err(io::Error::other)?,
    }
    let seen = VolumePath::observe(layout, path.into(), false).map_err(io::Error::other)?;
    let Some(Evidence::OnDisk(disk)) = seen.evidence else { return Ok(()) };
    if recorded.as_ref() == Some(&disk) || !path.exists() {
        return Ok(());
    }
    atomic_file::create_parents(&file)?;
    atomic_file::write(&file, disk.as_os_str().as_bytes(), FileMode::Ordinary, Durability::Durable)
}
