//! Runs a process in a container, connected to the standard streams of this one.

use std::io::IsTerminal;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use runtime::handle::{Reader, Resizer};
use runtime::{DirectSandbox, ExecSpec};
use rustix::termios::{self, OptionalActions, Termios};
use tokio::io::AsyncWrite;
use tokio::signal::unix::{SignalKind, signal};

use super::select::Selector;

/// The process to run.
#[derive(clap::Args, Debug)]
#[group(id = "process")]
pub struct Options {
    /// Pass standard input to the command.
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a terminal.
    #[arg(short, long)]
    tty: bool,
    /// Command to run, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Returns the exit status of the process.
pub async fn run(root: &Path, selector: &Selector, options: Options) -> Result<i32> {
    let sandboxes = DirectSandbox::list(root).await?;
    let (pod, container) = selector.runs(&sandboxes)?[0];
    ensure!(
        pod.running().any(|other| other.id == container.id),
        "container {} is not running",
        container.name
    );
    let Options { stdin, tty, command } = options;
    let mut session = pod.exec(&container.id, ExecSpec { cmd: command, tty, stdin, env: Vec::new() }).await?;
    let is_interactive = tty && stdin && std::io::stdin().is_terminal();
    let _raw = is_interactive.then(RawMode::enter).transpose().context("configure the terminal")?;
    if is_interactive {
        tokio::spawn(follow_size(session.resizer()));
    }
    if let Some(mut input) = session.stdin.take() {
        // Fails when the process has closed its input, which needs no report.
        tokio::spawn(async move { tokio::io::copy(&mut tokio::io::stdin(), &mut input).await });
    }
    let streams = (session.stdout.take(), session.stderr.take());
    tokio::try_join!(forward(streams.0, tokio::io::stdout()), forward(streams.1, tokio::io::stderr()))?;
    Ok(session.wait().await?)
}

async fn forward(from: Option<Reader>, mut to: impl AsyncWrite + Unpin) -> std::io::Result<()> {
    match from {
        Some(mut from) => tokio::io::copy(&mut from, &mut to).await.map(drop),
        None => Ok(()),
    }
}

/// Gives the process's terminal the size of this one, whenever that changes.
async fn follow_size(resizer: Resizer) -> Result<()> {
    let mut changes = signal(SignalKind::window_change())?;
    loop {
        let size = termios::tcgetwinsize(std::io::stdin())?;
        resizer.resize(size.ws_row, size.ws_col).await?;
        changes.recv().await;
    }
}

/// Passes all keys to the process, until it is dropped.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> rustix::io::Result<RawMode> {
        let before = termios::tcgetattr(std::io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &raw)?;
        Ok(RawMode(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        if let Err(error) = termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0) {
            tracing::warn!(%error, "cannot restore the terminal: run `reset`");
        }
    }
}
