//! The process that opens repositories. Their files come from nodes, and can expand to any size or make a parser panic.
//!
//! The server sends an [`Order`] as one line. Before each change, the worker prints an empty line, and the server answers with
//! one if its lock is still valid. So the worker of a dead, stalled or deposed server stops. Its last output is a [`Report`].

use std::io::{self, Write};
use std::process::Stdio;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::operations::{self, Operation, Order, Outcome};
use crate::error::VolumeError;

/// The argument with which the program calls [`run_worker`].
pub const WORKER_COMMAND: &str = "volume-repository-worker";
const MAX_MEMORY_BYTES: usize = 1 << 30;
const MEMORY_CHECK: Duration = Duration::from_millis(10);
/// Time limits: for reading a whole repository, and for other work.
const MAX_READING: Duration = Duration::from_secs(48 * 3600);
const MAX_DURATION: Duration = Duration::from_secs(2 * 3600);
const MAX_REPORT_BYTES: u64 = 32 << 20;

#[derive(Serialize, Deserialize)]
enum Report {
    Done(Outcome),
    Failed { reason: String, is_damage: bool },
}

pub enum Worker {
    /// Program and argument that call [`run_worker`].
    Program([&'static str; 2]),
    /// A thread, because a test cannot start its own program as a worker.
    #[cfg(test)]
    Thread,
}

/// Permits the next step of a worker, or fails.
type Confirm<'c> = dyn Fn() -> BoxFuture<'c, Result<(), VolumeError>> + Sync + 'c;

impl From<io::Result<Outcome>> for Report {
    fn from(result: io::Result<Outcome>) -> Report {
        let failed = |error: io::Error| Report::Failed {
            reason: format!("{:.1000}", error.to_string().trim()),
            is_damage: error.kind() == io::ErrorKind::InvalidData,
        };
        result.map_or_else(failed, Report::Done)
    }
}

impl Worker {
    /// Runs an order to its end. Dropping the future kills the worker.
    pub(super) async fn run(&self, order: Order, confirm: &Confirm<'_>) -> Result<Outcome, VolumeError> {
        let (action, limit) = match order.operation {
            Operation::Create => ("create", MAX_DURATION),
            Operation::Verify { .. } | Operation::Review(_) => ("verify", MAX_DURATION),
            Operation::Prune => ("prune", MAX_DURATION),
            Operation::Repair(_) => ("repair", MAX_READING),
            Operation::Check(_) | Operation::Try(_) => ("read", MAX_READING),
        };
        let report = match self {
            Worker::Program(words) => tokio::time::timeout(limit, in_process(words, &order, confirm)).await,
            #[cfg(test)]
            Worker::Thread => Ok(in_thread(order, confirm).await),
        };
        let failed = |reason| VolumeError::Worker { action, reason };
        match report.map_err(|_| failed(format!("it took more than {} hours", limit.as_secs() / 3600)))?? {
            Report::Done(outcome) => Ok(outcome),
            Report::Failed { reason, is_damage: true } => Err(VolumeError::Damaged(reason)),
            Report::Failed { reason, .. } => Err(failed(reason)),
        }
    }
}

async fn in_process(
    [program, argument]: &[&str; 2],
    order: &Order,
    confirm: &Confirm<'_>,
) -> Result<Report, VolumeError> {
    let failed = |reason: String| Report::Failed { reason, is_damage: false };
    let mut command = Command::new(program);
    let mut child =
        match command.arg(argument).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn() {
            Ok(child) => child,
            Err(error) => return Ok(failed(format!("{program}: {error}"))),
        };
    let (mut input, mut output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
    input.write_all(format!("{}\n", serde_json::to_string(order)?).as_bytes()).await?;
    let mut first = [0_u8];
    while output.read(&mut first).await? > 0 {
        if first != *b"\n" {
            let mut report = first.to_vec();
            output.take(MAX_REPORT_BYTES).read_to_end(&mut report).await?;
            return Ok(serde_json::from_slice(&report)?);
        }
        confirm().await?;
        input.write_all(b"\n").await?;
    }
    Ok(failed(format!("its process ended with {}", child.wait().await?)))
}

#[cfg(test)]
async fn in_thread(order: Order, confirm: &Confirm<'_>) -> Result<Report, VolumeError> {
    let (sender, mut questions) = tokio::sync::mpsc::unbounded_channel::<std::sync::mpsc::Sender<()>>();
    let permit = move || {
        let (answer, answered) = std::sync::mpsc::channel();
        sender
            .send(answer)
            .ok()
            .and_then(|()| answered.recv().ok())
            .ok_or_else(|| io::Error::other("withdrawn"))
    };
    let mut work = tokio::task::spawn_blocking(move || operations::execute(&order, Box::new(permit)));
    loop {
        tokio::select! {
            ended = &mut work => return Ok(ended.map_err(io::Error::other).flatten().into()),
            Some(answer) = questions.recv() => confirm().await.map(|()| answer.send(()).unwrap_or_default())?,
        }
    }
}

/// Executes the order on the standard input, and ends the process.
pub fn run_worker() -> ! {
    // The server's own score protects it and its children from the kernel.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        eprintln!("trireme: cannot set the OOM score of a backup worker: {error}");
    }
    std::thread::spawn(|| exit(watch_memory()));
    exit(
        read_line()
            .and_then(|line| operations::execute(&serde_json::from_str(&line)?, Box::new(ask_permission))),
    )
}

fn exit(result: io::Result<Outcome>) -> ! {
    let code = i32::from(result.is_err());
    println!("{}", serde_json::json!(Report::from(result)));
    std::process::exit(code)
}

fn read_line() -> io::Result<String> {
    io::stdin().lines().next().unwrap_or_else(|| Err(io::Error::other("the server has withdrawn the order")))
}

fn ask_permission() -> io::Result<()> {
    // Each answer must reach the thread that has asked.
    static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _turn = TURN.lock();
    io::stdout().write_all(b"\n")?;
    io::stdout().flush()?;
    read_line().map(drop)
}

/// Fails when the process has too much memory. A resource limit would also count the addresses that the allocator reserves.
fn watch_memory() -> io::Result<Outcome> {
    loop {
        let sizes = std::fs::read_to_string("/proc/self/statm")?;
        let pages: usize = sizes.split(' ').nth(1).unwrap_or_default().parse().map_err(io::Error::other)?;
        if pages * rustix::param::page_size() > MAX_MEMORY_BYTES {
            return Err(io::Error::other("it needs more than 1 GiB of memory"));
        }
        std::thread::sleep(MEMORY_CHECK);
    }
}
