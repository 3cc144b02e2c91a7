//! Runs a process, and measures its wall and CPU time.

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

const LOWEST_PRIORITY: i32 = 19;

#[derive(Clone, Copy, Default)]
pub struct Times {
    pub wall: Duration,
    /// With that of all descendants that were waited for. A sandbox also waits for daemons and containers.
    pub cpu: Duration,
}

pub struct Process {
    pub child: Child,
    start: Instant,
}

impl Process {
    pub fn start(command: &mut Command, has_low_priority: bool) -> io::Result<Process> {
        if has_low_priority {
            // SAFETY: the function makes only a system call.
            unsafe { command.pre_exec(|| Ok(rustix::process::setpriority_process(None, LOWEST_PRIORITY)?)) };
        }
        Ok(Process { child: command.spawn()?, start: Instant::now() })
    }

    pub fn wait(self) -> io::Result<(Times, ExitStatus)> {
        let mut status = 0;
        // SAFETY: the structure consists of integers.
        let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
        // SAFETY: both pointers are valid during the call.
        if unsafe { libc::wait4(self.child.id().cast_signed(), &mut status, 0, &mut usage) } < 0 {
            return Err(io::Error::last_os_error());
        }
        let duration =
            |time: libc::timeval| Duration::from_secs_f64(time.tv_sec as f64 + time.tv_usec as f64 / 1e6);
        let times =
            Times { wall: self.start.elapsed(), cpu: duration(usage.ru_utime) + duration(usage.ru_stime) };
        Ok((times, ExitStatus::from_raw(status)))
    }
}
