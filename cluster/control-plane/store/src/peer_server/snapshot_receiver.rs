//! Receives snapshots in parts. A partial snapshot is kept when a connection breaks, and the next connection
//! resumes it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::common::member::MemberId;
use crate::disk::blocking::BlockingExecutor;
use crate::files::snapshot::{self, SnapshotFile, SnapshotFiles};
use crate::peer::raft_messages::SnapshotStart;
use crate::raft::LogId;

/// Identity of a snapshot's bytes: a member sends the same bytes for the same log entry again, as long as it has
/// that snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SnapshotIdentity {
    from: MemberId,
    last_log_id: Option<LogId>,
    len: u64,
}

/// Snapshot that is not complete yet.
struct PartialSnapshot {
    identity: SnapshotIdentity,
    file: SnapshotFile,
    received_bytes: AtomicU64,
    /// Number of the connection that may write: the newest one, however long an older one takes to end.
    writer: AtomicU64,
    /// Held by that connection.
    busy: Arc<Semaphore>,
}

/// Time that a connection waits for the previous one to store its last data.
const PREVIOUS_WRITER_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives the snapshots of a member, one at a time.
pub(crate) struct SnapshotReceiver {
    files: Arc<SnapshotFiles>,
    blocking: BlockingExecutor,
    partial: Mutex<Option<Arc<PartialSnapshot>>>,
}

/// Transfer of a snapshot over one connection. If it ends early, the received data is kept for the next one.
pub(super) struct SnapshotTransfer {
    receiver: Arc<SnapshotReceiver>,
    pub id: u64,
    pub start: SnapshotStart,
    snapshot: Arc<PartialSnapshot>,
    /// Number of this connection, see [`PartialSnapshot::writer`].
    writer: u64,
    resumed: bool,
    _busy: Option<OwnedSemaphorePermit>,
}

impl SnapshotReceiver {
    pub(crate) fn new(files: Arc<SnapshotFiles>, blocking: BlockingExecutor) -> Arc<SnapshotReceiver> {
        Arc::new(SnapshotReceiver { files, blocking, partial: Mutex::new(None) })
    }

    /// Starts a transfer, or resumes one with the data received so far: see [`SnapshotTransfer::received_bytes`].
    pub(super) async fn start(
        self: &Arc<Self>,
        from: MemberId,
        id: u64,
        start: SnapshotStart,
    ) -> io::Result<SnapshotTransfer> {
        let identity = SnapshotIdentity { from, last_log_id: start.meta().last_log_id, len: start.len };
        let previous = self.partial.lock().as_ref().filter(|partial| partial.identity == identity).cloned();
        if let Some(previous) = previous {
            // The semaphore is never closed; after the timeout this connection takes over.
            drop(tokio::time::timeout(PREVIOUS_WRITER_TIMEOUT, previous.busy.acquire()).await);
        }
        let _guard = self.blocking.guard()?;
        let mut partial = self.partial.lock();
        let snapshot = match partial.take() {
            Some(same) if same.identity == identity => same,
            other => {
                if let Some(other) = other {
                    other.writer.fetch_add(1, Ordering::SeqCst);
                    self.files.discard(&other.file)?;
                }
                let file = self.files.create_temporary()?;
                let received_bytes = AtomicU64::new(0);
                let writer = AtomicU64::new(0);
                let busy = Arc::new(Semaphore::new(1));
                Arc::new(PartialSnapshot { identity, file, received_bytes, writer, busy })
            }
        };
        let writer = snapshot.writer.fetch_add(1, Ordering::SeqCst) + 1;
        let received_bytes = snapshot.received_bytes.load(Ordering::SeqCst);
        let busy = snapshot.busy.clone().try_acquire_owned().ok();
        *partial = Some(snapshot.clone());
        drop(partial);
        let resumed = received_bytes > 0;
        if resumed {
            tracing::debug!(from, received_bytes, len = start.len, "resuming a snapshot transfer");
        }
        Ok(SnapshotTransfer { receiver: self.clone(), id, start, snapshot, writer, resumed, _busy: busy })
    }
}

impl SnapshotTransfer {
    /// Returns the number of bytes received so far, which need not be sent.
    pub(super) fn received_bytes(&self) -> u64 {
        self.snapshot.received_bytes.load(Ordering::SeqCst)
    }

    /// Stores the next bytes.
    pub(super) async fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        self.check_writer()?;
        let at = self.received_bytes();
        let len = bytes.len() as u64;
        let file = self.snapshot.file.file.clone();
        // If another connection has resumed meanwhile, it writes the same bytes to the same position.
        self.receiver.blocking.run(move || file.write_at(&bytes, at)).await??;
        // Under the lock, so that no other connection takes over between the check and the update.
        let partial = self.receiver.partial.lock();
        let checked = self.check_writer();
        if checked.is_ok() {
            self.snapshot.received_bytes.store(at + len, Ordering::SeqCst);
        }
        drop(partial);
        checked
    }

    fn check_writer(&self) -> io::Result<()> {
        match self.snapshot.writer.load(Ordering::SeqCst) == self.writer {
            true => Ok(()),
            false => Err(io::Error::other("another connection resumed this snapshot transfer")),
        }
    }

    /// Returns the complete snapshot. One that was damaged at the sender, or is inconsistent after several
    /// connections, is discarded: a member that starts to install a snapshot cannot continue without it.
    pub(super) async fn finish(self) -> io::Result<SnapshotFile> {
        self.check_writer()?;
        let file = self.snapshot.file.clone();
        let received = self.received_bytes();
        let len = self.snapshot.identity.len;
        let verified = if received != len {
            let problem = format!("received {received} of {len} bytes");
            Err(io::Error::new(io::ErrorKind::UnexpectedEof, problem))
        } else if self.resumed {
            let reader = file.reader();
            let read = move || snapshot::verify_items(&mut io::BufReader::with_capacity(1 << 20, reader));
            self.receiver.blocking.run(read).await?
        } else {
            let reader = file.reader();
            let verify = move || snapshot::verify(&mut io::BufReader::with_capacity(1 << 20, reader));
            self.receiver.blocking.run(verify).await?
        };
        self.check_writer()?;
        self.receiver.partial.lock().take_if(|partial| Arc::ptr_eq(partial, &self.snapshot));
        if verified.is_err() {
            let _guard = self.receiver.blocking.guard()?;
            self.receiver.files.discard(&file)?;
        }
        verified.map(|()| file)
    }
}
