//! The mount namespace of a test program. Its mounts, and the namespaces that they hold, end with its last process.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, move_mount, open_tree,
};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

const PRIVATE: MountPropagationFlags = MountPropagationFlags::PRIVATE.union(MountPropagationFlags::REC);

/// Moves this process into a new mount namespace, from which no mount propagates to the machine.
pub fn isolate() -> io::Result<()> {
    // SAFETY: the table of file descriptors stays as it is.
    unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
    match mount_change(c"/", PRIVATE) {
        Err(Errno::INVAL) => enter_copy_of_root(),
        result => Ok(result?),
    }
}

/// Makes the directory of a chroot the root of the new namespace. Otherwise the propagation of `/` could not be changed,
/// and the kernel would refuse user namespaces. The tests see the same files as before.
fn enter_copy_of_root() -> io::Result<()> {
    let directory = std::env::current_dir()?;
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::AT_RECURSIVE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = open_tree(CWD, c"/", flags)?;
    // Joining a namespace changes to its root, which the copy then covers.
    move_into_link_name_space(File::open("/proc/self/ns/mnt")?.as_fd(), Some(LinkNameSpaceType::Mount))?;
    mount_change(c"/", PRIVATE)?;
    move_mount(&copy, c"", CWD, c"/", MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    rustix::process::fchdir(&copy)?;
    rustix::process::chroot(c".")?;
    mount_change(c"/", PRIVATE)?;
    std::env::set_current_dir(directory)
}
