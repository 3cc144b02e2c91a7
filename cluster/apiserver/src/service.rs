//! API server handle for the program: start, in-process service, stop.

use futures::future::BoxFuture;
use std::net::SocketAddr;

use crate::bootstrap;
use crate::config::Config;
use crate::in_process::ApiService;
use crate::server::{Running, service_for};
use crate::start_error::StartError;
use api::User;

/// A running API server replica.
pub struct Apiserver {
    running: Running,
}

/// Starts serving on `cfg.listen`. Returns when the listener is open. Bootstrap continues in the background;
/// [`Apiserver::ready`] waits for it.
///
/// # Errors
/// The address cannot be bound, or a certificate cannot be issued.
///
/// Boxed, so that its code is generated in this crate and not in each caller's.
pub fn start(cfg: Config, store: store::Store) -> BoxFuture<'static, Result<Apiserver, StartError>> {
    Box::pin(async { Ok(Apiserver { running: Running::start(cfg, store).await? }) })
}

impl Apiserver {
    /// Returns an in-process client of the API with this identity, without a socket.
    #[must_use]
    pub fn in_process(&self, user: &str, groups: &[&str]) -> ApiService {
        service_for(&self.running.server, User::new(user, groups))
    }

    /// Returns the DNS names and IP addresses in this server's certificate.
    #[must_use]
    pub fn serving_names(&self) -> Vec<String> {
        bootstrap::serving_names(&self.running.server.services.cfg)
    }

    /// Returns the address on which HTTPS is served.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.running.address
    }

    /// Waits until the bootstrap objects exist and requests are served.
    pub async fn ready(&self) {
        let mut bootstrapped = self.running.server.services.bootstrapped.subscribe();
        // The sender lives as long as the server, so waiting cannot fail.
        let _ = bootstrapped.wait_for(|done| *done).await;
    }

    /// Stops the server. New requests are refused; those in flight may finish within the grace period.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(async { self.running.stop().await })
    }
}
