//! Leaves out the tests that need root when the user is not root, and says so.

use std::ffi::OsString;
use std::io;
use std::process::Command;

use rustix::thread::{CapabilitySet, capabilities};

/// Tests that need root.
#[derive(Clone, Copy)]
pub struct NeedsRoot {
    /// Beginning of their names.
    pub prefix: &'static str,
    /// Completes "needs root to".
    pub reason: &'static str,
}

/// A test that is not run.
pub struct LeftOut {
    pub name: String,
    reason: &'static str,
}

/// Returns whether this process is root with its usual capabilities, which a container often lacks.
pub fn has_root() -> bool {
    let needed = CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN;
    rustix::process::geteuid().is_root() && capabilities(None).is_ok_and(|own| own.effective.contains(needed))
}

/// Returns the tests that need root, among those that the `arguments` of this program select.
pub fn select(needs_root: &[NeedsRoot], arguments: &[OsString]) -> io::Result<Vec<LeftOut>> {
    // With invalid arguments the list is empty, and the run itself reports them.
    let list = Command::new(std::env::current_exe()?).arg("--list").args(arguments).output()?;
    let left_out = |line: &str| {
        let name = line.strip_suffix(": test")?;
        let group = needs_root.iter().find(|group| name.starts_with(group.prefix))?;
        Some(LeftOut { name: name.to_owned(), reason: group.reason })
    };
    Ok(String::from_utf8_lossy(&list.stdout).lines().filter_map(left_out).collect())
}

pub fn report(left_out: &[LeftOut]) {
    for LeftOut { name, reason } in left_out {
        eprintln!("test {name} ... left out, needs root to {reason}");
    }
    if !left_out.is_empty() {
        eprintln!(
            "\n{} left out: run the tests as root, with CAP_SYS_ADMIN and CAP_NET_ADMIN.\n",
            left_out.len()
        );
    }
}
