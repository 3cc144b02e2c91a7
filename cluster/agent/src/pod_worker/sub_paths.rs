//! A container whose `subPath` leaves its volume waits, as with a kubelet. The runtime refuses such a mount in any case,
//! but that would count as a run of the container.

use std::io;
use std::path::Path;

use runtime::Mount;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::blocking;

/// Fails if a link leads a `subPath` out of its volume. The runtime reports all other problems.
pub(super) async fn check(mounts: &[Mount]) -> io::Result<()> {
    for mount in mounts {
        let Some(path) = mount.sub_path.clone().filter(|_| mount.image.is_empty()) else { continue };
        let volume = mount.host_path.clone();
        if blocking::run_apart(move || leaves_volume(&volume, &path)).await? {
            return Err(io::Error::other(format!(
                "failed to prepare subPath for the mount at {:?}: it has a symbolic link that is absolute or leaves the volume",
                mount.container_path
            )));
        }
    }
    Ok(())
}

fn leaves_volume(volume: &Path, path: &Path) -> bool {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let opened = rustix::fs::open(volume, flags, Mode::empty())
        .and_then(|volume| rustix::fs::openat2(volume, path, flags, Mode::empty(), ResolveFlags::BENEATH));
    matches!(opened, Err(Errno::XDEV))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_out_of_the_volume_are_refused() {
        for (target, expected) in
            [("/bin", true), ("/missing", true), ("..", true), (".", false), ("new", false)]
        {
            let volume = tempfile::tempdir().unwrap();
            std::os::unix::fs::symlink(target, volume.path().join("link")).unwrap();
            assert_eq!(leaves_volume(volume.path(), Path::new("link")), expected, "{target}");
        }
    }
}
