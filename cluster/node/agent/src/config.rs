//! Configuration and errors of the node agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Taint;
use observe::logs::archive::Archive;
use observe::logs::retention::Retention;
use tokio::sync::watch;

use crate::contact::credentials::ServingIdentity;
use crate::contact::neighbours::{MONITOR_GRACE, Neighbours};
use crate::contact::tunnels::Tunnels;
use crate::extension::Extension;
use crate::images::{ImageSettings, ImagesError};
use crate::node::trial::TrialConfig;
use crate::node::{CloudProvider, HeartbeatError, Reserved, ShutdownGrace, Systemd};
use crate::pod::container_id::IdPrefix;
use crate::pod_settings::security::SecurityConfig;
use crate::resources::pressure::Eviction;
use crate::volumes::HostPathMap;
use crate::volumes::persistent::iscsi::IscsiHost;

/// Location of the node's `resolv.conf`.
#[derive(Clone, Debug)]
pub enum ResolvConf {
    File(PathBuf),
    /// The function is called for each new pod: a machine can start or stop a local resolver at any time.
    Detected(fn() -> PathBuf),
}

impl ResolvConf {
    /// Returns the current path. Blocking.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::File(path) => path.clone(),
            Self::Detected(detect) => detect(),
        }
    }
}

/// Configuration of the node agent.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// Release of this program, such as `0.2.0+3f2c1a9`.
    pub release: String,
    pub node_name: String,
    /// The node's `InternalIP`; also the address of its pods in the host network.
    pub node_ip: IpAddr,
    /// Its address of the other family, in a cluster with both.
    pub second_node_ip: Option<IpAddr>,
    /// The node's `ExternalIP` of each family that has one.
    pub external_ips: Vec<IpAddr>,
    /// The agent's data directory: pod volumes, hosts files, tokens.
    pub data_dir: PathBuf,
    /// Places of hostPath and local volumes on the host, for a node of a local cluster.
    pub host_path_map: HostPathMap,
    /// Container logs, one directory per pod. On a machine `/var/log/pods`.
    pub log_dir: PathBuf,
    /// Directory of links to the log files, for log collectors. On a machine `/var/log/containers`.
    pub log_links_dir: Option<PathBuf>,
    /// Size at which a container's log file is rotated, and number of files kept.
    pub log_limits: runtime::LogLimits,
    /// Limits of the logs of removed pods and containers.
    pub log_retention: Retention,
    /// Archive to which all logs are copied.
    pub log_archive: Option<Arc<dyn Archive>>,
    /// Time for which the data of deleted local volumes is kept.
    pub volume_retention: Duration,
    /// Listen address of the agent's HTTPS server; its port is published in the Node object.
    pub listen: SocketAddr,
    /// Serving certificate, updated on renewal. While there is none, connections are refused.
    pub tls: watch::Receiver<Option<ServingIdentity>>,
    /// Labels of the Node besides the well-known ones.
    pub labels: BTreeMap<String, String>,
    /// Annotations of the Node besides the agent's own.
    pub annotations: BTreeMap<String, String>,
    /// Taints added at registration only.
    pub taints: Vec<Taint>,
    pub cloud: CloudProvider,
    /// Pod capacity of the node.
    pub max_pods: u32,
    /// Maximum number of processes and threads per pod; `None`: no limit.
    pub pod_max_pids: Option<u64>,
    /// Prefix of the container IDs of new pods; `None`: the default of the data directory.
    pub container_id_prefix: Option<IdPrefix>,
    /// Resources reserved for the machine, subtracted from its capacity: CPU in millicores, memory and disk in bytes.
    pub reserved_cpu_millis: u64,
    pub reserved_memory_bytes: u64,
    pub reserved_disk_bytes: u64,
    /// The runtime's exceptions from limits, for `/configz`.
    pub enforcement: runtime::Enforcement,
    /// Eviction thresholds and related settings.
    pub eviction: Eviction,
    /// Directories of CDI specifications; later ones override earlier ones.
    pub cdi_dirs: Vec<PathBuf>,
    /// Directory of a second CRI socket, outside of the data directory.
    pub cri_socket_dir: Option<PathBuf>,
    /// Set by `--pod-network=cni`.
    pub uses_cni: bool,
    /// Problems of the machine, as reasons and messages of the Node's events.
    pub warnings: Vec<(&'static str, String)>,
    /// `None` disables the trials of containers and of the pod network.
    pub trials: Option<TrialConfig>,
    /// Directory of static pod manifests.
    pub static_pod_dir: Option<PathBuf>,
    /// Keeps copies on disk with which pods start after a reboot while no server answers.
    pub start_pods_offline: bool,
    /// Agents of the other nodes, contacted when no API server answers.
    pub neighbours: Arc<Neighbours>,
    /// API servers for the connection of heartbeats, and for those that this node relays. `None` disables the relay, and
    /// heartbeats use the agent's client.
    pub servers: Option<client::Servers>,
    /// `None`: the servers must reach `listen`.
    pub tunnels: Option<Tunnels>,
    /// Termination time for pods when the machine shuts down. Zero disables graceful node shutdown.
    pub shutdown_grace: ShutdownGrace,
    pub systemd: Systemd,
    pub iscsi: IscsiHost,
    /// `resolv.conf` of pods with `dnsPolicy: Default` and of those in the host network.
    pub resolv_conf: ResolvConf,
    pub security: SecurityConfig,
    /// External OCI runtimes that RuntimeClasses can name.
    pub runtime_handlers: Vec<runtime::Handler>,
    /// Image pull credential verification, credential providers and garbage collection.
    pub images: ImageSettings,
    pub timings: Timings,
    pub extensions: Vec<Extension>,
    pub registry: prometheus::Registry,
}

impl AgentConfig {
    pub(crate) fn reserved(&self) -> Reserved {
        Reserved {
            cpu_milli: self.reserved_cpu_millis,
            memory_bytes: self.reserved_memory_bytes,
            disk_bytes: self.reserved_disk_bytes,
        }
    }

    pub(crate) fn node_ips(&self) -> Vec<IpAddr> {
        [self.node_ip].into_iter().chain(self.second_node_ip).collect()
    }
}

/// Intervals and timeouts of the agent.
#[derive(Clone, Debug)]
pub struct Timings {
    /// Renewal interval of the node's Lease.
    pub heartbeat: Duration,
    /// Longest interval between two writes of the Node's status, changed or not. By default it depends on the number of nodes.
    pub status_refresh: Option<Duration>,
    /// Time without heartbeats after which the cluster considers a silent machine unreachable.
    pub monitor_grace: Duration,
    /// Longest back-off of container restarts in seconds, if it is shorter than the default.
    pub max_restart_delay_s: Option<u32>,
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_secs(1),
            status_refresh: None,
            monitor_grace: MONITOR_GRACE,
            max_restart_delay_s: None,
        }
    }
}

/// Fatal error of the agent.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error("the agent's server cannot listen on {addr}: {source}")]
    Listen { addr: SocketAddr, source: std::io::Error },
    #[error("the agent's certificate or key is not usable: {0}")]
    Certificate(String),
    #[error(transparent)]
    Images(#[from] ImagesError),
    #[error(transparent)]
    Heartbeat(#[from] HeartbeatError),
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
    #[error("a part of the agent ended: {0}")]
    PartEnded(&'static str),
}
