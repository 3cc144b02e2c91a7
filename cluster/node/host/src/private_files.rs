//! Files and directories that other users of the machine cannot access.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result};
use base::atomic_file::{self, Durability, FileMode};

/// Mode bit of directories that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Writes a file with mode 0600 atomically and durably.
pub fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    atomic_file::write(path, bytes, FileMode::Private, Durability::Durable)
        .with_context(|| format!("write {}", path.display()))
}

/// Creates `dir` if it does not exist, and removes other users' permissions on it. Shared directories such as `/tmp`
/// keep their mode.
pub fn create_dir(dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    let restrict = || -> std::io::Result<()> {
        let mode = std::fs::metadata(dir)?.permissions().mode();
        if mode & 0o077 == 0 {
            return Ok(());
        }
        if mode & STICKY != 0 || has_files_of_others(dir)? {
            tracing::warn!(dir = %dir.display(), "data directory is shared with other users: use a separate directory");
            return Ok(());
        }
        match std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)) {
            // For example a volume of a container that does not run as root.
            Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) => {
                tracing::warn!(dir = %dir.display(), %error, "data directory remains accessible to other users");
                Ok(())
            }
            done => done,
        }
    };
    restrict().with_context(|| format!("restrict access to {}", dir.display()))
}

/// Opens a directory, or else a file that it creates if necessary, for a lock. Anyone who can open it could hold the lock, so
/// other users lose that permission. They can still reach the files in a directory.
pub fn open_for_lock(path: &Path) -> Result<File> {
    let open = || -> std::io::Result<File> {
        let (file, access) = match path.is_dir() {
            true => (File::open(path)?, 0o044),
            false => (File::options().append(true).create(true).mode(0o600).open(path)?, 0o066),
        };
        let mode = file.metadata()?.mode();
        if mode & access != 0
            && mode & STICKY == 0
            && let Err(error) = file.set_permissions(std::fs::Permissions::from_mode(mode & !access))
        {
            tracing::warn!(path = %path.display(), %error, "other users can hold this lock");
        }
        Ok(file)
    };
    open().with_context(|| format!("open {}", path.display()))
}

fn has_files_of_others(dir: &Path) -> std::io::Result<bool> {
    let owner = std::fs::metadata(dir)?.uid();
    for entry in std::fs::read_dir(dir)? {
        if entry?.metadata()?.uid() != owner {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_directories_stay_accessible_to_others() {
        let temporary = tempfile::tempdir().unwrap();
        for (before, after) in [(None, 0o700), (Some(0o755), 0o700), (Some(0o1777), 0o1777)] {
            let dir = temporary.path().join(format!("{before:?}"));
            if let Some(mode) = before {
                std::fs::create_dir(&dir).unwrap();
                std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(mode)).unwrap();
            }
            create_dir(&dir).unwrap();
            assert_eq!(std::fs::metadata(&dir).unwrap().permissions().mode() & 0o7777, after);
        }
        let shared = temporary.path().join("shared");
        std::fs::create_dir_all(shared.join("database")).unwrap();
        std::fs::set_permissions(&shared, std::fs::Permissions::from_mode(0o755)).unwrap();
        // Only root can change the owner of a file.
        if std::os::unix::fs::chown(shared.join("database"), Some(65_534), None).is_ok() {
            create_dir(&shared).unwrap();
            assert_eq!(std::fs::metadata(&shared).unwrap().permissions().mode() & 0o7777, 0o755);
        }
    }

    #[test]
    fn other_users_cannot_open_a_lock() {
        let dir = tempfile::tempdir().unwrap();
        let [new, old] = ["new", "old"].map(|name| dir.path().join(name));
        std::fs::write(&old, "").unwrap();
        for (path, before, after) in
            [(&*new, None, 0o600), (&*old, Some(0o644), 0o600), (dir.path(), Some(0o755), 0o711)]
        {
            if let Some(mode) = before {
                std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
            }
            assert_eq!(open_for_lock(path).unwrap().metadata().unwrap().mode() & 0o7777, after);
        }
    }
}
