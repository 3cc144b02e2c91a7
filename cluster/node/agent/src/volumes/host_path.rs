//! `hostPath` volumes: checks the path, and creates it if the volume's type requires it.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::host_path_map::{MappedPath, PathOwner};
use super::path::VolumePath;

/// Error of a `hostPath` volume.
#[derive(Debug, thiserror::Error)]
pub enum HostPathError {
    #[error("hostPath type check failed: {path} is not {what}")]
    WrongType { path: String, what: &'static str },
    #[error("hostPath {path}: {source}")]
    Io { path: String, source: io::Error },
    #[error(
        "hostPath {0}: permission denied on a node without root: use a path that your user can write to, or a claim, \
         or create the cluster with sudo"
    )]
    NeedsRoot(String),
    #[error("hostPath {0} does not exist, and is mounted read-only: create it on the host")]
    ReadOnly(String),
}

/// Sets up a volume at its place on the host. Its files keep their owners, modes and labels. Blocking.
pub fn set_up_mapped(mapped: MappedPath, kind: &str) -> Result<VolumePath, HostPathError> {
    let MappedPath { path, read_only, owner } = mapped;
    if read_only && !path.exists() {
        return Err(HostPathError::ReadOnly(path.display().to_string()));
    }
    check(&path.to_string_lossy(), kind)?;
    let is_user_mount = owner == PathOwner::User;
    Ok(VolumePath {
        is_managed: false,
        is_user_mount,
        is_protected: read_only,
        ..VolumePath::new(path, read_only)
    })
}

/// Checks `path` against the volume's `type`. Blocking.
pub fn check(path: &str, kind: &str) -> Result<(), HostPathError> {
    let io = |source: io::Error| match source.kind() {
        io::ErrorKind::PermissionDenied if runtime::rootless::is_rootless() => {
            HostPathError::NeedsRoot(path.to_owned())
        }
        _ => HostPathError::Io { path: path.to_owned(), source },
    };
    let wrong = |what| Err(HostPathError::WrongType { path: path.to_owned(), what });
    match kind {
        // Other runtimes create missing directories, and many manifests rely on it.
        "" if fs::symlink_metadata(path).is_ok() => return Ok(()),
        "" => return fs::create_dir_all(path).map_err(io),
        "DirectoryOrCreate" if !Path::new(path).exists() => {
            fs::create_dir_all(path).map_err(io)?;
            return fs::set_permissions(path, fs::Permissions::from_mode(0o755)).map_err(io);
        }
        "FileOrCreate" if !Path::new(path).exists() => {
            let made = fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o644).open(path);
            return made.map(drop).map_err(io);
        }
        _ => {}
    }
    let found = fs::metadata(path).ok().map(|m| m.file_type());
    let is = |test: fn(&fs::FileType) -> bool| found.as_ref().is_some_and(test);
    match kind {
        "Directory" | "DirectoryOrCreate" if !is(fs::FileType::is_dir) => wrong("a directory"),
        "File" | "FileOrCreate" if !is(fs::FileType::is_file) => wrong("a file"),
        "Socket" if !is(FileTypeExt::is_socket) => wrong("a socket file"),
        "CharDevice" if !is(FileTypeExt::is_char_device) => wrong("a character device"),
        "BlockDevice" if !is(FileTypeExt::is_block_device) => wrong("a block device"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_path_types_are_checked_or_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
        check(&path("d"), "DirectoryOrCreate").unwrap();
        check(&path("f"), "FileOrCreate").unwrap();
        let cases = [
            ("d", "Directory", true),
            ("d", "File", false),
            ("f", "File", true),
            ("f", "DirectoryOrCreate", false),
            ("no", "Directory", false),
            ("f", "", true),
            ("f", "Socket", false),
        ];
        for (name, kind, good) in cases {
            assert_eq!(check(&path(name), kind).is_ok(), good, "{name} {kind}");
        }
        check("/dev/null", "CharDevice").unwrap();
        check(&path("made/by/runtime"), "").unwrap();
        assert!(dir.path().join("made/by/runtime").is_dir());
        let text = check(&path("f"), "Directory").unwrap_err().to_string();
        assert!(text.ends_with("/f is not a directory"), "{text}");
    }
}
