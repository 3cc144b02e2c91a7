//! The interface through which a server renews its Leases without writing them.

use std::pin::Pin;
use std::time::Duration;

/// Heartbeats between the servers. Only the time at which a holder is replaced depends on them, never safety.
pub trait LeaseHeartbeats: Send + Sync {
    /// Returns true if the store works and every server has the heartbeat. Otherwise the holder must write the Lease.
    fn send<'a>(&'a self, name: &'a str, holder: &'a str) -> Pin<Box<dyn Future<Output = bool> + Send + 'a>>;

    /// Returns the time since this holder's last heartbeat, or `None` if there is no recent one. It is [`Duration::MAX`] for a
    /// server that is not a member.
    fn silence(&self, name: &str, holder: &str) -> Option<Duration>;
}
