//! Ends a process that is not a child of this one.

use std::io;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

const TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };

/// Sends a signal, and waits for the end of the process: it holds its locks and ports until its last thread has ended.
pub fn terminate(pid: i32, signal: Signal) -> io::Result<()> {
    let process = pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
    pidfd_send_signal(&process, signal)?;
    match rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&TIMEOUT)))? {
        0 => Err(io::Error::other(format!("the process still runs after {} s", TIMEOUT.tv_sec))),
        _ => Ok(()),
    }
}
