//! The option `--virtual-ip`: the leader of the store has the address.
//!
//! Raft decides, so there is no second election, and a server without a quorum attracts no clients.

use std::net::IpAddr;

use anyhow::{Context, Result};
use network::VirtualIp;
use tokio_util::sync::CancellationToken;

/// The virtual IP of a running server.
pub(super) struct Holder {
    address: IpAddr,
    ip: VirtualIp,
    is_held: bool,
    has_failed: bool,
}

impl Holder {
    /// Checks that this machine can have the address, and removes it if a killed process left it.
    pub async fn open(address: IpAddr) -> Result<Holder> {
        host::privilege::check_network().context("--virtual-ip")?;
        let ip = VirtualIp::open(address).await.context("--virtual-ip")?;
        ip.release().await.context("--virtual-ip")?;
        Ok(Holder { address, ip, is_held: false, has_failed: false })
    }

    /// Holds the address whenever this member leads. Never returns.
    ///
    /// A server that is `stopping` keeps the address after it has transferred leadership: without it, the server could
    /// not tell its clients to reconnect.
    pub async fn follow(&mut self, store: &store::Store, stopping: &CancellationToken) {
        let mut leadership = store.leadership();
        loop {
            let is_leader = leadership.borrow_and_update().is_self;
            if is_leader && store.check_contact().is_ok() {
                self.hold().await;
            } else if !stopping.is_cancelled() {
                self.release().await;
            }
            tokio::select! {
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(VirtualIp::RENEWAL) => {}
            }
        }
    }

    async fn hold(&mut self) {
        let result = self.ip.hold().await;
        match &result {
            Ok(()) if !self.is_held || self.has_failed => {
                tracing::info!(address = %self.address, "virtual IP acquired")
            }
            Err(error) if !self.has_failed => {
                tracing::error!(%error, "cannot announce the virtual IP, retrying")
            }
            Ok(()) | Err(_) => {}
        }
        (self.is_held, self.has_failed) = (true, result.is_err());
    }

    /// Removes the address. If that fails, the kernel removes it within seconds.
    pub async fn release(&mut self) {
        if std::mem::take(&mut self.is_held) {
            match self.ip.release().await {
                Ok(()) => tracing::info!(address = %self.address, "virtual IP released"),
                Err(error) => tracing::warn!(%error, "cannot remove the virtual IP"),
            }
        }
    }
}
