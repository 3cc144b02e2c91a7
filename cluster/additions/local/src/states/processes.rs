//! Pauses or kills the servers, agents and containers of a cluster, without cgroups.
//!
//! Invariant: nothing stays paused. A thread of this process holds the others as their tracer (ptrace(2)), and the kernel lets
//! them continue when that thread ends, for whatever reason. Unlike with SIGSTOP, their parents notice nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use faults::processes::Process;
use rustix::process::Signal;

use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::origin::{entries, is_same};
use host::data_dir::runtime_root;

/// Time limits of the attempts to pause. A system call may wait for a paused process, and then ends between two attempts.
const ATTEMPT_SECONDS: [u64; 4] = [2, 4, 8, 16];
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const ADVICE: &str = "A cluster can also be saved after `trireme local down`";

/// Runs `work` while no process of the cluster runs or is in a system call.
pub fn while_paused(files: &Files, cluster: &Cluster, work: impl Fn() -> Result<()> + Sync) -> Result<()> {
    let mut busy = 0;
    for seconds in ATTEMPT_SECONDS {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        let attempt = || match pause(files, cluster, deadline)? {
            None => work().map(|()| None),
            busy => Ok(busy),
        };
        let ended = std::thread::scope(|scope| scope.spawn(attempt).join());
        match ended.map_err(|_| anyhow!("the thread that pauses the cluster panicked"))?? {
            Some(thread) => busy = thread,
            None => return Ok(()),
        }
    }
    bail!(
        "cannot pause process {busy}: a debugger traces it, or it waits for a disk or a file server. {ADVICE}"
    )
}

/// Sends SIGKILL to all processes at once, so that they end in parallel.
pub fn kill(files: &Files, cluster: &Cluster) -> Result<()> {
    let mut all = Vec::new();
    while add_generation(files, cluster, &mut all)? {}
    all.iter().try_for_each(|process| process.signal(Signal::KILL))
}

/// Pauses parents before their children, for which they may wait in vfork(2). Returns a thread that has not stopped in time.
fn pause(files: &Files, cluster: &Cluster, deadline: Instant) -> Result<Option<i32>> {
    let mut all: Vec<Process> = Vec::new();
    let mut traced: BTreeSet<i32> = BTreeSet::new();
    let mut stopped: BTreeSet<i32> = BTreeSet::new();
    loop {
        // Only a list that is read after all known threads have stopped is complete.
        let alive = all.iter().filter(|process| process.is_running());
        let threads = alive.flat_map(|process| ids(format!("/proc/{}/task", process.pid).into()));
        let running: Vec<i32> = threads.filter(|thread| !stopped.contains(thread)).collect();
        if running.is_empty() && !add_generation(files, cluster, &mut all)? {
            return Ok(None);
        }
        for thread in running {
            if has_ended(thread) || (traced.contains(&thread) && has_state(thread, &['t'])) {
                stopped.insert(thread);
            } else if Instant::now() > deadline {
                return Ok(Some(thread));
            } else if !traced.contains(&thread) && interrupt(thread)? {
                traced.insert(thread);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Traces a thread and asks it to stop. Returns `false` if it has ended or has another tracer, such as the previous attempt.
fn interrupt(thread: i32) -> Result<bool> {
    if status(thread, "TracerPid:").is_none_or(|tracer| tracer != "0") {
        return Ok(false);
    }
    match runtime::interrupt_thread(thread) {
        Ok(()) => Ok(true),
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) || has_ended(thread) => Ok(false),
        Err(error) => bail!("cannot pause process {thread} with ptrace: {error}. {ADVICE}"),
    }
}

/// Adds the daemons, the shims, which outlive an agent, and the children of `all`. Returns whether any was new.
fn add_generation(files: &Files, cluster: &Cluster, all: &mut Vec<Process>) -> Result<bool> {
    let mut daemons: Vec<i32> = Vec::new();
    for name in cluster.hosts().into_iter().map(|host| host.name).chain(["balancer".to_owned()]) {
        let found = host::process::Process::find(&files.process(&name));
        daemons.extend(found.with_context(|| format!("find {name}"))?.map(|daemon| daemon.pid));
    }
    let sandboxes: Vec<PathBuf> =
        cluster.node_hosts().map(|node| runtime_root(&files.host(&node.name)).join("sandboxes")).collect();
    let is_shim = |pid: i32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split('\0').nth(1) == Some("shim")
            && sandboxes.iter().any(|dir| is_same(dir, Path::new(&format!("/proc/{pid}/cwd/.."))))
    };
    let known: BTreeSet<i32> = all.iter().map(|process| process.pid).collect();
    let is_child = |pid: i32| {
        status(pid, "PPid:")
            .and_then(|parent| parent.parse::<i32>().ok())
            .is_some_and(|parent| known.contains(&parent))
    };
    let new = ids("/proc".into()).filter(|pid| !known.contains(pid));
    all.extend(
        new.filter(|pid| daemons.contains(pid) || is_child(*pid) || is_shim(*pid)).filter_map(Process::of),
    );
    Ok(all.len() > known.len())
}

fn ids(dir: PathBuf) -> impl Iterator<Item = i32> {
    entries(&dir).filter_map(|path| path.file_name()?.to_str()?.parse().ok())
}

fn has_ended(thread: i32) -> bool {
    has_state(thread, &['Z', 'X'])
}

/// Returns whether a thread is in one of these states (proc_pid_status(5)), or gone.
fn has_state(thread: i32, states: &[char]) -> bool {
    status(thread, "State:").is_none_or(|state| state.starts_with(states))
}

fn status(thread: i32, field: &str) -> Option<String> {
    let text = base::system_file::read(format!("/proc/{thread}/status")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(field)).map(|value| value.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::io::BufRead;
    use std::process::{Command, Stdio};

    use test_support::wait::until;

    use super::*;

    #[test]
    fn descendants_are_paused_and_continue_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let (files, cluster) = (Files { root: dir.path().to_owned() }, Cluster::sample());
        let mut parent = Command::new("sh")
            .args(["-c", "sleep 600 & echo $!; wait"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = std::io::BufReader::new(parent.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let child: i32 = line.parse().unwrap();
        fs::create_dir(dir.path().join("run")).unwrap();
        let record = serde_json::to_vec(&Process::of(parent.id() as i32)).unwrap();
        fs::write(files.process("node-1"), record).unwrap();
        let failed = while_paused(&files, &cluster, || bail!("{}", status(child, "State:").unwrap()));
        until("the child continues", || !has_state(child, &['t']));
        kill(&files, &cluster).unwrap();
        parent.wait().unwrap();
        until("the child has ended", || has_ended(child));
        assert_eq!(failed.unwrap_err().to_string(), "t (tracing stop)");
    }
}
