//! Options of `trireme agent`, from flags or a configuration file.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent::contact::credentials::joined_name;
use anyhow::{Context, Result, bail};
use base::Secret;
use ipnet::IpNet;
use serde::Deserialize;

use super::add_ons::{AddOnOptions, AddOns};
use super::bgp::BgpOptions;
use super::images::ImageOptions;
use super::logs::LogOptions;
use super::machine::MachineOptions;
use crate::support::config;
use host::address::DetectedAddress;
use host::data_dir::Defaults;
use terminal::families::{self, PerFamily};

const CGROUP_PARENT: &str = "trireme";
/// Directories in which log collectors expect container logs, and links to them.
const LOG_DIRS: [&str; 2] = ["/var/log/pods", "/var/log/containers"];

/// Options of `trireme agent`. The configuration file has the same options in camelCase.
#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Options {
    /// Name of the node, which cannot change after it has joined [default: the name with which it has joined, or the host name].
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Data directory: keys, images, containers, pods [default: /var/lib/trireme/agent].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// API server through which to join the cluster (https://HOST:PORT, repeatable). Other servers are discovered.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    join: Vec<String>,
    /// Join token, needed only for joining. Create one with `trireme admin token create --role node`.
    #[arg(long, value_name = "TOKEN", env = "TRIREME_TOKEN", hide_env_values = true)]
    token: Option<Secret>,
    /// File that contains the join token.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// IP address at which other machines reach this node; with dual stack one of each family [default: detected from the
    /// default route].
    #[arg(long, value_name = "IP[,IP]")]
    node_ip: Option<PerFamily<IpAddr>>,
    /// Public address of this node, at which nodes behind NAT reach its pods; with dual stack one of each family
    /// [default: none].
    #[arg(long, value_name = "IP[,IP]")]
    node_external_ip: Option<PerFamily<IpAddr>>,
    /// Port of the node's kubelet API [default: 10250; with --network-only, 10251].
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Parent cgroup of all pods [default: trireme].
    #[arg(long, value_name = "CGROUP")]
    cgroup_parent: Option<String>,
    /// HTTP proxy for image pulls; NO_PROXY applies [default: HTTPS_PROXY and HTTP_PROXY].
    #[arg(long, value_name = "URL")]
    image_proxy: Option<Secret>,
    /// Registry to access over HTTP, without TLS (repeatable).
    #[arg(long = "insecure-registry", value_name = "HOST:PORT", value_delimiter = ',')]
    insecure_registries: Vec<String>,
    #[command(flatten)]
    images: ImageOptions,
    /// DNS server for names outside the cluster (repeatable) [default: name servers in --resolv-conf if it is set, or
    /// else in /etc/resolv.conf].
    #[arg(long, value_name = "IP[:PORT]", value_delimiter = ',')]
    upstream_dns: Vec<NameServer>,
    /// resolv.conf of pods with `dnsPolicy: Default`, and source of the name servers of the cluster DNS [default:
    /// /etc/resolv.conf, or that of systemd-resolved].
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<PathBuf>,
    /// Address for health checks of the service proxy by load balancers (/healthz); port 0 disables them [default:
    /// 0.0.0.0:10256, or :: with IPv6].
    #[arg(long, value_name = "IP:PORT")]
    healthz_bind_address: Option<SocketAddr>,
    /// Labels to register the node with (comma-separated, repeatable).
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    node_labels: Vec<String>,
    /// Maximum number of pods on this node [default: 110].
    #[arg(long, value_name = "N")]
    max_pods: Option<u32>,
    /// Time for which the data of deleted local volumes is kept, unless the disk needs the space; 0 erases it at once
    /// [default: 24h].
    #[arg(long, value_name = "DURATION")]
    volume_retention: Option<String>,
    /// Start pods after a reboot while no server answers. Keeps their Secrets, tokens, ConfigMaps and local claims in the
    /// data directory, unencrypted.
    #[arg(long)]
    start_pods_offline: bool,
    /// Directory of `Localhost` seccomp profiles [default: `seccomp` in the data directory].
    #[arg(long, value_name = "DIR")]
    seccomp_dir: Option<PathBuf>,
    /// Path of the host that hostPath and local volumes use in place of a path of the node (repeatable).
    #[arg(long, value_name = "NODE_PATH=HOST_PATH[:ro]", hide = true)]
    host_path_map: Vec<String>,
    /// Use the RuntimeDefault seccomp profile, instead of Unconfined, for containers that set none.
    #[arg(long)]
    seccomp_default: bool,
    /// Unsafe sysctls that pods may set, besides the safe ones; a trailing * matches any ending (comma-separated,
    /// repeatable).
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<String>,
    /// OCI runtime, such as runsc, for pods whose RuntimeClass has the handler NAME; the arguments are its global
    /// options (repeatable).
    #[arg(long = "runtime-handler", value_name = "NAME=PROGRAM[,ARG...]")]
    runtime_handlers: Vec<String>,
    #[command(flatten)]
    machine: MachineOptions,
    #[command(flatten)]
    logs: LogOptions,
    /// OTLP/HTTP receiver of traces, such as `http://collector:4318` [default: no tracing].
    #[arg(long, value_name = "URL")]
    tracing_endpoint: Option<String>,
    /// IP range for Services, as on the servers [default: 10.96.0.0/16, fd00:10:96::/112 for IPv6].
    #[arg(long, value_name = "CIDR[,CIDR]")]
    service_cidr: Option<PerFamily<IpNet>>,
    /// IP range for pods, as on the servers [default: 10.244.0.0/16].
    #[arg(long, value_name = "CIDR[,CIDR]")]
    cluster_cidr: Option<PerFamily<IpNet>>,
    /// DNS domain of the cluster [default: cluster.local].
    #[arg(long, value_name = "DOMAIN")]
    cluster_domain: Option<String>,
    #[command(flatten)]
    network: AddOnOptions,
    #[command(flatten)]
    bgp: BgpOptions,
}

/// Address of a DNS server, by default with port 53.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
struct NameServer(SocketAddr);

impl std::str::FromStr for NameServer {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let address = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 53)));
        address.map(NameServer).ok().context("must be an IP address, or IP:PORT")
    }
}

impl TryFrom<String> for NameServer {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Resolved options, with defaults.
pub struct Settings {
    pub name: String,
    pub data_dir: PathBuf,
    pub host_path_map: agent::HostPathMap,
    pub join: Vec<String>,
    pub token: Option<Secret>,
    /// One for each address family; not empty.
    pub stacks: Vec<network::Stack>,
    /// The addresses in `stacks` that the options do not set.
    pub detected_addresses: Vec<DetectedAddress>,
    pub external_ips: Vec<IpAddr>,
    pub port: u16,
    pub cgroup_parent: String,
    pub image_proxy: Option<Secret>,
    pub insecure_registries: Vec<String>,
    pub images: ImageOptions,
    pub upstream_dns: Vec<SocketAddr>,
    pub resolv_conf: Option<PathBuf>,
    pub healthz_address: Option<SocketAddr>,
    pub labels: Vec<(String, String)>,
    pub max_pods: u32,
    pub volume_retention: Duration,
    pub start_pods_offline: bool,
    pub security: agent::SecurityConfig,
    pub runtime_handlers: Vec<runtime::Handler>,
    pub machine: MachineOptions,
    pub logs: LogOptions,
    pub tracing_endpoint: Option<String>,
    pub cluster_domain: String,
    pub add_ons: AddOns,
    pub bgp: Option<network::BgpConfig>,
}

/// Locations of an agent's data.
pub struct Directories {
    pub data_dir: PathBuf,
    pub cgroup_parent: String,
    pub log_dir: PathBuf,
    pub log_links_dir: Option<PathBuf>,
}

/// Values that an agent takes from the server that starts it, as on the command line.
pub struct ServerDefaults {
    pub name: String,
    pub join: String,
    pub node_ip: Option<String>,
    pub cluster_cidr: String,
    pub service_cidr: Option<String>,
    pub cluster_domain: String,
}

impl ServerDefaults {
    /// Returns the flags for the agent's configuration file, and for each value that the file does not set.
    pub fn arguments(self, path: Option<&Path>) -> Result<Vec<String>> {
        let file: Options = config::read(path)?;
        let data_dir = file.directories().data_dir;
        let flags = [
            ("config", true, path.map(|path| path.display().to_string())),
            ("name", file.name.is_none(), joined_name(&data_dir).or(Some(self.name))),
            ("join", file.join.is_empty(), Some(self.join)),
            ("node-ip", file.node_ip.is_none(), self.node_ip),
            ("cluster-cidr", file.cluster_cidr.is_none(), Some(self.cluster_cidr)),
            ("service-cidr", file.service_cidr.is_none(), self.service_cidr),
            ("cluster-domain", file.cluster_domain.is_none(), Some(self.cluster_domain)),
        ];
        let needed = flags.into_iter().filter(|(_, is_needed, _)| *is_needed);
        Ok(needed.filter_map(|(flag, _, value)| Some(format!("--{flag}={}", value?))).collect())
    }
}

/// Returns whether the agent may use the kubelet's own directories. Other agents may run on the machine beside one with
/// another data directory, for example those of a local cluster.
pub fn owns_machine(data_dir: &Path) -> bool {
    data_dir == Defaults::default().agent()
}

fn volume_retention(text: Option<String>) -> Result<Duration> {
    let parse = |text: String| terminal::duration::parse(&text).context("--volume-retention");
    text.map_or(Ok(agent::VOLUME_RETENTION), parse)
}

/// Returns the default directory of container logs, and that of the links to them.
pub(super) fn log_dirs(data_dir: &Path) -> (PathBuf, Option<PathBuf>) {
    let [logs, links] = LOG_DIRS.map(PathBuf::from);
    if owns_machine(data_dir) { (logs, Some(links)) } else { (data_dir.join("pod-logs"), None) }
}

impl Options {
    /// Returns the directories that the options set, or their defaults.
    pub fn directories(&self) -> Directories {
        let data_dir = self.data_dir.clone().unwrap_or_else(|| Defaults::default().agent());
        let (log_dir, log_links_dir) = log_dirs(&data_dir);
        Directories {
            data_dir,
            cgroup_parent: self.cgroup_parent.clone().unwrap_or_else(|| CGROUP_PARENT.into()),
            log_dir: self.machine.pod_logs_dir.clone().unwrap_or(log_dir),
            log_links_dir,
        }
    }

    /// Validates the options and fills in the defaults.
    pub fn resolve(self) -> Result<Settings> {
        if self.join.is_empty() {
            bail!("--join is required: the URL of an API server, such as https://HOST:6443");
        }
        agent::check_allowed_sysctls(&self.allowed_unsafe_sysctls)
            .map_err(|reason| anyhow::anyhow!("--allowed-unsafe-sysctls: {reason}"))?;
        let Directories { data_dir, cgroup_parent, .. } = self.directories();
        let (stacks, detected_addresses) = self.stacks(&data_dir)?;
        let has_ipv6 = stacks.iter().any(|stack| stack.node_ip.is_ipv6());
        let healthz_address = self.healthz_bind_address.unwrap_or(default_healthz_address(has_ipv6));
        let host_path_map = agent::HostPathMap::parse(&self.host_path_map).context("hostPathMap")?;
        let add_ons = self.network.resolve(&host_path_map)?;
        let external_ips = self.node_external_ip.map_or_else(Vec::new, |all| all.0);
        external_ips.iter().try_for_each(|address| check_external_ip(*address, &stacks))?;
        anyhow::ensure!(
            external_ips.is_empty() || !add_ons.is_network_only,
            "--node-external-ip conflicts with --network-only: the kubelet sets the addresses of the node"
        );
        config::check_tracing_endpoint(self.tracing_endpoint.as_deref())?;
        let name = self.name.or_else(|| joined_name(&data_dir));
        Ok(Settings {
            name: name.map_or_else(config::host_name, Ok)?,
            join: self.join,
            token: config::token(self.token, self.token_file.as_deref())?,
            bgp: self.bgp.resolve(&stacks)?,
            stacks,
            detected_addresses,
            external_ips,
            port: self.port.unwrap_or(if add_ons.is_network_only { 10251 } else { 10250 }),
            cgroup_parent,
            image_proxy: self.image_proxy,
            insecure_registries: self.insecure_registries,
            images: self.images,
            upstream_dns: self.upstream_dns.iter().map(|server| server.0).collect(),
            resolv_conf: self.resolv_conf,
            healthz_address: (healthz_address.port() != 0).then_some(healthz_address),
            labels: self.node_labels.iter().map(|label| parse_label(label)).collect::<Result<_>>()?,
            max_pods: self.max_pods.unwrap_or(110),
            volume_retention: volume_retention(self.volume_retention)?,
            start_pods_offline: self.start_pods_offline,
            security: agent::SecurityConfig {
                seccomp_dir: self.seccomp_dir.unwrap_or(data_dir.join("seccomp")),
                seccomp_default: self.seccomp_default,
                allowed_unsafe_sysctls: self.allowed_unsafe_sysctls,
            },
            runtime_handlers: runtime::Handler::load_all(&self.runtime_handlers)
                .context("--runtime-handler")?,
            data_dir,
            host_path_map,
            add_ons,
            logs: self.logs,
            tracing_endpoint: self.tracing_endpoint,
            machine: self.machine,
            cluster_domain: config::cluster_domain(self.cluster_domain)?,
        })
    }

    fn stacks(&self, data_dir: &Path) -> Result<(Vec<network::Stack>, Vec<DetectedAddress>)> {
        let pods = families::cluster_cidrs(self.cluster_cidr.clone())?;
        let services = self.service_cidr.as_ref().map_or(&[][..], |all| &all.0);
        let services = families::service_cidrs(&pods, services)?;
        let ips = self.node_ip.as_ref().map_or(&[][..], |all| &all.0);
        let mut detected = Vec::new();
        let detect = |is_ipv6| -> Result<IpAddr> {
            let address = DetectedAddress::detect("--node-ip", is_ipv6, data_dir, &self.join)?;
            detected.push(address.clone());
            Ok(address.ip())
        };
        let ips = families::for_each_family(&pods, ("--node-ip", ips), detect)?;
        let stack = |i: usize| network::Stack {
            node_ip: ips[i],
            service_cidr: services[i].trunc(),
            cluster_cidr: pods[i].trunc(),
        };
        Ok(((0..pods.len()).map(stack).collect(), detected))
    }
}

fn check_external_ip(address: IpAddr, stacks: &[network::Stack]) -> Result<()> {
    let problem = match stacks.iter().find(|stack| stack.node_ip.is_ipv4() == address.is_ipv4()) {
        None => "the cluster does not have this address family",
        Some(stack) if stack.cluster_cidr.contains(&address) => "it is in the range of pods",
        Some(stack) if stack.service_cidr.contains(&address) => "it is in the range of Services",
        Some(_) if !https::is_remote(address) => "other machines cannot reach this address",
        Some(_) => return Ok(()),
    };
    anyhow::bail!("invalid --node-external-ip {address}: {problem}")
}

/// Returns the listen address of kube-proxy's `/healthz`, which load balancers of clouds check.
fn default_healthz_address(has_ipv6: bool) -> SocketAddr {
    let ip = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    SocketAddr::new(ip, network::HEALTHZ_PORT)
}

fn parse_label(text: &str) -> Result<(String, String)> {
    let (key, value) =
        text.split_once('=').with_context(|| format!("invalid label {text:?}: must be KEY=VALUE"))?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_keys_are_refused_with_their_equivalents() {
        for (text, key, equivalent) in [
            ("labels: [a=b]", "`labels`", "`nodeLabels`"),
            ("machine: {taints: ['k:NoExecute']}", "`taints`", "`registerWithTaints`"),
            ("machine: {reserved: [cpu=1]}", "`reserved`", "`systemReserved`"),
        ] {
            let error = config::parse::<Options>(text).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains(equivalent), "{error}");
        }
    }

    #[test]
    fn external_addresses_that_cannot_work_are_refused() {
        let (cluster_cidr, service_cidr) =
            ("10.244.0.0/16".parse().unwrap(), "10.96.0.0/16".parse().unwrap());
        let stacks = [network::Stack { node_ip: [10, 0, 0, 1].into(), cluster_cidr, service_cidr }];
        check_external_ip([203, 0, 113, 1].into(), &stacks).unwrap();
        for (address, reason) in [
            ("10.244.0.5", "pods"),
            ("10.96.0.1", "Services"),
            ("127.0.0.1", "cannot reach"),
            ("2001:db8::5", "family"),
        ] {
            let error = check_external_ip(address.parse().unwrap(), &stacks).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn an_empty_address_name_or_number_is_not_set() {
        let options: Options = config::parse("{nodeIp: '', wireguard: '', maxPods: ''}").unwrap();
        assert_eq!(format!("{options:?}"), format!("{:?}", Options::default()));
    }

    #[test]
    fn a_flag_in_camel_case_is_a_key() {
        let parse = |text: &str| config::parse::<Options>(text).map(|options| format!("{options:?}"));
        let guessed =
            parse("insecureRegistry: [r]\nevictionHard: [x]\nnodeLabel: [a=b]\nmachine: {podLogsDir: /l}");
        let documented =
            parse("insecureRegistries: [r]\nnodeLabels: [a=b]\nmachine: {evictionHard: [x], podLogsDir: /l}");
        assert_eq!(guessed.unwrap(), documented.unwrap());
        for (text, expected) in [
            ("evictionHard: [x]\nmachine: {evictionHard: [y]}", "conflicts with machine.evictionHard"),
            ("evictionHard: [x]\nprot: 1", "prot"),
        ] {
            assert!(parse(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }
}
