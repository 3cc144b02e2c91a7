//! Local volumes: directories created for the cluster's provisioner, and records of the pods that use them.
//!
//! The directories outlive pods, the agent and reboots. Only the provisioner removes them, and never while a pod uses
//! them. While a pod has its volumes, its directory contains a link to each local volume among them.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::MutexGuard;
use runtime::{is_disk_full, remove_tree};

use super::seals;
use crate::volumes::layout::Layout;

/// Name prefix of directories that are being removed.
const REMOVED: &str = ".removed-";
/// Interval at which a starting pod checks whether the pause of its volume is over.
const PAUSE_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the directory of a volume. Fails with `InvalidInput` if `volume` is not a valid name.
pub fn volume_dir(layout: &Layout, volume: &str) -> io::Result<PathBuf> {
    let mut parts = Path::new(volume).components();
    let plain = matches!((parts.next(), parts.next()), (Some(Component::Normal(one)), None) if one == volume);
    if !plain || volume.starts_with('.') {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid volume name {volume:?}")));
    }
    Ok(layout.local_volumes().join(volume))
}

/// Returns the place on this node of the volume at `path`. A node of a local cluster never uses a volume of the node with its
/// name in another directory: that is the original of a copy, whose paths can return with a backup or a manifest. Blocking.
pub fn own_path(layout: &Layout, path: &Path) -> PathBuf {
    let own = layout.local_volumes();
    let moved = || {
        let cluster = own.parent()?.parent()?;
        let in_cluster = own.strip_prefix(cluster).ok()?;
        let other =
            path.ancestors().find(|dir| dir.ends_with(in_cluster)).filter(|dir| *dir != own.as_path())?;
        let inner = path.strip_prefix(other).ok()?;
        cluster.join("cluster.json").exists().then(|| own.join(inner))
    };
    moved().unwrap_or_else(|| path.to_owned())
}

/// Creates a volume's directory, writable for all users, and returns its path. Blocking.
pub fn create(layout: &Layout, volume: &str) -> io::Result<PathBuf> {
    let dir = volume_dir(layout, volume)?;
    fs::create_dir_all(&dir)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
    Ok(dir)
}

/// Records that the pod `uid` uses the directory at `path` as its volume `name`. Fails if the directory does not exist:
/// its data is lost, and an empty one must not replace it. Also fails if it is sealed. Blocking.
pub fn link(layout: &Layout, uid: &str, name: &str, path: &Path) -> io::Result<()> {
    // Only these can be removed. The storage of others may hang.
    let mut guard = path.starts_with(layout.local_volumes()).then(|| lock_unpaused(layout, path));
    fs::metadata(path)?;
    if let Some(copy) = &mut guard {
        seals::check_start(layout, path, uses(layout, uid, path)?)?;
        seals::record_use(layout, path)?;
        interrupt_copy(copy, path);
    }
    let links = layout.local_links(uid);
    fs::create_dir_all(&links)?;
    // After a restore in place, the pod can have both directories.
    if fs::read_link(links.join(name)).is_ok_and(|target| target != path) {
        let earlier = format!(".{name}.{}", fs::read_dir(&links)?.count());
        fs::rename(links.join(name), links.join(earlier))?;
    }
    match std::os::unix::fs::symlink(path, links.join(name)) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => Ok(()),
    }
}

/// Locks [`Layout::local`] at a time when no backup has paused the users of `path`.
fn lock_unpaused<'l>(layout: &'l Layout, path: &Path) -> MutexGuard<'l, Vec<PathBuf>> {
    let applies = |(dir, until): &(PathBuf, Instant)| path.starts_with(dir) && Instant::now() < *until;
    let mut guard = layout.local.lock();
    while layout.paused.lock().iter().any(applies) {
        MutexGuard::unlocked(&mut guard, || std::thread::sleep(PAUSE_INTERVAL));
    }
    guard
}

/// Makes the running copy fail if it reads or writes `path`, which is about to change. `copy`: the content of [`Layout::local`].
pub fn interrupt_copy(copy: &mut Vec<PathBuf>, path: &Path) {
    if copy.iter().any(|dir| path.starts_with(dir)) {
        copy.clear();
    }
}

/// Returns the uids of the pods that use a volume, or something in it. The caller holds [`Layout::local`]. Blocking.
pub fn users(layout: &Layout, volume: &str) -> io::Result<BTreeSet<String>> {
    let dir = volume_dir(layout, volume)?;
    let mut users = BTreeSet::new();
    for uid in layout.known_pods()? {
        if uses(layout, &uid, &dir)? {
            users.insert(uid);
        }
    }
    Ok(users)
}

fn uses(layout: &Layout, uid: &str, dir: &Path) -> io::Result<bool> {
    let links = match fs::read_dir(layout.local_links(uid)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    };
    for link in links {
        match fs::read_link(link?.path()) {
            Ok(target) if target.starts_with(dir) => return Ok(true),
            Ok(_) => {}
            // The link was removed or renamed meanwhile.
            Err(e) if e.kind() == io::ErrorKind::NotFound => return uses(layout, uid, dir),
            Err(e) => return Err(e),
        }
    }
    Ok(false)
}

/// Fails with `ResourceBusy` if a volume has [`users`].
pub fn check_unused(layout: &Layout, volume: &str) -> io::Result<()> {
    let Some(uid) = users(layout, volume)?.pop_first() else { return Ok(()) };
    let message = format!("volume {volume} is in use by the pod with uid {uid}");
    Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
}

/// Renames a volume's directory, if it exists. Fails with `ResourceBusy` while a pod uses it. Blocking.
pub fn move_away(layout: &Layout, volume: &str, to: &Path) -> io::Result<()> {
    take_away(layout, volume, |dir| fs::rename(dir, to))
}

/// Renames a directory that is about to be removed, so that a part of it never looks complete. If even the new name needs
/// more space than the disk has, removes it under its old one: whatever asked for that repeats it after a crash. Blocking.
pub fn rename_or_remove(dir: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(dir, to) {
        Err(error) if is_disk_full(&error) => remove_tree(dir),
        renamed => renamed,
    }
}

fn take_away(layout: &Layout, volume: &str, take: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let dir = volume_dir(layout, volume)?;
    let mut copy = layout.local.lock();
    check_unused(layout, volume)?;
    interrupt_copy(&mut copy, &dir);
    match take(&dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => seals::forget(layout, volume),
    }
}

/// Removes a volume's directory, if it exists. Fails with `ResourceBusy` while a pod uses it. Blocking.
pub fn remove(layout: &Layout, volume: &str) -> io::Result<()> {
    let removed = removed_dir(layout, volume);
    take_away(layout, volume, |dir| rename_or_remove(dir, &removed))?;
    remove_tree(&removed)
}

/// Returns the path that a volume's directory has during its removal.
pub fn removed_dir(layout: &Layout, volume: &str) -> PathBuf {
    layout.local_volumes().join(format!("{REMOVED}{volume}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(dir: &Path) -> Layout {
        for name in ["pods", "memory"] {
            fs::create_dir(dir.join(name)).unwrap();
        }
        Layout::new(dir)
    }

    #[test]
    fn directories_are_created_and_removed_by_valid_names_only() {
        let root = tempfile::tempdir().unwrap();
        let layout = layout(root.path());
        let dir = create(&layout, "pvc-1").unwrap();
        fs::write(dir.join("f"), "").unwrap();
        assert_eq!(create(&layout, "pvc-1").unwrap(), dir, "idempotent");
        assert!(dir.join("f").exists());
        for bad in ["", "..", "a/b", "/a", ".removed-pvc-1", "a/"] {
            assert!(create(&layout, bad).is_err() && remove(&layout, bad).is_err(), "{bad}");
        }
        remove(&layout, "pvc-1").unwrap();
        remove(&layout, "pvc-1").unwrap();
        assert_eq!(fs::read_dir(layout.local_volumes()).unwrap().count(), 0);
    }

    #[test]
    fn only_nodes_of_local_clusters_replace_the_path_of_an_original() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("node-1")).unwrap();
        let layout = layout(&root.path().join("node-1"));
        let original = Path::new("/original/node-1/local-volumes/v");
        assert_eq!(own_path(&layout, original), original);
        fs::write(root.path().join("cluster.json"), "").unwrap();
        assert_eq!(own_path(&layout, original), layout.local_volumes().join("v"));
        assert_eq!(own_path(&layout, Path::new("/mnt/v")), Path::new("/mnt/v"));
    }

    #[test]
    fn directories_in_use_are_not_removed() {
        let root = tempfile::tempdir().unwrap();
        let layout = layout(root.path());
        let dir = create(&layout, "pvc-1").unwrap();
        assert!(
            link(&layout, "u", "data", &root.path().join("lost")).is_err(),
            "a missing directory is not replaced"
        );
        for _ in 0..2 {
            link(&layout, "u", "data", &dir).unwrap();
        }
        create(&layout, "pvc-10").unwrap();
        remove(&layout, "pvc-10").unwrap();
        assert_eq!(remove(&layout, "pvc-1").unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        fs::write(dir.join("f"), "").unwrap();
        layout.remove_volumes("u").unwrap();
        assert!(dir.join("f").exists(), "only the link is removed with the pod");
        remove(&layout, "pvc-1").unwrap();
        assert!(!dir.exists());
    }
}
