//! The proxy of Ingresses with few and with many of them: time until a changed endpoint is in use, and its CPU time.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::Args;
use super::cluster::{LocalNode, NodeCluster, command_line, processes};
use crate::api::objects::{self, NAMESPACE};
use crate::connection::client::{ApiClient, JSON};
use crate::measure::{Latencies, cpu_seconds, resident};

const PODS: [&str; 2] = ["first-backend", "second-backend"];
const PROXIES: &str = "/api/v1/namespaces/kube-system/pods?labelSelector=trireme.io/gateway";
const TIMEOUT: Duration = Duration::from_secs(900);
/// Pause between two changes. The work that follows a change counts, too.
const PAUSE: Duration = Duration::from_millis(200);

fn path(group: &str, plural: &str) -> String {
    format!("{group}/namespaces/{NAMESPACE}/{plural}")
}

fn slices() -> String {
    path("/apis/discovery.k8s.io/v1", "endpointslices")
}

fn ingresses() -> String {
    path("/apis/networking.k8s.io/v1", "ingresses")
}

fn body(value: &Value) -> Bytes {
    value.to_string().into()
}

/// Each Ingress has its own host and Service, and every second one its own certificate.
fn ingress(n: usize) -> Bytes {
    let host = format!("h{n}.test");
    let backend = json!({"service": {"name": format!("s{n}"), "port": {"number": 80}}});
    let tls = (n % 2 == 1).then(|| json!([{"hosts": [host], "secretName": format!("c{}", n / 2)}]));
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    body(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": format!("i{n}"), "annotations": {"nginx.ingress.kubernetes.io/ssl-redirect": "false"}},
        "spec": {"tls": tls, "rules": [{"host": host, "http": {"paths": paths}}]},
    }))
}

/// Headless and without a selector: only the proxy of Ingresses reads its endpoints.
fn service(n: usize) -> Bytes {
    let spec = json!({"clusterIP": "None", "ports": [{"port": 80}]});
    body(&json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{n}")}, "spec": spec}))
}

fn slice(n: usize, address: &str) -> Bytes {
    body(&json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": format!("s{n}"), "labels": {"kubernetes.io/service-name": format!("s{n}")}},
        "ports": [{"port": 8080}], "endpoints": [{"addresses": [address]}],
    }))
}

/// An ECDSA key with a chain of about the size of an RSA certificate with its issuer.
fn certificate(n: usize) -> Bytes {
    let make = || rcgen::generate_simple_self_signed([format!("h{}.test", 2 * n + 1)]).expect("a valid name");
    let leaf = make();
    let chain: String = [leaf.cert.pem()].into_iter().chain((0..6).map(|_| make().cert.pem())).collect();
    let data = json!({"tls.crt": chain, "tls.key": leaf.signing_key.serialize_pem()});
    body(
        &json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": format!("c{n}")}, "stringData": data}),
    )
}

struct Bench<'a> {
    api: ApiClient,
    node: &'a LocalNode,
    /// Of the two pods.
    addresses: Vec<String>,
}

pub async fn run(args: &Args, cluster: &NodeCluster) -> Result<()> {
    let node = cluster.local_node.as_ref().context("`ingresses` needs a cluster of `trireme local up`")?;
    objects::make_namespace(&cluster.target).await?;
    let mut bench = Bench { api: ApiClient::connect(&cluster.target, 0).await?, node, addresses: Vec::new() };
    for name in PODS {
        let spec = json!({"containers": [{"name": "main", "image": "trireme/hello"}]});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
        bench.api.expect(Method::POST, &objects::pods(), body(&pod), &[]).await?;
        let ready =
            bench.ready_pods(&format!("{}?fieldSelector=metadata.name={name}", objects::pods())).await?;
        bench.addresses.push(ready[0].to_string());
    }
    println!(
        "\n| Ingresses | changed endpoint in use, p50 | longest | CPU per change | new Ingress in use | proxy, resident |"
    );
    println!("|---|---|---|---|---|---|");
    let mut created = 0;
    for count in args.size([100, 10_000], [2, 20]) {
        objects::fill(&cluster.target, path("/api/v1", "secrets"), count / 2, certificate).await?;
        objects::fill(&cluster.target, path("/api/v1", "services"), count + 1, service).await?;
        for n in created..=count {
            bench.api.expect(Method::POST, &slices(), slice(n, &bench.addresses[0]), &[409]).await?;
        }
        objects::fill(&cluster.target, ingresses(), count, ingress).await?;
        bench.measure(count, args.size(40, 2)).await?;
        created = count;
    }
    Ok(())
}

impl Bench<'_> {
    async fn list(&mut self, path: &str) -> Result<Vec<Value>> {
        let list = self.api.expect_as(Method::GET, path, [JSON, JSON], Bytes::new(), &[]).await?;
        Ok(serde_json::from_value(serde_json::from_slice::<Value>(&list)?["items"].take())?)
    }

    /// Waits until there are pods, and all of them are ready and stay.
    async fn ready_pods(&mut self, path: &str) -> Result<Vec<IpAddr>> {
        let started = Instant::now();
        loop {
            let address = |pod: &Value| {
                let is_ready = pod["status"]["containerStatuses"][0]["ready"] == true
                    && pod["metadata"]["deletionTimestamp"].is_null();
                pod["status"]["podIP"].as_str()?.parse().ok().filter(|_| is_ready)
            };
            match self.list(path).await?.iter().map(address).collect::<Option<Vec<_>>>() {
                Some(addresses) if !addresses.is_empty() => return Ok(addresses),
                _ => ensure!(started.elapsed() < TIMEOUT, "the pods of {path} do not become ready"),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until the controller has written the status of all Ingresses.
    async fn settle(&mut self) -> Result<()> {
        let started = Instant::now();
        while self
            .list(&ingresses())
            .await?
            .iter()
            .any(|ingress| ingress["status"]["loadBalancer"]["ingress"].is_null())
        {
            ensure!(started.elapsed() < TIMEOUT, "the Ingresses get no address");
            tokio::time::sleep(PAUSE.max(started.elapsed() / 10)).await;
        }
        Ok(())
    }

    async fn measure(&mut self, count: usize, changes: usize) -> Result<()> {
        self.settle().await?;
        let proxies = self.ready_pods(PROXIES).await?;
        self.until_served(&proxies, count - 1, PODS[0]).await?;
        let started = Instant::now();
        self.api.expect(Method::POST, &ingresses(), ingress(count), &[]).await?;
        self.until_served(&proxies, count, PODS[0]).await?;
        let new_ingress = started.elapsed();
        self.settle().await?;
        // The plans that follow a new Ingress.
        tokio::time::sleep(3 * new_ingress).await;
        let (all, proxy) = self.processes()?;
        let before = cpu_seconds(&all)?;
        let mut latencies = Latencies::default();
        for change in 0..changes {
            let n = change / 2 * count / changes;
            let pod = (change + 1) % 2;
            let started = Instant::now();
            self.api
                .expect(Method::PUT, &format!("{}/s{n}", slices()), slice(n, &self.addresses[pod]), &[])
                .await?;
            self.until_served(&proxies, n, PODS[pod]).await?;
            latencies.add(started.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
        println!(
            "| {count} | {:.0} ms | {:.0} ms | {:.0} ms | {:.2} s | {:.0} MB |",
            latencies.percentile_ms(0.5),
            latencies.percentile_ms(1.0),
            (cpu_seconds(&all)? - before) * 1000.0 / changes as f64,
            new_ingress.as_secs_f64(),
            resident(proxy)? as f64 / 1e6,
        );
        Ok(())
    }

    /// Returns the servers, the agent and the proxies, and one of the proxies.
    fn processes(&self) -> Result<(Vec<u32>, u32)> {
        let directory = self.node.dir.parent().unwrap_or(&self.node.dir).display().to_string();
        let is_proxy = |pid: &u32| {
            let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            command_line(*pid).contains("--routes=") && cgroups.contains(&self.node.cgroup)
        };
        let is_daemon = |pid: &u32| command_line(*pid).contains(&directory) && *pid != std::process::id();
        let all: Vec<_> = processes()?.into_iter().filter(|pid| is_proxy(pid) || is_daemon(pid)).collect();
        let proxy = all.iter().copied().find(is_proxy).context("no proxy runs")?;
        Ok((all, proxy))
    }

    /// Sends requests from the node until all proxies lead the host of an Ingress to this pod.
    async fn until_served(&self, proxies: &[IpAddr], n: usize, pod: &'static str) -> Result<()> {
        let proxies = proxies.to_vec();
        let namespace = std::fs::File::open(format!("/proc/{}/ns/net", self.node.agent))?;
        // A thread of its own stays in the node's network.
        let poll = std::thread::spawn(move || {
            rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?;
            let started = Instant::now();
            for proxy in proxies {
                loop {
                    let mut stream = TcpStream::connect((proxy, 80))?;
                    let mut response = String::new();
                    write!(stream, "GET / HTTP/1.1\r\nHost: h{n}.test\r\nConnection: close\r\n\r\n")?;
                    stream.read_to_string(&mut response)?;
                    if response.contains(pod) {
                        break;
                    }
                    ensure!(started.elapsed() < TIMEOUT, "h{n}.test does not reach {pod}: {response}");
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
            Ok(())
        });
        tokio::task::spawn_blocking(|| poll.join()).await?.ok().context("the client has panicked")?
    }
}
