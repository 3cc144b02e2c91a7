//! The pod network of a node with CNI plugins.

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use client::Cache;
use k8s_openapi::api::core::v1::Node;
use serde_json::{Map, Value, json};
use tokio::sync::{RwLock, watch};
use tokio_util::sync::CancellationToken;

use super::attachments::{Attachment, Attachments};
use super::plugins::{Plugins, addresses};
use crate::kernel::{Kernel, netns};
use crate::pod_network::cni_config::{CniConfig, CniError, Network};
use crate::pods::check_uid;
use crate::{DnsSettings, HostPort, NetworkConfig, NetworkError, PodAddress, PodNetwork, PodRef};

/// Interval at which the configuration is checked until it is usable.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    proxy_synced: watch::Receiver<bool>,
    nodes: Cache<Node>,
    node_name: String,
    node_ip: IpAddr,
    dns: DnsSettings,
}

impl CniNetwork {
    pub fn start(
        config: CniConfig,
        node: &NetworkConfig,
        (nodes, proxy_synced): (Cache<Node>, watch::Receiver<bool>),
        dns: DnsSettings,
        shutdown: &CancellationToken,
    ) -> Result<Arc<Self>, NetworkError> {
        let attachments = Attachments::new(&node.state_dir);
        let has_pods = attachments.count_pinned()? > 0;
        let network = Arc::new(Self {
            plugins: Plugins(config.bin_dirs.clone()),
            config,
            attachments,
            operations: RwLock::default(),
            usable: watch::Sender::new(if has_pods {
                Ok(())
            } else {
                Err("the CNI plugins are being checked".into())
            }),
            proxy_synced,
            nodes,
            node_name: node.node_name.clone(),
            node_ip: node.stacks[0].node_ip,
            dns,
        });
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(network.clone().wait_until_usable()));
        Ok(network)
    }

    async fn wait_until_usable(self: Arc<Self>) {
        while self.usable.borrow().is_err() {
            let status = self.network().await.map(drop).map_err(|error| error.to_string());
            self.usable.send_if_modified(|old| std::mem::replace(old, status) != *old);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the current network, if its plugins can connect pods.
    async fn network(&self) -> Result<Network, CniError> {
        let network = Network::load(&self.config.conf_dir)?;
        self.plugins.status(&network).await?;
        Ok(network)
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
        Ok(PodAddress { ips })
    }

    /// A pod that was never connected can be deleted although its plugins keep failing.
    async fn delete(&self, attachment: &Attachment) -> Result<(), CniError> {
        match self.plugins.delete(attachment).await {
            Err(error) if attachment.result.is_some() && !matches!(error, CniError::NoPlugin { .. }) => {
                return Err(error);
            }
            Err(error) => {
                tracing::warn!(uid = attachment.uid, %error, "resources of a pod may not be released")
            }
            Ok(()) => {}
        }
        self.attachments.remove(attachment)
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
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            netns: self.config.netns_dir.join(format!("cni-{}", pod.uid)),
            network: self.network().await?,
            capabilities: self.capabilities(ports),
            result: None,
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
            Some(attachment) => Ok(self.delete(&attachment).await?),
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
            self.plugins.collect_garbage(&network, &self.attachments.uids()?).await?;
        }
        outcome
    }

    fn dns(&self) -> DnsSettings {
        self.dns.clone()
    }

    fn ready(&self) -> Result<(), String> {
        self.usable.borrow().clone()?;
        if *self.proxy_synced.borrow() { Ok(()) } else { Err("the service proxy has not synced yet".into()) }
    }

    async fn ready_changed(&self, known: &Result<(), String>) {
        let mut usable = self.usable.subscribe();
        let mut synced = self.proxy_synced.clone();
        while self.ready() == *known {
            tokio::select! {
                _ = usable.changed() => {}
                Ok(()) = synced.changed() => {}
            }
        }
    }
}
