//! The process that keeps a pod paused.
//!
//! Invariant: no pod stays paused. This process holds the pod's threads as their tracer (ptrace(2)), and the kernel lets them
//! continue when it ends. It ends with its connection to the agent, and by SIGALRM at its time limit. A frozen cgroup would
//! outlive both, and in cgroup v1 also delays SIGKILL. Unlike with SIGSTOP, the parents of the processes notice nothing.
//!
//! It replies once when all threads have stopped, and again when the agent ends the pause, if nothing has run in between.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::event::{PollFd, PollFlags};
use rustix::time::Timespec;

use crate::cgroup::{Group, Layout};
use crate::wire::{self, Reply, ShimSpec, ShimState};

/// Intervals at which the threads are listed, until they have stopped and afterwards.
const STOP_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 1_000_000 };
const HOLD_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// System calls in which a thread can wait for its child.
const FORKS: &[libc::c_long] = &[
    libc::SYS_clone,
    libc::SYS_clone3,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_vfork,
];

#[derive(Clone, Copy, PartialEq)]
enum Thread {
    Running,
    Stopped,
    Ended,
}

/// Pauses the sandbox in `dir`. The caller must exit afterwards.
pub fn run(layout: &Layout, dir: &Path, limit_s: u32, mut agent: &UnixStream) -> io::Result<()> {
    rustix::thread::set_name(c"trireme-pause")?;
    // SAFETY: plain calls. The default action of the signal ends the process, also in a system call that hangs.
    unsafe {
        libc::signal(libc::SIGALRM, libc::SIG_DFL);
        libc::alarm(limit_s.max(1));
    }
    let spec: ShimSpec = serde_json::from_slice(&std::fs::read(dir.join(wire::SPEC))?)?;
    let state: ShimState = serde_json::from_slice(&std::fs::read(dir.join(wire::STATE))?)?;
    let stop = || match state.shim_pid {
        0 => Err(io::Error::other("the pod has no shim")),
        shim if layout.hierarchies.is_empty() => stop_all(&descendants(shim as i32)),
        _ => stop_all(&Group::new(layout, spec.cgroup()).processes()),
    };
    let mut threads = stop()?;
    // Only a list that is read after all known threads have stopped is complete.
    loop {
        if is_closed(agent, &STOP_INTERVAL)? {
            return Ok(());
        }
        let before = std::mem::replace(&mut threads, stop()?);
        if before == threads && threads.values().all(|thread| *thread != Thread::Running) {
            break;
        }
    }
    let done = wire::encode(&Reply::Done)?;
    agent.write_all(&done)?;
    loop {
        let is_over = is_closed(agent, &HOLD_INTERVAL)?;
        // The shim sees the exit of a killed process only after this process has ended.
        if stop()? != threads {
            return Err(io::Error::other("a process of the pod was killed or started"));
        }
        if is_over {
            return agent.write_all(&done);
        }
    }
}

fn is_closed(agent: &UnixStream, timeout: &Timespec) -> io::Result<bool> {
    let mut fds = [PollFd::new(agent, PollFlags::IN)];
    Ok(rustix::io::retry_on_intr(|| rustix::event::poll(&mut fds, Some(timeout)))? > 0)
}

/// Asks all threads of these processes to stop, and returns their states.
fn stop_all(processes: &[i32]) -> io::Result<BTreeMap<i32, Thread>> {
    let mut all: BTreeSet<i32> = processes.iter().flat_map(|pid| ids(&format!("/proc/{pid}/task"))).collect();
    all.extend(processes);
    all.iter().map(|id| stop_thread(*id, &all).map(|thread| (*id, thread))).collect()
}

fn stop_thread(id: i32, of_pod: &BTreeSet<i32>) -> io::Result<Thread> {
    let status = read(id, "status");
    let Some(state) = live_state(&status) else { return Ok(Thread::Ended) };
    let tracer: i32 = field(&status, "TracerPid:").unwrap_or(0);
    if tracer == 0 {
        interrupt(id).map(|()| Thread::Running)
    } else if tracer == std::process::id() as i32 {
        // After vfork(2), a thread waits for its paused child. It stops before it leaves that call.
        let is_forking =
            || field(&read(id, "syscall"), "").is_some_and(|call: libc::c_long| FORKS.contains(&call));
        Ok(if state == 't' || (state == 'D' && is_forking()) { Thread::Stopped } else { Thread::Running })
    } else if state == 't' && of_pod.contains(&tracer) {
        Ok(Thread::Stopped)
    } else {
        Err(io::Error::other(format!("process {id} is traced by process {tracer}, such as a debugger")))
    }
}

fn interrupt(id: i32) -> io::Result<()> {
    match crate::sys::interrupt_thread(id) {
        Err(error) if live_state(&read(id, "status")).is_some() => {
            Err(io::Error::other(format!("ptrace of process {id} failed: {error}")))
        }
        _ => Ok(()),
    }
}

/// Returns the processes of a pod without cgroups. Orphans stay below the shim, which is a subreaper.
fn descendants(shim: i32) -> Vec<i32> {
    let mut children: BTreeMap<Option<i32>, Vec<i32>> = BTreeMap::new();
    for pid in ids("/proc") {
        children.entry(field(&read(pid, "status"), "PPid:")).or_default().push(pid);
    }
    let mut found = Vec::new();
    let mut pending = children.remove(&Some(shim)).unwrap_or_default();
    while let Some(pid) = pending.pop() {
        found.push(pid);
        pending.extend(children.remove(&Some(pid)).unwrap_or_default());
    }
    found
}

fn ids(dir: &str) -> Vec<i32> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Returns an empty text if the thread is gone.
fn read(id: i32, file: &str) -> String {
    base::system_file::read(format!("/proc/{id}/{file}")).unwrap_or_default()
}

/// Returns the state of proc_pid_status(5); `None` if the thread has ended.
fn live_state(status: &str) -> Option<char> {
    field::<char>(status, "State:").filter(|state| !['Z', 'X'].contains(state))
}

fn field<T: std::str::FromStr>(text: &str, name: &str) -> Option<T> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
