//! The data plane: serves the routing table in a file. It does not use the API.
//!
//! - `state`: what all connections share, with the routing table, limits and metrics; `record` observes a request
//! - `frontend`: the side of the clients; `upstream`: that of the backends; `socket` and `http1` serve both
//! - `request` runs the steps `matching`, `filters` and `delivery` on an `exchange` in its `context`
//! - `forward` retries; `body` and `response` stream

mod body;
mod context;
mod delivery;
mod exchange;
mod filters;
mod forward;
mod frontend;
mod http1;
mod matching;
mod record;
mod request;
mod response;
pub mod socket;
mod state;
mod upstream;

use crate::config::{ADMIN_PORT, DRAIN_SECONDS};
use frontend::ports::Ports;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use state::State;
use state::reload::{Changes, Loader, Table};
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
    /// Directory with the parts of a large table.
    pub parts: Option<PathBuf>,
    /// File with the endpoints that have changed since.
    pub endpoints: Option<PathBuf>,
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
    let state = Arc::new(State::new(options.access_log)?);
    let routes = options.routes.clone();
    let parts = options.parts;
    let endpoints = options.endpoints;
    let table_files = parts.iter().map(|directory| directory.join("*")).chain([routes.clone()]);
    let mut changes = Changes::watch(table_files).map_err(routes_error)?;
    let mut endpoint_changes = Changes::watch(endpoints.clone()).map_err(routes_error)?;
    let loader =
        Arc::new(Loader { state: state.clone(), routes, parts, endpoints, changes: Default::default() });
    loader.load_endpoints();
    while loader.load().await.map_err(routes_error)? == Table::Incomplete {
        if stop.run_until_cancelled(changes.next()).await.is_none() {
            return Ok(());
        }
    }
    let mut ports = Ports::new(state.clone(), options.bind_address);
    ports.update().await.map_err(|(port, source)| StartError::Listen { port, source })?;
    // A table counts as loaded only after its ports were opened.
    let loads = state.metrics.loads.with_label_values(&["success"]);
    loads.inc();
    let admin = socket::listen(options.bind_address, ADMIN_PORT);
    let admin = admin.map_err(|source| StartError::Listen { port: ADMIN_PORT, source })?;
    let drain = async {
        stop.cancelled().await;
        drain_connections(&state, options.shutdown_delay).await;
    };
    let follow = async {
        let mut maintenance = interval(MAINTENANCE);
        loop {
            let table = tokio::select! {
                () = changes.next() => loader.reload().await,
                _ = maintenance.tick() => {
                    state.routing.load().pools.iter().for_each(|pool| pool.load().close_idle());
                    Table::Unchanged
                }
            };
            if let Err((port, error)) = ports.update().await {
                tracing::error!(port, %error, "cannot listen, retrying");
            }
            if table == Table::New {
                loads.inc();
            }
        }
    };
    let follow_endpoints = async {
        loop {
            endpoint_changes.next().await;
            loader.load_endpoints();
        }
    };
    tokio::select! {
        () = drain => {}
        () = follow_endpoints => {}
        () = follow => {}
        () = frontend::admin::serve(admin, state.clone()) => {}
    }
    state.access_log.iter().for_each(state::access_log::AccessLog::flush);
    Ok(())
}

/// Starts draining, closes the connections after `shutdown_delay`, and waits a limited time for them.
async fn drain_connections(state: &State, shutdown_delay: Duration) {
    tracing::info!("draining");
    state.is_draining.store(true, Ordering::Relaxed);
    sleep(shutdown_delay).await;
    state.closing.cancel();
    state.connections.close();
    if timeout(Duration::from_secs(DRAIN_SECONDS), state.connections.wait()).await.is_err() {
        tracing::warn!(connections = state.connections.len(), "closing connections that are still in use");
    }
}
