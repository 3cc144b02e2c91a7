//! Restarts a server or agent in its own process, so that it needs no supervisor and keeps its process ID.

use std::os::unix::process::CommandExt;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::{Pid, WaitId, WaitIdOptions, WaitOptions, waitid, waitpid};
use tokio_util::sync::CancellationToken;

use super::Process;

/// Returns whether a server or agent that has stopped is to restart. From now on, a signal ends the process.
pub fn is_due(terminated: &CancellationToken) -> bool {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: only restores the default action.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    !terminated.is_cancelled()
}

/// Replaces this process with a new one of the same program and arguments.
pub fn execute_again(program: &Path) -> Result<()> {
    let mut arguments = std::env::args_os();
    let mut command = std::process::Command::new(program);
    let error = command.arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    Err(error).with_context(|| format!("restart {}", program.display()))
}

/// Reaps the children from before the restart when they exit. Must be called before this program starts children itself.
pub fn reap_inherited_children() {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Ok(number) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        // The call fails for a process that is not a child.
        let Some(pid) = Pid::from_raw(number).filter(|pid| waitid(WaitId::Pid(*pid), options).is_ok()) else {
            continue;
        };
        tokio::spawn(async move {
            let exited = async { Process::of(number.unsigned_abs())?.exited().await }.await;
            if !matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(Some(_))) {
                tracing::debug!(pid = number, ?exited, "child process not reaped");
            }
        });
    }
}
