//! Directories of container logs: `BASE/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log`, with rotated files beside them.
//! Blocking.

use std::io;
use std::path::{Path, PathBuf};

/// Makes the logs of running pods available in `base` after its path has changed: their shims still write to `dirs`.
pub fn link_existing(base: &Path, dirs: impl Iterator<Item = PathBuf>) -> io::Result<()> {
    for dir in dirs.filter(|dir| dir.parent() != Some(base)) {
        let Some(name) = dir.file_name() else { continue };
        match std::os::unix::fs::symlink(&dir, base.join(name)) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

/// Returns the directory itself instead of a link of [`link_existing`]: the shim follows no links below a pod's logs.
pub fn without_link(dir: PathBuf) -> PathBuf {
    std::fs::read_link(&dir).unwrap_or(dir)
}

/// Removes the logs of a pod, also through a link of [`link_existing`].
pub fn remove_pod(dir: &Path) -> io::Result<()> {
    if let Ok(target) = std::fs::read_link(dir) {
        runtime::remove_tree(&target)?;
    }
    runtime::remove_tree(dir)
}

/// Removes the logs of one container: the file at `path`, and the files rotated from it.
pub fn remove_container(path: &Path) -> io::Result<()> {
    let Some(dir) = path.parent() else { return Ok(()) };
    entries(dir)?
        .iter()
        .map(std::fs::DirEntry::path)
        .filter(|file| belongs_to(file, path))
        .try_for_each(std::fs::remove_file)
}

/// Returns whether a file is the log at `path`, or was rotated from it.
pub fn belongs_to(file: &Path, path: &Path) -> bool {
    file == path || file.with_extension("") == path
}

/// Removes the logs of deleted pods, each after a call of `retain`. Other agents and kubelets may have theirs in the same
/// directory.
pub fn remove_orphans(
    base: &Path,
    is_deleted: impl Fn(&str) -> bool,
    retain: impl Fn(&Path),
) -> io::Result<()> {
    for entry in entries(base)? {
        let name = entry.file_name().to_string_lossy().into_owned();
        let uid = name.splitn(3, '_').nth(2);
        if uid.is_some_and(&is_deleted) {
            retain(&entry.path());
            remove_pod(&entry.path())?;
        }
    }
    Ok(())
}

/// Returns the entries of a directory; none if it does not exist.
fn entries(dir: &Path) -> io::Result<Vec<std::fs::DirEntry>> {
    match std::fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            entries(dir).unwrap().iter().map(|e| e.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn logs_of_deleted_pods_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["ns_a_1", "ns_b_2", "other"] {
            std::fs::create_dir_all(dir.path().join(name).join("c")).unwrap();
        }
        remove_orphans(dir.path(), |uid| uid == "2", |_| ()).unwrap();
        assert_eq!(names(dir.path()), ["ns_a_1", "other"]);
        assert!(remove_orphans(&dir.path().join("none"), |_| true, |_| ()).is_ok());
    }

    #[test]
    fn logs_in_a_former_directory_are_found_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("old");
        let new = dir.path().join("new");
        std::fs::create_dir_all(&new).unwrap();
        for pod in [old.join("ns_a_1"), old.join("ns_b_2"), new.join("ns_c_3")] {
            std::fs::create_dir_all(pod.join("c")).unwrap();
            std::fs::write(pod.join("c/0.log"), "line").unwrap();
        }
        let dirs = || [old.join("ns_a_1"), old.join("ns_b_2"), new.join("ns_c_3")].into_iter();
        link_existing(&new, dirs()).unwrap();
        link_existing(&new, dirs()).unwrap();
        for pod in ["ns_a_1", "ns_b_2", "ns_c_3"] {
            assert_eq!(std::fs::read_to_string(new.join(pod).join("c/0.log")).unwrap(), "line");
        }
        remove_pod(&new.join("ns_a_1")).unwrap();
        remove_orphans(&new, |uid| uid == "2", |_| ()).unwrap();
        assert_eq!((names(&old), names(&new)), (vec![], vec!["ns_c_3".to_owned()]));
    }

    #[test]
    fn logs_of_one_attempt_are_removed_with_their_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["1.log", "1.log.1", "11.log", "2.log"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        remove_container(&dir.path().join("1.log")).unwrap();
        assert_eq!(names(dir.path()), ["11.log", "2.log"]);
        remove_container(&dir.path().join("none/1.log")).unwrap();
    }
}
