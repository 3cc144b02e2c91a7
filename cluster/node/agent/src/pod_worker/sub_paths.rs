//! Symbolic links in a `subPath`. As with a kubelet, they are followed as on the node, and must end inside the volume.
//!
//! The runtime follows no link that is absolute or leaves the volume, so it gets the resolved path. A link that is replaced
//! in between therefore cannot lead out. A refusal by the runtime would count as a run of the container; here it waits.

use std::io;
use std::path::{Path, PathBuf};

use runtime::Mount;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::common::blocking;
use crate::volumes::VolumePaths;

/// Resolves the links that the runtime would refuse. Fails if one ends outside of its volume, or if the runtime would create
/// the path in a read-only directory of a local cluster's host. The runtime reports all other problems.
pub(super) async fn resolve(mounts: &mut [Mount], volumes: &VolumePaths) -> io::Result<()> {
    for mount in mounts {
        let Some(path) = mount.sub_path.clone().filter(|_| mount.image.is_empty()) else { continue };
        let volume = mount.host_path.clone();
        let Some(resolved) = blocking::run_apart(move || resolve_inside(&volume, path)).await? else {
            return Err(io::Error::other(format!(
                "failed to prepare subPath for the mount at {:?}: it has a symbolic link that does not lead to a file in the volume",
                mount.container_path
            )));
        };
        let is_protected = volumes.values().any(|one| one.is_protected && one.path == mount.host_path);
        let source = mount.host_path.join(&resolved);
        if is_protected && !blocking::run_apart(move || source.exists()).await? {
            return Err(io::Error::other(format!(
                "subPath {resolved:?} does not exist in the read-only directory {:?}: create it on the host",
                mount.host_path
            )));
        }
        mount.sub_path = Some(resolved).filter(|path| !path.as_os_str().is_empty());
    }
    Ok(())
}

/// Returns a path to the same file that stays below `volume`, if there is one. Its last components may be missing.
fn resolve_inside(volume: &Path, path: PathBuf) -> Option<PathBuf> {
    if !leaves_volume(volume, &path) {
        return Some(path);
    }
    let volume = volume.canonicalize().ok()?;
    let (existing, real) =
        path.ancestors().find_map(|part| Some((part, volume.join(part).canonicalize().ok()?)))?;
    let missing = path.strip_prefix(existing).ok()?;
    let resolved: PathBuf = real.strip_prefix(&volume).ok()?.iter().chain(missing).collect();
    // The first missing component may be a dangling link.
    (!leaves_volume(&volume, &resolved)).then_some(resolved)
}

fn leaves_volume(volume: &Path, path: &Path) -> bool {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let opened = rustix::fs::open(volume, flags, Mode::empty())
        .and_then(|volume| rustix::fs::openat2(volume, path, flags, Mode::empty(), ResolveFlags::BENEATH));
    matches!(opened, Err(Errno::XDEV))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_links_that_end_in_the_volume_are_followed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("volume/run")).unwrap();
        std::fs::write(at("volume/run/file"), "").unwrap();
        std::fs::create_dir(at("volume2")).unwrap();
        symlink("volume", at("alias")).unwrap();
        symlink(at("volume2"), at("volume/run/out")).unwrap();
        for (target, path, expected) in [
            (at("volume/run"), "link", Some("run")),
            (at("alias/run"), "link/file", Some("run/file")),
            (at("volume/run"), "link/new/deep", Some("run/new/deep")),
            (at("volume"), "link", Some("")),
            ("../volume/run".into(), "link", Some("run")),
            (".".into(), "link", Some("link")),
            ("new".into(), "link", Some("link")),
            (at("volume/run"), "link/out", None),
            (at("volume/run"), "link/out/new", None),
            (at("volume/missing"), "link", None),
            (at("volume/link"), "link", None),
            (at("volume2"), "link/new", None),
            (at("missing"), "link", None),
            ("..".into(), "link", None),
        ] {
            symlink(&target, at("volume/link")).unwrap();
            let resolved = resolve_inside(&at("alias"), path.into());
            assert_eq!(resolved.as_deref().and_then(Path::to_str), expected, "{target:?}, {path}");
            std::fs::remove_file(at("volume/link")).unwrap();
        }
    }
}
