//! Stores the known peers: their data directories and acknowledged log entries.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::disk::blocking::BlockingExecutor;
use crate::disk::{Disk, Layout};
use crate::peer::{KnownPeers, Peers, known_peers};

/// Interval of the writes.
const INTERVAL: Duration = Duration::from_secs(60);
/// Delay of the write after a change, in which the handshakes of a starting peer end.
const CHANGE_DELAY: Duration = Duration::from_secs(1);

/// Writes the file of known peers regularly, when there is a new one, and when the store stops.
pub(crate) struct KnownPeersWriter {
    pub peers: Arc<Peers>,
    pub disk: Arc<dyn Disk>,
    pub layout: Layout,
    pub blocking: BlockingExecutor,
    pub cancel: CancellationToken,
}

impl KnownPeersWriter {
    pub(crate) async fn run(self) {
        let mut written = KnownPeers::new();
        loop {
            let changed = async {
                self.peers.address_book().new_peer().await;
                tokio::time::sleep(CHANGE_DELAY).await;
            };
            let is_last =
                self.cancel.run_until_cancelled(tokio::time::timeout(INTERVAL, changed)).await.is_none();
            let known = self.peers.address_book().known_peers();
            if known != written {
                let disk = self.disk.clone();
                let layout = self.layout.clone();
                let content = known.clone();
                let write = move || known_peers::write(disk.as_ref(), &layout, &content);
                match self.blocking.run(write).await.flatten() {
                    Ok(()) => written = known,
                    Err(error) => tracing::warn!(%error, "cannot write the file of known peers"),
                }
            }
            if is_last {
                return;
            }
        }
    }
}
