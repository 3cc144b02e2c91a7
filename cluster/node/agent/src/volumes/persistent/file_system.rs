//! File systems on block devices: formats blank devices, checks, mounts and unmounts. Blocking.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::mount::UnmountFlags;

use super::programs::{ProgramError, Programs};
use crate::volumes::layout::is_mount_point;

const DEFAULT_TYPE: &str = "ext4";
/// Bytes at each end of a device that must be zero for it to be formatted. Superblocks, partition tables and headers of
/// RAID and encryption are there.
const BLANK_BYTES: u64 = 4 << 20;
/// Exit code of `blkid` if it finds no signature, and also if it cannot read the device.
const NOTHING_FOUND: i32 = 2;
/// Bit in the exit code of `fsck`.
const ERRORS_LEFT: i32 = 4;

/// Error of a file system on a device.
#[derive(Debug, thiserror::Error)]
pub enum FileSystemError {
    #[error("invalid fsType {0:?}: must consist of letters, digits and the characters .-_")]
    InvalidType(String),
    #[error("{device} is neither mounted nor formatted: {reason}")]
    Unusable { device: PathBuf, reason: String },
    #[error("cannot expand the file system at {dir}: {reason}")]
    NotExpanded { dir: PathBuf, reason: String },
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

pub fn at(path: &Path) -> impl FnOnce(io::Error) -> FileSystemError + '_ {
    move |source| FileSystemError::Io { path: path.to_owned(), source }
}

/// File system as a volume requests it.
#[derive(Clone, Copy)]
pub struct FileSystem<'a> {
    /// `None`: the type that the device has, or ext4 if it is blank.
    pub fs_type: Option<&'a str>,
    pub mount_options: &'a [String],
    pub read_only: bool,
}

/// Content of a device.
#[derive(Debug, PartialEq, Eq)]
enum Content {
    Blank,
    FileSystem(String),
    /// Description of other data.
    Other(String),
}

/// Preparation of a device for a mount, with the type of its file system.
#[derive(Debug, PartialEq, Eq)]
enum Plan<'a> {
    Format(&'a str),
    Keep(&'a str),
}

/// Decides how to mount a device, or returns why it must not be touched. Pure.
fn plan<'a>(content: &'a Content, fs_type: Option<&'a str>, read_only: bool) -> Result<Plan<'a>, String> {
    match (content, fs_type) {
        (Content::Blank, _) if read_only => Err("it is blank, and the volume is read-only".to_owned()),
        (Content::Blank, _) => Ok(Plan::Format(fs_type.unwrap_or(DEFAULT_TYPE))),
        (Content::Other(data), _) => Err(format!("it contains {data}. Create a file system on it to use it")),
        (Content::FileSystem(found), None) => Ok(Plan::Keep(found)),
        // The driver of ext4 also mounts its predecessors.
        (Content::FileSystem(found), Some(wanted))
            if found == wanted || (wanted == "ext4" && matches!(found.as_str(), "ext2" | "ext3")) =>
        {
            Ok(Plan::Keep(wanted))
        }
        (Content::FileSystem(found), Some(wanted)) => {
            Err(format!("it contains {found}, but fsType is {wanted}"))
        }
    }
}

/// Mounts a device that is not in use at `dir`. Formats it if it is blank.
pub fn mount(
    programs: Programs<'_>,
    device: &Path,
    dir: &Path,
    wanted: FileSystem<'_>,
) -> Result<(), FileSystemError> {
    // The type becomes part of a program's name.
    if let Some(name) =
        wanted.fs_type.filter(|name| !name.chars().all(|c| c.is_alphanumeric() || ".-_".contains(c)))
    {
        return Err(FileSystemError::InvalidType(name.to_owned()));
    }
    let unusable = |reason| FileSystemError::Unusable { device: device.to_owned(), reason };
    let content = probe(programs, device)?;
    let source = device.to_string_lossy();
    let fs_type = match plan(&content, wanted.fs_type, wanted.read_only).map_err(unusable)? {
        Plan::Format(fs_type) => {
            tracing::info!(device = %source, fs_type, "formatting a blank device");
            // No blocks are reserved for root.
            let arguments: &[&str] =
                if fs_type.starts_with("ext") { &["-F", "-m0", &source] } else { &[&source] };
            programs.run(&format!("mkfs.{fs_type}"), arguments)?;
            fs_type
        }
        Plan::Keep(fs_type) if wanted.read_only => fs_type,
        Plan::Keep(fs_type) => {
            match programs.run("fsck", &["-a", &source]) {
                Err(error) if error.exit_code().is_some_and(|code| code & ERRORS_LEFT != 0) => {
                    return Err(error.into());
                }
                Err(error) => tracing::info!(%error, "file system repaired, or not checked"),
                Ok(_) => {}
            }
            fs_type
        }
    };
    run_mount(programs, device, dir, fs_type, wanted)
}

/// Mounts a device that is mounted elsewhere at `dir`, too. Neither formats nor checks it.
pub fn mount_again(
    programs: Programs<'_>,
    device: &Path,
    dir: &Path,
    wanted: FileSystem<'_>,
) -> Result<(), FileSystemError> {
    let unusable = |reason| FileSystemError::Unusable { device: device.to_owned(), reason };
    match plan(&probe(programs, device)?, wanted.fs_type, wanted.read_only).map_err(unusable)? {
        Plan::Format(_) => Err(unusable("it is in use, but has no file system".to_owned())),
        Plan::Keep(fs_type) => run_mount(programs, device, dir, fs_type, wanted),
    }
}

fn run_mount(
    programs: Programs<'_>,
    device: &Path,
    dir: &Path,
    fs_type: &str,
    wanted: FileSystem<'_>,
) -> Result<(), FileSystemError> {
    let mode = if wanted.read_only { "ro" } else { "rw" };
    let options: Vec<&str> = wanted.mount_options.iter().map(String::as_str).chain([mode]).collect();
    fs::create_dir_all(dir).map_err(at(dir))?;
    let source = device.to_string_lossy();
    let target = dir.to_string_lossy();
    programs.run("mount", &["-t", fs_type, "-o", &options.join(","), "--", &source, &target])?;
    Ok(())
}

/// Writes all data to the device, and unmounts `dir`.
pub fn unmount(dir: &Path) -> io::Result<()> {
    if is_mount_point(dir)? {
        // After a loss of the device, the pod must still be removable.
        if let Err(error) = File::open(dir).and_then(|root| Ok(rustix::fs::syncfs(root)?)) {
            tracing::error!(dir = %dir.display(), %error, "data of a volume not written to its device");
        }
        rustix::mount::unmount(dir, UnmountFlags::DETACH)?;
    }
    Ok(())
}

/// Returns whether a device is mounted anywhere, or held by the device mapper or a RAID.
pub fn is_busy(device: &Path) -> bool {
    let opened = File::options().read(true).custom_flags(libc::O_EXCL).open(device);
    opened.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
}

fn probe(programs: Programs<'_>, device: &Path) -> Result<Content, FileSystemError> {
    let found = match programs.run("blkid", &["-p", "-o", "export", &device.to_string_lossy()]) {
        Err(error) if error.exit_code() == Some(NOTHING_FOUND) => String::new(),
        other => other?,
    };
    let tag = |name: &str| found.lines().find_map(|line| line.strip_prefix(name));
    Ok(match (tag("TYPE="), tag("PTTYPE=")) {
        (Some(name), _) if tag("USAGE=") == Some("filesystem") => Content::FileSystem(name.to_owned()),
        (Some(name), _) => Content::Other(name.to_owned()),
        (None, Some(_)) => Content::Other("a partition table".to_owned()),
        (None, None) if is_blank(device).map_err(at(device))? => Content::Blank,
        (None, None) => Content::Other("data of an unknown format".to_owned()),
    })
}

fn is_blank(device: &Path) -> io::Result<bool> {
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;
    let mut bytes = vec![0; size.min(BLANK_BYTES) as usize];
    for start in [0, size.saturating_sub(BLANK_BYTES)] {
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut bytes)?;
        if bytes.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(size > 0)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn only_blank_devices_of_writable_volumes_are_formatted() {
        let has = |name: &str| Content::FileSystem(name.to_owned());
        for (content, fs_type, read_only, expected) in [
            (Content::Blank, None, false, Some(Plan::Format("ext4"))),
            (Content::Blank, Some("xfs"), false, Some(Plan::Format("xfs"))),
            (Content::Blank, None, true, None),
            (has("xfs"), None, false, Some(Plan::Keep("xfs"))),
            (has("ext3"), Some("ext4"), true, Some(Plan::Keep("ext4"))),
            (has("xfs"), Some("ext4"), false, None),
            (has("ext4"), Some("tmpfs"), false, None),
            (Content::Other("crypto_LUKS".into()), None, false, None),
        ] {
            assert_eq!(plan(&content, fs_type, read_only).ok(), expected, "{content:?} {fs_type:?}");
        }
    }

    #[test]
    fn types_are_not_paths() {
        let wanted = FileSystem { fs_type: Some("/../bin/sh"), mount_options: &[], read_only: false };
        let none = Path::new("/nonexistent");
        assert!(matches!(
            mount(Programs::default(), none, none, wanted),
            Err(FileSystemError::InvalidType(_))
        ));
    }

    #[test]
    fn devices_with_any_data_or_read_errors_are_not_blank() {
        let programs = Programs::default();
        let other = |data: &str| Content::Other(data.to_owned());
        for (offset, bytes, expected) in [
            (0, &b""[..], Content::Blank),
            (1 << 20, b"x", other("data of an unknown format")),
            ((16 << 20) - 1, b"x", other("data of an unknown format")),
            (510, b"\x55\xaa", other("a partition table")),
        ] {
            let device = tempfile::NamedTempFile::new().unwrap();
            device.as_file().set_len(16 << 20).unwrap();
            device.as_file().write_all_at(bytes, offset).unwrap();
            assert_eq!(probe(programs, device.path()).unwrap(), expected, "{offset}");
        }
        assert!(probe(programs, Path::new("/nonexistent")).is_err());
    }
}
