//! Runs programs of the machine, such as `mkfs` and `iscsiadm`. Blocking.

use std::ffi::OsStr;
use std::io;
use std::process::{Command, ExitStatus};

/// Failure of a program.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("cannot run {program}: {source}. Is it installed on the node?")]
    NotRun { program: String, source: io::Error },
    #[error("{command} failed ({status}): {output}")]
    Failed { command: String, status: ExitStatus, output: String },
}

impl ProgramError {
    /// Returns the exit code of a program that has failed.
    pub fn exit_code(&self) -> Option<i32> {
        if let ProgramError::Failed { status, .. } = self { status.code() } else { None }
    }
}

/// Programs of the machine.
#[derive(Clone, Copy, Default)]
pub struct Programs<'a> {
    /// `PATH` in which they are found; by default that of the agent.
    pub search_path: Option<&'a OsStr>,
}

impl Programs<'_> {
    /// Runs a program and returns its output.
    pub fn run(self, program: &str, arguments: &[&str]) -> Result<String, ProgramError> {
        let mut command = Command::new(program);
        command.args(arguments).envs(self.search_path.map(|path| ("PATH", path)));
        let done = command
            .output()
            .map_err(|source| ProgramError::NotRun { program: program.to_owned(), source })?;
        if done.status.success() {
            return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
        }
        let output = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).trim().to_owned();
        Err(ProgramError::Failed {
            command: format!("{program} {}", arguments.join(" ")),
            status: done.status,
            output,
        })
    }
}
