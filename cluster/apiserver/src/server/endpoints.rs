//! Endpoints of the `kubernetes` Service: the running servers. As in Kubernetes, every server registers itself and
//! maintains the endpoints: it renews a key with a short TTL, and updates Endpoints and EndpointSlice when the keys of
//! the servers change, or a user has changed these objects. The EndpointSlice also tells the service proxies which other
//! addresses are reserved.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::json::{Value, json};
use api::reserved_addresses::{ANNOTATION, ReservedAddresses};
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use store::{AlignedTimer, Guard, Op, Put, Rejection, Txn};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::health::{Startup, Step};
use crate::peers::running_servers::{Disk, KEY_PREFIX, address_field, key_of, running_servers};
use api::User;
use registry::pipeline::{Writer, server_write};
use registry::storage::{Object, Revision, STORE_BACKOFF, Store, View, WatchItem, WatchRequest, WriteError};

/// TTL of a server's key: a server that is unreachable for this long is no longer an endpoint.
const REGISTRATION_TTL: Duration = Duration::from_secs(6);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// The same while the store is quiescent, which shows that all servers run. When that ends, each renews its key at once.
const QUIESCENT_TTL: Duration = Duration::from_secs(90);
const QUIESCENT_RENEW_INTERVAL: Duration = Duration::from_secs(60);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Keys of the Endpoints and the EndpointSlice.
const OBJECT_KEYS: [&str; 2] =
    ["/core/endpoints/default/kubernetes", "/discovery.k8s.io/endpointslices/default/kubernetes"];

pub(super) async fn run(cfg: Arc<Config>, writer: Arc<Writer>, startup: Startup, stop: CancellationToken) {
    let store = &writer.store;
    let key = key_of(&cfg.name, store.status().id);
    let disk = Mutex::new(None);
    tokio::select! {
        () = measure_disk(&cfg.data_dir, &disk) => {}
        () = renew_registration(&cfg, store, &startup, &key, &disk) => {}
        () = remove_stale_registrations(store) => {}
        () = reconcile_loop(&writer, cfg.api_service_ip()) => {}
        () = stop.cancelled() => {}
    }
    // Removes the endpoint at once, instead of when the key expires.
    let leave = store.propose(Txn { guards: Vec::new(), ops: vec![Op::Delete { key }] });
    if let Ok(Err(error)) = tokio::time::timeout(Duration::from_secs(1), leave).await {
        tracing::debug!(%error, "cannot remove the registration of this server");
    }
}

/// Runs apart from the renewals, which a hanging disk must not delay.
async fn measure_disk(data_dir: &Path, disk: &Mutex<Option<Disk>>) {
    let timer = AlignedTimer::from_host_clock();
    loop {
        let dir = data_dir.to_owned();
        let measured = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&dir)).await;
        *disk.lock() = measured.ok().and_then(Result::ok).map(|space| Disk {
            free_bytes: space.f_bavail.saturating_mul(space.f_frsize),
            total_bytes: space.f_blocks.saturating_mul(space.f_frsize),
        });
        timer.tick(DISK_CHECK_INTERVAL).await;
    }
}

async fn renew_registration(
    cfg: &Config,
    store: &Store,
    startup: &Startup,
    key: &str,
    disk: &Mutex<Option<Disk>>,
) {
    let machine = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let is_passive = store.status().is_passive();
    // The address of an active server is reserved as an endpoint.
    let unpublished = cfg.advertise.parse::<SocketAddr>().ok().filter(|_| is_passive);
    let reserved = ReservedAddresses {
        servers: cfg.virtual_address.into_iter().chain(unpublished).collect(),
        pool: cfg.load_balancer_pool.iter().copied().collect(),
    };
    let value = || {
        let disk = *disk.lock();
        let mut value = json!({"machine": machine.trim(), "reserved": reserved, "disk": disk});
        value[address_field(is_passive)] = Value::from(cfg.advertise.as_str());
        Bytes::from(value.to_string())
    };
    let timer = AlignedTimer::from_host_clock();
    startup.wait_for(&[Step::Bootstrap]).await;
    loop {
        // The leader may still accept the writes of a server that refuses all requests.
        if store.check_contact().is_err() {
            timer.tick(RENEW_INTERVAL).await;
            continue;
        }
        let mut quiescent = store.quiescent();
        let is_quiescent = *quiescent.borrow_and_update();
        let ttl = Some(if is_quiescent { QUIESCENT_TTL } else { REGISTRATION_TTL });
        let put = Put { key: key.to_owned(), value: value(), ttl, ..Put::default() };
        let renewal = store.propose(Txn { guards: Vec::new(), ops: vec![Op::Put(put)] });
        // Concurrently, so that the next attempt follows a slow one at once.
        match tokio::join!(renewal, timer.tick(RENEW_INTERVAL)) {
            (Err(error), ()) => tracing::debug!(%error, "cannot register this server"),
            (Ok(_), ()) if is_quiescent => tokio::select! {
                () = timer.tick(QUIESCENT_RENEW_INTERVAL) => {}
                _ = quiescent.changed() => {}
            },
            (Ok(_), ()) => {}
        }
    }
}

/// Removes the keys of servers that have not renewed them within the usual TTL after a start or the end of quiescence.
async fn remove_stale_registrations(store: &Store) {
    let mut quiescent = store.quiescent();
    // The sender lives as long as the store.
    while quiescent.wait_for(|is_quiescent| !is_quiescent).await.is_ok() {
        let guard = |key: Object| Guard::AtRevision { key: key.key.to_string(), revision: key.revision };
        let view = store.fresh_view().await;
        let keys: Option<Vec<_>> = view.ok().map(|view| view.range(KEY_PREFIX, None).collect());
        // New quiescence shows that all servers run.
        let is_over =
            tokio::time::timeout(REGISTRATION_TTL, async { drop(quiescent.changed().await) }).await.is_ok();
        let Some(keys) = keys.filter(|_| !is_over) else { continue };
        let mut is_certain = true;
        for key in keys {
            let ops = vec![Op::Delete { key: key.key.to_string() }];
            let outcome = store.propose(Txn { guards: vec![guard(key)], ops }).await;
            is_certain &= matches!(outcome, Ok(_) | Err(WriteError::Rejected(Rejection::Conflict { .. })));
        }
        if is_certain {
            drop(quiescent.changed().await);
        }
    }
}

async fn reconcile_loop(writer: &Writer, service_ip: IpAddr) {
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
            match events.next().await {
                Some(Ok(WatchItem::Event(_))) => reconcile(writer, service_ip, &mut checked).await,
                Some(Ok(WatchItem::Progress(_))) => {}
                _ => break,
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
    // Most events are renewals, and need no quorum read. A change that the local view lacks causes another event.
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
    let resource = serving.registry.get(group, "v1", plural).ok_or_else(Status::no_such_path)?;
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
