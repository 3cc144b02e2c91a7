//! Sets the labels of files. Blocking.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, XattrFlags};
use rustix::io::Errno;

use crate::tree::for_each_below;

const ATTRIBUTE: &str = "security.selinux";
/// Directories that the machine cannot use with the label of a pod.
const SYSTEM_DIRS: [&str; 16] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/home",
    "/lib",
    "/proc",
    "/root",
    "/run",
    "/sys",
    "/tmp",
    "/usr/bin",
    "/usr/lib",
    "/usr/local",
    "/var/lib",
    "/var/log",
];

/// Labels a volume with all its files, unless its file system is read-only or stores no labels. `root` is the
/// directory of the runtime.
pub fn label_volume(path: &Path, label: &str, root: &Path) -> io::Result<()> {
    let path = std::fs::canonicalize(path)?;
    if has_system_files(&path, &std::fs::canonicalize(root)?) {
        return Err(io::Error::other("it contains system files: use a directory of its own, or hostPath"));
    }
    // Written even if the label is the same: the result shows whether the file system stores labels.
    match write_label(&path, label) {
        Err(Errno::OPNOTSUPP | Errno::ROFS) => return Ok(()),
        other => other?,
    }
    if path.is_dir() { label_content(&path, label) } else { Ok(()) }
}

fn has_system_files(path: &Path, root: &Path) -> bool {
    root.starts_with(path) || SYSTEM_DIRS.iter().any(|dir| Path::new(dir).starts_with(path))
}

/// Labels a layer once. The label of its directory is written last, and shows that all files have it.
///
/// The overlay has a label of its own, but the kernel checks `mprotect` against the file in the layer.
pub fn label_layer(path: &Path, label: &str) -> io::Result<()> {
    if has_label(path, label) {
        return Ok(());
    }
    label_content(path, label)?;
    Ok(write_label(path, label)?)
}

/// Labels a directory without its content.
pub fn label_directory(dir: &OwnedFd, label: &str) -> io::Result<()> {
    let dir = rustix::fs::openat(dir, ".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
    Ok(rustix::fs::fsetxattr(dir, ATTRIBUTE, label.as_bytes(), XattrFlags::empty())?)
}

fn label_content(dir: &Path, label: &str) -> io::Result<()> {
    for_each_below(dir, |file| if has_label(file, label) { Ok(()) } else { write_label(file, label) })
}

fn write_label(path: &Path, label: &str) -> rustix::io::Result<()> {
    rustix::fs::setxattr(path, ATTRIBUTE, label.as_bytes(), XattrFlags::empty())
}

fn has_label(path: &Path, label: &str) -> bool {
    let mut value = [0u8; 256];
    let length = rustix::fs::getxattr(path, ATTRIBUTE, value.as_mut_slice()).unwrap_or(0);
    value[..length].split(|byte| *byte == 0).next() == Some(label.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_directories_are_recognized() {
        let is_refused = |path: &str| has_system_files(Path::new(path), Path::new("/data/agent/runtime"));
        assert!(["/", "/usr", "/var", "/etc", "/data"].into_iter().all(is_refused));
        assert!(!["/mnt/disk", "/var/lib/db", "/data/agent/pods/u"].into_iter().any(is_refused));
    }

    #[test]
    fn links_do_not_lead_out_of_a_volume() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        for name in ["volume/a/b", "outside/c"] {
            std::fs::create_dir_all(top.join(name)).unwrap();
        }
        std::os::unix::fs::symlink(top.join("outside"), top.join("volume/link")).unwrap();
        let mut visited = Vec::new();
        let walked = for_each_below(&top.join("volume"), |file| {
            visited.push(std::fs::read_link(file).unwrap());
            Ok(())
        });
        walked.unwrap();
        visited.sort();
        assert_eq!(visited, ["volume/a", "volume/a/b", "volume/link"].map(|name| top.join(name)));
    }
}
