//! The data plane: serves the routing table in a file. It does not use the API.
//!
//! - process: `state` is shared by all connections; `routing` is one loaded table; `reload` follows the file;
//!   `ports` listens; `admin` serves health and metrics; `metrics`, `access_log`, `record` observe requests
//! - connections: `socket`, `connection` (TLS and HTTP of clients), `tunnel`, `udp`
//! - requests: `request` runs the steps `matching`, `filters` (with `cors`, `auth`) and `forward` on an `exchange`;
//!   `body` and `response` stream; `session` pins clients; `pool` has the connections to backends

mod access_log;
mod admin;
mod auth;
pub(crate) mod body;
mod connection;
mod cors;
mod exchange;
mod filters;
mod forward;
mod matching;
mod metrics;
mod pool;
mod ports;
mod record;
mod reload;
mod request;
mod response;
mod routing;
mod session;
pub(crate) mod socket;
mod state;
mod tunnel;
mod udp;

use crate::config::{ADMIN_PORT, DRAIN_SECONDS};
use ports::Ports;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use state::State;
use std::{
    io,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Interval at which idle connections to backends are closed, and ports that could not be opened are tried again.
const MAINTENANCE: Duration = Duration::from_secs(10);

/// Settings of a proxy.
pub struct Options {
    /// File with the routing table.
    pub routes: PathBuf,
    /// `None`: all addresses.
    pub bind_address: Option<IpAddr>,
    pub access_log: bool,
    /// Time during which a terminating proxy still accepts connections.
    pub shutdown_delay: Duration,
}

/// Error at the start of a proxy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot load the routing table {path}: {source}")]
    Routes { path: PathBuf, source: io::Error },
    #[error("cannot listen on port {port}: {source}")]
    Listen { port: u16, source: io::Error },
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// Serves until `stop`, then drains the connections.
pub async fn run(options: Options, stop: CancellationToken) -> Result<(), StartError> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let routes_error = |source| StartError::Routes { path: options.routes.clone(), source };
    let mut changes = reload::Changes::watch(&options.routes).map_err(routes_error)?;
    let state = Arc::new(State::new(options.access_log)?);
    reload::load(&state, &options.routes).await.map_err(routes_error)?;
    let mut ports = Ports::new(state.clone(), options.bind_address);
    ports.update().await.map_err(|(port, source)| StartError::Listen { port, source })?;
    let admin = socket::listen(options.bind_address, ADMIN_PORT);
    let admin = admin.map_err(|source| StartError::Listen { port: ADMIN_PORT, source })?;
    let drain = async {
        stop.cancelled().await;
        tracing::info!("draining");
        state.is_draining.store(true, Ordering::Relaxed);
        sleep(options.shutdown_delay).await;
        state.closing.cancel();
        state.connections.close();
        if timeout(Duration::from_secs(DRAIN_SECONDS), state.connections.wait()).await.is_err() {
            tracing::warn!(
                connections = state.connections.len(),
                "closing connections that are still in use"
            );
        }
    };
    let follow = async {
        let mut maintenance = interval(MAINTENANCE);
        loop {
            tokio::select! {
                () = changes.next() => reload::reload(&state, &options.routes).await,
                _ = maintenance.tick() => state.routing.load().pools.iter().for_each(|pool| pool.close_idle()),
            }
            if let Err((port, error)) = ports.update().await {
                tracing::error!(port, %error, "cannot listen, retrying");
            }
        }
    };
    tokio::select! {
        () = drain => {}
        () = follow => {}
        () = admin::serve(admin, state.clone()) => {}
    }
    state.access_log.iter().for_each(access_log::AccessLog::flush);
    Ok(())
}
