//! Exec and attach, independent of the transport: copies data between a session of the runtime and the client.

use std::time::Duration;

use bytes::Bytes;
use runtime::{ExecSession, RuntimeError};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

const BLOCK: usize = 64 << 10;
/// A background process of the command may keep its output open. Longest time to wait for it.
const DRAIN: Duration = Duration::from_secs(2);
/// More than a pipe and the shim hold when a command ends, in bytes. Later output is that of a background process.
const MAX_BUFFERED: usize = 2 << 20;

/// Streams that the client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

/// Terminal size, in the clients' format.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "PascalCase")]
pub struct Size {
    pub width: u16,
    pub height: u16,
}

/// Message to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
    /// Final status. Always the last message.
    End(Value),
}

/// The client's side. `out` is closed when the client is gone.
pub struct Client {
    pub stdin: mpsc::Receiver<Bytes>,
    pub resize: mpsc::Receiver<Size>,
    pub out: mpsc::Sender<Output>,
}

/// Copies data until the session ends, or with `ends_with_input` until the client's input ends. `final_status` converts
/// its exit code to the final status.
pub async fn run(
    mut session: ExecSession,
    client: Client,
    ends_with_input: bool,
    final_status: impl FnOnce(Result<i32, RuntimeError>) -> Value,
) {
    let Client { stdin, resize, out } = client;
    let resizer = session.resizer();
    let (input_ended, on_input_end) = oneshot::channel();
    let input = copy_input(session.stdin.take(), stdin);
    let input = async {
        input.await;
        if ends_with_input {
            // Fails if the session has ended already.
            let _ = input_ended.send(());
        } else {
            std::future::pending::<()>().await;
        }
    };
    let sizes = async move {
        let mut resize = resize;
        while let Some(size) = resize.recv().await {
            if let Err(error) = resizer.resize(size.height, size.width).await {
                tracing::debug!(%error, "terminal not resized");
            }
        }
    };
    let ended = CancellationToken::new();
    let stdout = tokio::spawn(copy_output(session.stdout.take(), out.clone(), Output::Stdout, ended.clone()));
    let stderr = tokio::spawn(copy_output(session.stderr.take(), out.clone(), Output::Stderr, ended.clone()));
    let work = async {
        let code = tokio::select! {
            code = session.wait() => code,
            Ok(()) = on_input_end => Ok(0),
        };
        ended.cancel();
        // A task that panicked has no more output.
        let _ = tokio::join!(stdout, stderr);
        code
    };
    let inputs = async {
        tokio::join!(input, sizes);
        std::future::pending::<()>().await
    };
    tokio::select! {
        code = work => {
            // The client may be gone.
            let _ = out.send(Output::End(final_status(code))).await;
        }
        () = out.closed() => {}
        () = inputs => {}
    }
}

async fn copy_input(writer: Option<runtime::handle::Writer>, mut stdin: mpsc::Receiver<Bytes>) {
    let Some(mut writer) = writer else { return };
    while let Some(bytes) = stdin.recv().await {
        if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
            return;
        }
    }
    // The process may have closed its input.
    let _ = writer.shutdown().await;
}

/// Copies one stream to its end. After `ended`, the wait for further output is limited, but never the wait for the client.
async fn copy_output<R: AsyncRead + Unpin>(
    reader: Option<R>,
    out: mpsc::Sender<Output>,
    wrap: fn(Bytes) -> Output,
    ended: CancellationToken,
) {
    let Some(mut reader) = reader else { return };
    let mut block = vec![0u8; BLOCK];
    loop {
        let read = tokio::select! {
            biased;
            () = ended.cancelled() => break,
            () = out.closed() => return,
            read = reader.read(&mut block) => read,
        };
        let Ok(count @ 1..) = read else { return };
        if out.send(wrap(Bytes::copy_from_slice(&block[..count]))).await.is_err() {
            return;
        }
    }
    let ended_at = Instant::now();
    let mut wait_left = DRAIN;
    let mut copied = 0;
    while copied < MAX_BUFFERED || ended_at.elapsed() < DRAIN {
        let before = Instant::now();
        let Ok(Ok(count @ 1..)) = timeout(wait_left, reader.read(&mut block)).await else { return };
        wait_left = wait_left.saturating_sub(before.elapsed());
        copied += count;
        if out.send(wrap(Bytes::copy_from_slice(&block[..count]))).await.is_err() {
            return;
        }
    }
}

/// Status of a command that ended with `code`. Clients take their own exit code from it.
pub fn command_ended(command: &[String], code: i32) -> Value {
    if code == 0 {
        return success();
    }
    json!({
        "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: error executing command [{}], exit code {code}",
            command.join(" ")),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}

pub fn success() -> Value {
    json!({"metadata": {}, "status": "Success"})
}

pub fn internal_error(message: &str) -> Value {
    json!({
        "metadata": {}, "status": "Failure", "reason": "InternalError", "code": 500,
        "message": format!("Internal error occurred: {message}"),
        "details": {"causes": [{"message": message}]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_reported_in_a_status() {
        assert_eq!(command_ended(&[], 0)["status"], "Success");
        let failed = command_ended(&["sh".into(), "-c".into()], 3);
        assert_eq!(failed["reason"], "NonZeroExitCode");
        assert_eq!(failed["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
        let size: Size = serde_json::from_str(r#"{"Width":80,"Height":24}"#).unwrap();
        assert_eq!((size.width, size.height), (80, 24));
    }

    /// Returns the number of bytes that a slow client receives after the end of the command.
    async fn received_slowly(output: impl AsyncRead + Unpin + Send + 'static) -> usize {
        let (out, mut client) = mpsc::channel(1);
        let ended = CancellationToken::new();
        ended.cancel();
        tokio::spawn(copy_output(Some(output), out, Output::Stdout, ended));
        let mut received = 0;
        while let Some(Output::Stdout(bytes)) = client.recv().await {
            received += bytes.len();
            tokio::time::advance(10 * DRAIN).await;
        }
        received
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_gets_all_output_and_background_processes_do_not_hold_it() {
        let (mut still_open, output) = tokio::io::duplex(8 * BLOCK);
        still_open.write_all(&vec![0; 8 * BLOCK]).await.unwrap();
        assert_eq!(received_slowly(output).await, 8 * BLOCK);
        assert_eq!(received_slowly(tokio::io::repeat(0)).await, MAX_BUFFERED);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_stream_is_released_when_its_client_leaves() {
        let (_still_open, output) = tokio::io::duplex(1);
        let (out, _) = mpsc::channel(1);
        timeout(DRAIN, copy_output(Some(output), out, Output::Stdout, CancellationToken::new()))
            .await
            .unwrap();
    }
}
