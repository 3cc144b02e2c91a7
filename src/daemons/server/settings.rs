//! Settings of a server: its options, validated and with defaults.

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

use super::options::backup_options::BackupSettings;
use super::options::eviction::EvictionSettings;
use super::options::identity::Identity;
use super::options::observability::ObservabilityOptions;
use super::options::set_options::set_options;
use super::options::switches::Switches;
use super::options::{Directories, Options, admission, audit, load_balancer};
use crate::daemons::machines::record::{Record, SharedSettings};
use crate::support::config;
use host::address::DetectedAddress;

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
    pub manifests: manifests::report::Directory,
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
    pub(crate) backup: BackupSettings,
    pub(super) history: undo::HistoryLimits,
    pub(super) observability: ObservabilityOptions,
    pub takeover: Takeover,
}

/// How a server has got its settings.
#[derive(Default)]
pub struct Takeover {
    /// Its own configuration.
    pub record: Record,
    /// The settings that the other servers had for it at its start.
    pub(super) chosen: SharedSettings,
    /// Those of them that it does not use, each with the reason.
    pub(super) omitted: Vec<(String, String)>,
    /// Reason why it cannot serve with them.
    pub problem: Option<String>,
    /// Reason why it must not make backups.
    pub refusal: Option<String>,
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
    /// Validates the options and fills in the defaults.
    pub fn resolve(options: &Options) -> Result<Settings> {
        if options.passive && options.join.is_empty() {
            anyhow::bail!(
                "a passive server cannot run a cluster alone: add --join https://SERVER:6443 with an active server, or remove --passive"
            );
        }
        options.observability.validate()?;
        let Directories { data_dir, member_record_dir, agent_config } = options.directories();
        let cluster_cidrs = cluster_cidrs(options)?;
        let pods: Vec<IpNet> = cluster_cidrs.iter().map(|(cidr, _)| *cidr).collect();
        let any_address = unspecified(pods[0]);
        let listen = options.listen.unwrap_or(SocketAddr::new(any_address, 6443));
        check_virtual_ip(options.virtual_ip, listen)?;
        let services = options.service_cidr.as_ref().map(|given| families::service_cidrs(&pods, &given.0));
        let quota = options.quota_backend_bytes.map(|bytes| plausible_size(bytes, 1024));
        let quota = quota.transpose().context("--quota-backend-bytes")?;
        let name = options.name.clone().or_else(|| super::member::recorded_name(&data_dir));
        let (advertise_address, detected_address) =
            advertise_address(options.advertise_address, pods[0], &data_dir, &options.join)?;
        // With a fallback address, the subnet of the virtual IP may be missing.
        let has_fallback_address = detected_address.as_ref().is_some_and(DetectedAddress::is_fallback);
        Ok(Settings {
            options: set_options(options)?,
            name: name.map_or_else(config::host_name, Ok)?,
            listen,
            advertise_address,
            detected_address,
            peer_listen: apart_from(
                listen,
                options.peer_listen.unwrap_or(SocketAddr::new(any_address, 2380)),
            )?,
            join: options.join.clone(),
            learner: options.learner,
            passive: options.passive,
            token: config::token(options.token.clone(), options.token_file.as_deref())?,
            with_agent: options.with_agent,
            switches: Switches::resolve(options)?,
            standalone: None,
            verify_kubelet_certificates: options.verify_kubelet_certificates,
            agent_config,
            virtual_ip: if has_fallback_address { None } else { options.virtual_ip },
            manifests: manifests::report::Directory::new(
                options.manifests_dir.clone().unwrap_or(data_dir.join("manifests")),
            ),
            tls_san: certificate_names(options),
            member_record_dir,
            service_cidrs: services.transpose()?,
            cluster_cidrs,
            load_balancer_addresses: load_balancer_addresses(options, &pods)?,
            cluster_domain: config::cluster_domain(options.cluster_domain.clone())?,
            encryption_provider_config: options.encryption_provider_config.clone(),
            admission: admission_config(options)?,
            scheduler: scheduler_config(options.scheduler_config.as_ref())?,
            identity: Identity::resolve(options)?,
            audit: audit::config(options)?,
            node_ports: options.service_node_port_range.as_deref().map(node_ports).transpose()?,
            request_timeout: options.request_timeout.as_deref().map(request_timeout).transpose()?,
            max_requests: max_requests(options),
            quota_backend_bytes: quota,
            eviction: options.eviction.resolve()?,
            backup: options.backup.resolve(&data_dir)?,
            history: options.history.resolve(quota)?,
            observability: options.observability.clone(),
            takeover: Takeover::default(),
            data_dir,
        })
    }

    /// Returns the virtual IP if this server may hold it. A passive one never does, so it may be in another subnet.
    pub fn claimable_virtual_ip(&self) -> Option<IpAddr> {
        if self.passive { None } else { self.virtual_ip }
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
        let own_urls = self.urls();
        let mut join_urls = self.join.iter().map(|url| url.trim_end_matches('/').to_owned());
        let needs_other_server = self.passive && self.virtual_ip.is_none();
        if needs_other_server && let Some(url) = join_urls.find(|url| !own_urls.contains(url)) {
            return url;
        }
        format!("https://{}", self.public_address())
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

/// Returns the address for peers, unless the API listens on it.
fn apart_from(api: SocketAddr, peers: SocketAddr) -> Result<SocketAddr> {
    let overlap = api.ip() == peers.ip() || api.ip().is_unspecified() || peers.ip().is_unspecified();
    let is_shared = overlap && api.port() == peers.port() && api.port() != 0;
    anyhow::ensure!(!is_shared, "--listen {api} and --peer-listen {peers} need different ports");
    Ok(peers)
}

fn check_virtual_ip(address: Option<IpAddr>, listen: SocketAddr) -> Result<()> {
    let Some(address) = address else { return Ok(()) };
    if !listen.ip().is_unspecified() || (address.is_ipv6() && listen.is_ipv4()) {
        let all = SocketAddr::new(unspecified(address.into()), listen.port());
        anyhow::bail!("--virtual-ip {address} needs --listen {all}, not {listen}");
    }
    Ok(())
}

fn certificate_names(options: &Options) -> Vec<String> {
    let virtual_ip = options.virtual_ip.map(|address| address.to_string());
    options.tls_san.iter().cloned().chain(virtual_ip).collect()
}

fn load_balancer_addresses(options: &Options, pods: &[IpNet]) -> Result<Vec<controllers::AddressRange>> {
    let pool = load_balancer::parse(&options.load_balancer_addresses, pods)?;
    load_balancer::check_outside(&pool, options.virtual_ip.map(IpNet::from).as_slice(), "--virtual-ip")?;
    Ok(pool)
}

fn admission_config(options: &Options) -> Result<apiserver::AdmissionConfig> {
    admission::config(
        &options.enable_admission_plugins,
        &options.disable_admission_plugins,
        options.admission_control_config_file.as_deref(),
    )
}

/// Returns the sum of Kubernetes' two in-flight limits, which API priority and fairness shares among its levels.
fn max_requests(options: &Options) -> Option<usize> {
    match (options.max_requests_inflight, options.max_mutating_requests_inflight) {
        (None, None) => None,
        (reads, writes) => Some(reads.unwrap_or(0) + writes.unwrap_or(0)),
    }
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

fn cluster_cidrs(options: &Options) -> Result<Vec<(IpNet, u8)>> {
    let size = options.node_cidr_mask_size.unwrap_or(24);
    anyhow::ensure!((16..=28).contains(&size), "--node-cidr-mask-size must be from 16 to 28, not {size}");
    let size_ipv6 = options.node_cidr_mask_size_ipv6.unwrap_or(64);
    let with_size = |cidr: IpNet| match cidr {
        IpNet::V4(_) => Ok((cidr, size)),
        IpNet::V6(_) if (48..=120).contains(&size_ipv6) && size_ipv6 > cidr.prefix_len() => {
            Ok((cidr, size_ipv6))
        }
        IpNet::V6(_) => anyhow::bail!(
            "--node-cidr-mask-size-ipv6 must be from 48 to 120 and longer than the prefix of --cluster-cidr {cidr}, not {size_ipv6}"
        ),
    };
    families::cluster_cidrs(options.cluster_cidr.clone())?.into_iter().map(with_size).collect()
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
        Some(address) if address.is_unspecified() => {
            anyhow::bail!(
                "--advertise-address {address} must be an address at which others reach this machine"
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
    fn values_with_which_a_server_cannot_work_are_refused() {
        for (keys, expected) in [
            ("tracingEndpoint: 'localhost:4317'", "must be the URL"),
            ("peerListen: '192.0.2.7:6443'", "need different ports"),
            ("advertiseAddress: 0.0.0.0", "others reach"),
            ("clusterDomain: a b", "must be a DNS name"),
            ("clusterCidr: 10.1.0.0/16, serviceCidr: 10.0.0.0/12", "leaves no address"),
            ("auditLogPath: /", "is a directory"),
        ] {
            let address = if keys.starts_with("advertise") { "" } else { "advertiseAddress: 192.0.2.7, " };
            let options = config::parse(&format!("{{name: a, {address}{keys}}}")).unwrap();
            let error = Settings::resolve(&options).err().expect(keys).to_string();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }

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
