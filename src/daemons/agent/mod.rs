//! `trireme agent`: runs one node with its containers, pod network, service proxy and DNS.
//!
//! - `options`, with `add_ons`, `bgp`, `images`, `logs` and `machine`: flags and configuration file;
//!   `registry_source`: the registry settings of each pull
//! - `join`: credentials of the node; `member`: its connection, with `request_metrics`;
//!   `registration`: checks that it can register; `dns`: the process of the cluster DNS
//! - `prerequisites`: cgroups and file system of a new node; `resolvers`: the upstream name servers
//! - `kubelet_dir`: the link from the kubelet's directory; `kubelet_process`: the process that names it;
//!   `cni_plugin`: the plugin for the pods of a kubelet

mod add_ons;
mod bgp;
pub mod cni_plugin;
pub mod dns;
mod images;
mod join;
pub mod kubelet_dir;
pub mod kubelet_process;
mod logs;
mod machine;
mod member;
mod options;
mod prerequisites;
mod registration;
pub mod registry_source;
mod request_metrics;
mod resolvers;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use agent::contact::credentials::has_joined;
use anyhow::{Context, Result};
use host::data_dir::{AGENT_SOCKET, runtime_root};
use rustix::mount::MountPropagationFlags;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::daemons::machines::configuration::Configuration;
use crate::daemons::machines::upload;
use crate::support::config::Flags;
use crate::support::logging::LogOptions;
use crate::support::release::RELEASE;
use host::process::reexec;
pub use join::node_client;
use kubelet_dir::KUBELET_DIR;
use member::Member;
use options::log_dirs;
pub use options::owns_machine;
pub use options::{Directories, Options, ServerDefaults, Settings};

/// Worker threads of the async runtime, and threads for blocking file operations.
const MAX_WORKERS: usize = 4;
const MAX_BLOCKING_THREADS: usize = 16;

/// Runs the node until a signal stops it, and restarts it when its address changes. Its containers continue to run.
pub fn run(flags: &Flags<Options>, log: &LogOptions) -> Result<()> {
    host::privilege::check()?;
    // Users of containers must be able to read the root directories, layers and files that the agent creates.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let settings = flags.options()?.resolve()?;
    let configuration =
        Configuration::of_agent(flags.path(), flags.values()?, backup::environment::of_process());
    join::check_name(&settings)?;
    validate_for_start(&settings)?;
    if runtime::rootless::is_rootless() {
        // `mountPropagation` needs shared mounts. The kernel lets none propagate out of a user namespace.
        rustix::mount::mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)
            .context("share the mounts of the user namespace")?;
    }
    // The allocator keeps a part of the heap per thread. A limit keeps memory use low on large machines, and after
    // the simultaneous start of a hundred pods.
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_WORKERS);
    let runtime = crate::support::allocator::runtime_builder()
        .worker_threads(threads)
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .build()?;
    let root = runtime_root(&settings.data_dir);
    // Before an upgrade replaces the file, after which the kernel reports no path.
    let program = std::env::current_exe().context("find the path of this program")?;
    let terminated = runtime.block_on(async { host::signals::cancel_on_termination() })?;
    let stop = terminated.child_token();
    let result = runtime.block_on(async {
        reexec::reap_inherited_children();
        for address in &settings.detected_addresses {
            address.follow(&stop).await?;
        }
        let purge = tokio::spawn(purge_free_memory());
        let result = run_node(settings, configuration, log, stop.clone()).await;
        purge.abort();
        result
    });
    let restarts = stop.is_cancelled() && !terminated.is_cancelled() && reexec::is_due(&terminated);
    drop(runtime);
    result.inspect_err(|error| stop_duplicates(error, &root))?;
    if restarts { reexec::execute_again(&program) } else { Ok(()) }
}

/// Stops the containers of this machine if another one has taken over its node name, and with it its pods.
fn stop_duplicates(error: &anyhow::Error, runtime_root: &Path) {
    if !matches!(error.downcast_ref(), Some(agent::NameConflict::InUse { .. })) {
        return;
    }
    let stop = || -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(agent::stop_pods(runtime_root, Duration::MAX, |_| {}))?)
    };
    if let Err(error) = stop() {
        tracing::error!(%error, "containers not stopped: they also run on the other machine");
    }
}

/// Returns free memory to the machine within seconds, for use by pods. The allocator alone would keep it until the
/// next allocation of new pages, which is rare in an agent with a steady set of pods. Returning every page at once
/// would cost more than all other memory management of a pod start.
async fn purge_free_memory() {
    unsafe extern "C" {
        fn mi_option_set(option: std::ffi::c_int, value: std::ffi::c_long);
    }
    /// `mi_option_purge_delay`, in milliseconds.
    const PURGE_DELAY: std::ffi::c_int = 15;
    // SAFETY: calls a function of the allocator that is linked into this program; it only sets a number.
    unsafe { mi_option_set(PURGE_DELAY, 100) };
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        crate::support::allocator::release_unused();
    }
}

async fn run_node(
    settings: Settings,
    configuration: Configuration,
    log: &LogOptions,
    stop: CancellationToken,
) -> Result<()> {
    host::private_files::create_dir(&settings.data_dir)?;
    settings.add_ons.create_own_dirs(&settings.data_dir)?;
    if let Some(url) = &settings.tracing_endpoint {
        observe::trace::start(url, "kubelet", &settings.name, 0)
            .map_err(|reason| anyhow::anyhow!("invalid --tracing-endpoint {url:?}: {reason}"))?;
    }
    if settings.add_ons.is_network_only {
        return run_network(&settings, configuration, log, stop).await;
    }
    let is_new = !settings.data_dir.join("pods").exists();
    let containers = open_runtime(&settings).await?;
    let has_running_pods = containers.sandboxes().iter().any(|sandbox| sandbox.ready);
    let Member { client, servers, neighbours, tunnels, caches, tls, registry, renewer } =
        Member::connect(&settings, has_running_pods, &stop).await?;
    let node_name = settings.name.clone();
    let address = settings.stacks[0].node_ip;
    let claim = agent::NameClaim { client: client.clone(), node_name, address };
    let Some(claimed) = stop.run_until_cancelled(claim.at_start(is_new)).await else { return Ok(()) };
    claimed?;
    tokio::spawn(upload::keep_current(client.clone(), configuration));
    let linked = owns_machine(&settings.data_dir)
        .then(|| kubelet_dir::link(Path::new(KUBELET_DIR), &settings.data_dir));
    let warning = linked.and_then(Result::err).inspect(|error| tracing::warn!("{error}"));
    // The nodes of a local cluster share their processes, but not their directory.
    if settings.host_path_map.find(Path::new(KUBELET_DIR)).is_none() {
        let run = kubelet_process::keep_running(kubelet_dir::for_drivers(&settings.data_dir));
        tokio::spawn(stop.clone().run_until_cancelled_owned(run));
    }
    let network = network::start(network_config(&settings, &registry, log)?, caches, stop.clone()).await?;
    let mut config = agent_config(&settings, tls, registry, neighbours)?;
    (config.servers, config.tunnels) = (Some(servers), Some(tunnels));
    config.trials = Some(trial_config(&settings, is_new)?);
    config.warnings.extend(warning.map(|error| ("KubeletDirectoryNotLinked", error.to_string())));
    for stack in
        settings.stacks.iter().filter(|stack| network::kernel::placeholder::is_placeholder(stack.node_ip))
    {
        let message = format!(
            "Other machines cannot reach the placeholder {}: connect this one to a network",
            stack.node_ip
        );
        config.warnings.push(("NoNetworkAddress", message));
    }
    let pod_images = agent::PodImages::new(&client, &settings.name, config.static_pod_dir.clone());
    let socket = settings.data_dir.join(AGENT_SOCKET);
    let image_api = crate::support::image_api::serve(&socket, containers.clone(), pod_images.clone())?;
    agent::remove_cni_files(&settings.data_dir).context("remove the CNI plugin of --network-only")?;
    let renewal = tokio::spawn(renewer.run(stop.clone()));
    let result = agent::run(config, client, containers, network, pod_images, stop).await;
    renewal.abort();
    image_api.abort();
    result.map_err(|error| match error {
        agent::AgentError::Heartbeat(agent::HeartbeatError::Conflict(conflict)) => conflict.into(),
        other => other.into(),
    })
}

/// Provides the network for the pods of a kubelet.
async fn run_network(
    settings: &Settings,
    configuration: Configuration,
    log: &LogOptions,
    stop: CancellationToken,
) -> Result<()> {
    anyhow::ensure!(
        !runtime_root(&settings.data_dir).exists(),
        "{} has the containers of an agent without --network-only: drain the node, and run `trireme reset` first",
        settings.data_dir.display()
    );
    runtime::shim::create_cgroup(Path::new(&settings.cgroup_parent))
        .context("create the cgroup of the DNS process")?;
    let Member { client, tunnels, caches, tls, registry, renewer, .. } =
        Member::connect(settings, false, &stop).await?;
    tokio::spawn(upload::keep_current(client.clone(), configuration));
    let nodes = caches.nodes.clone();
    let network = network::start(network_config(settings, &registry, log)?, caches, stop.clone()).await?;
    let agent = agent::NetworkOnly {
        node_name: settings.name.clone(),
        data_dir: settings.data_dir.clone(),
        listen: SocketAddr::new(settings.stacks[0].node_ip, settings.port),
        volume_retention: settings.volume_retention,
        cni: (!settings.add_ons.uses_cni).then(|| settings.add_ons.cni.clone()),
        tunnels,
        tls,
        registry,
        client,
        nodes,
        network,
    };
    let renewal = tokio::spawn(renewer.run(stop.clone()));
    let result = agent.run(stop).await;
    renewal.abort();
    Ok(result?)
}

/// Validates the settings that the agent would otherwise read only after it has joined.
pub fn validate(settings: &Settings) -> Result<()> {
    let neighbours = Arc::new(agent::Neighbours::new(watch::channel(client::Endpoints::default()).1));
    let config = agent_config(settings, watch::channel(None).1, prometheus::Registry::new(), neighbours)?;
    join::check_name(settings)?;
    registration::check(settings, &config.taints)?;
    config.images.providers.iter().try_for_each(|(path, _)| agent::check_provider_config(path))?;
    let registries = settings.images.registries(runtime::RegistryConfig::default())?;
    runtime::check_registries(&registries)
        .map_err(|why| anyhow::anyhow!("invalid registry configuration: {why}"))
}

/// Like [`validate`], but a node that has joined only logs the problem: its pods need their agent more than a mirror or a label.
/// Also checks the machine of a new node.
pub fn validate_for_start(settings: &Settings) -> Result<()> {
    match validate(settings) {
        Err(error) if has_joined(&settings.data_dir) => tracing::warn!("invalid configuration: {error:#}"),
        other => other?,
    }
    prerequisites::check(settings, &runtime_root(&settings.data_dir))
}

async fn open_runtime(settings: &Settings) -> Result<Arc<runtime::Runtime>> {
    let config = runtime::RuntimeConfig {
        root: runtime_root(&settings.data_dir),
        shim_exe: std::env::current_exe().context("find the path of this program")?,
        cgroup_parent: settings.cgroup_parent.clone(),
        enforcement: settings.machine.enforcement(),
        registries: settings.images.registries(runtime::RegistryConfig {
            insecure_http: settings.insecure_registries.clone(),
            proxy: settings.image_proxy.clone(),
            ..Default::default()
        })?,
    };
    let source = registry_source::follow(settings.images.clone(), config.registries.clone());
    let runtime = runtime::Runtime::open(config).await?;
    runtime.follow_registries(source);
    Ok(runtime)
}

/// Returns the settings of the temporary runtime in which a container is tried.
pub fn trial_runtime(
    settings: &Settings,
    root: PathBuf,
    cgroup_parent: String,
) -> std::io::Result<runtime::RuntimeConfig> {
    Ok(runtime::RuntimeConfig {
        root,
        shim_exe: std::env::current_exe()?,
        cgroup_parent,
        enforcement: settings.machine.enforcement(),
        ..Default::default()
    })
}

/// The directory and the cgroup are below those of the node, so that a reset also removes an interrupted trial.
fn trial_config(settings: &Settings, is_first_start: bool) -> Result<agent::TrialConfig> {
    let root = runtime_root(&settings.data_dir).join("trial");
    let runtime = trial_runtime(settings, root, format!("{}/trial", settings.cgroup_parent));
    Ok(agent::TrialConfig {
        runtime: runtime.context("find the path of this program")?,
        is_first_start,
        needs_limits: !settings.machine.allows_missing_cgroups(),
    })
}

fn network_config(
    settings: &Settings,
    registry: &prometheus::Registry,
    log: &LogOptions,
) -> Result<network::NetworkConfig> {
    Ok(network::NetworkConfig {
        node_name: settings.name.clone(),
        stacks: settings.stacks.clone(),
        interface: None,
        state_dir: settings.data_dir.join("network"),
        cluster_domain: settings.cluster_domain.clone(),
        dns_ip: terminal::families::dns_address(settings.stacks[0].service_cidr)?,
        dns_command: dns::command(&settings.cgroup_parent, log),
        external_dns: settings.add_ons.cluster_dns,
        has_service_proxy: settings.add_ons.has_service_proxy,
        has_firewall_rules: settings.add_ons.has_firewall_rules,
        uses_cni: settings.add_ons.uses_cni,
        has_dns_pod: settings.add_ons.has_dns_pod(),
        cni: settings.add_ons.cni.clone(),
        encryption: settings.add_ons.encryption,
        allows_unencrypted_external: settings.add_ons.allows_unencrypted_external,
        bgp: settings.bgp.clone(),
        upstream_dns: resolvers::follow(settings)?,
        healthz_address: settings.healthz_address,
        registry: registry.clone(),
    })
}

/// Returns the network settings that other nodes and `trireme why` read from the Node.
fn published_network(settings: &Settings) -> Result<network::trace::NodeNetwork> {
    use network::trace::AddOn;
    let add_ons = [
        settings.add_ons.uses_cni.then_some(AddOn::PodNetwork),
        (!settings.add_ons.has_service_proxy).then_some(AddOn::ServiceProxy),
        settings.add_ons.cluster_dns.map(|_| AddOn::ClusterDns),
    ];
    let built_in_dns = terminal::families::dns_address(settings.stacks[0].service_cidr)?;
    Ok(network::trace::NodeNetwork {
        cluster_cidrs: settings.stacks.iter().map(|stack| stack.cluster_cidr).collect(),
        service_cidrs: settings.stacks.iter().map(|stack| stack.service_cidr).collect(),
        dns: settings.add_ons.cluster_dns.unwrap_or(built_in_dns),
        add_ons: add_ons.into_iter().flatten().collect(),
        healthz_port: settings.healthz_address.map(|address| address.port()),
        probe_port: (!settings.add_ons.uses_cni).then_some(network::PROBE_PORT),
    })
}

fn agent_config(
    settings: &Settings,
    tls: watch::Receiver<Option<agent::ServingIdentity>>,
    registry: prometheus::Registry,
    neighbours: Arc<agent::Neighbours>,
) -> Result<agent::AgentConfig> {
    let (log_dir, log_links_dir) = log_dirs(&settings.data_dir);
    let mut config = agent::AgentConfig {
        cdi_dirs: vec!["/etc/cdi".into(), "/var/run/cdi".into()],
        cri_socket_dir: owns_machine(&settings.data_dir).then(|| agent::CRI_SOCKET_DIR.into()),
        uses_cni: settings.add_ons.uses_cni,
        extensions: vec![volumes::NODE_EXTENSION],
        release: RELEASE.to_owned(),
        node_name: settings.name.clone(),
        node_ip: settings.stacks[0].node_ip,
        external_ips: settings.external_ips.clone(),
        second_node_ip: settings.stacks.get(1).map(|stack| stack.node_ip),
        data_dir: settings.data_dir.clone(),
        host_path_map: settings.host_path_map.clone(),
        log_dir,
        log_links_dir,
        log_limits: runtime::LogLimits::default(),
        log_retention: observe::logs::retention::Retention::DEFAULT,
        log_archive: None,
        volume_retention: settings.volume_retention,
        listen: SocketAddr::new(settings.stacks[0].node_ip, settings.port),
        tls,
        labels: settings.labels.iter().cloned().collect(),
        annotations: [published_network(settings)?.annotation()].into(),
        taints: Vec::new(),
        cloud: agent::CloudProvider::default(),
        max_pods: settings.max_pods,
        pod_max_pids: None,
        container_id_prefix: None,
        enforcement: settings.machine.enforcement(),
        reserved_cpu_millis: 0,
        reserved_memory_bytes: 0,
        reserved_disk_bytes: 0,
        eviction: agent::Eviction::default(),
        shutdown_grace: agent::ShutdownGrace::default(),
        systemd: agent::Systemd::default(),
        iscsi: agent::IscsiHost::default(),
        warnings: Vec::new(),
        trials: None,
        static_pod_dir: None,
        start_pods_offline: settings.start_pods_offline,
        neighbours,
        servers: None,
        tunnels: None,
        resolv_conf: match settings.resolv_conf.clone() {
            Some(path) => agent::ResolvConf::File(path),
            None => agent::ResolvConf::Detected(host::name_servers::resolv_conf),
        },
        security: settings.security.clone(),
        runtime_handlers: settings.runtime_handlers.clone(),
        images: settings.images.settings()?,
        timings: agent::Timings::default(),
        registry,
    };
    if settings.add_ons.has_dns_pod() {
        config.labels.insert(rules::nodes::DNS_POD_LABEL.to_owned(), "true".to_owned());
    }
    settings.machine.apply(&mut config, &settings.data_dir)?;
    anyhow::ensure!(
        config.external_ips.is_empty() || !config.cloud.is_external,
        "--node-external-ip conflicts with --cloud-provider: the cloud controller manager sets the addresses of the node"
    );
    settings.logs.apply(&mut config)?;
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use host::data_dir::Defaults;

    #[test]
    fn only_the_default_data_directory_has_its_logs_in_var_log() {
        let machine = (PathBuf::from("/var/log/pods"), Some(PathBuf::from("/var/log/containers")));
        assert_eq!(log_dirs(&Defaults::default().agent()), machine);
        assert_eq!(log_dirs(Path::new("/srv/n1")), (PathBuf::from("/srv/n1/pod-logs"), None));
    }

    fn settings(keys: &str) -> Settings {
        let text = format!("name: a\nnodeIp: 192.0.2.7\njoin: https://192.0.2.1:6443\n{keys}");
        crate::support::config::parse::<Options>(&text).unwrap().resolve().unwrap()
    }

    #[test]
    fn keys_of_a_kubelet_configuration_reach_the_agent() {
        let build = |keys: &str| {
            let neighbours = Arc::new(agent::Neighbours::new(watch::channel(client::Endpoints::default()).1));
            agent_config(&settings(keys), watch::channel(None).1, prometheus::Registry::new(), neighbours)
        };
        let keys = "kubeReserved: {cpu: 100m}\nsystemReserved: {cpu: 1}\nevictionHard: {memory.available: 5%}\n\
            crashLoopBackOff: {maxContainerRestartPeriod: 30s}\nserializeImagePulls: true\nimageGCHighThresholdPercent: 90\npodPidsLimit: 100";
        let built = build(keys).unwrap();
        assert_eq!((built.reserved_cpu_millis, built.eviction.thresholds.len()), (1100, 1));
        assert_eq!((built.timings.max_restart_delay_s, built.pod_max_pids), (Some(30), Some(100)));
        let timings = build("nodeStatusReportFrequency: 1m").unwrap().timings;
        assert_eq!(timings.status_refresh.map(|interval| interval.as_secs()), Some(60));
        assert_eq!((built.images.max_parallel_pulls, built.images.gc.high_percent), (Some(1), 90));
        for (keys, limit) in
            [("", Some(1)), ("serializeImagePulls: false", None), ("maxParallelImagePulls: 3", Some(3))]
        {
            assert_eq!(build(keys).unwrap().images.max_parallel_pulls, limit, "{keys}");
        }
        assert_eq!(
            build("containerIdPrefix: trireme").unwrap().container_id_prefix,
            Some(agent::IdPrefix::Trireme)
        );
        let limits = settings("cpuCFSQuota: false\nsingleProcessOOMKill: true").machine.enforcement();
        assert!(limits.no_cpu_quota && limits.single_process_oom_kill);
        for invalid in [
            "maxParallelImagePulls: 0",
            "containerIdPrefix: docker",
            "maxParallelImagePulls: 2\nserializeImagePulls: true",
            "maxContainerRestartPeriod: 6m",
            "nodeStatusReportFrequency: 1s",
        ] {
            assert!(build(invalid).is_err(), "{invalid}");
        }
    }
}
