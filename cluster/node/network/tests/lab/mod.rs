//! Test network of namespaces: a switch, nodes connected to it, pods on the nodes, and an API with
//! objects defined by the test. The namespaces have no names and end with the test.

pub mod objects;

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use network::{CniConfig, HostPort, NetworkConfig, NetworkError, PodAttributes, PodNetwork, PodRef, Stack};
use objects::Api;
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{LinkBridge, LinkMessageBuilder, LinkUnspec, LinkVeth};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
pub use test_support::wait::{TIMEOUT, until as eventually};
use tokio_util::sync::CancellationToken;

/// Long enough for one TCP retransmission, since the switch's links take a moment to come up.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// A network namespace.
pub struct Namespace(File);

impl Namespace {
    pub fn new() -> Self {
        let thread = std::thread::spawn(|| {
            // SAFETY: only this thread, which ends here, uses the new namespace.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
            File::open("/proc/thread-self/ns/net")
        });
        Self(thread.join().unwrap().expect("this test creates network namespaces: run it as root"))
    }

    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Runs `work` in the namespace. Sockets created there stay in it.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }

    fn links<T: Send, F: Future<Output = T>>(&self, work: impl FnOnce(rtnetlink::Handle) -> F + Send) -> T {
        self.run(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let (connection, handle, _) = rtnetlink::new_connection().unwrap();
                tokio::spawn(connection);
                work(handle).await
            })
        })
    }

    /// Adds a route to a host through the gateway `via`.
    pub fn route(&self, to: Ipv4Addr, via: Ipv4Addr) {
        let route =
            rtnetlink::RouteMessageBuilder::<Ipv4Addr>::new_static().destination_prefix(to, 32).gateway(via);
        self.links(|links| async move { links.route().add(route.build()).execute().await.unwrap() });
    }

    /// Runs a command of `nft`. Returns its output.
    pub fn nft(&self, command: &str) -> String {
        let program = test_support::debian::program("nft", "nftables");
        let output = self.run(|| std::process::Command::new(program).arg(command).output().unwrap());
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a shell command, which may use `ip`, `bridge` and `nft`.
    pub fn sh(&self, command: &str) {
        test_support::debian::program("ip", "iproute2");
        test_support::debian::program("nft", "nftables");
        let output = self.run(|| std::process::Command::new("sh").args(["-c", command]).output().unwrap());
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Adds an address to `eth0`.
    pub fn add_address(&self, address: Ipv4Addr) {
        self.links(|links| async move {
            let index = link_index(&links, "eth0").await;
            links.address().add_ip(index, address.into(), 32).execute().await.unwrap();
        });
    }

    pub fn add_ipv6_address(&self, address: IpAddr, prefix_len: u8) {
        self.links(|links| async move {
            let mut add = links.address().add_ip(link_index(&links, "eth0").await, address, prefix_len);
            add.message_mut().header.flags = rtnetlink::packet_route::address::AddressHeaderFlags::NoDad;
            add.execute().await.unwrap();
        });
    }

    /// Queries the cluster DNS over UDP for the addresses of `name`.
    pub fn resolve(&self, name: &str, timeout: Duration) -> io::Result<Message> {
        self.query("10.96.0.10:53", name, RecordType::A, timeout)
    }

    pub fn query(
        &self,
        server: &str,
        name: &str,
        kind: RecordType,
        timeout: Duration,
    ) -> io::Result<Message> {
        let socket = self.udp_client(server);
        socket.set_read_timeout(Some(timeout))?;
        let mut question = Message::query();
        question.metadata.recursion_desired = true;
        question.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        socket.send(&question.to_vec().unwrap())?;
        let mut answer = [0; 1500];
        let len = socket.recv(&mut answer)?;
        Ok(Message::from_vec(&answer[..len]).unwrap())
    }

    /// Sends a GET request. Returns the response.
    pub fn get(&self, to: &str, path: &str) -> io::Result<String> {
        let to: SocketAddr = to.parse().unwrap();
        self.run(|| {
            let mut stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
            stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            write!(stream, "GET {path} HTTP/1.1\r\nHost: test\r\n\r\n")?;
            let mut text = String::new();
            stream.read_to_string(&mut text)?;
            Ok(text)
        })
    }

    /// Connects to a server at `to`. Returns its name and the client address it sees, such as `name 10.244.1.2`.
    pub fn tcp(&self, to: &str) -> io::Result<String> {
        let to: SocketAddr = to.parse().unwrap();
        self.run(|| {
            let mut stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
            stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            let mut text = String::new();
            stream.read_to_string(&mut text)?;
            Ok(text)
        })
    }

    /// Returns a connected UDP socket, which keeps its source port.
    pub fn udp_client(&self, to: &str) -> UdpSocket {
        let socket =
            self.run(|| UdpSocket::bind(if to.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" }).unwrap());
        socket.set_read_timeout(Some(CONNECT_TIMEOUT)).unwrap();
        self.run(|| socket.connect(to).unwrap());
        socket
    }

    /// Responds to every connection and datagram on `port` with `name` and the client's address.
    pub fn serve(&self, name: &str, port: u16) {
        self.serve_on(name, (Ipv4Addr::UNSPECIFIED, port).into());
    }

    /// `any`: an unspecified address; that of IPv6 serves both families.
    pub fn serve_on(&self, name: &str, any: SocketAddr) {
        let (tcp, udp) = self.run(|| (TcpListener::bind(any).unwrap(), UdpSocket::bind(any).unwrap()));
        let tcp_name = name.to_owned();
        std::thread::spawn(move || {
            while let Ok((mut stream, peer)) = tcp.accept() {
                // Fails if the client has disconnected.
                let _ = stream.write_all(format!("{tcp_name} {}", peer.ip().to_canonical()).as_bytes());
            }
        });
        let udp_name = name.to_owned();
        std::thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok((_, peer)) = udp.recv_from(&mut buffer) {
                let _ = udp.send_to(format!("{udp_name} {}", peer.ip().to_canonical()).as_bytes(), peer);
            }
        });
    }
}

/// Sends one datagram over `socket` and returns the response.
pub fn request(socket: &UdpSocket) -> io::Result<String> {
    socket.send(b"?")?;
    let mut buffer = [0; 64];
    let len = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..len]).into_owned())
}

/// A node with its network running.
pub struct Node {
    pub name: String,
    pub ip: Ipv4Addr,
    stacks: Vec<Stack>,
    pub namespace: Namespace,
    pub state: tempfile::TempDir,
    /// Changes the configuration at each start.
    pub configure: fn(&mut NetworkConfig),
    pub upstream_dns: tokio::sync::watch::Sender<Vec<SocketAddr>>,
    running: Option<Running>,
}

struct Running {
    runtime: tokio::runtime::Runtime,
    network: Arc<dyn PodNetwork>,
    caches: network::Caches,
    registry: prometheus::Registry,
    shutdown: CancellationToken,
}

/// A pod's namespace.
pub struct Pod {
    pub reference: PodRef,
    pub namespace: Namespace,
    /// Unspecified without IPv4.
    pub ip: Ipv4Addr,
    pub ips: Vec<IpAddr>,
}

/// The whole lab. Fields are dropped in order.
pub struct Lab {
    pub nodes: Vec<Node>,
    /// External host, 192.0.2.100.
    pub client: Namespace,
    pub api: Api,
    switch: Namespace,
}

impl Lab {
    /// Creates a lab with this many nodes, with addresses from 192.0.2.1 on. Pods of the first node are in
    /// 10.244.1.0/24.
    pub fn new(nodes: u8) -> Self {
        Self::with_families(nodes, &[4])
    }

    /// `families`: 4 and 6 in the order of the cluster. With 6, nodes have fd00::1 and so on, the external host has fd00::64,
    /// and pods of the first node are in fd00:244:0:1::/64.
    pub fn with_families(nodes: u8, families: &[u8]) -> Self {
        let switch = Namespace::new();
        switch.links(|links| async move {
            links.link().add(LinkBridge::new("switch").up().build()).execute().await.unwrap();
        });
        let client = Namespace::new();
        connect_to_switch(&switch, &client, Ipv4Addr::new(192, 0, 2, 100), families.contains(&6));
        let api = Api::default();
        let mut all = Vec::new();
        for number in 1..=nodes {
            let ip = Ipv4Addr::new(192, 0, 2, number);
            let namespace = Namespace::new();
            connect_to_switch(&switch, &namespace, ip, families.contains(&6));
            let (stacks, pod_cidrs): (Vec<_>, Vec<_>) =
                families.iter().map(|family| stack(*family, number)).unzip();
            let addresses: Vec<_> = stacks
                .iter()
                .map(|s| serde_json::json!({"type": "InternalIP", "address": s.node_ip}))
                .collect();
            let name = format!("n{number}");
            api.put(
                "nodes",
                serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
                    "spec": {"podCIDRs": pod_cidrs},
                    "status": {"addresses": addresses}}),
            );
            let mut node = Node {
                name,
                ip,
                stacks,
                namespace,
                state: tempfile::tempdir().unwrap(),
                configure: |_| (),
                upstream_dns: Default::default(),
                running: None,
            };
            node.start(&api);
            all.push(node);
        }
        let lab = Self { nodes: all, client, api, switch };
        for node in &lab.nodes {
            let network = node.network();
            eventually("the node is ready", || network.ready());
        }
        lab
    }

    /// Removes the port of a node from the switch. Its link keeps its carrier.
    pub fn unplug(&self, node: usize) {
        self.switch.links(|links| async move {
            let port = link_index(&links, &format!("port{}", node + 1)).await;
            links
                .link()
                .set(LinkUnspec::new_with_ifindex(port).nocontroller().build())
                .execute()
                .await
                .unwrap();
        });
    }
}

/// Returns the addresses of a node in a family, and its pod CIDR.
fn stack(family: u8, node: u8) -> (Stack, String) {
    let (ip, services, cluster, pods) = match family {
        4 => (format!("192.0.2.{node}"), "10.96.0.0/16", "10.244.0.0/16", format!("10.244.{node}.0/24")),
        _ => {
            (format!("fd00::{node:x}"), "fd00:96::/112", "fd00:244::/56", format!("fd00:244:0:{node:x}::/64"))
        }
    };
    (
        Stack {
            node_ip: ip.parse().unwrap(),
            service_cidr: services.parse().unwrap(),
            cluster_cidr: cluster.parse().unwrap(),
        },
        pods,
    )
}

/// Connects a namespace to the switch as `eth0`.
fn connect_to_switch(switch: &Namespace, host: &Namespace, ip: Ipv4Addr, has_ipv6: bool) {
    let target = host.0.as_raw_fd();
    let port = format!("port{}", ip.octets()[3]);
    switch.links(|links| async move {
        let peer = LinkMessageBuilder::<LinkUnspec>::new().name("eth0").setns_by_fd(target).build();
        let pair = LinkVeth::new(&port, "eth0")
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer)]))
            .up()
            .build();
        links.link().add(pair).execute().await.unwrap();
        let bridge = link_index(&links, "switch").await;
        let port = link_index(&links, &port).await;
        let member = LinkUnspec::new_with_ifindex(port).controller(bridge).up().build();
        links.link().set(member).execute().await.unwrap();
    });
    host.links(|links| async move {
        for name in ["lo", "eth0"] {
            let index = link_index(&links, name).await;
            links.link().set(LinkUnspec::new_with_ifindex(index).up().build()).execute().await.unwrap();
        }
        let index = link_index(&links, "eth0").await;
        links.address().add_ip(index, ip.into(), 24).execute().await.unwrap();
    });
    if has_ipv6 {
        host.add_ipv6_address(stack(6, ip.octets()[3]).0.node_ip, 64);
    }
}

async fn link_index(links: &rtnetlink::Handle, name: &str) -> u32 {
    use futures::TryStreamExt;
    let mut found = links.link().dump().match_name(name).execute();
    found.try_next().await.unwrap().unwrap().header.index
}

impl Node {
    fn start(&mut self, api: &Api) {
        self.try_start(api).unwrap();
    }

    /// Starts the node's network without waiting for its readiness.
    pub fn try_start(&mut self, api: &Api) -> Result<(), NetworkError> {
        let dir = |name: &str| self.state.path().join(name);
        let mut config = NetworkConfig {
            node_name: self.name.clone(),
            stacks: self.stacks.clone(),
            interface: None,
            state_dir: self.state.path().to_owned(),
            cluster_domain: "cluster.local".into(),
            dns_ip: if self.stacks[0].node_ip.is_ipv4() { "10.96.0.10" } else { "fd00:96::a" }
                .parse()
                .unwrap(),
            dns_command: network::DnsCommand {
                program: "/proc/self/exe".into(),
                arguments: ["--exact", "dns_process::main", "--ignored", "--nocapture"]
                    .map(String::from)
                    .into(),
            },
            external_dns: None,
            has_service_proxy: true,
            has_firewall_rules: true,
            uses_cni: false,
            has_dns_pod: false,
            cni: CniConfig {
                conf_dir: dir("net.d"),
                bin_dirs: vec![dir("bin"), dir("reference-plugins")],
                netns_dir: dir("netns"),
            },
            encryption: network::Encryption::Off,
            allows_unencrypted_external: false,
            bgp: None,
            upstream_dns: self.upstream_dns.subscribe(),
            healthz_address: Some("0.0.0.0:10256".parse().unwrap()),
            registry: prometheus::Registry::new(),
        };
        (self.configure)(&mut config);
        let shutdown = CancellationToken::new();
        let registry = config.registry.clone();
        let client = api.clone();
        let token = shutdown.clone();
        // The runtime's threads inherit the namespace of the thread that creates the runtime.
        let (runtime, (network, caches)) = self.namespace.run(|| {
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            let task = runtime.spawn(async move {
                let caches = network::Caches::start(&client.client(), &config.state_dir.join("cluster"));
                (network::start(config, caches.clone(), token).await, caches)
            });
            let started = runtime.block_on(task).unwrap();
            (runtime, started)
        });
        self.running = Some(Running { runtime, network: network?, caches, registry, shutdown });
        Ok(())
    }

    /// Restarts the node's network, as a restart of the agent would.
    pub fn restart(&mut self, api: &Api) {
        self.stop();
        self.start(api);
        let network = self.network();
        eventually("the node is ready again", || network.ready());
    }

    pub fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            running.shutdown.cancel();
            drop(running.network);
            running.runtime.shutdown_timeout(TIMEOUT);
        }
    }

    /// Waits until a process answers the cluster DNS, and returns it.
    pub fn dns_process(&self) -> Pid {
        let socket = eventually("the DNS process runs", || self.connect_to_dns());
        rustix::net::sockopt::socket_peercred(&socket).unwrap().pid
    }

    fn connect_to_dns(&self) -> Option<UnixStream> {
        UnixStream::connect(self.state.path().join("dns.sock")).ok()
    }

    /// Ends the DNS process of a stopped node, as a reboot would.
    pub fn kill_dns(&self) {
        kill_process(self.dns_process(), Signal::KILL).unwrap();
        eventually("the DNS process has ended", || {
            self.namespace.run(|| UdpSocket::bind("0.0.0.0:10053").ok())
        });
    }

    pub fn network(&self) -> Arc<dyn PodNetwork> {
        self.running.as_ref().unwrap().network.clone()
    }

    pub fn caches(&self) -> &network::Caches {
        &self.running.as_ref().unwrap().caches
    }

    /// Returns the number of load balancer addresses that the node announces.
    pub fn announced_addresses(&self) -> u32 {
        self.metric("trireme_load_balancer_announced_addresses")
    }

    /// Returns the value of a metric; `name` includes its labels.
    pub fn metric(&self, name: &str) -> u32 {
        let families = self.running.as_ref().unwrap().registry.gather();
        let text = prometheus::TextEncoder::new().encode_to_string(&families).unwrap();
        let mut values = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        values.next().unwrap().parse().unwrap()
    }

    /// Runs `work` on the node's async runtime.
    pub fn block_on<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let runtime = &self.running.as_ref().unwrap().runtime;
        let task = runtime.spawn(work);
        futures::executor::block_on(task).unwrap()
    }

    /// Creates a pod and connects it to the network.
    pub fn pod(&self, name: &str, ports: &[HostPort]) -> Pod {
        let uid = format!("uid-{name}");
        let attributes = PodAttributes::default();
        self.connect(PodRef { uid, namespace: "default".into(), name: name.into(), attributes }, ports)
    }

    /// Returns the copy on disk of a cache; empty if there is none.
    pub fn cache_file(&self, name: &str) -> String {
        std::fs::read_to_string(self.state.path().join("cluster").join(name)).unwrap_or_default()
    }

    pub fn set_cache_file(&self, name: &str, text: &str) {
        std::fs::write(self.state.path().join("cluster").join(name), text).unwrap();
    }

    pub fn connect(&self, reference: PodRef, ports: &[HostPort]) -> Pod {
        let mut pod =
            Pod { reference, namespace: Namespace::new(), ip: Ipv4Addr::UNSPECIFIED, ips: Vec::new() };
        pod.ips = self.attach_all(&pod, ports);
        pod.ip = pod.ips.iter().find_map(|ip| ip.to_string().parse().ok()).unwrap_or(pod.ip);
        pod
    }

    pub fn attach(&self, pod: &Pod, ports: &[HostPort]) -> Ipv4Addr {
        match self.attach_all(pod, ports)[..] {
            [IpAddr::V4(ip)] => ip,
            ref other => panic!("{other:?}"),
        }
    }

    pub fn attach_all(&self, pod: &Pod, ports: &[HostPort]) -> Vec<IpAddr> {
        let network = self.network();
        let reference = pod.reference.clone();
        let path = pod.namespace.path();
        let ports = ports.to_vec();
        self.block_on(async move { network.attach(&reference, &path, &ports).await }).unwrap().ips
    }

    pub fn detach(&self, pod: &Pod) {
        let network = self.network();
        let uid = pod.reference.uid.clone();
        self.block_on(async move { network.detach(&uid).await }).unwrap();
    }

    pub fn retain(&self, uids: &[&str]) {
        let network = self.network();
        let uids = uids.iter().map(|u| (*u).to_owned()).collect::<HashSet<_>>();
        self.block_on(async move { network.retain(&uids).await }).unwrap();
    }

    /// Removes everything that the network has created, as an operator would.
    pub fn cleanup(&mut self) {
        self.stop();
        let state = self.state.path().to_owned();
        self.namespace.run(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(network::cleanup(&state)).unwrap();
        });
    }

    /// Returns the names of the node's links.
    pub fn link_names(&self) -> Vec<String> {
        self.namespace.links(|links| async move {
            use futures::TryStreamExt;
            use rtnetlink::packet_route::link::LinkAttribute;
            let all: Vec<_> = links.link().dump().execute().try_collect().await.unwrap();
            let names = all.iter().flat_map(|l| &l.attributes).filter_map(|a| match a {
                LinkAttribute::IfName(name) => Some(name.clone()),
                _ => None,
            });
            names.collect()
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
        // A failed test leaves the pins of its pods.
        for pin in std::fs::read_dir(self.state.path().join("netns")).into_iter().flatten().flatten() {
            let _ = rustix::mount::unmount(pin.path(), rustix::mount::UnmountFlags::DETACH);
        }
    }
}
