//! Keeps a test program from leaving anything on the machine, however it ends.
//!
//! [`sandbox!`](crate::sandbox!) turns the process that cargo starts into a supervisor, before `main`. The supervisor runs
//! the same program again, with a temporary directory and a mount namespace of its own. It adopts all orphans, so it
//! finds daemons and containers too. When the tests end or are interrupted, it removes whatever is left.
//!
//! | file | content |
//! |---|---|
//! | `mounts.rs` | the mount namespace |
//! | `leftovers.rs` | removal of processes, cgroups, loop devices and files |
//! | `privileges.rs` | the tests that are left out without root |
//! | `user_namespace.rs` | the namespace in which other tests run without root |

mod leftovers;
mod mounts;
mod privileges;
mod user_namespace;

use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::{Pid, Signal, WaitOptions};

pub use privileges::NeedsRoot;

/// Set for all processes in the sandbox: some tests run their own program again.
pub const INSIDE: &str = "TRIREME_IN_TEST_SANDBOX";
/// Turns the sandbox off, so that a debugger sees the tests and their clusters can be inspected.
pub const KEEP: &str = "TRIREME_KEEP";
/// The end of a child, and the requests to stop.
const SIGNALS: [i32; 5] = [libc::SIGCHLD, libc::SIGINT, libc::SIGTERM, libc::SIGHUP, libc::SIGQUIT];

/// Runs this test program in the [sandbox](mod@crate::sandbox). Each argument has the form `"PREFIX" => "REASON"`: the
/// tests whose names begin with the prefix need root, for this reason.
///
/// After a semicolon, `rootless: ["PREFIX", ...]` names the tests for which root of a user namespace suffices. Without
/// root, the whole program then runs in one. They are left out only if the machine forbids that.
#[macro_export]
macro_rules! sandbox {
    ($($prefix:literal => $reason:literal),* $(,)? $(; rootless: [$($rootless:literal),* $(,)?])?) => {
        const _: () = {
            extern "C" fn enter() {
                // SAFETY: constructors run before `main`, when the process has one thread.
                unsafe { $crate::sandbox::enter(&[$($crate::sandbox::NeedsRoot { prefix: $prefix, reason: $reason }),*], &[$($($rootless),*)?]) }
            }
            #[used]
            #[unsafe(link_section = ".init_array")]
            static CONSTRUCTOR: extern "C" fn() = enter;
        };
    };
}

/// Returns only in the process that runs the tests. The supervisor exits with their status.
///
/// # Safety
/// The process must have one thread, because its environment changes.
pub unsafe fn enter(needs_root: &[NeedsRoot], rootless: &[&'static str]) {
    if std::env::var_os(INSIDE).is_some() || std::env::args_os().any(|argument| argument == "--list") {
        return;
    }
    // SAFETY: there is no other thread.
    unsafe {
        std::env::set_var(INSIDE, "1");
        std::env::set_var("PATH", crate::debian::search_path());
    }
    if std::env::var_os(KEEP).is_some() {
        return;
    }
    let status = supervise(needs_root, rootless).unwrap_or_else(|error| {
        eprintln!("The sandbox of the tests failed: {error}");
        1
    });
    std::process::exit(status);
}

/// Runs the tests and cleans up after them. Returns their exit status.
fn supervise(needs_root: &[NeedsRoot], rootless: &[&'static str]) -> io::Result<i32> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let mut command = Command::new(std::env::current_exe()?);
    let mut left_out = Vec::new();
    let is_rootless = !privileges::has_root() && !rootless.is_empty() && user_namespace::is_available();
    if privileges::has_root() {
        // SAFETY: this process has one thread, so its child may call any function.
        unsafe { command.pre_exec(mounts::isolate) };
    } else if is_rootless {
        // SAFETY: as above.
        unsafe { command.pre_exec(user_namespace::enter) };
        left_out = privileges::select(needs_root, &arguments)?;
    } else {
        let reason = "create namespaces, which this machine forbids other users";
        let mut groups = needs_root.to_vec();
        groups.extend(rootless.iter().map(|&prefix| NeedsRoot { prefix, reason }));
        left_out = privileges::select(&groups, &arguments)?;
    }
    command.args(left_out.iter().flat_map(|test| ["--skip", &test.name])).args(arguments);

    mask_signals(libc::SIG_BLOCK)?;
    // SAFETY: the function makes only a system call.
    unsafe { command.pre_exec(|| mask_signals(libc::SIG_UNBLOCK)) };
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?;
    let scratch = scratch_directory()?;
    let unpacker = is_rootless.then(|| crate::debian::listen(scratch.path(), &mut command)).transpose()?;
    let tests = Pid::from_child(&command.env("TMPDIR", scratch.path()).spawn()?);
    if let Some(listener) = unpacker {
        std::thread::spawn(move || crate::debian::serve(&listener));
    }
    // Outside of cargo's process group, the supervisor survives a SIGKILL for that group.
    // SAFETY: the call has no arguments. It returns 0 for a group of another PID namespace, which rustix does not expect.
    if unsafe { libc::getpgrp() } != rustix::process::getpid().as_raw_pid() {
        rustix::process::setpgid(None, None)?;
    }

    let status = wait_for(tests);
    leftovers::remove(tests, scratch.path())?;
    if is_rootless {
        // Outside of the namespace, the owner needs permissions, which the work directories of overlays lack.
        Command::new("chmod").args(["-R", "u+rwX"]).arg(scratch.path()).status()?;
    }
    scratch.close()?;
    privileges::report(&left_out);
    status
}

/// Creates the temporary directory of the tests. `/tmp` may be in memory, where clusters cannot keep their images.
fn scratch_directory() -> io::Result<tempfile::TempDir> {
    let parent = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    // The name is short, because the path of a Unix socket has at most 107 bytes.
    tempfile::Builder::new().prefix("test").permissions(Permissions::from_mode(0o755)).tempdir_in(parent)
}

/// Reaps orphans until the tests end or a signal asks to stop. Returns the exit status as a shell reports it.
fn wait_for(tests: Pid) -> io::Result<i32> {
    loop {
        let mut signal = 0;
        // SAFETY: both pointers are valid during the call, which can fail only for an invalid set.
        unsafe { libc::sigwait(&signal_set(), &mut signal) };
        if signal != libc::SIGCHLD {
            return Ok(128 + signal);
        }
        while let Some((pid, status)) = rustix::process::wait(WaitOptions::NOHANG)? {
            if pid == tests {
                return Ok(status.exit_status().unwrap_or(128 + status.terminating_signal().unwrap_or(0)));
            }
        }
    }
}

fn mask_signals(how: i32) -> io::Result<()> {
    // SAFETY: the set is valid, and the previous one is not requested.
    match unsafe { libc::sigprocmask(how, &signal_set(), std::ptr::null_mut()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn signal_set() -> libc::sigset_t {
    // SAFETY: on Linux, all zeros are the empty set.
    let mut set = unsafe { std::mem::zeroed() };
    for signal in SIGNALS {
        // SAFETY: the set and the signal are valid.
        unsafe { libc::sigaddset(&mut set, signal) };
    }
    set
}
