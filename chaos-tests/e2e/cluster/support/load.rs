//! The application of `docs/workloads/rollouts.md`, whose server exits at once at SIGTERM, and requests to it that are counted.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use test_support::wait;

use crate::cluster::support::examples;
use crate::cluster::support::local::Cluster;

pub(crate) const NODES: [&str; 2] = ["node-1", "node-2"];
/// Time between two requests of one client.
const PAUSE: Duration = Duration::from_millis(3);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Gateways repeat a failed GET, which would hide the failure. The server answers a POST with [`ANSWER`].
const REQUEST: &str =
    "POST / HTTP/1.1\r\nHost: web.example.com\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
const ANSWER: &str = "only GET";

/// The Deployment (one replica, label `app=web`), Service and Ingress `web` in a namespace of their own.
pub(crate) struct Application<'c> {
    cluster: &'c Cluster,
    namespace: &'static str,
    /// Port 80 of the Service.
    pub service: SocketAddr,
    /// Port 80 of the Ingress.
    pub ingress: SocketAddr,
}

impl<'c> Application<'c> {
    /// Creates the namespace and the objects. Returns when both gateway pods are available, and a node announces their address.
    pub fn deploy(cluster: &'c Cluster, namespace: &'static str) -> Self {
        cluster.k(&format!("create namespace {namespace}"));
        cluster.k_with_input(
            &format!("-n {namespace} apply -f -"),
            &examples::block("workloads/rollouts", "yaml", 0),
        );
        cluster.k(&format!("-n {namespace} rollout status deploy/web --timeout=120s"));
        let address = |object: &str, path: &str| {
            let line = format!("-n {namespace} get {object} web -o jsonpath={{{path}}}");
            let ip = cluster.k_until(&line, |shown| shown.starts_with("10."));
            SocketAddr::new(ip.trim().parse().expect("an address"), 80)
        };
        let service = address("service", ".spec.clusterIP");
        let ingress = address("ingress", ".status.loadBalancer.ingress[0].ip");
        cluster.k_until(
            "-n kube-system get deploy trireme-ingress -o jsonpath={.status.availableReplicas}",
            |n| n == "2",
        );
        // Before that, a client may still reach the node that announced the address for an earlier Service. The election would reset its connection.
        wait::until("one node announces the address of the Ingress", || {
            wait::check(total(cluster, &NODES, "trireme_load_balancer_announced_addresses"), |owners| {
                *owners == 1.0
            })
        });
        Self { cluster, namespace, service, ingress }
    }

    /// Starts clients of the Service on both nodes, and one of the Ingress outside of the nodes.
    pub fn load(&self) -> Load {
        let clients = [("node-1", self.service), ("node-2", self.service), ("server-1", self.ingress)];
        Load::start(self.cluster, &clients)
    }

    /// Removes the namespace and the gateway pods.
    pub fn remove(self) {
        self.cluster.k(&format!("delete namespace {} --timeout=120s", self.namespace));
        let proxies = "get deployments,secrets,pods -A -l trireme.io/gateway -o name";
        self.cluster.k_until(proxies, |shown| shown.trim().is_empty());
        self.cluster.k("-n kube-system delete service trireme-ingress");
    }
}

/// Returns the sum of a series in the metrics of these nodes.
pub(crate) fn total(cluster: &Cluster, nodes: &[&str], series: &str) -> f64 {
    let read = |node| cluster.k_until(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics"), |_| true);
    let metrics: String = nodes.iter().map(read).collect();
    let values = metrics.lines().filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    values.map(|value| value.parse::<f64>().expect("a number")).sum()
}

/// Clients that send one request after the other, each on a new connection. They stop when this is dropped.
pub(crate) struct Load {
    counts: Arc<Counts>,
    clients: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Counts {
    is_stopped: AtomicBool,
    started_clients: AtomicUsize,
    requests: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl Load {
    /// Starts a client for each host and target. Returns when each has had a first answer, and counts from there.
    pub fn start(cluster: &Cluster, clients: &[(&'static str, SocketAddr)]) -> Self {
        let counts = Arc::new(Counts::default());
        let start = |&(host, target): &(&'static str, SocketAddr)| {
            let network = File::open(cluster.netns(host)).expect("a network");
            let counts = counts.clone();
            std::thread::spawn(move || {
                move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))
                    .expect("the thread enters the host's network");
                send_requests(host, target, &counts);
            })
        };
        let load = Self { clients: clients.iter().map(start).collect(), counts };
        wait::until("each client has an answer", || {
            wait::check(load.counts.started_clients.load(Relaxed), |started| *started == clients.len())
        });
        load
    }

    /// Returns a description of each request that has failed so far.
    pub fn failures(&self) -> Vec<String> {
        self.counts.failures.lock().expect("no panic under the lock").clone()
    }

    /// Stops the clients. Returns the number of requests, and the failed ones.
    pub fn stop(mut self) -> (usize, Vec<String>) {
        self.counts.is_stopped.store(true, Relaxed);
        self.clients.drain(..).for_each(|client| client.join().expect("the client does not panic"));
        (self.counts.requests.load(Relaxed), self.failures())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.counts.is_stopped.store(true, Relaxed);
    }
}

fn send_requests(host: &str, target: SocketAddr, counts: &Counts) {
    wait::until(&format!("{target} answers {host}"), || request(target));
    counts.started_clients.fetch_add(1, Relaxed);
    while !counts.is_stopped.load(Relaxed) {
        counts.requests.fetch_add(1, Relaxed);
        if let Err(error) = request(target) {
            let failure = format!("{} from {host} to {target}: {error}", jiff::Timestamp::now());
            counts.failures.lock().expect("no panic under the lock").push(failure);
        }
        std::thread::park_timeout(PAUSE);
    }
}

fn request(target: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&target, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(REQUEST.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.contains(ANSWER) {
        true => Ok(()),
        false => Err(io::Error::other(format!("{:?}", response.lines().next().unwrap_or_default()))),
    }
}
