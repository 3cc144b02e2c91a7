//! Streams of `exec` and `attach`.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;
use tokio::sync::oneshot;

use super::abandoned::Abandoned;
use super::sandbox_table::SandboxTable;
use super::shim_connection::ShimConnection;
use crate::error::RuntimeError;
use crate::wire::{Reply, Request};

/// Reads the output of a process.
pub type Reader = Pin<Box<dyn AsyncRead + Send + Sync>>;
/// Writes the input of a process.
pub type Writer = Pin<Box<dyn AsyncWrite + Send + Sync>>;

/// A running process in a container, or an attached container.
///
/// Dropping it detaches. Only a process of [`crate::DirectSandbox`] is killed.
pub struct ExecSession {
    /// Standard input, if requested. Drop it to close the stream.
    pub stdin: Option<Writer>,
    /// Standard output; with a terminal, it includes standard error.
    pub stdout: Option<Reader>,
    /// Standard error; `None` with a terminal.
    pub stderr: Option<Reader>,
    resizer: Resizer,
    exit: ExitSource,
}

/// Source of the session's exit code.
enum ExitSource {
    Process { sandbox: String, connection: ShimConnection },
    Container { sandboxes: Arc<SandboxTable>, id: String },
    Task(oneshot::Receiver<Result<i32, RuntimeError>>),
}

/// Resizes a session's terminal.
#[derive(Clone)]
pub struct Resizer(Target);

#[derive(Clone)]
enum Target {
    None,
    Terminal(Arc<Terminal>),
    Container(Arc<SandboxTable>, String),
}

impl Resizer {
    /// Resizes the terminal; ignored without one.
    pub async fn resize(&self, rows: u16, cols: u16) -> Result<(), RuntimeError> {
        match &self.0 {
            Target::None => Ok(()),
            Target::Terminal(terminal) => terminal
                .resize(rows, cols)
                .map_err(|source| RuntimeError::Io { path: "terminal".into(), source }),
            Target::Container(sandboxes, id) => {
                let request = Request::Resize { id: id.clone(), rows, cols };
                sandboxes.request(id, request).await.map(drop)
            }
        }
    }
}

impl ExecSession {
    /// Creates the session of a process with pipes.
    pub fn with_pipes(
        sandbox: String,
        connection: ShimConnection,
        streams: (Option<Writer>, Reader, Reader),
    ) -> ExecSession {
        let exit = ExitSource::Process { sandbox, connection };
        let (stdin, stdout, stderr) = streams;
        ExecSession {
            stdin,
            stdout: Some(stdout),
            stderr: Some(stderr),
            resizer: Resizer(Target::None),
            exit,
        }
    }

    /// Creates the session of a process with a terminal.
    pub fn with_terminal(
        sandbox: String,
        connection: ShimConnection,
        master: OwnedFd,
        stdin: bool,
    ) -> io::Result<ExecSession> {
        let terminal = Arc::new(Terminal::new(master)?);
        let stdin: Option<Writer> =
            if stdin { Some(Box::pin(TerminalStream(terminal.clone()))) } else { None };
        Ok(ExecSession {
            stdin,
            stdout: Some(Box::pin(TerminalStream(terminal.clone()))),
            stderr: None,
            resizer: Resizer(Target::Terminal(terminal)),
            exit: ExitSource::Process { sandbox, connection },
        })
    }

    /// Creates a session that is attached to a container.
    pub fn attached(
        sandboxes: Arc<SandboxTable>,
        id: String,
        tty: bool,
        streams: (Option<Writer>, Reader, Reader),
    ) -> ExecSession {
        let (stdin, stdout, stderr) = streams;
        let target = if tty { Target::Container(sandboxes.clone(), id.clone()) } else { Target::None };
        let stderr = if tty { None } else { Some(stderr) };
        let exit = ExitSource::Container { sandboxes, id };
        ExecSession { stdin, stdout: Some(stdout), stderr, resizer: Resizer(target), exit }
    }

    /// Resizes the terminal; ignored without one.
    pub async fn resize(&self, rows: u16, cols: u16) -> Result<(), RuntimeError> {
        self.resizer.resize(rows, cols).await
    }

    /// Returns a handle to resize the terminal from another task.
    pub fn resizer(&self) -> Resizer {
        self.resizer.clone()
    }

    /// Keeps the connection of a persistent process open as long as its output is read: afterwards the shim reads it.
    pub(super) fn hold_connection(self, socket: OwnedFd) -> ExecSession {
        let socket = Arc::new(socket);
        let hold = |reader| -> Reader { Box::pin(ConnectedReader { reader, _socket: socket.clone() }) };
        ExecSession { stdout: self.stdout.map(hold), stderr: self.stderr.map(hold), ..self }
    }

    /// Lets a process that is not persistent continue when the session or its streams are dropped.
    pub(super) fn outlive_caller(self, abandoned: &Abandoned) -> ExecSession {
        let keep = |reader: Reader| -> Reader { Box::pin(abandoned.keep_reading(reader)) };
        let exit = ExitSource::Task(abandoned.keep_waiting(self.exit.wait()));
        ExecSession { stdout: self.stdout.map(keep), stderr: self.stderr.map(keep), exit, ..self }
    }

    /// Waits for the exit: returns the exit code, or 128 + signal. Take the streams out first.
    pub async fn wait(self) -> Result<i32, RuntimeError> {
        let ExecSession { exit, .. } = self;
        exit.wait().await
    }
}

impl ExitSource {
    async fn wait(self) -> Result<i32, RuntimeError> {
        match self {
            ExitSource::Task(result) => {
                result.await.map_err(|e| RuntimeError::SandboxSetup(e.to_string()))?
            }
            ExitSource::Container { sandboxes, id } => sandboxes.wait_for_exit(&id).await,
            ExitSource::Process { sandbox, mut connection } => match connection.reply().await {
                Ok(Reply::ExecExited(code)) => Ok(code),
                Ok(other) => Err(RuntimeError::Protocol { sandbox, detail: format!("{other:?}") }),
                Err(source) => Err(RuntimeError::Shim { sandbox, source }),
            },
        }
    }
}

/// See [`ExecSession::hold_connection`].
struct ConnectedReader {
    reader: Reader,
    _socket: Arc<OwnedFd>,
}

impl AsyncRead for ConnectedReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.reader.as_mut().poll_read(cx, buf)
    }
}

/// Creates a pipe for output: returns the process's end and the reader.
pub fn output_pipe() -> io::Result<(OwnedFd, Reader)> {
    let (read, write) = io::pipe()?;
    let read = OwnedFd::from(read);
    rustix::io::ioctl_fionbio(&read, true)?;
    Ok((write.into(), Box::pin(pipe::Receiver::from_owned_fd(read)?)))
}

/// Creates a pipe for input: returns the process's end and the writer.
pub fn input_pipe() -> io::Result<(OwnedFd, Writer)> {
    let (read, write) = io::pipe()?;
    let write = OwnedFd::from(write);
    rustix::io::ioctl_fionbio(&write, true)?;
    Ok((read.into(), Box::pin(pipe::Sender::from_owned_fd(write)?)))
}

/// The master side of a terminal.
struct Terminal(AsyncFd<OwnedFd>);

impl Terminal {
    fn new(master: OwnedFd) -> io::Result<Terminal> {
        rustix::io::ioctl_fionbio(&master, true)?;
        // SAFETY: an owned descriptor always returns itself, and lives as long as the registration.
        Ok(Terminal(unsafe { AsyncFd::register(master)? }))
    }

    fn resize(&self, rows: u16, cols: u16) -> io::Result<()> {
        let size = rustix::termios::Winsize { ws_row: rows, ws_col: cols, ws_xpixel: 0, ws_ypixel: 0 };
        Ok(rustix::termios::tcsetwinsize(self.0.get_ref(), size)?)
    }
}

/// One direction of a terminal.
struct TerminalStream(Arc<Terminal>);

impl AsyncRead for TerminalStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.0.poll_read_ready(cx))?;
            let read = guard.try_io(|fd| Ok(rustix::io::read(fd.get_ref(), buf.initialize_unfilled())?));
            match read {
                Ok(Ok(count)) => {
                    buf.advance(count);
                    return Poll::Ready(Ok(()));
                }
                // EIO: no process has the terminal open any more, which is the end of the output.
                Ok(Err(e)) if e.raw_os_error() == Some(libc::EIO) => return Poll::Ready(Ok(())),
                Ok(Err(e)) => return Poll::Ready(Err(e)),
                Err(_would_block) => {}
            }
        }
    }
}

impl AsyncWrite for TerminalStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.0.poll_write_ready(cx))?;
            if let Ok(done) = guard.try_io(|fd| Ok(rustix::io::write(fd.get_ref(), bytes)?)) {
                return Poll::Ready(done);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
