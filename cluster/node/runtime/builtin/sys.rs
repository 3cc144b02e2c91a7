//! C library functions without a wrapper in the standard library.

use std::sync::atomic::{AtomicBool, Ordering};

unsafe extern "C" {
    fn signal(number: i32, handler: usize) -> usize;
    fn waitpid(pid: i32, status: *mut i32, options: i32) -> i32;
    fn sigprocmask(how: i32, set: &SignalSet, old: *mut SignalSet) -> i32;
    fn sigsuspend(blocked: &SignalSet) -> i32;
    fn kill(pid: i32, number: i32) -> i32;
    fn getuid() -> u32;
    fn getgid() -> u32;
    fn getgroups(size: i32, list: *mut u32) -> i32;
}

pub const SIGINT: i32 = 2;
pub const SIGPIPE: i32 = 13;
pub const SIGTERM: i32 = 15;
pub const SIGCHLD: i32 = 17;

/// `sigset_t`: one bit for each signal, starting with number 1.
type SignalSet = [u64; 16];

static STOPPED: AtomicBool = AtomicBool::new(false);

extern "C" fn on_stop_signal(_: i32) {
    STOPPED.store(true, Ordering::SeqCst);
}

extern "C" fn on_child_signal(_: i32) {}

fn handle(number: i32, handler: extern "C" fn(i32)) {
    // SAFETY: both handlers only store to an atomic.
    unsafe { signal(number, handler as *const () as usize) };
}

/// Handles SIGTERM and SIGINT from now on: they are recorded and interrupt waiting. Without a handler, the
/// kernel ignores them for the first process of a container.
pub fn handle_stop_signals() {
    handle(SIGTERM, on_stop_signal);
    handle(SIGINT, on_stop_signal);
}

/// Returns whether SIGTERM or SIGINT was received.
pub fn stopped() -> bool {
    STOPPED.load(Ordering::SeqCst)
}

/// Blocks SIGTERM, SIGINT and SIGCHLD, and installs their handlers. [`reap_until_stopped`] unblocks them only while
/// it sleeps, so that it misses none. Must precede the start of other threads, which inherit the mask.
pub fn block_signals() {
    const SIG_BLOCK: i32 = 0;
    let mut set = SignalSet::default();
    set[0] = [SIGTERM, SIGINT, SIGCHLD].iter().map(|number| 1 << (number - 1)).sum();
    // SAFETY: the set has the size of `sigset_t`, and a null pointer is allowed.
    unsafe { sigprocmask(SIG_BLOCK, &set, std::ptr::null_mut()) };
    handle_stop_signals();
    handle(SIGCHLD, on_child_signal);
}

/// Restores the default action of SIGPIPE: a write to a closed pipe ends the process, as with other command
/// line tools.
pub fn reset_sigpipe() {
    // SAFETY: 0 is the default disposition.
    unsafe { signal(SIGPIPE, 0) };
}

/// Reaps children that exit, until SIGTERM or SIGINT is received. Requires [`block_signals`].
pub fn reap_until_stopped() {
    const WNOHANG: i32 = 1;
    while !stopped() {
        // SAFETY: a null status is allowed.
        while unsafe { waitpid(-1, std::ptr::null_mut(), WNOHANG) } > 0 {}
        // SAFETY: the set has the size of `sigset_t`.
        unsafe { sigsuspend(&SignalSet::default()) };
    }
}

/// Sends a signal.
pub fn send_signal(pid: i32, number: i32) -> std::io::Result<()> {
    // SAFETY: plain numbers.
    if unsafe { kill(pid, number) } == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

/// Returns user, group and supplementary groups.
pub fn identity() -> (u32, u32, Vec<u32>) {
    let mut groups = vec![0; 1024];
    // SAFETY: the list has as many elements as the first argument says.
    let count = unsafe { getgroups(groups.len() as i32, groups.as_mut_ptr()) };
    groups.truncate(count.max(0) as usize);
    // SAFETY: no arguments, and they cannot fail.
    unsafe { (getuid(), getgid(), groups) }
}
