//! Endpoints of the `kubernetes` Service: the running servers. As in Kubernetes, every server registers itself and
//! maintains the endpoints: it renews a key (`registration.rs`), and updates Endpoints and EndpointSlice when the keys of
//! the servers change, or a user has changed these objects. The EndpointSlice also tells the service proxies which other
//! addresses are reserved.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::annotations::reserved_addresses::{ANNOTATION, ReservedAddresses};
use api::json::{Value, json};
use api::{Status, User};
use futures::StreamExt;
use store::{AlignedTimer, Op, Txn};
use tokio_util::sync::CancellationToken;

use super::registration;
use crate::config::Config;
use crate::health::{Startup, Step};
use crate::peers::running_servers::{KEY_PREFIX, key_of, running_servers};
use crate::peers::server_heartbeats::ServerHeartbeats;
use registry::pipeline::{Writer, server_write};
use registry::storage::{Revision, STORE_BACKOFF, Store, View, WatchItem, WatchRequest};

/// Interval of the checks for changes by users and for changes of the members.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Keys of the Endpoints and the EndpointSlice.
const OBJECT_KEYS: [&str; 2] =
    ["/core/endpoints/default/kubernetes", "/discovery.k8s.io/endpointslices/default/kubernetes"];

pub(super) async fn run(
    cfg: Arc<Config>,
    writer: Arc<Writer>,
    heartbeats: Arc<ServerHeartbeats>,
    startup: Startup,
    stop: CancellationToken,
) {
    let store = &writer.store;
    let key = key_of(&cfg.name, store.status().id);
    tokio::select! {
        () = registration::run(&cfg, store, &heartbeats, &startup, &key) => {}
        () = reconcile_loop(&writer, &startup, cfg.api_service_ip()) => {}
        () = stop.cancelled() => {}
    }
    // Removes the endpoint at once, instead of when the key expires.
    let leave = store.propose(Txn { preconditions: Vec::new(), ops: vec![Op::Delete { key }] });
    if let Ok(Err(error)) = tokio::time::timeout(Duration::from_secs(1), leave).await {
        tracing::debug!(%error, "cannot remove the registration of this server");
    }
}

async fn reconcile_loop(writer: &Writer, startup: &Startup, service_ip: IpAddr) {
    startup.wait_for(&[Step::Bootstrap]).await;
    let timer = AlignedTimer::from_host_clock();
    let mut backoff = STORE_BACKOFF;
    loop {
        let Ok(view) = writer.store.local_view().await else {
            tokio::time::sleep(backoff.next_delay()).await;
            continue;
        };
        let request = WatchRequest { prefix: KEY_PREFIX.to_owned(), from: view.revision(), field: None };
        let Ok(mut events) = writer.store.follow(request) else { continue };
        let mut checked = Observed::default();
        loop {
            reconcile(writer, service_ip, &mut checked).await;
            let changed = async {
                while let Some(Ok(item)) = events.next().await {
                    if matches!(item, WatchItem::Event(_)) {
                        return true;
                    }
                }
                false
            };
            tokio::select! {
                is_open = changed => if !is_open { break },
                () = timer.tick(CHECK_INTERVAL) => {}
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns the addresses of the registered servers that are not passive.
fn registered_addresses(view: &View) -> BTreeSet<(IpAddr, u16)> {
    running_servers(view)
        .filter_map(|server| server.endpoint())
        .map(|address| (address.ip(), address.port()))
        .collect()
}

/// Returns the addresses that any server reserves, so that all write the same. Members count also while they are down: they
/// could not come back otherwise.
fn reserved_addresses(store: &Store, view: &View) -> ReservedAddresses {
    let members = store.status().members;
    let servers = members.iter().filter_map(|member| member.addr.parse().ok()).collect();
    let mut reserved = ReservedAddresses { servers, ..ReservedAddresses::default() };
    for server in running_servers(view) {
        reserved.servers.extend(server.reserved.servers);
        reserved.pool.extend(server.reserved.pool);
    }
    reserved
}

/// Registered servers, and the revisions of the objects that must list them.
#[derive(Default, PartialEq)]
struct Observed {
    running: BTreeSet<(IpAddr, u16)>,
    reserved: ReservedAddresses,
    revisions: [Option<Revision>; 2],
}

impl Observed {
    fn from_view(store: &Store, view: &View) -> Observed {
        let revisions = OBJECT_KEYS.map(|key| view.get(key).map(|object| object.revision));
        Observed { running: registered_addresses(view), reserved: reserved_addresses(store, view), revisions }
    }
}

/// Writes the endpoints if the servers or the objects have changed since they were `checked`.
async fn reconcile(writer: &Writer, service_ip: IpAddr, checked: &mut Observed) {
    // Most checks find no change, and need no quorum read. A later check finds a change that the local view lacks.
    if writer.store.local_view().await.is_ok_and(|view| Observed::from_view(&writer.store, &view) == *checked)
    {
        return;
    }
    // An old view would restore the endpoints of a server that has stopped.
    let Ok(now) = writer.store.fresh_view().await.map(|view| Observed::from_view(&writer.store, &view))
    else {
        return;
    };
    let written =
        if now.running.is_empty() { Ok(()) } else { write_endpoints(writer, service_ip, &now).await };
    match written {
        // An object that was just created could be deleted again before the next check.
        Ok(()) if !now.running.is_empty() && now.revisions.contains(&None) => {}
        Ok(()) => *checked = now,
        Err(status) => tracing::warn!("cannot update the endpoints of the kubernetes Service: {status}"),
    }
}

async fn write_endpoints(writer: &Writer, service_ip: IpAddr, observed: &Observed) -> Result<(), Status> {
    let running = &observed.running;
    let port = running.first().map_or(6443, |(_, port)| *port);
    let addresses: Vec<String> = running.iter().map(|(ip, _)| ip.to_string()).collect();
    let endpoints = json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
        },
        "subsets": [{
            "addresses": addresses.iter().map(|ip| json!({"ip": ip})).collect::<Vec<_>>(),
            "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
        }],
    });
    create_or_update(writer, "", "endpoints", endpoints, "subsets").await?;
    let ready = json!({"ready": true});
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"kubernetes.io/service-name": "kubernetes"},
            "annotations": {ANNOTATION: json!(observed.reserved).to_string()},
        },
        "addressType": if service_ip.is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": addresses.iter().map(|ip| json!({"addresses": [ip], "conditions": ready})).collect::<Vec<_>>(),
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    });
    create_or_update(writer, "discovery.k8s.io", "endpointslices", slice, "endpoints").await
}

/// Creates the object, or replaces only the field and the annotation that the server owns.
async fn create_or_update(
    writer: &Writer,
    group: &str,
    plural: &str,
    object: Value,
    field: &str,
) -> Result<(), Status> {
    let serving = writer.served.get();
    let resource = serving.resource_set.get(group, "v1", plural).ok_or_else(Status::no_such_path)?;
    let user = User::server();
    let write = &server_write(resource, "default", &user);
    if writer.store.fresh_view().await?.get(&write.key("kubernetes")).is_none() {
        return match writer.create(write, object).await {
            Err(status) if status.reason != "AlreadyExists" => Err(status),
            _ => Ok(()),
        };
    }
    let edit = |stored: &mut Value| {
        let mut differs = stored[field] != object[field];
        stored[field] = object[field].clone();
        let reserved = &object["metadata"]["annotations"][ANNOTATION];
        if !reserved.is_null() {
            differs |= stored["metadata"]["annotations"][ANNOTATION] != *reserved;
            stored["metadata"]["annotations"][ANNOTATION] = reserved.clone();
        }
        differs
    };
    writer.edit(write, "kubernetes", edit).await
}
