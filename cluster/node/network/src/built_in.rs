//! The built-in pod network: veth pairs, the overlay and NetworkPolicies.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;
use parking_lot::Mutex;
use rules::trials::{Trial, skip_network};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::addresses::family::Stack;
use crate::addresses::ports::Protocol;
use crate::caches::Caches;
use crate::kernel::drift::Monitor;
use crate::kernel::{Kernel, netns};
use crate::metrics::{PolicyMetrics, register_nodes_without_key};
use crate::overlay::{KEY_FILE, LocalNode, Overlay, OverlayConfig, OverlayController, PrivateKey};
use crate::pod_network::files::remove_path;
use crate::pods::{self, AttachedPods, Lease, Leases, NamespaceRef, PodLinkConfig};
use crate::policy::{self, PolicyConfig, PolicyGate};
use crate::probe::{self, Endpoint, Prober};
use crate::proxy::{Change, Owner, Proxy, host_port_rules, local_pod_rules};
use crate::services::node_services::{self, RunningPods, apply_rules};
use crate::{
    DnsSettings, Encryption, HostPort, NetworkConfig, NetworkError, PodAddress, PodNetwork, PodRef,
    host_firewall, overlay,
};

/// Starts the pod network, with Services and the cluster DNS.
pub async fn start(
    cfg: &NetworkConfig,
    caches: &Caches,
    (kernel, monitor): (Kernel, Monitor),
    shutdown: CancellationToken,
) -> Result<Arc<dyn PodNetwork>, NetworkError> {
    let path = cfg.state_dir.join(KEY_FILE);
    let key = (cfg.encryption != Encryption::Off).then(|| PrivateKey::load(&path)).transpose();
    let key = key.map_err(|source| NetworkError::File { path, source })?;
    let public_key = key.as_ref().map(PrivateKey::public_key);
    let config = OverlayConfig { stacks: cfg.stacks.clone(), interface: cfg.interface.clone(), key };
    let overlay_drift = monitor.watch("overlay", |table| table == overlay::TABLE);
    let overlay = Overlay::open(kernel.clone(), Arc::new(config)).await.map_err(NetworkError::Node)?;
    let leases = Leases::open(&cfg.state_dir)?;
    let running = RunningPods { rules: leases.all().map(host_port_change).collect(), ..Default::default() };
    let services =
        node_services::start(cfg, (caches, &kernel, &monitor), overlay::INTERFACE, running, &shutdown)
            .await?;

    let leases = Arc::new(Mutex::new(leases));
    let node_name = cfg.node_name.clone();
    let metrics = PolicyMetrics::register(&cfg.registry)?;
    let config = PolicyConfig {
        node_name: node_name.clone(),
        dns: services.dns_socket,
        stacks: cfg.stacks.clone(),
        metrics,
        monitor: monitor.clone(),
    };
    let policies =
        policy::start(config, caches, leases.clone(), &shutdown).map_err(|e| NetworkError::Node(e.into()))?;

    let ((pod_cidrs, pod_cidr_updates), mtu) = (watch::channel(Vec::new()), overlay.mtu);
    let families = cfg.stacks.iter().map(Stack::family).collect();
    let controller = OverlayController {
        local: LocalNode {
            name: node_name,
            families,
            encryption: cfg.encryption,
            allows_unencrypted_external: cfg.allows_unencrypted_external,
            key: public_key,
        },
        nodes: caches.nodes.clone(),
        api: client::Api::all(caches.client.clone()),
        pod_cidrs,
        nodes_without_key: register_nodes_without_key(&cfg.registry)?,
    };
    tokio::spawn(controller.run(overlay, overlay_drift, shutdown.clone()));
    let cluster_cidrs = cfg.stacks.iter().map(|stack| stack.cluster_cidr).collect();
    let traffic =
        host_firewall::PodTraffic { cluster_cidrs, dns: services.dns_socket, api_ports: Vec::new() };
    let traffic = if cfg.has_firewall_rules { traffic } else { host_firewall::PodTraffic::default() };
    let firewall = host_firewall::run(traffic, caches.slices.clone(), monitor.clone());
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(firewall));
    let network = BuiltInNetwork {
        kernel,
        proxy: services.proxy,
        leases,
        attached: Arc::default(),
        policies,
        pod_cidrs: pod_cidr_updates,
        node_ips: cfg.stacks.iter().map(|stack| stack.node_ip).collect(),
        mtu,
        dns: services.dns,
        prober: Prober::new(cfg, caches),
        endpoint: tokio::sync::Mutex::default(),
        shutdown,
    };
    network.start_repairs(&monitor);
    Ok(Arc::new(network))
}

/// Removes the links, routes, rules, leases and the key of the pod network.
pub async fn remove(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    pods::remove_all(kernel).await.map_err(NetworkError::Node)?;
    overlay::remove(kernel).await.map_err(NetworkError::Node)?;
    policy::remove_tables().map_err(NetworkError::Netfilter)?;
    host_firewall::remove().map_err(NetworkError::Netfilter)?;
    remove_path(state_dir.join(KEY_FILE))?;
    remove_path(state_dir.join("leases"))
}

fn host_port_change(lease: &Lease) -> Change {
    let rules = (!lease.ports.is_empty()).then(|| host_port_rules(lease.addresses(), &lease.ports));
    (Owner::Pod(lease.uid.clone()), rules)
}

/// Returns the rules of the Service that leads to the probe endpoint. Real Services take precedence.
fn probe_change(service: SocketAddr, endpoint: SocketAddr) -> Change {
    let rules = local_pod_rules(service, &[Protocol::Tcp], endpoint);
    (Owner::Pod(pods::PROBE_UID.to_owned()), Some(rules))
}

struct BuiltInNetwork {
    kernel: Kernel,
    proxy: Arc<Proxy>,
    leases: Arc<Mutex<Leases>>,
    attached: Arc<AttachedPods>,
    policies: PolicyGate,
    pod_cidrs: watch::Receiver<Vec<IpNet>>,
    node_ips: Vec<IpAddr>,
    mtu: u32,
    dns: DnsSettings,
    prober: Prober,
    /// Locked while it is opened.
    endpoint: tokio::sync::Mutex<Option<Arc<Endpoint>>>,
    shutdown: CancellationToken,
}

impl BuiltInNetwork {
    fn start_repairs(&self, monitor: &Monitor) {
        for lease in self.leases.lock().all() {
            self.attached.insert(self.link_config(lease), None);
        }
        let repairs = self.attached.clone().keep_intact(self.kernel.clone(), monitor.watch_routing("pods"));
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(repairs));
    }

    fn link_config(&self, lease: &Lease) -> PodLinkConfig {
        PodLinkConfig { lease: lease.clone(), node_ips: self.node_ips.clone(), mtu: self.mtu }
    }

    /// Returns the probe endpoint in the current pod CIDR.
    async fn endpoint(&self) -> Result<Arc<Endpoint>, NetworkError> {
        let lease = probe::lease(self.pod_cidrs().await?[0]);
        let mut current = self.endpoint.lock().await;
        if let Some(endpoint) = current.clone().filter(|endpoint| endpoint.address.ip() == lease.address) {
            return Ok(endpoint);
        }
        let opened = Endpoint::open(&self.kernel, &self.attached, self.link_config(&lease)).await;
        let endpoint = Arc::new(opened.map_err(NetworkError::Node)?);
        if let Some(service) = self.prober.service {
            apply_rules(&self.proxy, vec![probe_change(service, endpoint.address)]).await?;
        }
        *current = Some(endpoint.clone());
        Ok(endpoint)
    }

    async fn pod_cidrs(&self) -> Result<Vec<IpNet>, NetworkError> {
        let mut cidrs = self.pod_cidrs.clone();
        let found = self.shutdown.run_until_cancelled(cidrs.wait_for(|cidrs| !cidrs.is_empty())).await;
        found.and_then(Result::ok).map(|cidrs| cidrs.clone()).ok_or(NetworkError::ShuttingDown)
    }
}

#[async_trait]
impl PodNetwork for BuiltInNetwork {
    async fn attach(
        &self,
        pod: &PodRef,
        netns: &Path,
        ports: &[HostPort],
    ) -> Result<PodAddress, NetworkError> {
        let networks = self.pod_cidrs().await?;
        let unusable = |source| NetworkError::Namespace { path: netns.into(), source };
        let failed = |source| NetworkError::Pod { uid: pod.uid.clone(), source };
        let namespace = netns::open(netns).map_err(unusable)?;
        let namespace_ref = NamespaceRef::new(netns, &namespace).map_err(unusable)?;
        // A lease outlives its link, for example in a reboot, and the node may have other pod CIDRs by now.
        let outdated = self.leases.lock().get(&pod.uid).filter(|lease| !lease.is_within(&networks)).cloned();
        if let Some(lease) = outdated
            && !pods::is_attached(&self.kernel, &lease).await.map_err(failed)?
        {
            self.detach(&pod.uid).await?;
        }
        let had_host_ports = self.leases.lock().get(&pod.uid).is_some_and(|l| !l.ports.is_empty());
        let lease = self.leases.lock().acquire(pod, &networks, ports)?;
        let link = self.link_config(&lease);
        let is_new = !pods::is_attached(&self.kernel, &lease).await.map_err(failed)?;
        self.policies.enforce(&pod.namespace, &pod.uid, is_new).await?;
        self.attached.remove(&pod.uid).await;
        pods::attach(&self.kernel, &namespace, &link).await.map_err(failed)?;
        self.attached.insert(link, Some(namespace_ref));
        if had_host_ports || !lease.ports.is_empty() {
            apply_rules(&self.proxy, vec![host_port_change(&lease)]).await?;
        }
        tracing::debug!(uid = pod.uid, pod = format!("{}/{}", pod.namespace, pod.name), address = %lease.address, "pod attached");
        Ok(PodAddress { ips: lease.addresses().collect() })
    }

    async fn detach(&self, uid: &str) -> Result<(), NetworkError> {
        let Some(lease) = self.leases.lock().get(uid).cloned() else { return Ok(()) };
        if !lease.ports.is_empty() {
            apply_rules(&self.proxy, vec![(Owner::Pod(uid.to_owned()), None)]).await?;
        }
        self.attached.remove(uid).await;
        let detached = pods::detach(&self.kernel, &lease).await;
        detached.map_err(|source| NetworkError::Pod { uid: uid.to_owned(), source })?;
        // Last, so that the address is not assigned to another pod while the link exists.
        self.leases.lock().release(uid)?;
        self.policies.lease_released();
        Ok(())
    }

    async fn retain(&self, live_uids: &HashSet<String>) -> Result<(), NetworkError> {
        let all: Vec<String> = self.leases.lock().all().map(|l| l.uid.clone()).collect();
        for uid in all.iter().filter(|uid| !live_uids.contains(*uid)) {
            self.detach(uid).await?;
        }
        Ok(())
    }

    async fn probe(&self) -> Vec<Trial> {
        let endpoint = match self.endpoint().await {
            Ok(endpoint) => endpoint,
            Err(error) => {
                let remedy = "Run `modprobe veth`, and check `sysctl user.max_net_namespaces`";
                return vec![Trial::failed("pod link", format!("cannot connect a pod: {error}"), remedy)];
            }
        };
        while let problem @ Err(_) = self.ready() {
            self.ready_changed(&problem).await;
        }
        self.prober.run(&endpoint.namespace).await.unwrap_or_else(|error| skip_network(&error.to_string()))
    }

    fn dns(&self) -> DnsSettings {
        self.dns.clone()
    }

    fn ready(&self) -> Result<(), String> {
        if self.pod_cidrs.borrow().is_empty() {
            return Err("the node has no pod CIDR yet".into());
        }
        // A failed update is repeated at once, and the previous rules are in force meanwhile.
        if !self.proxy.has_current_rules() {
            return Err("the service proxy has not synced yet".into());
        }
        Ok(())
    }

    async fn ready_changed(&self, known: &Result<(), String>) {
        let mut pod_cidr = self.pod_cidrs.clone();
        let mut synced = self.proxy.synced();
        while self.ready() == *known {
            // A closed channel does not change any more; the other one may.
            tokio::select! {
                Ok(()) = pod_cidr.changed() => {}
                Ok(()) = synced.changed() => {}
                else => std::future::pending().await,
            }
        }
    }
}
