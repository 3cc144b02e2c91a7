//! The mount namespace of a test program. Its mounts, and the namespaces that they hold, end with its last process.

use std::io;

use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_bind_recursive, mount_change};
use rustix::thread::{UnshareFlags, unshare_unsafe};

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

/// In a chroot, `/` need not be a mount point, and then its propagation cannot be changed. That of a copy can. The
/// copy is attached over `/proc`, which is certainly a mount, so that attaching it does not propagate either.
fn enter_copy_of_root() -> io::Result<()> {
    let directory = std::env::current_dir()?;
    mount_change(c"/proc", PRIVATE)?;
    mount_bind_recursive(c"/", c"/proc")?;
    rustix::process::chroot(c"/proc")?;
    mount_change(c"/", PRIVATE)?;
    std::env::set_current_dir(directory)
}
