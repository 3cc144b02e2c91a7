//! The pod network of a node with CNI plugins.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use client::Cache;
use k8s_openapi::api::core::v1::Node;
use rules::trials::{Trial, skip_network};
use serde_json::{Map, Value, json};
use tokio::sync::{RwLock, watch};
use tokio_util::sync::CancellationToken;

use super::attachments::{Attachment, Attachments};
use super::dns_pod::{DnsPods, is_dns_pod};
use super::plugins::{Plugins, addresses};
use crate::caches::Caches;
use crate::kernel::drift::Monitor;
use crate::kernel::{Kernel, link_name, netns};
use crate::pod_network::cni_config::{CniConfig, CniError, Network};
use crate::pods::check_uid;
use crate::probe::{Prober, without_dns_pod};
use crate::proxy::Proxy;
use crate::services::node_services;
use crate::{DnsSettings, HostPort, NetworkConfig, NetworkError, PodAddress, PodNetwork, PodRef};

/// Interval at which the configuration is checked until it is usable.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the current network, if its plugins can connect pods.
///
/// # Errors
/// The configuration or a plugin is missing or does not work.
pub async fn check_plugins(config: &CniConfig) -> Result<Network, CniError> {
    let network = Network::load(&config.conf_dir)?;
    Plugins(config.bin_dirs.clone()).status(&network).await?;
    Ok(network)
}

/// Connects pods with the plugins of the current configuration.
pub struct CniNetwork {
    config: CniConfig,
    plugins: Plugins,
    attachments: Attachments,
    /// Pods are connected and disconnected in parallel, but not during a garbage collection.
    operations: RwLock<()>,
    /// Stays `Ok` once the plugins have worked: the pods of a node that is not ready are evicted, although a restart of
    /// a plugin does not affect them.
    usable: watch::Sender<Result<(), String>>,
    proxy: Arc<Proxy>,
    has_dns_pod: bool,
    dns_pods: DnsPods,
    prober: Prober,
    nodes: Cache<Node>,
    node_name: String,
    node_ip: IpAddr,
    dns: DnsSettings,
}

impl CniNetwork {
    /// Starts the pod network, with Services and the cluster DNS.
    pub async fn start(
        node: &NetworkConfig,
        (caches, kernel, monitor): (&Caches, &Kernel, &Monitor),
        shutdown: &CancellationToken,
    ) -> Result<Arc<Self>, NetworkError> {
        let attachments = Attachments::new(&node.state_dir);
        let has_pods = !attachments.pinned()?.is_empty();
        let (dns_pods, running) = DnsPods::open(node, &attachments)?;
        let link = kernel.link_with_address(node.stacks[0].node_ip).await.map_err(NetworkError::Node)?;
        let link = link_name(&link).unwrap_or_default();
        let services = node_services::start(node, (caches, kernel, monitor), link, running, shutdown).await?;
        let network = Arc::new(Self {
            plugins: Plugins(node.cni.bin_dirs.clone()),
            config: node.cni.clone(),
            attachments,
            operations: RwLock::default(),
            usable: watch::Sender::new(if has_pods {
                Ok(())
            } else {
                Err("the CNI plugins are being checked".into())
            }),
            proxy: services.proxy,
            has_dns_pod: node.has_dns_pod,
            dns_pods,
            prober: Prober::new(node, caches),
            nodes: caches.nodes.clone(),
            node_name: node.node_name.clone(),
            node_ip: node.stacks[0].node_ip,
            dns: services.dns,
        });
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(network.clone().wait_until_usable()));
        Ok(network)
    }

    async fn wait_until_usable(self: Arc<Self>) {
        while self.usable.borrow().is_err() {
            let status = check_plugins(&self.config).await.map(drop).map_err(|error| error.to_string());
            self.usable.send_if_modified(|old| std::mem::replace(old, status) != *old);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn capabilities(&self, ports: &[HostPort]) -> Map<String, Value> {
        let mapping = |port: &HostPort| {
            json!({"hostPort": port.host_port, "containerPort": port.container_port,
                "protocol": format!("{:?}", port.protocol).to_lowercase(),
                "hostIP": port.host_ip.map(|ip| ip.to_string()).unwrap_or_default()})
        };
        let cidrs =
            self.nodes.get("", &self.node_name).and_then(|node| node.spec.as_ref()?.pod_cidrs.clone());
        let ranges: Vec<Value> = cidrs.iter().flatten().map(|cidr| json!([{"subnet": cidr}])).collect();
        let all = [("portMappings", ports.iter().map(mapping).collect()), ("ipRanges", ranges)];
        all.into_iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(name, list)| (name.to_owned(), list.into()))
            .collect()
    }

    async fn add(
        &self,
        attachment: &mut Attachment,
        namespace: &std::fs::File,
    ) -> Result<PodAddress, NetworkError> {
        self.attachments.put(attachment).await?;
        attachment.pin(namespace)?;
        let loopback = netns::run(namespace, || async { Kernel::open()?.set_loopback_up().await }).await;
        let failed = |source| NetworkError::Pod { uid: attachment.uid.clone(), source };
        loopback.map_err(|error| failed(error.into()))?.map_err(failed)?;
        let result = self.plugins.add(attachment).await?;
        let ips = addresses(&result, self.node_ip);
        if ips.is_empty() {
            return Err(CniError::NoAddress.into());
        }
        attachment.result = Some(result);
        self.attachments.put(attachment).await?;
        self.dns_pods.set(&self.proxy, &attachment.uid, Some(attachment)).await?;
        Ok(PodAddress { ips })
    }

    /// A pod that was never connected can be deleted although its plugins keep failing.
    async fn delete(&self, attachment: &Attachment) -> Result<(), NetworkError> {
        self.dns_pods.set(&self.proxy, &attachment.uid, None).await?;
        match self.plugins.delete(attachment).await {
            Err(error) if attachment.result.is_some() && !matches!(error, CniError::NoPlugin { .. }) => {
                return Err(error.into());
            }
            Err(error) => {
                tracing::warn!(uid = attachment.uid, %error, "resources of a pod may not be released")
            }
            Ok(()) => {}
        }
        Ok(self.attachments.remove(attachment)?)
    }
}

#[async_trait]
impl PodNetwork for CniNetwork {
    async fn attach(
        &self,
        pod: &PodRef,
        netns: &Path,
        ports: &[HostPort],
    ) -> Result<PodAddress, NetworkError> {
        check_uid(&pod.uid)?;
        let namespace =
            netns::open(netns).map_err(|source| NetworkError::Namespace { path: netns.into(), source })?;
        let _shared = self.operations.read().await;
        if let Some(old) = self.attachments.get(&pod.uid)? {
            if let Some(result) = old.result.as_ref().filter(|_| old.is_in(&namespace)) {
                if let Err(error) = self.plugins.check(&old).await {
                    tracing::warn!(pod = format!("{}/{}", pod.namespace, pod.name), %error, "check of a pod's network failed");
                }
                return Ok(PodAddress { ips: addresses(result, self.node_ip) });
            }
            self.delete(&old).await?;
        }
        let mut attachment = Attachment {
            uid: pod.uid.clone(),
            sandbox_id: Some(format!("{}-{:08x}", pod.uid, rand::random::<u32>())),
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            netns: self.config.netns_dir.join(format!("cni-{}", pod.uid)),
            network: check_plugins(&self.config).await?,
            capabilities: self.capabilities(ports),
            result: None,
            is_dns_pod: self.has_dns_pod && is_dns_pod(pod),
        };
        let added = self.add(&mut attachment, &namespace).await;
        if added.is_err() {
            self.delete(&attachment).await?;
        }
        added
    }

    async fn detach(&self, uid: &str) -> Result<(), NetworkError> {
        check_uid(uid)?;
        let _shared = self.operations.read().await;
        match self.attachments.get(uid)? {
            Some(attachment) => self.delete(&attachment).await,
            None => Ok(()),
        }
    }

    async fn retain(&self, live_uids: &HashSet<String>) -> Result<(), NetworkError> {
        let mut outcome = Ok(());
        for uid in self.attachments.uids()?.iter().filter(|uid| !live_uids.contains(*uid)) {
            outcome = outcome.and(self.detach(uid).await);
        }
        // Without a configuration there is nothing to collect.
        if let Ok(network) = Network::load(&self.config.conf_dir) {
            let _exclusive = self.operations.write().await;
            self.plugins.collect_garbage(&network, &self.attachments.all()?).await?;
        }
        outcome
    }

    /// Plugins connect only real pods, so the trials run in the DNS pod.
    async fn probe(&self) -> Vec<Trial> {
        if !self.has_dns_pod {
            return skip_network("other programs connect the pods and serve their DNS");
        }
        let Some(pod) = self.dns_pods.current().await else {
            return without_dns_pod("does not run");
        };
        let run = async { self.prober.run_in_dns_pod(&netns::open(&pod.netns)?, pod.address).await };
        run.await.unwrap_or_else(|error| skip_network(&error.to_string()))
    }

    fn dns(&self) -> DnsSettings {
        self.dns.clone()
    }

    fn ready(&self) -> Result<(), String> {
        self.usable.borrow().clone()?;
        if *self.proxy.synced().borrow() {
            Ok(())
        } else {
            Err("the service proxy has not synced yet".into())
        }
    }

    async fn ready_changed(&self, known: &Result<(), String>) {
        let mut usable = self.usable.subscribe();
        let mut synced = self.proxy.synced();
        while self.ready() == *known {
            tokio::select! {
                _ = usable.changed() => {}
                Ok(()) = synced.changed() => {}
            }
        }
    }
}
