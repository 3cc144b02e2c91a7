//! Command line of a handler's program.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;

use crate::container::program::DEFAULT_PATH;
use crate::container::{Failure, Step};
use crate::spec::{Handler, HandlerKind, SandboxSpec};

/// File in the working directory of a launcher to which the program writes its errors.
const LOG: &str = "log.json";
/// Maximum length of the program's errors in a message, in characters.
const MAX_MESSAGE: usize = 1024;

/// The handler of a sandbox, as its shim uses it.
pub struct OciRuntime {
    /// Program and arguments.
    pub handler: Handler,
    /// Specification of the sandbox.
    pub pod: SandboxSpec,
    /// The sandbox's directory, which contains the program's state and is removed with it.
    pub dir: PathBuf,
    /// Cgroup of all processes of gVisor, below that of the pod.
    pub cgroup: PathBuf,
    /// PID of the shim, which is in the pod's namespaces.
    pub shim_pid: u32,
}

impl OciRuntime {
    /// Returns whether the program is gVisor's.
    pub fn is_gvisor(&self) -> bool {
        self.handler.kind == HandlerKind::Gvisor
    }

    /// Returns the container id of gVisor's sandbox. It is unique on this machine, because names of sockets contain it.
    pub fn sandbox_id(&self) -> String {
        format!("trireme-{}-sandbox", self.shim_pid)
    }

    /// Starts a command in the background and returns its PID. Its errors go to the shim's log.
    pub fn spawn(&self, args: &[&str]) -> io::Result<i32> {
        Ok(ending_with_caller(self.command().args(args)).spawn()?.id() as i32)
    }

    /// Runs a command, which inherits the standard streams. `dir` is a directory for its log.
    pub(super) fn run(&self, dir: &Path, args: &[&str]) -> Result<(), Failure> {
        let log = dir.join(LOG);
        let verb = args.first().copied().unwrap_or_default();
        let name = format!("runtime handler {:?}: {verb} failed", self.handler.name);
        let mut command = self.command();
        command.arg("--log").arg(&log).args(["--log-format", "json"]).args(args);
        let status = ending_with_caller(&mut command).status();
        let status = status.step(format_args!("{name}: {}", self.handler.program.display()))?;
        if status.success() {
            return Ok(());
        }
        let errors = logged_errors(&std::fs::read(log).unwrap_or_default());
        let reason = if errors.is_empty() { status.to_string() } else { errors };
        Err(Failure::new(format!("{name}: {reason}")))
    }

    /// Returns the program with its global options.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.handler.program);
        command.env_clear().env("PATH", DEFAULT_PATH);
        command.args(&self.handler.args).arg("--root").arg(self.dir.join("handler"));
        if self.is_gvisor() {
            // Its processes stay in the cgroup of their launcher.
            command.arg("--ignore-cgroups");
        }
        command
    }
}

/// Unblocks the signals that the shim blocks, and kills the command when the caller exits.
fn ending_with_caller(command: &mut Command) -> &mut Command {
    let prepare = || {
        // SAFETY: the set is initialised, and lives through the calls.
        unsafe {
            let mut none: libc::sigset_t = std::mem::zeroed();
            libc::sigemptyset(&mut none);
            crate::sys::check(libc::sigprocmask(libc::SIG_SETMASK, &none, std::ptr::null_mut()))?;
        }
        Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?)
    };
    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(prepare) }
}

/// Returns the errors in a log of JSON objects.
fn logged_errors(log: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Entry {
        #[serde(default)]
        level: String,
        #[serde(default, alias = "message")]
        msg: String,
    }
    let entries = serde_json::Deserializer::from_slice(log).into_iter::<Entry>().map_while(Result::ok);
    let errors = entries.filter(|entry| ["error", "fatal"].contains(&entry.level.to_lowercase().as_str()));
    errors.map(|entry| entry.msg).collect::<Vec<_>>().join("; ").chars().take(MAX_MESSAGE).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_taken_from_the_log() {
        for (log, expected) in [
            ("", ""),
            ("not json", ""),
            ("{\"level\":\"warning\",\"msg\":\"w\"}\n{\"level\":\"error\",\"msg\":\"a\"}\n", "a"),
            (r#"{"msg":"a","level":"error"}{"message":"b","level":"ERROR"}{"msg":"#, "a; b"),
        ] {
            assert_eq!(logged_errors(log.as_bytes()), expected);
        }
    }
}
