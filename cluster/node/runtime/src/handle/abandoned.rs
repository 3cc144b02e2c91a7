//! Keeps processes running after their caller has left, where the shim does not: the children of probes and hooks, and
//! commands of `exec` under shims up to release 0.4. Those kill a process whose connection closes, and a write to a pipe
//! without a reader raises SIGPIPE.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Maximum number of descriptors that are kept for one sandbox; a command has up to three. Further ones are closed.
const MAX_DESCRIPTORS: usize = 3 * 64;
/// Size in bytes and interval of the reads of discarded output, which limit its cost for the agent.
const CHUNK: usize = 32 << 10;
const READ_INTERVAL: Duration = Duration::from_millis(5);

/// Descriptors of one sandbox that have no caller any more.
#[derive(Clone)]
pub struct Abandoned(Arc<Semaphore>);

impl Default for Abandoned {
    fn default() -> Self {
        Abandoned(Arc::new(Semaphore::new(MAX_DESCRIPTORS)))
    }
}

impl Abandoned {
    /// Waits for the exit of a process, also after the receiver was dropped.
    pub fn keep_waiting<T: Send + 'static>(
        &self,
        exit: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut sender, receiver) = oneshot::channel();
        let abandoned = self.clone();
        tokio::spawn(async move {
            let mut exit = pin!(exit);
            tokio::select! {
                // The caller may leave at this moment.
                result = &mut exit => drop(sender.send(result)),
                () = sender.closed() => if let Some(_permit) = abandoned.admit() {
                    exit.await;
                },
            }
        });
        receiver
    }

    /// Returns a reader whose remaining output is read and discarded after it was dropped.
    pub fn keep_reading<R: AsyncRead + Unpin + Send + 'static>(&self, reader: R) -> DrainOnDrop<R> {
        DrainOnDrop { reader: Some(reader), abandoned: self.clone() }
    }

    fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.0.clone().try_acquire_owned();
        permit.inspect_err(|_| tracing::warn!("exec stream closed: too many commands without a client")).ok()
    }
}

/// See [`Abandoned::keep_reading`].
pub struct DrainOnDrop<R: AsyncRead + Unpin + Send + 'static> {
    /// `None` after the end of the output.
    reader: Option<R>,
    abandoned: Abandoned,
}

impl<R: AsyncRead + Unpin + Send + 'static> AsyncRead for DrainOnDrop<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buf.remaining();
        if let Some(reader) = self.reader.as_mut().filter(|_| room > 0) {
            ready!(Pin::new(reader).poll_read(cx, buf))?;
            if buf.remaining() == room {
                self.reader = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<R: AsyncRead + Unpin + Send + 'static> Drop for DrainOnDrop<R> {
    fn drop(&mut self) {
        if let Some(mut reader) = self.reader.take()
            && let Ok(tasks) = tokio::runtime::Handle::try_current()
            && let Some(permit) = self.abandoned.admit()
        {
            tasks.spawn(async move {
                let mut chunk = vec![0; CHUNK];
                while reader.read(&mut chunk).await.is_ok_and(|count| count > 0) {
                    tokio::time::sleep(READ_INTERVAL).await;
                }
                drop(permit);
            });
        }
    }
}
