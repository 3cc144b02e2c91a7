//! The built-in pod network: veth pairs, the overlay and NetworkPolicies.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::caches::Caches;
use crate::controllers::OverlayController;
use crate::kernel::Kernel;
use crate::metrics::PolicyMetrics;
use crate::node_services::{self, Addresses};
use crate::overlay::{Overlay, OverlayConfig};
use crate::pods::{self, Lease, Leases, PodLinkConfig};
use crate::policy::{self, PolicyConfig, PolicyGate};
use crate::proxy::{Change, Owner, Proxy, host_port_rules};
use crate::{
    DnsSettings, HostPort, NetworkConfig, NetworkError, PodAddress, PodNetwork, PodRef, host_firewall, netns,
    overlay,
};

/// Starts the pod network, with Services and the cluster DNS.
pub async fn start(
    cfg: &NetworkConfig,
    caches: &Caches,
    kernel: Kernel,
    shutdown: CancellationToken,
) -> Result<Arc<dyn PodNetwork>, NetworkError> {
    let Addresses { node_ip, cluster_cidr, .. } = Addresses::from_config(cfg)?;
    let overlay_config = OverlayConfig { node_ip, interface: cfg.interface.clone(), cluster_cidr };
    let overlay = Overlay::open(kernel.clone(), overlay_config).await.map_err(NetworkError::Node)?;
    let leases = Leases::open(&cfg.state_dir)?;
    let host_ports = leases.all().map(host_port_change).collect();
    let services = node_services::start(cfg, (caches, &kernel), overlay.index, host_ports, &shutdown).await?;

    let (leases, node_name) = (Arc::new(Mutex::new(leases)), cfg.node_name.clone());
    let metrics = PolicyMetrics::register(&cfg.registry)?;
    let config =
        PolicyConfig { node_name: node_name.clone(), dns: services.dns_socket, cluster_cidr, metrics };
    let policies =
        policy::start(config, caches, leases.clone(), &shutdown).map_err(|e| NetworkError::Node(e.into()))?;

    let ((pod_cidr, pod_cidr_updates), mtu) = (watch::channel(None), overlay.mtu);
    let controller = OverlayController { node_name, nodes: caches.nodes.clone(), overlay, pod_cidr };
    tokio::spawn(controller.run(shutdown.clone()));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(host_firewall::run(cluster_cidr)));
    Ok(Arc::new(BuiltInNetwork {
        kernel,
        proxy: services.proxy,
        leases,
        policies,
        pod_cidr: pod_cidr_updates,
        node_ip,
        mtu,
        dns: services.dns,
        shutdown,
    }))
}

/// Removes the links, routes, rules and leases of the pod network.
pub async fn remove(kernel: &Kernel, state_dir: &Path) -> Result<(), NetworkError> {
    pods::remove_all(kernel).await.map_err(NetworkError::Node)?;
    overlay::remove(kernel).await.map_err(NetworkError::Node)?;
    policy::remove_tables().map_err(NetworkError::Netfilter)?;
    host_firewall::remove().map_err(NetworkError::Netfilter)?;
    node_services::remove_path(state_dir.join("leases"))
}

fn host_port_change(lease: &Lease) -> Change {
    let rules = (!lease.ports.is_empty()).then(|| host_port_rules(lease.address, &lease.ports));
    (Owner::Pod(lease.uid.clone()), rules)
}

/// Applies changes on a blocking thread, because the kernel may take milliseconds.
async fn apply_rules(proxy: &Arc<Proxy>, changes: Vec<Change>) -> Result<(), NetworkError> {
    let proxy = proxy.clone();
    match tokio::task::spawn_blocking(move || proxy.apply(changes)).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(NetworkError::ShuttingDown),
    }
}

struct BuiltInNetwork {
    kernel: Kernel,
    proxy: Arc<Proxy>,
    leases: Arc<Mutex<Leases>>,
    policies: PolicyGate,
    pod_cidr: watch::Receiver<Option<Ipv4Net>>,
    node_ip: Ipv4Addr,
    mtu: u32,
    dns: DnsSettings,
    shutdown: CancellationToken,
}

impl BuiltInNetwork {
    async fn pod_cidr(&self) -> Result<Ipv4Net, NetworkError> {
        let mut pod_cidr = self.pod_cidr.clone();
        tokio::select! {
            () = self.shutdown.cancelled() => Err(NetworkError::ShuttingDown),
            found = pod_cidr.wait_for(Option::is_some) => match found.map(|cidr| *cidr) {
                Ok(Some(cidr)) => Ok(cidr),
                _ => Err(NetworkError::ShuttingDown),
            },
        }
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
        let network = self.pod_cidr().await?;
        let namespace =
            netns::open(netns).map_err(|source| NetworkError::Namespace { path: netns.into(), source })?;
        let had_host_ports = self.leases.lock().get(&pod.uid).is_some_and(|l| !l.ports.is_empty());
        let lease = self.leases.lock().acquire(pod, network, ports)?;
        let link = PodLinkConfig { lease: lease.clone(), node_ip: self.node_ip, mtu: self.mtu };
        let failed = |source| NetworkError::Pod { uid: pod.uid.clone(), source };
        let is_new = !pods::is_attached(&self.kernel, &lease).await.map_err(failed)?;
        self.policies.enforce(&pod.namespace, &pod.uid, is_new).await?;
        pods::attach(&self.kernel, &namespace, &link).await.map_err(failed)?;
        if had_host_ports || !lease.ports.is_empty() {
            apply_rules(&self.proxy, vec![host_port_change(&lease)]).await?;
        }
        tracing::debug!(uid = pod.uid, pod = format!("{}/{}", pod.namespace, pod.name), address = %lease.address, "pod attached");
        Ok(PodAddress { ips: vec![lease.address.into()] })
    }

    async fn detach(&self, uid: &str) -> Result<(), NetworkError> {
        let Some(lease) = self.leases.lock().get(uid).cloned() else { return Ok(()) };
        if !lease.ports.is_empty() {
            apply_rules(&self.proxy, vec![(Owner::Pod(uid.to_owned()), None)]).await?;
        }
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

    fn dns(&self) -> DnsSettings {
        self.dns.clone()
    }

    fn ready(&self) -> Result<(), String> {
        if self.pod_cidr.borrow().is_none() {
            return Err("the node has no pod CIDR yet".into());
        }
        if !self.proxy.is_synced() {
            return Err("the service proxy has not synced yet".into());
        }
        Ok(())
    }

    async fn ready_changed(&self, known: &Result<(), String>) {
        let (mut pod_cidr, mut synced) = (self.pod_cidr.clone(), self.proxy.synced());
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
