//! A server whose machine gets a new address, or has none.

use std::time::Duration;

use anyhow::Result;
use tokio_util::sync::CancellationToken;

use super::settings::Settings;
use host::address::DetectedAddress;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Puts a detected address to use, and cancels `stop` when it changes.
pub(super) async fn follow(settings: &Settings, stop: &CancellationToken) -> Result<()> {
    match &settings.detected_address {
        Some(address) if settings.standalone.is_none() => address.follow(stop).await,
        _ => Ok(()),
    }
}

/// Returns whether the store must stay closed until the machine has its address. Only a single server runs with a
/// fallback: any other would report it to its peers when the network comes up.
pub(super) async fn must_wait(
    settings: &Settings,
    store: &store::Store,
    has_joined: bool,
    stop: &CancellationToken,
) -> bool {
    if !settings.detected_address.as_ref().is_some_and(DetectedAddress::is_fallback) {
        return false;
    }
    // Raft publishes the stored membership shortly after its start.
    while has_joined && store.status().members.is_empty() && !stop.is_cancelled() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let has_peers = if has_joined { store.status().members.len() > 1 } else { !settings.join.is_empty() };
    if has_peers {
        tracing::warn!(
            "waiting for the network of the other servers: see `ip address`, or set --advertise-address"
        );
    }
    has_peers
}
