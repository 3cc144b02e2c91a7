//! Files and directories that other users of the machine cannot access.

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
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
}
