//! Process of a server that runs the real controllers, with their caches and their leader election.

use std::sync::Arc;

use bytes::Bytes;
use controllers::{Environment, NodeMonitoring, Options, ServerNames, SharedCaches};
use fake_api::{Connection, Store, connect};
use pki::Pki;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::process::Process;

/// Number of terminated pods that are kept.
const TERMINATED_PODS: usize = 2;

pub struct ServerConfig {
    /// Identity in the leader election. Ends with `_` and a number.
    pub identity: String,
    pub environment: Environment,
    pub pki: Pki,
    /// Set while the store is quiescent.
    pub quiescent: watch::Receiver<bool>,
    /// Heartbeats that are not stored.
    pub heartbeats: Option<Arc<broadcast::Receiver<Bytes>>>,
    pub node_monitoring: NodeMonitoring,
}

/// Starts the controllers. They reach `store` through `connection`.
pub fn start(store: &Arc<Store>, connection: Arc<dyn Connection>, config: ServerConfig) -> Process {
    let process = Process::new();
    process.enter(|| {
        let client = connect(store.clone(), connection);
        let options = Options {
            identity: config.identity,
            cluster_cidrs: vec![("10.244.0.0/16".parse().expect("a network"), 24)],
            load_balancer_addresses: vec!["192.0.2.1-192.0.2.2".parse().expect("a range")],
            external: vec![rolls::controller(config.pki.clone())],
            pki: config.pki,
            server_names: ServerNames {
                advertised: "10.0.0.1:6443".to_owned(),
                certificate: Vec::new(),
                service_cidrs: Vec::new(),
            },
            registry: prometheus::Registry::new(),
            failed_holder: None,
            heartbeats: config.heartbeats,
            lease_heartbeats: None,
            quiescent: Some(config.quiescent),
            shared: SharedCaches::start(&client),
            node_monitoring: config.node_monitoring,
            terminated_pod_gc_threshold: TERMINATED_PODS,
            cron_time_zone: "UTC",

            selection: controllers::Selection::default(),
        };
        tokio::spawn(controllers::run_in(config.environment, client, options, CancellationToken::new()));
    });
    process
}
