//! Starts the processes of a local cluster, each in its own namespace, in the order that joining requires.

use std::collections::BTreeSet;
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pki::JoinRole;

use super::earlier_paths;
use super::patience::Patience;
use super::tokens::create_token;
use crate::balancer::NODE_USER;
use crate::balancer::image_registry::clients;
use crate::local_cluster::layout::{
    API_PORT, Cluster, Files, GATEWAY_PORT, Host, IpFamily, LOAD_BALANCER_ADDRESSES, RELAY, Role,
    relay_address, switch_address,
};
use crate::local_cluster::load_pki;
use agent::contact::credentials;
use host::data_dir::Defaults;
use host::notify::Listener;
use host::process::{Process, Spawn};
use host::{member_file, private_files};
use terminal::families::{CLUSTER_CIDRS, PerFamily};
use terminal::progress;

/// Starts all processes that do not run, and waits until the servers are ready.
pub fn all(files: &Files, cluster: &Cluster) -> Result<()> {
    let notify = Listener::open(&PathBuf::from(format!("/run/trireme-{}/notify.sock", cluster.id)))?;
    progress::step("balancer", || start_balancer(files, cluster, &notify))?;
    let all: Vec<Host> = cluster.server_hosts().collect();
    let has_state = |host: &Host| member_file::has_state(&files.host(&host.name));
    let has_earlier_paths = earlier_paths::may_exist(files, cluster);
    if all.iter().any(has_state) {
        // Nodes that have joined before start in parallel with the servers. Servers that have the cluster's keys need
        // no token.
        if !has_earlier_paths {
            start_agents(files, cluster, false)?;
        }
        let has_keys = |host: &&Host| member_file::has_keys(&files.host(&host.name));
        let existing: Vec<Host> = all.iter().filter(has_keys).cloned().collect();
        progress::step("servers", || start_servers(files, cluster, &existing, &notify, false))?;
    } else {
        // The data of all servers was deleted on purpose: their records must not prevent a new cluster.
        remove_records(&files.members())?;
        let first: Vec<Host> = all.iter().take(1).cloned().collect();
        progress::step("first server", || start_servers(files, cluster, &first, &notify, true))?;
    }
    let cluster = &if has_earlier_paths { earlier_paths::keep(files, cluster)? } else { cluster.clone() };
    // A server is ready now and can issue tokens. The nodes start in parallel with the remaining servers.
    start_agents(files, cluster, true)?;
    progress::step("all servers", || start_servers(files, cluster, &all, &notify, false))?;
    super::project::add_storage_class(files, cluster)?;
    super::images::announce_registry(files, cluster)
}

fn remove_records(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Writes `DIR/admin.kubeconfig`, which uses the balancer's address.
pub fn write_kubeconfig(files: &Files, cluster: &Cluster) -> Result<PathBuf> {
    let path = files.kubeconfig();
    let pki = load_pki(files, cluster)?;
    let text = pki.admin_kubeconfig(&cluster.url())?;
    private_files::write(&path, text.as_bytes())?;
    if let Some(link) = Defaults::default().kubeconfig_link(&files.root)
        && !link.exists()
    {
        // A dangling link of a cluster that is gone.
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink("local/admin.kubeconfig", &link)
            .with_context(|| format!("create {}", link.display()))?;
    }
    Ok(path)
}

/// Returns the resolv.conf that the balancer writes for the nodes.
fn resolv_conf(files: &Files) -> PathBuf {
    files.root.join("run/resolv.conf")
}

fn balancer_arguments(files: &Files, cluster: &Cluster) -> Vec<String> {
    let servers: Vec<String> = cluster.api_addresses().iter().map(ToString::to_string).collect();
    let mut arguments = vec![
        "balancer".into(),
        format!("--listen=127.0.0.1:{}", cluster.port),
        format!("--netns={}", cluster.netns_path("switch").display()),
        format!("--servers={}", servers.join(",")),
        format!("--gateway={}:{GATEWAY_PORT}", switch_address()),
        format!("--cluster-dir={}", files.root.display()),
        format!("--pool={}", cluster.ip_family.select(LOAD_BALANCER_ADDRESSES).join(",")),
        format!("--resolv-conf={}", resolv_conf(files).display()),
        format!("--user-settings={}", files.user_settings().display()),
        format!("--egress-address={}", relay_address()),
    ];
    arguments.extend(
        cluster.has_relay().then(|| format!("--egress-netns={}", cluster.netns_path(RELAY).display())),
    );
    arguments.extend(cluster.egress.then(|| "--egress".to_owned()));
    arguments.extend(cluster.setup.host_ports.iter().map(|port| format!("--allow-host-port={port}")));
    arguments.extend(cluster.listen.arguments());
    arguments.extend(super::published::arguments(cluster));
    arguments.extend(cluster.has_registry.then(|| format!("--registry={}", files.pushed_images().display())));
    arguments
}

/// Starts the balancer, and waits until it listens: the next steps reach the servers through it.
fn start_balancer(files: &Files, cluster: &Cluster, notify: &Listener) -> Result<()> {
    let name = "balancer";
    let arguments = balancer_arguments(files, cluster);
    let command = arguments.join(" ");
    if let Some(running) = Process::find(&files.process(name))? {
        if std::fs::read_to_string(files.config(name)).is_ok_and(|previous| previous == command) {
            return Ok(());
        }
        running.stop(Duration::from_secs(2))?;
    }
    refuse_busy_port(cluster.port)?;
    if let Some(address) = cluster.listen.listen_address {
        std::net::TcpListener::bind((address, cluster.port)).with_context(|| {
            format!("cannot listen on port {} of {address}: set another --port", cluster.port)
        })?;
    }
    std::fs::write(files.config(name), command)?;
    let tables = cluster.has_registry.then(clients::InheritedTables::new).transpose()?;
    let mut environment =
        vec![("TRIREME_GATEWAY_SECRET", cluster.gateway_secret.expose().clone()), notify.variable()];
    environment.extend(tables.iter().map(clients::InheritedTables::variable));
    let spawn = Spawn {
        arguments,
        environment,
        namespace: None,
        hostname: None,
        log: &files.log(name),
        record: &files.process(name),
    };
    Process::start(&spawn)?;
    wait_until_ready(files, BTreeSet::from([name.to_owned()]), notify)
}

/// Returns an error if another program listens on the port.
pub fn refuse_busy_port(port: u16) -> Result<()> {
    std::net::TcpListener::bind(("127.0.0.1", port)).map(drop).with_context(|| {
        format!(
            "port {port} on 127.0.0.1 is in use: stop the program that listens on it, or set another --port"
        )
    })
}

/// Starts those of `hosts` that do not run, and waits until they are ready. `creates_cluster`: the only host in the
/// list creates the cluster.
fn start_servers(
    files: &Files,
    cluster: &Cluster,
    hosts: &[Host],
    notify: &Listener,
    creates_cluster: bool,
) -> Result<()> {
    let mut waiting = BTreeSet::new();
    for server in hosts {
        if Process::find(&files.process(&server.name))?.is_some() {
            continue;
        }
        let configuration = server_configuration(files, cluster, server, creates_cluster)?;
        launch(files, cluster, server, "server", &configuration, Some(notify))?;
        waiting.insert(server.name.clone());
    }
    wait_until_ready(files, waiting, notify)
}

fn wait_until_ready(files: &Files, mut waiting: BTreeSet<String>, notify: &Listener) -> Result<()> {
    let mut patience = Patience::start();
    while !waiting.is_empty() {
        // The wait is short, so that a server that has exited is noticed.
        if let Some(ready) = notify.next(Duration::from_millis(200))? {
            waiting.remove(&ready);
        }
        for name in &waiting {
            if Process::find(&files.process(name))?.is_none() {
                bail!(
                    "{name} exited during its start. Last lines of {}:\n{}",
                    files.log(name).display(),
                    tail(&files.log(name))
                );
            }
        }
        if !waiting.is_empty() && patience.is_over(files, &waiting) {
            let names: Vec<&str> = waiting.iter().map(String::as_str).collect();
            bail!(
                "not ready after {} s: {}. See {}",
                patience.waited.as_secs(),
                names.join(", "),
                files.log(names[0]).display()
            );
        }
    }
    Ok(())
}

fn server_configuration(
    files: &Files,
    cluster: &Cluster,
    server: &Host,
    creates_cluster: bool,
) -> Result<serde_json::Value> {
    let address = cluster.addresses(server)[0];
    let names = [cluster.listen.certificate_names(), cluster.server_options.tls_san.clone()].concat();
    let mut configuration = serde_json::json!({
        "name": server.name,
        "dataDir": files.host(&server.name),
        "listen": SocketAddr::new(address, API_PORT),
        "advertiseAddress": address,
        "peerListen": SocketAddr::new(address, 2380),
        "tlsSan": names,
        "memberRecordDir": files.members(),
        "consoleClusterName": host::data_dir::name_of(&files.root),
        "loadBalancerAddresses": cluster.ip_family.select(LOAD_BALANCER_ADDRESSES),
    });
    set_families(&mut configuration, cluster);
    if let Some(dir) = super::project::manifests_dir(files, cluster) {
        configuration["manifestsDir"] = serde_json::to_value(dir)?;
    }
    if !creates_cluster && !member_file::has_state(&files.host(&server.name)) {
        configuration["join"] = join_urls(cluster).into();
        if !member_file::has_keys(&files.host(&server.name)) {
            configuration["token"] = create_token(files, cluster, JoinRole::Server, &server.name)?.into();
        }
    }
    Ok(configuration)
}

/// Starts the agents that do not run. Agents that have not joined yet are started only with `may_join`.
fn start_agents(files: &Files, cluster: &Cluster, may_join: bool) -> Result<()> {
    for (index, node) in cluster.node_hosts().enumerate() {
        let joins = credentials::may_need_token(&files.host(&node.name));
        if Process::find(&files.process(&node.name))?.is_some() || (joins && !may_join) {
            continue;
        }
        let host_path_map = super::node_paths::host_path_map(files, cluster, index, &node);
        let mut configuration = serde_json::json!({
            "name": node.name,
            "dataDir": files.host(&node.name),
            "join": join_urls(cluster),
            "nodeIp": PerFamily(cluster.addresses(&node)),
            "resolvConf": resolv_conf(files),
            "cgroupParent": cluster.cgroup_parent(&node.name),
            "imageProxy": cluster.gateway_url(NODE_USER),
            "images": super::images::node_settings(files),
            "hostPathMap": host_path_map,
            "insecureRegistries": cluster.insecure_registries,
            "runtimeHandlers": cluster.runtime_handlers,
            "machine": crate::local_cluster::pressure::node_settings(),
        });
        set_families(&mut configuration, cluster);
        if let Some(setup) =
            cluster.setup.nodes.get(index).filter(|setup| setup.name.as_ref() == Some(&node.name))
        {
            configuration["machine"]["registerWithTaints"] = setup.taints.clone().into();
            let id =
                cluster.setup.kind_name.as_ref().map(|name| format!("kind://docker/{name}/{}", node.name));
            configuration["machine"]["providerId"] = id.into();
        }
        if joins {
            configuration["token"] = create_token(files, cluster, JoinRole::Node, &node.name)?.into();
        }
        launch(files, cluster, &node, "agent", &configuration, None)?;
    }
    Ok(())
}

fn set_families(configuration: &mut serde_json::Value, cluster: &Cluster) {
    if cluster.ip_family != IpFamily::Ipv4 {
        configuration["clusterCidr"] = cluster.ip_family.select(CLUSTER_CIDRS).join(",").into();
    }
}

fn launch(
    files: &Files,
    cluster: &Cluster,
    host: &Host,
    subcommand: &str,
    configuration: &serde_json::Value,
    notify: Option<&Listener>,
) -> Result<()> {
    debug_assert_eq!(subcommand == "server", host.role == Role::Server);
    let path = files.config(&host.name);
    // JSON is valid YAML, so this is an ordinary configuration file.
    private_files::write(&path, &serde_json::to_vec_pretty(configuration)?)?;
    let further =
        if host.role == Role::Server { &cluster.server_arguments } else { &cluster.agent_arguments };
    let mut environment = Vec::from_iter(notify.map(Listener::variable));
    if host.role == Role::Node {
        // Nodes reach every registry through the image gateway.
        environment.extend(["NO_PROXY", "no_proxy"].map(|name| (name, String::new())));
    } else {
        environment.extend(super::outside::server_environment(cluster));
    }
    let spawn = Spawn {
        arguments: [&[subcommand.into(), format!("--config={}", path.display())], &further[..]].concat(),
        environment,
        namespace: Some(&cluster.netns_path(&host.name)),
        hostname: (host.role == Role::Node).then_some(host.name.as_str()),
        log: &files.log(&host.name),
        record: &files.process(&host.name),
    };
    Process::start(&spawn).with_context(|| format!("start {}", host.name)).map(drop)
}

fn join_urls(cluster: &Cluster) -> Vec<String> {
    cluster.api_addresses().iter().map(|address| format!("https://{address}")).collect()
}

/// Returns the last lines of a log file.
pub fn tail(path: &Path) -> String {
    const BYTES: u64 = 2000;
    let read = || -> std::io::Result<String> {
        let mut file = std::fs::File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(BYTES)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().unwrap_or_else(|error| format!("({}: {error})", path.display()))
}
