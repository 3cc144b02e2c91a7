//! Stops this member if its log or Raft fails, if it has lost acknowledged log entries, or if its upgrade has skipped a release.

use std::io;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::disk::blocking::BlockingExecutor;
use crate::disk::{self, Disk, Layout};
use crate::error::{OpenError, UnknownReason};
use crate::files::wal::Wal;
use crate::peer::Peers;
use crate::state_machine::consensus::Raft;
use crate::watch::Hub;

/// Stops this member if its log or Raft fails, and reports the reason.
pub(crate) struct FaultMonitor {
    pub raft: Raft,
    pub wal: Wal,
    pub hub: Arc<Hub>,
    pub peers: Arc<Peers>,
    pub disk: Arc<dyn Disk>,
    pub layout: Layout,
    pub blocking: BlockingExecutor,
    /// Set when the store stops or fails, with the reason.
    pub stop: watch::Sender<Option<UnknownReason>>,
    /// Cancels the whole store.
    pub cancel: CancellationToken,
}

impl FaultMonitor {
    pub(crate) async fn run(self) {
        let mut log = self.wal.fault();
        let fault = |problem| UnknownReason::Fault { problem };
        let reason = tokio::select! {
            Ok(problem) = log.wait_for(Option::is_some) => fault(problem.clone().unwrap_or_default()),
            problem = self.wait_for_lost_log() => fault(problem),
            problem = self.peers.wait_for_skipped_release() => UnknownReason::SkippedRelease { problem },
            problem = wait_for_raft_end(&self.raft) => fault(problem),
        };
        if self.stop.borrow().is_some() {
            return;
        }
        if let UnknownReason::Fault { problem } = &reason {
            tracing::error!(problem, "the store failed");
        }
        self.stop.send_replace(Some(reason));
        self.hub.close();
        // Closes the connections, so that the other members notice at once.
        self.cancel.cancel();
    }
}

impl FaultMonitor {
    /// Returns the problem when a peer reports that this member has lost acknowledged log entries. Marks the data
    /// directory, so that it cannot be opened again.
    async fn wait_for_lost_log(&self) -> String {
        if self.peers.address_book().lost_log().wait_for(|lost| *lost).await.is_err() {
            std::future::pending::<()>().await;
        }
        let disk = self.disk.clone();
        let path = self.layout.outdated();
        let error = OpenError::Outdated { path: self.layout.root.clone() };
        let written = self.blocking.run(move || disk::replace(disk.as_ref(), &path, b"1")).await;
        match written.map_err(io::Error::other).flatten() {
            Ok(()) => error.to_string(),
            Err(failed) => format!("{error} (cannot mark the directory: {failed})"),
        }
    }
}

/// Returns the reason when the Raft task has ended. The server metrics change less often than the others.
async fn wait_for_raft_end(raft: &Raft) -> String {
    let mut server = raft.server_metrics();
    while server.changed().await.is_ok() {}
    match &raft.metrics().borrow_watched().running_state {
        Err(fatal) => fatal.to_string(),
        // The task ended without reporting an error; or it was shut down, and then `stop` is set.
        Ok(()) => "the Raft task panicked".to_owned(),
    }
}
