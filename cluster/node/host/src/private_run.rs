//! A writable `/run` for the mount namespace of a user. The sandbox of the tests includes this file, too.

use std::path::Path;
use std::{fs, io};

use rustix::fs::CWD;
use rustix::mount::{self, MountFlags, MoveMountFlags, OpenTreeFlags};

/// Mount point of the machine's `/run`.
const HOST: &str = "/run/.host";
/// Beginnings of the names that a cluster creates itself.
const OWN: [&str; 5] = [".host", "mount", "netns", "trireme-", "xtables.lock"];

/// Covers `/run` with a tmpfs in which the machine's entries keep their paths.
pub fn mount() -> io::Result<()> {
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let host = mount::open_tree(CWD, "/run", flags)?;
    mount::mount("tmpfs", "/run", "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, Some(c"mode=755"))?;
    fs::create_dir(HOST)?;
    mount::move_mount(&host, "", CWD, HOST, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    for entry in fs::read_dir(HOST)? {
        match expose(&entry?) {
            // The machine has removed the entry in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

fn expose(entry: &fs::DirEntry) -> io::Result<()> {
    let name = entry.file_name();
    if OWN.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
        return Ok(());
    }
    let target = Path::new("/run").join(name);
    let kind = entry.file_type()?;
    if kind.is_dir() {
        // A link would change the canonical path of a data directory in `/run/media`.
        fs::create_dir(&target)?;
        return Ok(mount::mount_bind_recursive(entry.path(), &target)?);
    }
    // Unlike a mount, a link follows a file or socket that is replaced.
    let source = if kind.is_symlink() { fs::read_link(entry.path())? } else { entry.path() };
    std::os::unix::fs::symlink(source, target)
}
