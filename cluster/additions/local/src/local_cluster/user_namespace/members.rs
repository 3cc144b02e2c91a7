//! The processes in the user namespace of this process, and the holder that lives as long as any of them.

use std::fs::{self, File};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use host::process::{Process, Spawn};

/// Set for the commands of `trireme local shell`.
pub const SHELL_VARIABLE: &str = "TRIREME_NODE";
/// The holder's files are in the private `/run`, so they end with the namespaces.
const HOLDER_RECORD: &str = "/run/trireme-holder.json";
const HOLDER_LOG: &str = "/run/trireme-holder.log";
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// Request of ioctl_ns(2).
const NS_GET_PARENT: libc::Ioctl = 0xb702;

/// Options of the holder.
#[derive(clap::Args, Debug)]
pub struct HolderOptions {
    /// Data directory of the cluster, which identifies the holder in lists of processes.
    data_dir: PathBuf,
}

/// Runs the holder. Returns when no other process is left, so that a stopped cluster has none.
pub fn hold(options: &HolderOptions) -> Result<()> {
    tracing::debug!(dir = %options.data_dir.display(), "holding the namespaces");
    while let Some(member) = others()?.first() {
        member.exits_within(Duration::from_secs(3600))?;
    }
    Ok(())
}

/// Starts the holder unless it runs.
pub(super) fn ensure_holder(root: &Path) -> Result<()> {
    let spawn = Spawn {
        arguments: vec!["hold-namespaces".into(), root.display().to_string()],
        environment: Vec::new(),
        namespace: None,
        hostname: None,
        log: Path::new(HOLDER_LOG),
        record: Path::new(HOLDER_RECORD),
    };
    if Process::find(spawn.record)?.is_none() {
        Process::start(&spawn).context("start the holder of the namespaces")?;
    }
    Ok(())
}

/// Kills all other processes except the user's commands. The caller must be in the namespaces of a cluster.
pub(super) fn kill() -> Result<()> {
    let start = Instant::now();
    loop {
        let mut left = others()?;
        left.retain(|process| !is_command_of_user(process.pid));
        if left.is_empty() {
            return Ok(());
        }
        ensure!(start.elapsed() < KILL_TIMEOUT, "processes of the cluster do not exit: {left:?}");
        left.iter().try_for_each(|process| process.stop(Duration::ZERO))?;
    }
}

/// Returns the directories of all processes in `/proc`.
pub(super) fn directories() -> Result<impl Iterator<Item = PathBuf>> {
    let entries = fs::read_dir("/proc").context("read /proc")?.flatten();
    Ok(entries.map(|entry| entry.path()).filter(|dir| pid_of(dir).is_some()))
}

fn pid_of(dir: &Path) -> Option<u32> {
    dir.file_name()?.to_str()?.parse().ok()
}

/// Returns the other running processes of this user namespace and of those below it.
fn others() -> Result<Vec<Process>> {
    let own = fs::metadata("/proc/self/ns/user").context("open the user namespace")?.ino();
    let member = |dir: PathBuf| {
        // The identity is read first, so that a process that takes over the ID gets no signal.
        let process = Process::of(pid_of(&dir).filter(|pid| *pid != std::process::id())?).ok()?;
        let is_member = std::iter::successors(File::open(dir.join("ns/user")).ok(), parent)
            .any(|namespace| namespace.metadata().is_ok_and(|found| found.ino() == own));
        (is_member && !process.exits_within(Duration::ZERO).ok()?).then_some(process)
    };
    Ok(directories()?.filter_map(member).collect())
}

fn parent(namespace: &File) -> Option<File> {
    // SAFETY: the request has no argument.
    let fd = unsafe { libc::ioctl(namespace.as_raw_fd(), NS_GET_PARENT) };
    // SAFETY: the descriptor is new, and has no other owner.
    (fd >= 0).then(|| unsafe { File::from_raw_fd(fd) })
}

/// Returns whether a process is in the caller's session or in a `trireme local shell`. Daemons have sessions of their own.
fn is_command_of_user(pid: i32) -> bool {
    // SAFETY: the calls have no effects.
    if unsafe { libc::getsid(pid) == libc::getsid(0) } {
        return true;
    }
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let prefix = format!("{SHELL_VARIABLE}=");
    environment.split(|byte| *byte == 0).any(|variable| variable.starts_with(prefix.as_bytes()))
        && fs::read_link(format!("/proc/{pid}/ns/mnt")).ok() == fs::read_link("/proc/self/ns/mnt").ok()
}
