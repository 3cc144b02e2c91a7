//! Volumes: files and directories of the machine, mounted into a container.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use crate::container::mount::{PATH_FLAGS, attach, clone_tree, is_proc};
use crate::container::user_namespace::UserNamespace;
use crate::container::{Failure, Step, error_text};
use crate::spec::{Mount, Propagation};
use crate::sys::{self, ATTR_RDONLY, MountAttr};

/// Files of `/proc` that volumes may replace. LXCFS does that to show containers their own limits.
const REPLACEABLE: [&str; 8] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
];

/// A detached mount and its target.
pub struct Volume {
    /// The detached mount.
    pub tree: OwnedFd,
    /// Absolute path in the container.
    pub target: PathBuf,
    /// Directory if true, file if false.
    pub is_dir: bool,
}

impl Volume {
    /// Clones the source of a mount into a detached tree and sets its attributes.
    pub fn prepare(
        mount: &Mount,
        user_namespace: Option<&UserNamespace>,
        attrs: u64,
    ) -> Result<Volume, Failure> {
        let name = || {
            format!(
                "error mounting {:?} to rootfs at {:?}",
                mount.host_path.display(),
                mount.container_path.display()
            )
        };
        let mut source = rustix::fs::open(&mount.host_path, PATH_FLAGS, Mode::empty()).step(name())?;
        if let Some(sub_path) = &mount.sub_path {
            source = open_sub_path(&source, sub_path).step(name())?;
        }
        let is_dir = sys::is_dir(&source).step(name())?;
        let tree = clone_tree(&source, "").step(name())?;
        if let Some(user_namespace) = user_namespace {
            user_namespace.idmap(&tree).map_err(|e| match e.raw_os_error() {
                Some(libc::EINVAL) => Failure::new(format!("{}: {}", name(), lack_of_idmap(&source))),
                _ => Failure::new(format!("{}: {}", name(), error_text(&e))),
            })?;
        }
        let mut attr = MountAttr { set: attrs, ..MountAttr::default() };
        if mount.recursive_read_only {
            attr.set |= ATTR_RDONLY;
        }
        attr.propagation = match mount.propagation {
            Propagation::Private => libc::MS_PRIVATE,
            Propagation::HostToContainer => libc::MS_SLAVE,
            Propagation::Bidirectional => libc::MS_SHARED,
        };
        sys::mount_setattr(&tree, c"", true, attr).step(name())?;
        if mount.read_only {
            sys::mount_setattr(&tree, c"", false, MountAttr { set: ATTR_RDONLY, ..MountAttr::default() })
                .step(name())?;
        }
        Ok(Volume { tree, target: mount.container_path.clone(), is_dir })
    }

    /// Attaches the mount to its target, which is created if missing.
    pub fn attach(&self, rootfs: &OwnedFd) -> io::Result<()> {
        let target = if self.is_dir {
            sys::make_dir_in_root(rootfs, &self.target)?
        } else {
            sys::make_file_in_root(rootfs, &self.target)?
        };
        // A fake `/proc` provided by a volume could swallow or redirect what the runtime writes to the real
        // one.
        let replaceable = REPLACEABLE.iter().any(|path| self.target == Path::new(path));
        if is_proc(&target)? && !replaceable && !is_proc(&self.tree)? {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "nothing can be mounted inside /proc"));
        }
        attach(&self.tree, &target)
    }
}

/// Explains why a volume cannot be mounted in a user namespace.
fn lack_of_idmap(source: &OwnedFd) -> &'static str {
    if rustix::fs::fstatfs(source).is_ok_and(|found| found.f_type == libc::TMPFS_MAGIC) {
        "hostUsers: false requires Linux 6.3 for volumes in memory (tokens, Secrets, projected volumes). Upgrade the \
         node's kernel, or remove these volumes and set automountServiceAccountToken: false"
    } else {
        "its file system does not support idmapped mounts, which hostUsers: false requires"
    }
}

/// Opens a path below a volume, and creates missing directories with the mode of the volume, so that whoever may
/// write to the volume may write to them. It cannot leave the volume.
fn open_sub_path(volume: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    match sys::open_beneath(volume, path, OFlags::PATH) {
        Err(e) if e.raw_os_error() == Some(libc::ENOENT) => {}
        other => return other,
    }
    let parts = sys::plain_components(path).ok_or_else(|| io::Error::from_raw_os_error(libc::EXDEV))?;
    let mode = Mode::from_raw_mode(rustix::fs::fstat(volume)?.st_mode);
    let mut so_far = PathBuf::new();
    for part in parts {
        let parent = sys::open_beneath(volume, &so_far, OFlags::PATH | OFlags::DIRECTORY)?;
        so_far.push(part);
        match rustix::fs::mkdirat(&parent, part, mode) {
            // `mkdirat` applies the umask.
            Ok(()) => {
                let created = sys::open_beneath(
                    volume,
                    &so_far,
                    OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW,
                )?;
                rustix::fs::fchmod(created, mode)?;
            }
            Err(rustix::io::Errno::EXIST) => {}
            Err(e) => return Err(e.into()),
        }
    }
    sys::open_beneath(volume, path, OFlags::PATH)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn new_sub_paths_have_the_mode_of_their_volume() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("old")).unwrap();
        for (name, mode) in [("", 0o2777), ("old", 0o700)] {
            fs::set_permissions(path(name), Permissions::from_mode(mode)).unwrap();
        }
        open_sub_path(&File::open(dir.path()).unwrap().into(), Path::new("old/a/b")).unwrap();
        let mode = |name| fs::metadata(path(name)).unwrap().permissions().mode() & 0o7777;
        assert_eq!(["old", "old/a", "old/a/b"].map(mode), [0o700, 0o2777, 0o2777]);
    }
}
