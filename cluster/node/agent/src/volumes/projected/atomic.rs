//! Atomic updates of volume files: the content is in a directory named by time, `..data` is a symbolic link to it, and
//! every visible name is a link through `..data`. Replacing that one link changes all files together.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown, fchown, symlink};
use std::path::{Component, Path};

use jiff::Timestamp;

use super::content::Payload;

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// Group of all files and directories (`fsGroup`).
pub type Group = Option<u32>;

/// Replaces the content of `dir` with `payload`. Returns whether anything changed. Blocking.
pub fn write(dir: &Path, payload: &Payload, group: Group, now: Timestamp) -> io::Result<bool> {
    for path in payload.keys() {
        check(path)?;
    }
    fs::create_dir_all(dir)?;
    let current = fs::read_link(dir.join(DATA)).ok();
    if let Some(current) = &current
        && has_content(&dir.join(current), payload)?
    {
        link_names(dir, payload)?;
        return Ok(false);
    }
    let name = format!("..{}", now.strftime("%Y_%m_%d_%H_%M_%S.%9f"));
    let fresh = dir.join(&name);
    fs::create_dir(&fresh)?;
    if let Err(error) = fill(&fresh, payload, group).and_then(|()| switch(dir, &name)) {
        // Every failed attempt would otherwise leave its files in the file system that the Secrets of all pods share.
        // The first error is the one to report.
        let _ = fs::remove_dir_all(&fresh);
        return Err(error);
    }
    // Before the names, for the same reason: if a name cannot be created, one version is left behind, not two.
    remove_other_versions(dir, &name)?;
    link_names(dir, payload)?;
    Ok(true)
}

fn fill(fresh: &Path, payload: &Payload, group: Group) -> io::Result<()> {
    set_directory(fresh, group)?;
    for (path, file) in payload {
        let target = fresh.join(path);
        if let Some(parent) = target.parent().filter(|p| *p != fresh) {
            make_parents(fresh, parent, group)?;
        }
        let group_mode = if group.is_some() { 0o440 } else { 0 };
        write_file(&target, file.data.expose(), file.mode | group_mode, file.owner, group)?;
    }
    Ok(())
}

/// Writes a file that no other user can read before it has its owner and mode.
fn write_file(path: &Path, data: &[u8], mode: u32, owner: Option<u32>, group: Group) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(data)?;
    fchown(&file, owner.map(crate::pod_settings::rootless::stored_user), group)?;
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// Makes the version `name` visible.
fn switch(dir: &Path, name: &str) -> io::Result<()> {
    let new_link = dir.join(DATA_NEW);
    remove_if_exists(&new_link)?;
    symlink(name, &new_link)?;
    fs::rename(&new_link, dir.join(DATA))
}

/// Rejects paths outside of the volume.
fn check(path: &str) -> io::Result<()> {
    let inside = Path::new(path).components().all(|c| matches!(c, Component::Normal(_)));
    if inside && !path.is_empty() && !path.starts_with("..") {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, format!("path {path:?} is outside of the volume")))
}

/// Sets the group and the mode of a directory. New entries inherit the group.
pub fn set_directory(dir: &Path, group: Group) -> io::Result<()> {
    let mode = if group.is_some() { 0o2755 } else { 0o755 };
    chown(dir, None, group)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(mode))
}

fn make_parents(root: &Path, parent: &Path, group: Group) -> io::Result<()> {
    fs::create_dir_all(parent)?;
    let mut at = parent;
    while at != root {
        set_directory(at, group)?;
        match at.parent() {
            Some(up) => at = up,
            None => break,
        }
    }
    Ok(())
}

fn has_content(dir: &Path, payload: &Payload) -> io::Result<bool> {
    let mut found = BTreeSet::new();
    list_files(dir, dir, &mut found)?;
    if !found.iter().eq(payload.keys()) {
        return Ok(false);
    }
    for (path, file) in payload {
        if fs::read(dir.join(path))? != *file.data.expose() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn list_files(root: &Path, dir: &Path, found: &mut BTreeSet<String>) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e),
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            list_files(root, &path, found)?;
        } else if let Ok(relative) = path.strip_prefix(root) {
            found.insert(relative.to_string_lossy().into_owned());
        }
    }
    Ok(())
}

fn top(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

/// Creates a link for the first component of each path. Removes links that are no longer needed.
fn link_names(dir: &Path, payload: &Payload) -> io::Result<()> {
    let wanted: BTreeSet<&str> = payload.keys().map(|p| top(p)).collect();
    for name in &wanted {
        match symlink(Path::new(DATA).join(name), dir.join(name)) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with("..") && !wanted.contains(&*name) && entry.file_type()?.is_symlink() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn remove_other_versions(dir: &Path, keep: &str) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("..") && name != keep && entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::content::File;
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |text: &str| File { data: text.as_bytes().to_vec().into(), mode: 0o640, owner: None };
        files.iter().map(|(p, t)| (p.to_string(), file(t))).collect()
    }

    fn visible(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir)
            .unwrap()
            .map(|e| e.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        names.retain(|n| !n.starts_with(".."));
        names.sort();
        names
    }

    #[test]
    fn content_is_replaced_atomically_and_only_when_changed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let at = |s| Timestamp::from_second(s).unwrap();
        assert!(write(dir, &payload(&[("a", "1"), ("d/x", "2"), ("d/y", "3")]), None, at(1)).unwrap());
        assert_eq!(visible(dir), ["a", "d"]);
        assert_eq!(fs::read_to_string(dir.join("d/x")).unwrap(), "2");
        assert_eq!(fs::metadata(dir.join("a")).unwrap().permissions().mode() & 0o777, 0o640);
        let first = fs::read_link(dir.join(DATA)).unwrap();
        assert!(!write(dir, &payload(&[("a", "1"), ("d/x", "2"), ("d/y", "3")]), None, at(2)).unwrap());
        assert_eq!(fs::read_link(dir.join(DATA)).unwrap(), first);
        assert!(write(dir, &payload(&[("a", "9"), ("n", "4")]), None, at(3)).unwrap());
        assert_eq!(visible(dir), ["a", "n"]);
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "9");
        assert!(!dir.join(first).exists(), "the old version is gone");
        assert!(write(dir, &payload(&[]), None, at(4)).unwrap());
        assert!(visible(dir).is_empty());
    }

    #[test]
    fn failed_writes_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let at = |s| Timestamp::from_second(s).unwrap();
        let entries = || fs::read_dir(dir).unwrap().count();
        // A name cannot be both a file and a directory.
        let impossible = payload(&[("a", "1"), ("a/b", "2")]);
        assert!(write(dir, &impossible, None, at(1)).is_err());
        assert_eq!(entries(), 0);
        assert!(write(dir, &payload(&[("a", "1")]), None, at(2)).unwrap());
        let before = entries();
        for second in 3..6 {
            assert!(write(dir, &impossible, None, at(second)).is_err());
        }
        assert_eq!(entries(), before);
        assert_eq!(fs::read_to_string(dir.join("a")).unwrap(), "1");
    }

    #[test]
    fn paths_cannot_leave_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        for bad in ["../x", "/etc/x", "a/../../x", "", "..data"] {
            assert!(
                write(dir.path(), &payload(&[(bad, "1")]), None, Timestamp::UNIX_EPOCH).is_err(),
                "{bad}"
            );
        }
    }
}
