//! `fsGroup`: gives the files of a volume to the pod's group, with read and write access.

use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::{fs, os::fd::AsRawFd};

use k8s_openapi::api::core::v1::Pod;
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags};

use super::usage::walk::{Entry, if_exists, walk};
use crate::common::blocking;
use crate::pod::spec;

/// Permissions of the group on files, and on directories: there also search, and setgid so that new files inherit the
/// group.
const FILES: u32 = 0o660;
const DIRECTORIES: u32 = 0o2770;

/// The group that owns the pod's volumes.
pub fn fs_group(pod: &Pod) -> Option<u32> {
    let context = spec::spec(pod).security_context.as_ref()?;
    context.fs_group.and_then(|g| u32::try_from(g).ok()).map(crate::pod_settings::rootless::stored_id)
}

/// Returns whether the pod's containers have started. An agent that adopts such a pod must not undo the modes that its
/// application has set.
pub fn has_run(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"))
}

/// Returns whether the pod has run with `volume` as it is: a reboot may have replaced the directory of a local volume.
pub fn is_adopted(pod: &Pod, volume: &Path) -> bool {
    has_run(pod) && fs::metadata(volume).is_ok_and(|root| Some(root.gid()) == fs_group(pod))
}

/// Returns whether `fsGroupChangePolicy` skips volumes whose root directory already has the right owner and mode.
fn checks_root_only(pod: &Pod) -> bool {
    let context = spec::spec(pod).security_context.as_ref();
    context.and_then(|c| c.fs_group_change_policy.as_deref()) == Some("OnRootMismatch")
}

/// Changes the group of everything in `volume`, if the pod has an `fsGroup`. Blocking; the duration grows with the
/// number of files.
pub fn set_group(pod: &Pod, volume: &Path) -> io::Result<()> {
    let Some(group) = fs_group(pod) else { return Ok(()) };
    let root = fs::metadata(volume)?;
    if !root.is_dir() {
        return Ok(());
    }
    if checks_root_only(pod) && is_done(root.gid(), root.mode(), group) {
        return Ok(());
    }
    // As with a kubelet, the pod also starts on storage that refuses the change, such as NFS with `root_squash`.
    let mut has_warned = false;
    let mut tolerate = |result: io::Result<()>| match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::EROFS | libc::EOPNOTSUPP)) => {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(volume = %volume.display(), %error, "fsGroup not applied to all files");
            }
            Ok(())
        }
        other => other,
    };
    // The path of a local volume may itself be a link; links inside of it are not followed.
    walk(&fs::canonicalize(volume)?, &mut |entry| tolerate(set_entry_group(entry, group)))?;
    // The root directory last: it marks the volume as done.
    tolerate(std::os::unix::fs::chown(volume, None, Some(group)))?;
    tolerate(fs::set_permissions(volume, fs::Permissions::from_mode((root.mode() & 0o7777) | DIRECTORIES)))
}

/// Runs [`set_group`] on a thread of its own.
pub async fn set_group_apart(pod: &Pod, volume: &Path) -> io::Result<()> {
    let pod = pod.clone();
    let volume = volume.to_owned();
    blocking::run_apart(move || set_group(&pod, &volume)).await?
}

fn is_done(owner: u32, mode: u32, group: u32) -> bool {
    owner == group && mode & DIRECTORIES == DIRECTORIES
}

fn set_entry_group(entry: &Entry<'_>, group: u32) -> io::Result<()> {
    let links = AtFlags::SYMLINK_NOFOLLOW;
    if entry.stat.st_gid != group {
        let owned = rustix::fs::chownat(entry.dir, entry.name, None, Some(Gid::from_raw(group)), links);
        if if_exists(owned)?.is_none() {
            return Ok(());
        }
    }
    let wanted = match entry.kind() {
        // Links have no permissions of their own.
        FileType::Symlink => return Ok(()),
        FileType::Directory => DIRECTORIES,
        _ => FILES,
    };
    let mode = entry.stat.st_mode & 0o7777;
    // A change of the group clears setuid and setgid.
    let has_lost_bits = entry.stat.st_gid != group && mode & (libc::S_ISUID | libc::S_ISGID) != 0;
    if mode & wanted == wanted && !has_lost_bits {
        return Ok(());
    }
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Some(file) = if_exists(rustix::fs::openat(entry.dir, entry.name, flags, Mode::empty()))? else {
        return Ok(());
    };
    // A file that has replaced this one must not get its mode.
    let opened = rustix::fs::fstat(&file)?;
    if opened.st_ino != entry.stat.st_ino || FileType::from_raw_mode(opened.st_mode) == FileType::Symlink {
        return Ok(());
    }
    // The only way to change the mode of exactly the file that was opened.
    let own = format!("/proc/self/fd/{}", file.as_raw_fd());
    fs::set_permissions(own, fs::Permissions::from_mode(mode | wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn files_get_the_group_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("v");
        let outside = dir.path().join("outside");
        fs::create_dir_all(volume.join("d")).unwrap();
        for file in [&outside, &volume.join("d/f")] {
            fs::write(file, "").unwrap();
            fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
        }
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        let own = fs::metadata(&volume).unwrap().gid();
        let pod = |policy: &str| -> Pod {
            serde_json::from_value(json!({"spec": {"containers": [], "securityContext": {
                "fsGroup": own, "fsGroupChangePolicy": policy}}}))
            .unwrap()
        };
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o7777;
        let link_to_volume = dir.path().join("local");
        std::os::unix::fs::symlink(&volume, &link_to_volume).unwrap();
        set_group(&pod("Always"), &link_to_volume).unwrap();
        assert_eq!((mode(&volume.join("d/f")), mode(&volume.join("d"))), (0o660, 0o2775));
        assert_eq!((mode(&outside), mode(&volume) & DIRECTORIES), (0o600, DIRECTORIES));
        fs::set_permissions(volume.join("d/f"), fs::Permissions::from_mode(0o600)).unwrap();
        set_group(&pod("OnRootMismatch"), &volume).unwrap();
        assert_eq!(
            mode(&volume.join("d/f")),
            0o600,
            "the mode of the directory shows that all files have the group"
        );
        set_group(&pod("Always"), &volume).unwrap();
        assert_eq!(mode(&volume.join("d/f")), 0o660);
    }

    #[test]
    fn storage_that_refuses_the_group_is_no_error() {
        use super::super::layout::{mount, unmount_below};
        let dir = tempfile::tempdir().unwrap();
        let pod = json!({"spec": {"containers": [], "securityContext": {"fsGroup": 7}}});
        mount(dir.path(), "tmpfs", "ro").unwrap();
        let result = set_group(&serde_json::from_value(pod).unwrap(), dir.path());
        unmount_below(dir.path()).unwrap();
        result.unwrap();
    }

    #[test]
    fn programs_keep_setuid_and_setgid() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("program");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o6770)).unwrap();
        let pod = json!({"spec": {"containers": [], "securityContext": {"fsGroup": 7}}});
        set_group(&serde_json::from_value(pod).unwrap(), dir.path()).unwrap();
        let found = fs::metadata(file).unwrap();
        assert_eq!(
            (found.gid(), found.mode() & 0o7777),
            (crate::pod_settings::rootless::stored_id(7), 0o6770)
        );
    }
}
