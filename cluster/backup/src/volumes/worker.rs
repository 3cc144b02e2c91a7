//! The process that opens repositories. Their files come from nodes, and can expand to any size or make a parser panic.
//!
//! The server sends an [`Order`] as one line. Before each change, the worker prints an empty line, and the server answers with
//! one if its lock is still valid. So the worker of a dead, stalled or deposed server stops. Any other output is an error message.

use std::io::{self, Write};
use std::process::Stdio;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use super::error::VolumeError;
use super::operations::{self, Operation, Order};

/// The argument with which the program calls [`run_worker`].
pub const WORKER_COMMAND: &str = "volume-repository-worker";
const MAX_MEMORY_BYTES: usize = 1 << 30;
const MEMORY_CHECK: Duration = Duration::from_millis(10);
const MAX_DURATION: Duration = Duration::from_secs(2 * 3600);
const MAX_MESSAGE_BYTES: u64 = 1000;

/// Permits the next step of a worker, or fails.
type Confirm<'c> = dyn Fn() -> BoxFuture<'c, Result<(), VolumeError>> + Sync + 'c;

/// Runs a worker to its end. Dropping the future kills it.
pub(super) async fn supervise(
    [program, argument]: &[String; 2],
    order: &Order,
    confirm: &Confirm<'_>,
) -> Result<(), VolumeError> {
    let action = match order.operation {
        Operation::Create => "create",
        Operation::Verify { .. } => "verify",
        Operation::Prune => "prune",
    };
    let failed = |reason| VolumeError::Worker { action, reason };
    let mut command = Command::new(program);
    command.arg(argument).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| failed(format!("{program}: {error}")))?;
    let message = tokio::time::timeout(MAX_DURATION, converse(&mut child, order, confirm)).await;
    if let Some(message) = message.map_err(|_| failed("it took more than two hours".to_owned()))?? {
        return Err(failed(message));
    }
    let status = child.wait().await?;
    if status.success() { Ok(()) } else { Err(failed(format!("its process ended with {status}"))) }
}

/// Returns the worker's error message, if it has one.
async fn converse(
    child: &mut Child,
    order: &Order,
    confirm: &Confirm<'_>,
) -> Result<Option<String>, VolumeError> {
    let (mut input, mut output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
    input.write_all(format!("{}\n", serde_json::to_string(order)?).as_bytes()).await?;
    let mut first = [0_u8];
    while output.read(&mut first).await? > 0 {
        if first != *b"\n" {
            let mut message = first.to_vec();
            output.take(MAX_MESSAGE_BYTES).read_to_end(&mut message).await?;
            return Ok(Some(String::from_utf8_lossy(&message).trim().to_owned()));
        }
        confirm().await?;
        input.write_all(b"\n").await?;
    }
    Ok(None)
}

/// Executes the order on the standard input, and ends the process.
pub fn run_worker() -> ! {
    // The server's own score protects it and its children from the kernel.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        eprintln!("trireme: cannot set the OOM score of a backup worker: {error}");
    }
    std::thread::spawn(|| exit(watch_memory()));
    exit(read_line().and_then(|line| operations::execute(&serde_json::from_str(&line)?, ask_permission)))
}

fn exit(result: io::Result<()>) -> ! {
    if let Err(error) = &result {
        println!("{}", error.to_string().trim());
    }
    std::process::exit(result.is_err().into())
}

fn read_line() -> io::Result<String> {
    io::stdin().lines().next().unwrap_or_else(|| Err(io::Error::other("the server has withdrawn the order")))
}

fn ask_permission() -> io::Result<()> {
    io::stdout().write_all(b"\n")?;
    io::stdout().flush()?;
    read_line().map(drop)
}

/// Fails when the process has too much memory. A resource limit would also count the addresses that the allocator reserves.
fn watch_memory() -> io::Result<()> {
    loop {
        let sizes = std::fs::read_to_string("/proc/self/statm")?;
        let pages: usize = sizes.split(' ').nth(1).unwrap_or_default().parse().map_err(io::Error::other)?;
        if pages * rustix::param::page_size() > MAX_MEMORY_BYTES {
            return Err(io::Error::other("it needs more than 1 GiB of memory"));
        }
        std::thread::sleep(MEMORY_CHECK);
    }
}
