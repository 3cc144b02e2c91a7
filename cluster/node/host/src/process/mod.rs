//! Background processes: started in a network namespace, recorded in a file, found again and stopped.

pub mod inherited;
pub mod record;
pub mod reexec;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// Identity of a started process, stored in a file under `DIR/run`.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    /// Start time in clock ticks since boot. Distinguishes the process from a later one with the same PID.
    pub started_ticks: u64,
}

/// Timeout for a process to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Parameters of a new process.
pub struct Spawn<'a> {
    pub arguments: Vec<String>,
    pub environment: Vec<(&'a str, String)>,
    /// Network namespace of the process; `None` for that of the caller.
    pub namespace: Option<&'a Path>,
    /// Host name in a new UTS namespace; `None` for the namespace of the caller.
    pub hostname: Option<&'a str>,
    pub log: &'a Path,
    pub record: &'a Path,
}

impl Process {
    /// Returns the identity of this process.
    pub fn own() -> Result<Process> {
        Self::of(std::process::id())
    }

    /// Returns the identity of the process that has this PID now.
    pub fn of(pid: u32) -> Result<Process> {
        let pid = i32::try_from(pid).context("process ID out of range")?;
        let started_ticks =
            started_ticks(pid).with_context(|| format!("read the start time in /proc/{pid}/stat"))?;
        Ok(Process { pid, started_ticks })
    }

    /// Returns the process that `record` identifies, if it still runs. If the process is being killed, waits until it
    /// has exited: its file locks are held until its last thread has exited, which can be after `kill` returns.
    ///
    /// # Errors
    /// The process was killed but does not exit.
    pub fn find(record: &Path) -> Result<Option<Process>> {
        let Ok(bytes) = std::fs::read(record) else { return Ok(None) };
        let Ok(process) = serde_json::from_slice::<Process>(&bytes) else { return Ok(None) };
        let Some(handle) = process.handle()? else { return Ok(None) };
        if !is_exiting(process.pid) {
            return Ok(Some(process));
        }
        if !exits_within(&handle, KILL_TIMEOUT)? {
            bail!("process {} was killed, but does not exit", process.pid);
        }
        Ok(None)
    }

    /// Starts this program as a background process in a new session.
    pub fn start(spawn: &Spawn<'_>) -> Result<Process> {
        Self::start_program(&std::env::current_exe().context("find the path of this program")?, spawn)
    }

    /// Like [`Process::start`], for any program.
    pub fn start_program(program: &Path, spawn: &Spawn<'_>) -> Result<Process> {
        let log = open_log(spawn.log).with_context(|| format!("open {}", spawn.log.display()))?;
        let mut command = Command::new(program);
        command.args(&spawn.arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.envs(spawn.environment.iter().map(|(name, value)| (name, value)));
        let namespace = spawn.namespace.map(File::open).transpose().context("open a network namespace")?;
        let hostname = spawn.hostname.map(str::to_owned);
        // SAFETY: only system calls are made between fork and exec, and all are safe there.
        unsafe {
            command.pre_exec(move || detach(namespace.as_ref(), hostname.as_deref()));
        }
        let child = command.spawn().with_context(|| format!("start {}", program.display()))?;
        let process = Process::of(child.id()).context("the process exited immediately")?;
        std::fs::write(spawn.record, serde_json::to_vec(&process)?)
            .with_context(|| format!("write {}", spawn.record.display()))?;
        Ok(process)
    }

    /// Sends SIGTERM, and SIGKILL after the timeout. Returns when the process has exited.
    pub fn stop(&self, timeout: Duration) -> Result<()> {
        let Some(handle) = self.handle()? else { return Ok(()) };
        send(&handle, Signal::TERM)?;
        if !exits_within(&handle, timeout)? {
            send(&handle, Signal::KILL)?;
            if !exits_within(&handle, KILL_TIMEOUT)? {
                bail!("process {} does not exit after SIGKILL", self.pid);
            }
        }
        Ok(())
    }

    /// Waits for the process to exit, and returns whether it has.
    pub fn exits_within(&self, timeout: Duration) -> Result<bool> {
        self.handle()?.map_or(Ok(true), |handle| exits_within(&handle, timeout))
    }

    /// Returns when the process has exited.
    pub async fn exited(&self) -> Result<()> {
        let Some(handle) = self.handle()? else { return Ok(()) };
        // SAFETY: an owned descriptor always returns itself, and lives as long as the registration.
        let handle = unsafe { tokio::io::unix::AsyncFd::register(handle) }.map_err(io::Error::from)?;
        Ok(handle.readable().await.map(drop)?)
    }

    /// Returns the resident memory in bytes.
    pub fn resident_bytes(&self) -> Option<u64> {
        let statm = std::fs::read_to_string(format!("/proc/{}/statm", self.pid)).ok()?;
        let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
        Some(pages * rustix::param::page_size() as u64)
    }

    fn handle(&self) -> Result<Option<OwnedFd>> {
        let pid = Pid::from_raw(self.pid).context("process ID 0")?;
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(handle) => Ok((started_ticks(self.pid) == Some(self.started_ticks)).then_some(handle)),
            // The last two, depending on the kernel: the process is being reaped, or the ID is that of a thread now.
            Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => Ok(None),
            Err(error) => Err(error).with_context(|| format!("open process {}", self.pid)),
        }
    }
}

/// Returns the path of a program on the `PATH`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Opens a log file with mode 0600, also if it exists.
fn open_log(path: &Path) -> io::Result<File> {
    let log = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    log.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    Ok(log)
}

fn detach(namespace: Option<&File>, hostname: Option<&str>) -> io::Result<()> {
    rustix::process::setsid()?;
    if let Some(hostname) = hostname {
        // SAFETY: only changes the UTS namespace of this process, which has one thread.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWUTS) }?;
        rustix::system::sethostname(hostname.as_bytes())?;
    }
    match namespace {
        Some(namespace) => super::netns::enter(namespace.as_fd()),
        None => Ok(()),
    }
}

fn send(handle: &OwnedFd, signal: Signal) -> Result<()> {
    match pidfd_send_signal(handle, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => {
            Err(error).with_context(|| format!("send a signal to the process with fd {}", handle.as_raw_fd()))
        }
    }
}

fn exits_within(handle: &OwnedFd, timeout: Duration) -> Result<bool> {
    let timeout = Timespec { tv_sec: timeout.as_secs() as i64, tv_nsec: timeout.subsec_nanos().into() };
    let mut events = [PollFd::new(handle, PollFlags::IN)];
    Ok(poll(&mut events, Some(&timeout)).context("wait for a process")? > 0)
}

/// Reads the start time of a process from `/proc/PID/stat` (proc(5), field 22).
fn started_ticks(pid: i32) -> Option<u64> {
    let stat = base::system_file::read(format!("/proc/{pid}/stat")).ok()?;
    let after_name = &stat[stat.rfind(')')? + 2..];
    after_name.split(' ').nth(19)?.parse().ok()
}

/// Returns whether the main thread has exited, or a SIGKILL is pending.
fn is_exiting(pid: i32) -> bool {
    base::system_file::read(format!("/proc/{pid}/status")).map_or(true, |status| shows_exit(&status))
}

/// Evaluates `/proc/PID/status` (proc(5)): the state, and the sets of pending signals.
fn shows_exit(status: &str) -> bool {
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("").trim();
    let killed = |name| {
        u64::from_str_radix(field(name), 16).is_ok_and(|set| set & 1 << (Signal::KILL.as_raw() - 1) != 0)
    };
    field("State:").starts_with(['Z', 'X']) || killed("SigPnd:") || killed("ShdPnd:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_identified_by_its_start_time() {
        let own = std::process::id() as i32;
        let ticks = started_ticks(own).expect("this process runs");
        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join("p.json");
        for (ticks, expected) in [(ticks, true), (ticks + 1, false)] {
            let process = Process { pid: own, started_ticks: ticks };
            std::fs::write(&record, serde_json::to_vec(&process).unwrap()).unwrap();
            assert_eq!(Process::find(&record).unwrap().is_some(), expected);
        }
    }

    #[test]
    fn an_id_that_a_thread_has_taken_over_is_no_process() {
        let handle =
            || Process { pid: rustix::thread::gettid().as_raw_nonzero().get(), started_ticks: 0 }.handle();
        assert!(std::thread::spawn(handle).join().unwrap().unwrap().is_none());
    }

    #[test]
    fn a_killed_process_is_not_found() {
        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join("p.json");
        for _ in 0..50 {
            let mut child = Command::new("sleep").arg("60").spawn().unwrap();
            let pid = child.id() as i32;
            let process = Process { pid, started_ticks: started_ticks(pid).unwrap() };
            std::fs::write(&record, serde_json::to_vec(&process).unwrap()).unwrap();
            child.kill().unwrap();
            assert!(Process::find(&record).unwrap().is_none());
            child.wait().unwrap();
        }
    }

    #[test]
    fn an_exit_shows_in_the_state_and_in_pending_signals() {
        let status = |state: &str, thread: &str, shared: &str| {
            format!("Name:\tx\nState:\t{state}\nSigPnd:\t{thread}\nShdPnd:\t{shared}\n")
        };
        for (state, thread, shared, expected) in [
            ("S (sleeping)", "0000000000000000", "0000000000000000", false),
            ("R (running)", "0000000000000000", "0000000000004000", false),
            ("Z (zombie)", "0000000000000000", "0000000000000000", true),
            ("S (sleeping)", "0000000000000100", "0000000000000000", true),
            ("S (sleeping)", "0000000000000000", "0000000000004100", true),
        ] {
            assert_eq!(shows_exit(&status(state, thread, shared)), expected, "{state} {thread} {shared}");
        }
    }

    #[test]
    fn other_users_cannot_read_logs() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("old");
        let new = dir.path().join("new");
        std::fs::write(&old, "kept").unwrap();
        std::fs::set_permissions(&old, std::fs::Permissions::from_mode(0o644)).unwrap();
        for path in [&old, &new] {
            open_log(path).unwrap();
            assert_eq!(std::fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert_eq!(std::fs::read_to_string(old).unwrap(), "kept");
    }

    #[test]
    fn a_process_that_ignores_sigterm_is_killed() {
        let mut child = Command::new("sh").args(["-c", "trap '' TERM; exec sleep 60"]).spawn().unwrap();
        let pid = child.id() as i32;
        // Until the shell has set the trap, which `sleep` inherits.
        test_support::wait::until("sleep runs", || {
            std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "sleep\n"
        });
        let process = Process { pid, started_ticks: started_ticks(pid).unwrap() };
        process.stop(Duration::from_millis(50)).unwrap();
        assert!(!child.wait().unwrap().success());
        assert!(process.handle().unwrap().is_none());
    }
}
