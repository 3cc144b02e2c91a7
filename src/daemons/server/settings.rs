//! Settings of a server: its options merged with the configuration file, with defaults.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::formats::settings::plausible_size;
use base::Secret;
use ipnet::IpNet;

use super::member_record;
use super::options::backup_options::BackupSettings;
use super::options::eviction::EvictionSettings;
use super::options::identity::Identity;
use super::options::observability::ObservabilityOptions;
use super::options::set_options::set_options;
use super::options::switches::Switches;
use super::options::{Options, admission, audit, load_balancer};
use crate::support::config;
use host::address::DetectedAddress;
use host::data_dir::Defaults;
use terminal::families;

/// Resolved options of `trireme server`.
pub struct Settings {
    /// Options that were set, without credentials.
    pub options: BTreeMap<String, String>,
    pub name: String,
    pub data_dir: PathBuf,
    pub listen: SocketAddr,
    pub advertise_address: IpAddr,
    /// Set unless the options have the address.
    pub detected_address: Option<DetectedAddress>,
    pub peer_listen: SocketAddr,
    pub join: Vec<String>,
    pub learner: bool,
    pub passive: bool,
    pub token: Option<Secret>,
    pub with_agent: bool,
    pub(super) switches: Switches,
    /// Set if the server replaces kube-apiserver in a test or a rehearsal.
    pub standalone: Option<Standalone>,
    pub verify_kubelet_certificates: bool,
    pub agent_config: Option<PathBuf>,
    pub virtual_ip: Option<IpAddr>,
    pub manifests_dir: PathBuf,
    /// Additional names of the serving certificate, with the virtual IP.
    pub tls_san: Vec<String>,
    pub member_record_dir: PathBuf,
    /// `None`: the ranges in the store, or the defaults of a new cluster.
    pub service_cidrs: Option<Vec<IpNet>>,
    /// One for each address family, with the prefix length of a node's part; not empty.
    pub cluster_cidrs: Vec<(IpNet, u8)>,
    pub load_balancer_addresses: Vec<controllers::AddressRange>,
    pub cluster_domain: String,
    pub encryption_provider_config: Option<PathBuf>,
    pub admission: apiserver::AdmissionConfig,
    pub scheduler: scheduler::Config,
    pub(super) identity: Identity,
    pub audit: Option<apiserver::AuditConfig>,
    pub(super) node_ports: Option<RangeInclusive<u16>>,
    pub(super) request_timeout: Option<Duration>,
    pub max_requests: Option<usize>,
    pub quota_backend_bytes: Option<u64>,
    pub(super) eviction: EvictionSettings,
    pub(super) backup: BackupSettings,
    pub(super) history: undo::HistoryLimits,
    pub(super) observability: ObservabilityOptions,
}

/// Settings of a server without peers and real nodes. It makes no backups, and leaves no files outside its data directory.
#[derive(Clone, Debug, Default)]
pub struct Standalone {
    /// Number of simulated nodes; `None` disables the simulation.
    pub simulated_nodes: Option<u8>,
    /// Set if the server is the copy of a rehearsal.
    pub copy: Option<Arc<rehearse::CopyServer>>,
}

impl Settings {
    /// Reads the configuration file, merges it with the flags, which override it, and fills in the defaults.
    pub fn resolve(flags: &Options) -> Result<Settings> {
        let file: Options = config::read(flags.config.as_deref())?;
        let options = set_options(flags, &file)?;
        let identity = Identity::resolve(flags, &file)?;
        let passive = is_passive(flags, &file)?;
        let switches = Switches::resolve(flags, &file)?;
        let audit = audit::config(flags, &file)?;
        let max_requests = max_requests(flags, &file);
        let cluster_cidrs = cluster_cidrs(flags, &file)?;
        let pods: Vec<IpNet> = cluster_cidrs.iter().map(|(cidr, _)| *cidr).collect();
        let any_address = |port: u16| SocketAddr::new(unspecified(pods[0]), port);
        let listen = flags.listen.or(file.listen).unwrap_or_else(|| any_address(6443));
        let (virtual_ip, tls_san) = virtual_ip_and_names(flags, &file, listen)?;
        let pool = merge(&flags.load_balancer_addresses, &file.load_balancer_addresses);
        let pool = load_balancer::parse(&pool, &pods)?;
        load_balancer::check_outside(&pool, virtual_ip.map(IpNet::from).as_slice(), "--virtual-ip")?;
        let admission = admission_config(flags, &file)?;
        let services = flags.service_cidr.clone().or(file.service_cidr);
        let token_file = flags.token_file.clone().or(file.token_file);
        let member_record_dir = flags.member_record_dir.clone().or(file.member_record_dir);
        let token = flags.token.clone().or(file.token);
        let domain = flags.cluster_domain.clone().or(file.cluster_domain);
        let data_dir =
            flags.data_dir.clone().or(file.data_dir).unwrap_or_else(|| Defaults::default().server());
        let ports = flags.service_node_port_range.clone().or(file.service_node_port_range);
        let timeout = flags.request_timeout.clone().or(file.request_timeout);
        let quota = flags.quota_backend_bytes.or(file.quota_backend_bytes);
        let quota =
            quota.map(|bytes| plausible_size(bytes, 1024)).transpose().context("--quota-backend-bytes")?;
        let join = merge(&flags.join, &file.join);
        let (advertise_address, detected_address) =
            advertise_address(flags.advertise_address.or(file.advertise_address), pods[0], &data_dir, &join)?;
        let name = flags.name.clone().or(file.name).or_else(|| super::member::recorded_name(&data_dir));
        Ok(Settings {
            node_ports: ports.as_deref().map(node_ports).transpose()?,
            request_timeout: timeout.as_deref().map(request_timeout).transpose()?,
            options,
            admission,
            load_balancer_addresses: pool,
            identity,
            scheduler: scheduler_config(flags.scheduler_config.as_ref().or(file.scheduler_config.as_ref()))?,
            audit,
            max_requests,
            eviction: flags.eviction.resolve(&file.eviction)?,
            quota_backend_bytes: quota,
            name: name.map_or_else(config::host_name, Ok)?,
            backup: flags.backup.resolve(&file.backup, &data_dir)?,
            history: flags.history.resolve(&file.history, quota)?,
            observability: flags.observability.resolve(&file.observability)?,
            manifests_dir: flags
                .manifests_dir
                .clone()
                .or(file.manifests_dir)
                .unwrap_or(data_dir.join("manifests")),
            switches,
            standalone: None,
            verify_kubelet_certificates: flags.verify_kubelet_certificates
                || file.verify_kubelet_certificates,
            with_agent: flags.with_agent || file.with_agent,
            agent_config: flags.agent_config.clone().or(file.agent_config),
            // Its subnet may be missing.
            virtual_ip: virtual_ip
                .filter(|_| !detected_address.as_ref().is_some_and(DetectedAddress::is_fallback)),
            data_dir,
            listen,
            advertise_address,
            detected_address,
            peer_listen: flags.peer_listen.or(file.peer_listen).unwrap_or_else(|| any_address(2380)),
            join,
            learner: flags.learner || file.learner,
            passive,
            token: config::token(token, token_file.as_deref())?,
            tls_san,
            member_record_dir: member_record_dir.unwrap_or(member_record::DEFAULT_DIR.into()),
            service_cidrs: services.map(|given| families::service_cidrs(&pods, &given.0)).transpose()?,
            cluster_cidrs,
            cluster_domain: domain.unwrap_or("cluster.local".into()),
            encryption_provider_config: flags
                .encryption_provider_config
                .clone()
                .or(file.encryption_provider_config),
        })
    }

    pub(super) fn copy(&self) -> Option<&rehearse::CopyServer> {
        self.standalone.as_ref()?.copy.as_deref()
    }

    /// Returns the URLs of this server's API: the advertised address, and the loopback address if the API listens on
    /// it.
    pub fn urls(&self) -> Vec<String> {
        let port = self.listen.port();
        let mut urls = vec![format!("https://{}", SocketAddr::new(self.advertise_address, port))];
        if self.listen.ip().is_unspecified() {
            urls.push(format!("https://127.0.0.1:{port}"));
        }
        urls
    }

    /// Returns the URL for kubeconfigs. Without a virtual IP, a passive server names another server of `--join`.
    pub fn public_url(&self) -> String {
        let own = self.urls();
        let other =
            self.join.iter().map(|url| url.trim_end_matches('/').to_owned()).find(|url| !own.contains(url));
        other
            .filter(|_| self.passive && self.virtual_ip.is_none())
            .unwrap_or_else(|| format!("https://{}", self.public_address()))
    }

    /// Returns the address for clients that know only one: the virtual IP, if there is one.
    pub fn public_address(&self) -> SocketAddr {
        SocketAddr::new(self.virtual_ip.unwrap_or(self.advertise_address), self.listen.port())
    }

    /// Returns `HOST:PORT` at which other machines reach this server's API.
    pub fn api_address(&self) -> String {
        SocketAddr::new(self.advertise_address, self.listen.port()).to_string()
    }

    /// Returns the address (`IP:PORT`) at which other members reach this one.
    pub fn peer_address(&self) -> String {
        SocketAddr::new(self.advertise_address, self.peer_listen.port()).to_string()
    }
}

fn merge(flags: &[String], file: &[String]) -> Vec<String> {
    if flags.is_empty() { file } else { flags }.to_vec()
}

fn is_passive(flags: &Options, file: &Options) -> Result<bool> {
    let is_passive = flags.passive || file.passive;
    if is_passive && merge(&flags.join, &file.join).is_empty() {
        anyhow::bail!(
            "a passive server cannot run a cluster alone: add --join https://SERVER:6443 with an active server, or remove --passive"
        );
    }
    Ok(is_passive)
}

/// Returns the virtual IP, and the additional names of the serving certificate.
fn virtual_ip_and_names(
    flags: &Options,
    file: &Options,
    listen: SocketAddr,
) -> Result<(Option<IpAddr>, Vec<String>)> {
    let mut names = merge(&flags.tls_san, &file.tls_san);
    let Some(address) = flags.virtual_ip.or(file.virtual_ip) else { return Ok((None, names)) };
    if !listen.ip().is_unspecified() || (address.is_ipv6() && listen.is_ipv4()) {
        let all = SocketAddr::new(unspecified(address.into()), listen.port());
        anyhow::bail!("--virtual-ip {address} needs --listen {all}, not {listen}");
    }
    names.push(address.to_string());
    Ok((Some(address), names))
}

fn admission_config(flags: &Options, file: &Options) -> Result<apiserver::AdmissionConfig> {
    admission::config(
        &merge(&flags.enable_admission_plugins, &file.enable_admission_plugins),
        &merge(&flags.disable_admission_plugins, &file.disable_admission_plugins),
        flags.admission_control_config_file.as_deref().or(file.admission_control_config_file.as_deref()),
    )
}

/// Returns the sum of Kubernetes' two in-flight limits, which API priority and fairness shares among its levels.
fn max_requests(flags: &Options, file: &Options) -> Option<usize> {
    let reads = flags.max_requests_inflight.or(file.max_requests_inflight);
    let writes = flags.max_mutating_requests_inflight.or(file.max_mutating_requests_inflight);
    reads.or(writes).map(|_| reads.unwrap_or(0) + writes.unwrap_or(0))
}

/// Parses `FIRST-LAST`, `FIRST+OFFSET` or one port, as kube-apiserver does. Port 0 is left out: it means "not set".
fn node_ports(text: &str) -> Result<RangeInclusive<u16>> {
    let port = |text: &str| text.trim().parse::<u16>().ok();
    let (first, second) = text.split_once(['-', '+']).unwrap_or((text, text));
    let range = port(first).zip(port(second)).and_then(|(first, second)| {
        let last = if text.contains('+') { first.checked_add(second)? } else { second };
        Some(first.max(1)..=last)
    });
    range
        .filter(|range| !range.is_empty())
        .with_context(|| format!("invalid --service-node-port-range {text:?}: must be like 30000-32767"))
}

fn request_timeout(text: &str) -> Result<Duration> {
    terminal::duration::parse(text)
        .ok()
        .filter(|timeout| !timeout.is_zero())
        .with_context(|| format!("invalid --request-timeout {text:?}: must be a duration such as 300s"))
}

fn cluster_cidrs(flags: &Options, file: &Options) -> Result<Vec<(IpNet, u8)>> {
    let size = flags.node_cidr_mask_size.or(file.node_cidr_mask_size).unwrap_or(24);
    anyhow::ensure!((16..=28).contains(&size), "--node-cidr-mask-size must be from 16 to 28, not {size}");
    let size_ipv6 = flags.node_cidr_mask_size_ipv6.or(file.node_cidr_mask_size_ipv6).unwrap_or(64);
    let with_size = |cidr: IpNet| match cidr {
        IpNet::V4(_) => Ok((cidr, size)),
        IpNet::V6(_) if (48..=120).contains(&size_ipv6) && size_ipv6 > cidr.prefix_len() => {
            Ok((cidr, size_ipv6))
        }
        IpNet::V6(_) => anyhow::bail!(
            "--node-cidr-mask-size-ipv6 must be from 48 to 120 and longer than the prefix of --cluster-cidr {cidr}, not {size_ipv6}"
        ),
    };
    families::cluster_cidrs(flags.cluster_cidr.clone().or(file.cluster_cidr.clone()))?
        .into_iter()
        .map(with_size)
        .collect()
}

/// Pods reach the servers through a Service of the first family, whose range is `pods`.
fn advertise_address(
    given: Option<IpAddr>,
    pods: IpNet,
    data_dir: &Path,
    join: &[String],
) -> Result<(IpAddr, Option<DetectedAddress>)> {
    match given {
        Some(address) if address.is_ipv4() && pods.addr().is_ipv6() => {
            anyhow::bail!(
                "--advertise-address {address} must be an IPv6 address, like the first range of --cluster-cidr"
            )
        }
        Some(address) => Ok((address, None)),
        None => DetectedAddress::detect("--advertise-address", pods.addr().is_ipv6(), data_dir, join)
            .map(|detected| (detected.ip(), Some(detected))),
    }
}

fn unspecified(family: IpNet) -> IpAddr {
    if family.addr().is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

fn scheduler_config(path: Option<&PathBuf>) -> Result<scheduler::Config> {
    let Some(path) = path else { return Ok(scheduler::Config::default()) };
    scheduler::Config::read(path)
        .map_err(|error| anyhow::anyhow!("--scheduler-config {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_must_listen_on_the_virtual_ip() {
        for (keys, expected) in [
            ("virtualIp: 192.0.2.100", Ok("https://192.0.2.100:6443")),
            ("virtualIp: fd00::100, listen: '[::]:443'", Ok("https://[fd00::100]:443")),
            ("virtualIp: fd00::100", Err("needs --listen [::]:6443")),
            ("virtualIp: 192.0.2.100, listen: '192.0.2.7:443'", Err("needs --listen 0.0.0.0:443")),
            ("virtualIp: 192.0.2.100, loadBalancerAddresses: [192.0.2.96/28]", Err("overlaps --virtual-ip")),
        ] {
            let options =
                config::parse(&format!("{{name: a, advertiseAddress: 192.0.2.7, {keys}}}")).unwrap();
            match (Settings::resolve(&options).map(|settings| settings.public_url()), expected) {
                (Ok(url), Ok(expected)) => assert_eq!(url, expected),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                (found, _) => panic!("{keys}: {found:?}"),
            }
        }
    }

    #[test]
    fn node_ports_and_the_request_timeout_can_be_set() {
        let text =
            "{name: a, advertiseAddress: 192.0.2.7, service-node-port-range: 80-90, request-timeout: 5m}";
        let settings = Settings::resolve(&config::parse(text).unwrap()).unwrap();
        assert_eq!(settings.node_ports, Some(80..=90));
        assert_eq!(settings.request_timeout, Some(Duration::from_secs(300)));
        for (text, expected) in [
            ("0-65535", Some(1..=65535)),
            ("80+2", Some(80..=82)),
            ("80", Some(80..=80)),
            ("90-80", None),
            ("65535+1", None),
            ("0", None),
        ] {
            assert_eq!(node_ports(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn a_passive_server_needs_another_one_and_names_it_in_kubeconfigs() {
        let mut options =
            Options { passive: true, advertise_address: "192.0.2.3".parse().ok(), ..Options::default() };
        let url = |options: &Options| Settings::resolve(options).map(|settings| settings.public_url());
        assert!(url(&options).unwrap_err().to_string().contains("--join"));
        options.join = vec!["https://192.0.2.3:6443".into(), "https://192.0.2.1:6443".into()];
        assert_eq!(url(&options).unwrap(), "https://192.0.2.1:6443");
        options.virtual_ip = "192.0.2.9".parse().ok();
        assert_eq!(url(&options).unwrap(), "https://192.0.2.9:6443");
    }
}
