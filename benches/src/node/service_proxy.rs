//! The service proxy with 30,000 Services and 250,000 endpoints, beside kube-proxy in the network namespace of the server.
//!
//! A change moves the only endpoint of a Service to another port. It is complete when a connection arrives there.

use std::io::Read;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};

use super::Args;
use super::cluster::{NodeCluster, in_network_of};
use crate::connection::client::ApiClient;
use crate::measure::{Latencies, resident};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
/// Cluster IP of the Service that changes, and the address and ports of its endpoint.
const PROBE: [u8; 4] = [10, 96, 0, 99];
const NODE_IP: &str = "10.200.0.101";
const PORTS: [u16; 2] = [9000, 9001];
/// Number of clients that create the Services.
const CLIENTS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(1800);

/// A running proxy.
struct Proxy {
    name: &'static str,
    pid: u32,
    child: Option<Child>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have exited by itself.
            drop((child.kill(), child.wait()));
        }
    }
}

/// Measures on a new cluster, and prints a row for each proxy.
pub async fn run(args: &Args, program: &Path) -> Result<()> {
    let cluster = NodeCluster::open(&Args { servers: 1, kubeconfig: None, ..args.clone() }, program)?;
    let node = cluster.local_node.as_ref().context("the cluster has no local node")?;
    let mut proxies = vec![Proxy { name: "trireme agent", pid: node.agent, child: None }];
    if let Some(kube_proxy) = &args.kube_proxy {
        proxies.push(start_kube_proxy(kube_proxy, node.dir.parent().context("no data directory")?)?);
    }
    for port in PORTS {
        let listener = in_network_of(node.agent, || Ok(TcpListener::bind((NODE_IP, port))?))?;
        // A client that has given up gets no response.
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|mut c| drop(c.write_all(&port.to_be_bytes())))
        });
    }
    let mut client = ApiClient::connect(&cluster.target, 0).await?;
    let probe = json!({"metadata": {"name": "probe"}, "spec": {"clusterIP": std::net::Ipv4Addr::from(PROBE), "ports": [{"port": 80}]}});
    send(&mut client, Method::POST, SERVICES, &probe).await?;
    send(&mut client, Method::POST, SLICES, &slice("probe", &[NODE_IP.to_owned()], PORTS[0])).await?;
    let window = Duration::from_millis(args.size(3000, 100));
    let rate = |proxy: &Proxy| in_network_of(proxy.pid, || connection_rate(window));
    change(&mut client, &proxies, PORTS[1]).await?;
    let rates_before = proxies.iter().map(rate).collect::<Result<Vec<_>>>()?;

    let (services, endpoints, changes) =
        args.size((args.services, args.services * 25 / 3, 100), (30, 250, 4));
    let creators = (0..CLIENTS).map(|first| create_services(&cluster, first, services, endpoints));
    futures::future::try_join_all(creators).await?;
    change(&mut client, &proxies, PORTS[0]).await?;
    let before = proxies
        .iter()
        .map(|proxy| Ok((cpu_seconds(proxy.pid)?, resident(proxy.pid)?)))
        .collect::<Result<Vec<_>>>()?;
    let mut latencies = vec![Latencies::default(); proxies.len()];
    for number in 1..=changes {
        let times = change(&mut client, &proxies, PORTS[number % 2]).await?;
        latencies.iter_mut().zip(times).for_each(|(all, time)| all.add(time));
    }
    let after = proxies
        .iter()
        .map(|proxy| Ok((cpu_seconds(proxy.pid)?, resident(proxy.pid)?)))
        .collect::<Result<Vec<_>>>()?;

    println!("\n{services} Services, {endpoints} endpoints, {changes} changes\n");
    println!(
        "| service proxy | change, p50 | p99 | CPU per change | memory before, after | connections/s with one Service, with all |"
    );
    println!("|---|---|---|---|---|---|");
    for (i, proxy) in proxies.iter().enumerate() {
        let [p50, p99] = [0.5, 0.99].map(|part| latencies[i].percentile_ms(part));
        let cpu_ms = (after[i].0 - before[i].0) * 1000.0 / changes as f64;
        let name = proxy.name;
        let memory = [before[i].1 >> 20, after[i].1 >> 20];
        let rates = [rates_before[i], rate(proxy)?];
        println!(
            "| {name} | {p50:.1} ms | {p99:.1} ms | {cpu_ms:.1} ms | {}, {} MiB | {:.0}, {:.0} |",
            memory[0], memory[1], rates[0], rates[1]
        );
    }
    Ok(())
}

/// Starts kube-proxy without a delay between its syncs, and without changes of the machine's connection tracking.
fn start_kube_proxy(program: &Path, dir: &Path) -> Result<Proxy> {
    let record: Value = serde_json::from_slice(&std::fs::read(dir.join("run/server-1.json"))?)?;
    let server = record["pid"].as_u64().context("process record without a pid")?.try_into()?;
    let child = in_network_of(server, || {
        let route = Command::new("ip").args(["route", "add", "10.96.0.0/16", "dev", "eth0"]).status();
        ensure!(route.context("run ip")?.success(), "cannot add the route to Services");
        let mut command = Command::new(program);
        command.args(["--proxy-mode=nftables", "--hostname-override=node-1", "--cluster-cidr=10.244.0.0/16"]);
        command.args(["--iptables-min-sync-period=0s", "--conntrack-max-per-core=0", "--oom-score-adj=0"]);
        command.arg("--kubeconfig").arg(dir.join("server-1/admin.kubeconfig"));
        command.stdin(Stdio::null()).spawn().with_context(|| program.display().to_string())
    })?;
    Ok(Proxy { name: "kube-proxy", pid: child.id(), child: Some(child) })
}

/// Creates every [`CLIENTS`]th Service, beginning with the number `first`.
async fn create_services(
    cluster: &NodeCluster,
    first: usize,
    services: usize,
    endpoints: usize,
) -> Result<()> {
    let mut client = ApiClient::connect(&cluster.target, first).await?;
    for number in (first..services).step_by(CLIENTS) {
        let name = format!("s{number}");
        let address = |n: usize| format!("10.{}.{}.{}", 64 + (n >> 16), n >> 8 & 255, n & 255);
        let addresses: Vec<String> = (number..endpoints).step_by(services).map(address).collect();
        send(
            &mut client,
            Method::POST,
            SERVICES,
            &json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}}),
        )
        .await?;
        send(&mut client, Method::POST, SLICES, &slice(&name, &addresses, 8080)).await?;
    }
    Ok(())
}

fn slice(service: &str, addresses: &[String], port: u16) -> Value {
    let endpoints: Vec<Value> = addresses.iter().map(|address| json!({"addresses": [address]})).collect();
    json!({"metadata": {"name": service, "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "ports": [{"port": port}], "endpoints": endpoints})
}

async fn send(client: &mut ApiClient, method: Method, path: &str, object: &Value) -> Result<()> {
    client.expect(method, path, object.to_string().into(), &[]).await.map(drop)
}

/// Moves the endpoint to `port`. Returns for each proxy the time from the request until a connection arrives there.
async fn change(client: &mut ApiClient, proxies: &[Proxy], port: u16) -> Result<Vec<Duration>> {
    let begun = Instant::now();
    let wait = move || {
        while connect().ok() != Some(port) {
            ensure!(begun.elapsed() < TIMEOUT, "the change did not reach the kernel");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(begun.elapsed())
    };
    let waiting: Vec<_> = proxies
        .iter()
        .map(|proxy| proxy.pid)
        .map(|pid| tokio::task::spawn_blocking(move || in_network_of(pid, wait)))
        .collect();
    send(client, Method::PATCH, &format!("{SLICES}/probe"), &json!({"ports": [{"port": port}]})).await?;
    futures::future::try_join_all(waiting).await?.into_iter().collect()
}

/// Connects to the Service. Returns the port of its endpoint.
fn connect() -> std::io::Result<u16> {
    let timeout = Duration::from_secs(1);
    let mut port = [0; 2];
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((PROBE, 80)), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    // Closes with a reset. Sockets in TIME_WAIT would use up the source ports, and the search for one would be measured.
    rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    stream.read_exact(&mut port)?;
    Ok(u16::from_be_bytes(port))
}

/// Returns the number of connections per second of one client.
fn connection_rate(window: Duration) -> Result<f64> {
    let begun = Instant::now();
    let mut count = 0;
    while begun.elapsed() < window {
        count += u32::from(connect().is_ok());
    }
    Ok(f64::from(count) / begun.elapsed().as_secs_f64())
}

/// Returns the CPU time of a process with that of its ended children: kube-proxy runs `nft`.
fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(") ").context("invalid stat of a process")?.1.split(' ');
    let ticks: u64 = fields.skip(11).take(4).map(str::parse::<u64>).sum::<Result<_, _>>()?;
    Ok(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}
