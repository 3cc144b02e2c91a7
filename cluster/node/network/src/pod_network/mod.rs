//! The interface between the agent and the pod network.

pub(crate) mod bgp_config;
pub(crate) mod cni_config;
pub(crate) mod files;
pub(crate) mod identity;
pub(crate) mod node_network;

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use ipnet::IpNet;
use rules::trials::{Trial, skip_network};

use crate::addresses::family::Stack;
use crate::addresses::ports::HostPort;
use crate::kernel::KernelError;
use crate::kernel::netlink::RequestError;
use crate::proxy::SyncError;
use bgp_config::BgpConfig;
use cni_config::{CniConfig, CniError};
use identity::PodAttributes;

/// A pod of this node, identified by its `uid`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodRef {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    pub attributes: PodAttributes,
}

/// Addresses of a pod; the first one is its `status.podIP`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodAddress {
    pub ips: Vec<IpAddr>,
}

/// DNS configuration (`resolv.conf`) of a pod with `dnsPolicy: ClusterFirst`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// Address of the `nameserver` line.
    pub server: IpAddr,
    /// Cluster domain without a trailing dot, for example `cluster.local`.
    pub domain: String,
}

impl DnsSettings {
    /// Returns the `search` domains of a pod in `namespace`, most specific first.
    pub fn search(&self, namespace: &str) -> Vec<String> {
        let domain = &self.domain;
        vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()]
    }
}

/// Command that calls [`crate::run_dns_process`] in a new process.
#[derive(Clone, Debug)]
pub struct DnsCommand {
    pub program: PathBuf,
    pub arguments: Vec<String>,
}

/// Use of WireGuard between the pods of different nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    Off,
    /// Nodes without a key are reached without encryption.
    Preferred,
    /// The pods of nodes without a key are unreachable.
    Required,
}

/// Configuration of a node's network.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    pub node_name: String,
    /// One for each address family of the cluster; not empty. The node reaches other nodes with the first.
    pub stacks: Vec<Stack>,
    /// Interface with the first address of the node; detected by that address if `None`.
    pub interface: Option<String>,
    /// Directory of the address leases.
    pub state_dir: PathBuf,
    /// Cluster domain without a trailing dot, for example `cluster.local`.
    pub cluster_domain: String,
    pub dns_ip: IpAddr,
    pub dns_command: DnsCommand,
    /// Name server of pods in place of the built-in cluster DNS, which then does not run.
    pub external_dns: Option<IpAddr>,
    /// False: another program implements Services.
    pub has_service_proxy: bool,
    /// False: the machine's firewall gets no rules for pods, and loses those that it has.
    pub has_firewall_rules: bool,
    /// CNI plugins connect the pods, in place of the built-in pod network.
    pub uses_cni: bool,
    /// The cluster DNS also answers in a pod of this node. Only with `uses_cni`.
    pub has_dns_pod: bool,
    pub cni: CniConfig,
    /// Applies to the built-in pod network.
    pub encryption: Encryption,
    /// VXLAN may cross NAT, to external addresses.
    pub allows_unencrypted_external: bool,
    /// Routers to which the addresses of load balancers are announced.
    pub bgp: Option<BgpConfig>,
    /// DNS servers for names outside the cluster. If empty, queries for such names are refused at once.
    pub upstream_dns: tokio::sync::watch::Receiver<Vec<SocketAddr>>,
    /// Listen address for health checks of the service proxy; `None` disables them.
    pub healthz_address: Option<SocketAddr>,
    pub registry: prometheus::Registry,
}

/// Failure of an operation on the network.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    #[error("the node's pod CIDR {0} has no free address")]
    NoFreeAddress(IpNet),
    #[error("pod {uid}: host port {port} is already used by pod {by}")]
    HostPortTaken { uid: String, port: u16, by: String },
    #[error("invalid pod uid: {0:?}")]
    InvalidUid(String),
    #[error("the network is shutting down")]
    ShuttingDown,
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error("lease file {path}: {source}")]
    Lease { path: PathBuf, source: serde_json::Error },
    #[error("network namespace {path}: {source}")]
    Namespace { path: PathBuf, source: std::io::Error },
    #[error("pod {uid}: {source}")]
    Pod { uid: String, source: KernelError },
    #[error("node network: {0}")]
    Node(#[source] KernelError),
    #[error("service proxy: {0}")]
    Proxy(#[from] SyncError),
    #[error("service proxy: {0}")]
    Netfilter(#[source] RequestError),
    #[error("the node has not received the NetworkPolicies from an API server yet")]
    PoliciesNotReceived,
    #[error("the API server cannot read the NetworkPolicies: {0}")]
    PoliciesUnreadable(String),
    #[error("cannot enforce NetworkPolicies: {0}")]
    Policy(#[source] Arc<RequestError>),
    #[error("cluster DNS on {address}: {source}")]
    Dns { address: SocketAddr, source: std::io::Error },
    #[error(transparent)]
    Cni(#[from] CniError),
    #[error(
        "this node runs {pods} of its pods with --pod-network={network}: start the agent with that option. To change it, drain \
         the node and reboot it"
    )]
    OtherPodNetwork { network: &'static str, pods: usize },
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// The pod network of this node.
#[async_trait]
pub trait PodNetwork: Send + Sync {
    /// Configures an address, a default route and host ports for the pod whose network namespace is `netns`.
    ///
    /// Idempotent per uid: another call repairs the configuration and returns the same address. Waits until
    /// the node has a pod CIDR and the pod's NetworkPolicies are in force. An error leaves at most the address
    /// lease, which `detach` removes.
    async fn attach(
        &self,
        pod: &PodRef,
        netns: &Path,
        ports: &[HostPort],
    ) -> Result<PodAddress, NetworkError>;

    /// Reverts `attach`. Succeeds if the pod is not attached; its namespace may no longer exist.
    async fn detach(&self, uid: &str) -> Result<(), NetworkError>;

    /// Detaches every pod that is not in `live_uids`; called after a restart of the agent.
    async fn retain(&self, live_uids: &HashSet<String>) -> Result<(), NetworkError>;

    /// Tries the cluster DNS, a Service and other nodes as a pod would, after the network has become ready. From the first
    /// call on, the node also responds to the trials of other nodes.
    async fn probe(&self) -> Vec<Trial> {
        skip_network("this pod network has no trials")
    }

    /// Returns the DNS configuration of pods.
    fn dns(&self) -> DnsSettings;

    /// Returns `Err` with the reason while pods cannot be attached: the message of the node conditions
    /// `NetworkUnavailable` and `Ready`.
    fn ready(&self) -> Result<(), String>;

    /// Returns as soon as the result of [`Self::ready`] differs from `known`.
    async fn ready_changed(&self, known: &Result<(), String>);
}
