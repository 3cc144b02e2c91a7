//! State that all connections of a proxy share.
//!
//! `routing` is one loaded table, and `reload` follows its file. `limits`, `logins`, `metrics` and `access_log` outlive a table.

pub(crate) mod access_log;
pub(crate) mod limits;
pub(crate) mod logins;
pub(crate) mod metrics;
pub(crate) mod reload;
pub(crate) mod routing;

use super::body::UNIT_BYTES;
use crate::config::HostPorts;
use access_log::AccessLog;
use arc_swap::ArcSwap;
use limits::Limiter;
use logins::Logins;
use metrics::Metrics;
use routing::Routing;
use std::sync::{Arc, atomic::AtomicBool};
use tokio::sync::{Notify, Semaphore};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Mirrored requests in progress. Further requests are not mirrored.
const MIRRORS: usize = 1024;
/// Shared by the collected request bodies, beyond the first unit of each.
const BODY_BYTES: usize = 128 << 20;

pub struct State {
    pub routing: ArcSwap<Routing>,
    /// Wakes all waiters after a new table or changed endpoints are in use.
    pub routing_changed: Notify,
    pub host_ports: ArcSwap<HostPorts>,
    pub metrics: Metrics,
    pub access_log: Option<AccessLog>,
    /// Set at the termination signal: responses ask clients to reconnect.
    pub is_draining: AtomicBool,
    /// Cancelled when the ports close.
    pub closing: CancellationToken,
    /// Connections of clients, including upgraded ones.
    pub connections: TaskTracker,
    pub mirrors: Arc<Semaphore>,
    /// Memory for collected request bodies, in units of [`UNIT_BYTES`].
    pub body_memory: Arc<Semaphore>,
    pub limiter: Limiter,
    pub logins: Logins,
}

impl State {
    pub fn new(has_access_log: bool) -> Result<Self, prometheus::Error> {
        let metrics = Metrics::new()?;
        Ok(Self {
            routing: ArcSwap::default(),
            routing_changed: Notify::new(),
            host_ports: ArcSwap::default(),
            access_log: has_access_log.then(|| AccessLog::start(metrics.dropped_lines.clone())),
            metrics,
            is_draining: AtomicBool::new(false),
            closing: CancellationToken::new(),
            connections: TaskTracker::new(),
            mirrors: Arc::new(Semaphore::new(MIRRORS)),
            body_memory: Arc::new(Semaphore::new(BODY_BYTES / UNIT_BYTES)),
            limiter: Limiter::new(),
            logins: Logins::new(),
        })
    }
}
