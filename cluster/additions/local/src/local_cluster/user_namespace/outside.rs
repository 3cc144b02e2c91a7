//! Commands that start before this process enters a user namespace, and so can act on it from outside afterwards.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Shell that waits for [`PendingCommand::run`]. It exits without effect if this value is dropped, or this process is killed.
pub struct PendingCommand(Option<Child>);

impl PendingCommand {
    pub fn prepare(script: &str) -> Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(format!("read -r line && {script}"));
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        Ok(Self(Some(shell.spawn().context("start /bin/sh")?)))
    }

    /// Runs the script. The error has its message.
    pub fn run(mut self) -> Result<()> {
        let mut shell = self.0.take().context("the shell has ended")?;
        shell.stdin.take().context("the shell has no input")?.write_all(b"\n")?;
        let output = shell.wait_with_output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}

impl Drop for PendingCommand {
    fn drop(&mut self) {
        if let Some(shell) = &mut self.0 {
            // This closes its input. The status of a shell that did nothing does not matter.
            let _ = shell.wait();
        }
    }
}
