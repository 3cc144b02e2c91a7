//! Services that the request handlers use.

use std::sync::Arc;

use jiff::Timestamp;
use registry::keys::KeyManager;
use registry::pipeline::Writer;
use registry::served::ServedCell;
use registry::storage::Store;
use registry::webhook::Webhooks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::authn::Authn;
use crate::authz::Authorizers;
use crate::config::Config;
use crate::fairness::Fairness;
use crate::metrics::Metrics;
use crate::nodes::Agents;
use crate::resource_metrics::Collector;
use crate::stall_monitor::StallMonitor;

/// Services that the request handlers use. The modules that implement them do not import this one: each gets only the
/// handles that it needs.
pub(crate) struct Services {
    pub cfg: Config,
    pub started: Timestamp,
    pub store: Arc<Store>,
    pub served: Arc<ServedCell>,
    pub writer: Arc<Writer>,
    pub webhooks: Arc<Webhooks>,
    /// Keys of encryption at rest.
    pub keys: Arc<KeyManager>,
    pub authn: Arc<Authn>,
    pub authorizers: Arc<Authorizers>,
    pub fairness: Arc<Fairness>,
    pub agents: Arc<Agents>,
    pub resource_metrics: Arc<Collector>,
    pub open_requests: crate::open_requests::OpenRequests,
    pub encodings: crate::encoding_cache::EncodingCache,
    pub unchanged_applies: crate::unchanged_applies::UnchangedApplies,
    pub heartbeats: crate::heartbeats::HeartbeatRelay,
    /// Has a clone for each open watch of the pod network.
    pub network_feeds: Arc<()>,
    pub proxy_waits: crate::proxy_wait::ProxyWaits,
    pub metrics: Metrics,
    pub stall_monitor: Arc<StallMonitor>,
    /// Cancelled when the server stops: ends long-running responses.
    pub stop: CancellationToken,
    /// True when the bootstrap objects exist.
    pub bootstrapped: watch::Sender<bool>,
}
