//! The guard of a fenced pod: kills the pod at its deadline, whatever has become of the agent.
//!
//! It is a process beside the pod's shim, because the shim writes logs and so waits for the disk. After its start, the guard
//! reads and writes no file on a disk. It exits with the shim.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::clock::{Reading, raw_time};
use rustix::event::{PollFd, PollFlags};
use rustix::process::{Pid, Signal};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use super::{memory, setup};
use crate::cgroup::{Group, Layout};
use crate::guard_order::GuardOrder;
use crate::sys::scm_rights;
use crate::wire::{self, GuardRequest, GuardState, Reply, ShimSpec, ShimState};

/// Time that the agent has to begin a graceful termination, which then includes the pod's hooks.
const AGENT_HEAD_START: Duration = Duration::from_secs(1);
/// Interval at which an overdue pod is killed again while its shim has not exited.
const KILL_INTERVAL: Duration = Duration::from_millis(100);
/// Shortest sleep before a deadline.
const TIMER_RESOLUTION: Duration = Duration::from_millis(5);
const MAX_REQUEST_BYTES: usize = 32 << 10;

pub struct Guard {
    layout: Layout,
    /// The pod's cgroup.
    cgroup: PathBuf,
    path: PathBuf,
    /// The sandbox's directory. Its lock keeps a second guard from replacing the socket.
    dir: File,
    /// Pidfd of the shim.
    shim: OwnedFd,
    socket: UnixDatagram,
    timer: OwnedFd,
    order: GuardOrder,
    has_terminated_shim: bool,
}

impl Guard {
    /// Turns a fork of the template into the guard of the sandbox at `path`. It has no deadline yet.
    pub fn set_up(layout: Layout, path: &Path) -> io::Result<Guard> {
        std::env::set_current_dir(path)?;
        let dir = File::open(".")?;
        dir.try_lock()?;
        setup::redirect_streams()?;
        rustix::thread::set_name(c"trireme-guard")?;
        rustix::process::setsid()?;
        // The SIGTERM that all processes get at a shutdown must not end the guard before its pod.
        setup::block_signals()?;
        memory::lock_program().unwrap_or_else(|e| note!("guard: cannot lock the program in memory: {e}"));
        let spec: ShimSpec = serde_json::from_slice(&std::fs::read(wire::SPEC)?)?;
        let state: ShimState = serde_json::from_slice(&std::fs::read(wire::STATE)?)?;
        let shim =
            Pid::from_raw(state.shim_pid as i32).and_then(|pid| crate::purge::open_shim(pid, Path::new(".")));
        Ok(Guard {
            shim: shim.ok_or_else(|| io::Error::other("the shim has exited"))?,
            socket: setup::bind_privately(wire::GUARD_SOCKET, UnixDatagram::bind)?,
            timer: rustix::time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?,
            cgroup: spec.cgroup(),
            path: path.to_owned(),
            order: GuardOrder::default(),
            has_terminated_shim: false,
            layout,
            dir,
        })
    }

    /// Runs until the shim has exited; returns the exit code. `agent` is the connection that requested this guard.
    pub fn run(mut self, agent: UnixStream) -> i32 {
        reply(agent.into(), &Reply::Done);
        let result = self.serve();
        // A process that has changed its user outlives the shim, and nothing would enforce its deadline.
        if self.order.fence.deadline.is_some() {
            self.kill();
        }
        result.inspect_err(|e| note!("guard: {e}")).map_or(1, |()| 0)
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            let now = Reading::now();
            let next = self.enforce(now.raw);
            self.set_timer(next.map(|at| wake_time(now, at)))?;
            let mut fds = [self.shim.as_fd(), self.socket.as_fd(), self.timer.as_fd()]
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            rustix::io::retry_on_intr(|| rustix::event::poll(&mut fds, None))?;
            let [has_exited, has_request, _] = fds.map(|fd| !fd.revents().is_empty());
            if has_exited {
                return Ok(());
            }
            if has_request {
                self.handle_request()?;
            }
        }
    }

    /// Stops or kills the pod if that is due. Returns the time of the next step.
    fn enforce(&mut self, now: Duration) -> Option<Duration> {
        let deadline = self.order.fence.deadline?;
        if deadline.has_passed(now) {
            self.kill();
            return Some(now + KILL_INTERVAL);
        }
        if !self.order.is_stopping && !self.has_terminated_shim {
            let due = deadline.stop_at + AGENT_HEAD_START;
            if now < due {
                return Some(due.min(deadline.kill_at));
            }
            self.signal_shim(Signal::TERM);
            self.has_terminated_shim = true;
        }
        Some(deadline.kill_at)
    }

    fn set_timer(&self, at: Option<Duration>) -> io::Result<()> {
        // Zero stops the timer.
        let it_value = Timespec::try_from(at.unwrap_or_default()).map_err(io::Error::other)?;
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &setting)?;
        Ok(())
    }

    fn handle_request(&mut self) -> io::Result<()> {
        let mut bytes = vec![0; MAX_REQUEST_BYTES];
        let mut fds = Vec::new();
        let length = scm_rights::receive(&self.socket, &mut bytes, &mut fds)?;
        // The agent reports an invalid request when its connection closes without a reply.
        let Ok(request) = serde_json::from_slice(&bytes[..length]) else { return Ok(()) };
        let has_passed = self.order.fence.deadline.is_some_and(|deadline| deadline.has_passed(raw_time()));
        match request {
            GuardRequest::Set(order) if !has_passed => self.order = order,
            // Before the reply, so that the agent starts nothing more in this sandbox.
            GuardRequest::Set(_) => self.kill(),
            GuardRequest::Get => {}
        }
        if let Some(connection) = fds.pop() {
            let state =
                GuardState { fence: self.order.fence.clone(), release: Some(wire::RELEASE.to_owned()) };
            reply(connection, &Reply::Guarding(state));
        }
        Ok(())
    }

    /// Kills the shim first, so that no start of a container follows.
    fn kill(&self) {
        self.signal_shim(Signal::KILL);
        if !self.is_sandbox_replaced() {
            Group::new(&self.layout, &self.cgroup).kill();
        }
    }

    /// The pod's next sandbox has the same cgroup. The lookup needs no disk, because the kernel keeps open directories cached.
    fn is_sandbox_replaced(&self) -> bool {
        match (std::fs::metadata(&self.path), self.dir.metadata()) {
            (Ok(current), Ok(own)) => current.dev() == own.dev() && current.ino() != own.ino(),
            _ => false,
        }
    }

    fn signal_shim(&self, signal: Signal) {
        // It may have exited.
        let _gone = rustix::process::pidfd_send_signal(&self.shim, signal);
    }
}

/// Returns the time on the boot clock at which to check the raw time `at` again. The raw clock has no timers, and the kernel lets a
/// time daemon slow the boot clock by a tenth. So the guard sleeps for less than the remaining time, and repeats that.
fn wake_time(now: Reading, at: Duration) -> Duration {
    now.boot + (at.saturating_sub(now.raw) * 7 / 8).max(TIMER_RESOLUTION)
}

/// Never blocks: the connection is new, and the reply is small.
fn reply(connection: OwnedFd, reply: &Reply) {
    // The caller may have been cancelled.
    let _cancelled = wire::encode(reply).and_then(|frame| scm_rights::send(&connection, &frame, &[]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slewed_boot_clock_delays_no_deadline() {
        let deadline = Duration::from_secs(1336);
        for speed in [0.9, 1.0, 1.1] {
            let mut now = Reading { boot: Duration::from_secs(970), raw: Duration::from_secs(1000) };
            let mut sleeps = 0;
            while now.raw < deadline {
                let boot = wake_time(now, deadline);
                now = Reading { boot, raw: now.raw + (boot - now.boot).div_f64(speed) };
                sleeps += 1;
            }
            assert!(now.raw - deadline < TIMER_RESOLUTION * 2 && sleeps < 10, "{speed}: {now:?} {sleeps}");
        }
    }
}
