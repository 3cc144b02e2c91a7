//! The controllers and the scheduler that run beside a server.

use apiserver::Apiserver;
use controllers::{NodeMonitoring, Options, ServerNames, SharedCaches};
use pki::Pki;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Starts the controllers beside a server. They stop when the result is dropped.
pub fn start(api: &Apiserver, pki: &Pki) -> DropGuard {
    start_with(api, pki, NodeMonitoring::default())
}

pub fn start_with(api: &Apiserver, pki: &Pki, node_monitoring: NodeMonitoring) -> DropGuard {
    prepare(api, pki, node_monitoring, None)()
}

/// Starts controllers that renew their Lease by heartbeats, as those of the program do.
pub fn start_on_member(api: &Apiserver, pki: &Pki, store: &store::Store) -> DropGuard {
    prepare(api, pki, NodeMonitoring::default(), Some(store))()
}

/// Returns the function that starts the controllers. Until then, they are like those of a server that is not the leader.
pub fn prepare(
    api: &Apiserver,
    pki: &Pki,
    node_monitoring: NodeMonitoring,
    store: Option<&store::Store>,
) -> impl FnOnce() -> DropGuard + use<> {
    let groups = ["system:authenticated"];
    let client = client::in_process(api.in_process("system:kube-controller-manager", &groups));
    let options = Options {
        identity: format!("{}_{}", api.local_addr(), store.map_or(0, |store| store.status().id)),
        cluster_cidrs: vec![("10.244.0.0/16".parse().unwrap(), 24)],
        load_balancer_addresses: Vec::new(),
        pki: pki.clone(),
        server_names: ServerNames {
            advertised: "10.0.0.1:6443".to_owned(),
            certificate: api.serving_names(),
            service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        },
        registry: prometheus::Registry::new(),
        failed_holder: None,
        lease_heartbeats: store.map(|_| api.lease_heartbeats()),
        quiescent: store.map(store::Store::quiescent),
        heartbeats: None,
        external: vec![rolls::controller(pki.clone())],
        selection: Default::default(),
        shared: SharedCaches::start(&client),
        node_monitoring,
        terminated_pod_gc_threshold: 0,
        cron_time_zone: "UTC",
    };
    move || {
        let stop = CancellationToken::new();
        tokio::spawn(controllers::run(client, options, stop.clone()));
        stop.drop_guard()
    }
}

/// Starts the scheduler beside a server. It stops when the result is dropped.
pub fn start_scheduler(api: &Apiserver) -> DropGuard {
    let client = client::in_process(api.in_process("system:kube-scheduler", &["system:authenticated"]));
    let options =
        scheduler::Options::new(&format!("{}_scheduler", api.local_addr()), prometheus::Registry::new());
    let stop = CancellationToken::new();
    tokio::spawn(scheduler::run(client, options, stop.clone()));
    stop.drop_guard()
}
