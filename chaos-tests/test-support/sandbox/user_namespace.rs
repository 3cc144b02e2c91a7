//! The user namespace in which tests run without root. It has one ID, as on a machine without `newuidmap`.

#[path = "../../../cluster/node/host/src/private_run.rs"]
mod private_run;

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{fs, io};

use rustix::thread::{UnshareFlags, unshare_unsafe};

/// Makes this process root of a new user namespace, with a mount namespace and a writable `/run`.
pub fn enter() -> io::Result<()> {
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    // SAFETY: the table of file descriptors stays as it is.
    unsafe { unshare_unsafe(UnshareFlags::NEWUSER | UnshareFlags::NEWNS) }?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("0 {gid} 1"))?;
    private_run::mount()
}

/// Tries [`enter`] in a child of this process, which must have one thread. Prints the error.
pub fn is_available() -> bool {
    let mut trial = Command::new("true");
    // SAFETY: this process has one thread, so its child may call any function.
    unsafe { trial.pre_exec(enter) };
    let report = |error: &io::Error| {
        eprintln!("Cannot create a user namespace for the tests: {error}. See docs/start/without-root.md.");
    };
    trial.status().inspect_err(report).is_ok()
}
