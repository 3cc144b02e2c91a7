//! `trireme local up`: runs a cluster of several hosts on one machine, each in its own network namespace.
//!
//! It only combines `trireme server`, `trireme agent` and `trireme balancer`. Running it again starts or creates
//! missing parts and keeps the others.
//!
//! - `start`: starts the processes; `tokens`: their join tokens; `ready`: waits until the nodes are ready
//! - `patience`: the time limit of the start; `port`: the port of a new cluster; `next_steps`: the last lines of the output
//! - `cluster_file`: the file of `--config`; `project`: its labels, manifests and images; `published`: ports of `--publish`
//! - `outside`: the user's proxy, and a trial of it
//! - `images`: image settings of the nodes, and the address of the registry; `node_paths`: the directories that each node has for itself
//! - `foreground`: supervises the cluster; `output`: the kubeconfig, warnings and the result for programs

mod cluster_file;
mod foreground;
mod images;
mod next_steps;
mod node_paths;
mod output;
mod outside;
mod patience;
mod port;
mod project;
mod published;
mod ready;
mod start;
mod tokens;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::local::local_cluster::layout::{Cluster, Files, IpFamily, NODES_MAX, SERVERS_MAX};
use crate::local::local_cluster::listen::Listen;
use crate::local::local_cluster::server_options::ServerOptions;
use crate::local::local_cluster::setup::{Setup, SetupOptions};
use crate::local::local_cluster::{self, earlier_egress, host_link, lock, switch, user_namespace};
use crate::local::{context, down};
use crate::support::data_dir;
use crate::support::progress;
pub use port::free_port;

/// Options of `trireme local up`.
#[derive(clap::Args, Debug, Default)]
pub struct Options {
    #[command(flatten)]
    selection: data_dir::Selection,
    /// File that describes the cluster, in Trireme's format or in kind's. Options override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The setup in that file.
    #[arg(skip)]
    setup_of_file: Option<Setup>,
    /// Keep running: restart processes of the cluster that exit, and stop the cluster at SIGTERM or Ctrl-C.
    #[arg(long)]
    foreground: bool,
    /// Only restart missing processes, and keep the current context. `--foreground` runs this.
    #[arg(long, hide = true, conflicts_with = "foreground")]
    repair: bool,
    /// Number of API servers, each a Raft member (1 to 9) [default: 3].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(SERVERS_MAX)))]
    servers: Option<u8>,
    /// Number of nodes that run pods (0 to 100). A smaller number than before removes the last nodes [default: 2].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=i64::from(NODES_MAX)))]
    nodes: Option<u8>,
    /// Remove nodes even if they have local volumes, whose data is lost.
    #[arg(long, requires = "nodes")]
    delete_volumes: bool,
    /// Port of the API on the host's loopback address; 0 selects a free one [default: 6443, or a free one if that is in use
    /// or the cluster has a --name].
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    listen: Listen,
    /// Address families of a new cluster [default: ipv4].
    #[arg(long, value_name = "FAMILY")]
    ip_family: Option<IpFamily>,
    /// Let pods connect to outside networks, as programs of the user do; `=false` isolates them [default: true].
    #[arg(long, env = "TRIREME_EGRESS", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    egress: Option<bool>,
    #[command(flatten)]
    setup: SetupOptions,
    /// Connect the host to the cluster's network, so that it reaches load balancers and node ports; `=false` disconnects it.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    connect_host: Option<bool>,
    /// Registry to access over HTTP, without TLS (repeatable).
    #[arg(long, value_name = "HOST:PORT")]
    insecure_registry: Vec<String>,
    /// Run an image registry on 127.0.0.1 for Tilt and Skaffold, open to all users of this machine; `=false` stops it.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    registry: Option<bool>,
    /// OCI runtime, such as runsc, for pods whose RuntimeClass has the handler NAME (repeatable). Replaces the handlers
    /// of earlier runs; an empty value removes them.
    #[arg(long, value_name = "NAME=PROGRAM[,ARG...]")]
    runtime_handler: Vec<String>,
    #[command(flatten)]
    server_options: ServerOptions,
    /// Option for every `trireme server`, such as --server-arg=--console=false (repeatable). Replaces those of earlier runs; an
    /// empty value removes them.
    #[arg(long, value_name = "OPTION")]
    server_arg: Vec<String>,
    /// The same for every `trireme agent`.
    #[arg(long, value_name = "OPTION")]
    agent_arg: Vec<String>,
    #[command(flatten)]
    output: output::OutputOptions,
}

impl Options {
    /// Takes the options that are not given from the file of `--config`. Returns its images.
    fn read_file(&mut self) -> Result<Vec<String>> {
        let Some(path) = &self.config else { return Ok(Vec::new()) };
        let file = cluster_file::read(path)?;
        if !file.ignored.is_empty() && !self.foreground {
            eprintln!(
                "These fields of {} have no effect:\n  {}\n",
                path.display(),
                file.ignored.join("\n  ")
            );
        }
        if self.selection.given()?.is_none() {
            self.selection.name = file.name;
        }
        self.servers = self.servers.or(file.servers);
        self.nodes = self.nodes.or(file.nodes);
        self.port = self.port.or(file.port);
        let (listen_address, http_port, https_port) = (file.listen_address, file.http_port, file.https_port);
        self.listen = self.listen.or(Listen { listen_address, http_port, https_port });
        self.ip_family = self.ip_family.or(file.ip_family);
        self.egress = self.egress.or(file.egress);
        self.registry = self.registry.or(file.registry);
        self.insecure_registry.extend(file.insecure_registries);
        self.server_options.tls_san.extend(file.tls_san);
        for (given, of_file) in
            [(&mut self.server_arg, file.server_args), (&mut self.agent_arg, file.agent_args)]
        {
            if given.is_empty() {
                // The empty value removes those of earlier runs.
                *given = [of_file, vec![String::new()]].concat();
            }
        }
        self.setup_of_file = Some(file.setup);
        Ok(file.images)
    }
}

/// Creates or repairs the cluster. Returns when all nodes are ready.
pub fn run(mut options: Options) -> Result<()> {
    let images = options.read_file()?;
    if options.foreground {
        return foreground::run(&options.selection.directory()?);
    }
    let options = &options;
    let begun = Instant::now();
    let root = options.selection.directory()?;
    let output = options.output.begin(&options.selection, &root)?;
    local_cluster::origin::detach(&root)?;
    context::selection::announce_up(&options.selection, &root, options.nodes)?;
    if !root.join(data_dir::CLUSTER_FILE).exists() {
        data_dir::refuse_shared(&root)?;
    }
    let images = project::prepare_images(&images, &root)?;
    user_namespace::enter(&root)?;
    let files = create_dirs(&root)?;
    let _lock = lock::take(&files)?;
    if options.repair && !foreground::needs_repair(&files)? {
        return Ok(());
    }
    crate::local::states::restore::settle(&files)?;
    options.selection.link(&files.root)?;
    let (previous, recorded) = configure(&files, options)?;
    let cluster = Cluster { nodes: options.nodes.unwrap_or(recorded.nodes), ..recorded.clone() };
    previous.iter().try_for_each(|previous| remove_outdated(&files, previous, &cluster))?;
    if !options.repair {
        outside::record_settings(&files, &cluster)?;
    }
    let trial = if options.repair { None } else { outside::Trial::start(&files, &cluster) };
    start_hosts(&files, &cluster)?;
    if cluster.nodes < recorded.nodes {
        down::nodes::remove(&files, recorded, cluster.nodes, options.delete_volumes)?;
    }
    trial.into_iter().for_each(|trial| trial.report(&files));
    user_namespace::print_restrictions();
    output.publish(&files, !options.repair)?;
    for (name, load) in images {
        progress::step(&format!("image {name}"), || load.run())
            .context("the cluster runs, but lacks an image")?;
    }
    println!("\nThe cluster is ready after {:.1} s.", begun.elapsed().as_secs_f64());
    for note in previous.iter().flat_map(|previous| notes(previous, &cluster)) {
        println!("{note}");
    }
    if cfg!(debug_assertions) {
        println!("This is a debug build. Installations and measurements need `cargo build --release`.");
    }
    next_steps::print(&files, &cluster);
    output.finish(&files, &cluster)
}

/// Starts the missing parts of a recorded cluster, and waits until its nodes are ready. Writes its context, but does not
/// make it the current one. The caller holds the lock.
pub fn start(files: &Files, cluster: &Cluster) -> Result<()> {
    create_dirs(&files.root)?;
    start_hosts(files, cluster)?;
    context::publish(files, false);
    Ok(())
}

/// Removes or stops the running parts that do not fit the new options.
fn remove_outdated(files: &Files, previous: &Cluster, cluster: &Cluster) -> Result<()> {
    if previous.connects_host && !cluster.connects_host {
        host_link::remove(cluster)?;
    }
    earlier_egress::remove(files, cluster)?;
    project::stop_outdated_agents(files, previous, cluster)
}

fn start_hosts(files: &Files, cluster: &Cluster) -> Result<()> {
    if !files.user_settings().exists() {
        outside::record_settings(files, cluster)?;
    }
    project::link_manifests(files, cluster)?;
    progress::step("network", || {
        switch::ensure(cluster).or_else(|error| ready::check_kernel(cluster).and(Err(error)))
    })?;
    if cluster.connects_host {
        progress::step("host link", || host_link::ensure(cluster))?;
    }
    start::all(files, cluster)?;
    start::write_kubeconfig(files, cluster)?;
    progress::step("nodes ready", || ready::wait(files, cluster))?;
    project::label_nodes(files, cluster)?;
    if let Err(error) = tokens::delete_used(files, cluster) {
        eprintln!("Cannot delete the used join tokens, which expire by themselves: {error:#}");
    }
    Ok(())
}

/// Returns notes about what the user has to do after a change of the cluster.
fn notes(previous: &Cluster, current: &Cluster) -> Vec<String> {
    let mut notes = Vec::new();
    if previous.port != current.port {
        notes.push(format!(
            "The port of the API changed from {} to {}: update copies of the kubeconfig.\n",
            previous.port, current.port
        ));
    }
    if previous.runtime_handlers != current.runtime_handlers {
        notes.push(
            "Running nodes keep their runtime handlers: run `trireme local down`, then `up` again.\n"
                .to_owned(),
        );
    }
    if (&previous.server_options, &previous.server_arguments, &previous.agent_arguments)
        != (&current.server_options, &current.server_arguments, &current.agent_arguments)
        || previous.setup.manifests.is_empty() != current.setup.manifests.is_empty()
        || (current.has_relay() && !previous.has_relay())
    {
        notes.push(
            "Running servers and agents keep their options: run `trireme local down`, then `up` again.\n"
                .to_owned(),
        );
    }
    notes
}

/// Creates the cluster's directories if they do not exist.
fn create_dirs(root: &Path) -> Result<Files> {
    for name in ["log", "run"] {
        let path = root.join(name);
        std::fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
    }
    let root = root.canonicalize().with_context(|| format!("open {}", root.display()))?;
    Ok(Files { root })
}

/// Merges the options into the recorded configuration, if there is one, and records the result. Returns both.
fn configure(files: &Files, options: &Options) -> Result<(Option<Cluster>, Cluster)> {
    let path = files.cluster();
    let previous = match std::fs::read(&path) {
        Ok(bytes) => Some(local_cluster::parse(&path, &bytes)?),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    let mut cluster = merge(previous.as_ref(), options)?;
    cluster.port = match (options.port, &previous) {
        (None, None) => port::for_new_cluster(&files.root)?,
        (Some(0), None) => free_port()?,
        (Some(0), Some(previous)) if !local_cluster::is_running(files, previous) => free_port()?,
        (None | Some(0), Some(previous)) => previous.port,
        (Some(port), _) => port,
    };
    if let Some(remaining) = options.nodes.filter(|_| !options.delete_volumes) {
        down::nodes::refuse_volumes(files, &cluster, remaining)?;
    }
    runtime::Handler::load_all(&cluster.runtime_handlers).context("--runtime-handler")?;
    cluster.listen.check(cluster.port)?;
    user_namespace::check_file_system(files, &cluster)?;
    published::check(
        &Cluster { nodes: options.nodes.unwrap_or(cluster.nodes), ..cluster.clone() },
        previous.as_ref(),
    )?;
    if cluster.connects_host {
        host_link::check(&cluster)?;
    }
    if previous.as_ref().is_none_or(|previous| previous.port != cluster.port) {
        // A port that cannot be used must not be recorded.
        start::refuse_busy_port(cluster.port)?;
    }
    if previous.as_ref() != Some(&cluster) {
        crate::support::private_files::write(&path, &serde_json::to_vec_pretty(&cluster)?)?;
    }
    Ok((previous, cluster))
}

fn merge(previous: Option<&Cluster>, options: &Options) -> Result<Cluster> {
    let default = || Cluster {
        id: hex::encode(rand::random::<[u8; 3]>()),
        servers: 3,
        nodes: 2,
        port: 6443,
        listen: Listen::default(),
        egress: true,
        connects_host: false,
        insecure_registries: vec![],
        has_registry: false,
        runtime_handlers: vec![],
        server_options: ServerOptions::default(),
        server_arguments: vec![],
        agent_arguments: vec![],
        ip_family: options.ip_family.unwrap_or_default(),
        setup: Setup::default(),
        gateway_secret: hex::encode(rand::random::<[u8; 16]>()).into(),
    };
    let mut cluster = previous.cloned().unwrap_or_else(default);
    cluster.servers = options.servers.unwrap_or(cluster.servers);
    cluster.nodes = options.nodes.unwrap_or(cluster.nodes);
    if let Some(Cluster { servers, nodes, .. }) = previous {
        if cluster.servers < *servers {
            bail!(
                "invalid --servers {}: the cluster has {servers} servers, and `up` cannot remove any",
                cluster.servers
            );
        }
        // Nodes stay recorded until they are removed.
        cluster.nodes = cluster.nodes.max(*nodes);
    }
    if options.ip_family.is_some_and(|family| family != cluster.ip_family) {
        bail!(
            "--ip-family of a cluster cannot change: delete it with `trireme local down --purge{}`, or use another --name",
            data_dir::option(&options.selection.directory()?)
        );
    }
    cluster.egress = options.egress.unwrap_or(cluster.egress);
    cluster.setup.update(options.setup_of_file.as_ref(), &options.setup)?;
    cluster.listen = options.listen.or(cluster.listen);
    cluster.connects_host = options.connect_host.unwrap_or(cluster.connects_host);
    cluster.server_options.update(&options.server_options)?;
    for registry in &options.insecure_registry {
        if !cluster.insecure_registries.contains(registry) {
            cluster.insecure_registries.push(registry.clone());
        }
    }
    cluster.has_registry = options.registry.unwrap_or(cluster.has_registry);
    for (kept, given) in [
        (&mut cluster.runtime_handlers, &options.runtime_handler),
        (&mut cluster.server_arguments, &options.server_arg),
        (&mut cluster.agent_arguments, &options.agent_arg),
    ] {
        if !given.is_empty() {
            *kept = given.iter().filter(|text| !text.is_empty()).cloned().collect();
        }
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(servers: Option<u8>, nodes: Option<u8>) -> Options {
        Options { servers, nodes, insecure_registry: vec!["127.0.0.1:5000".into()], ..Options::default() }
    }

    #[test]
    fn a_cluster_grows_and_keeps_its_servers() {
        let first = merge(None, &options(None, None)).unwrap();
        assert_eq!((first.servers, first.nodes), (3, 2));
        let second = merge(Some(&first), &options(None, Some(4))).unwrap();
        assert_eq!((second.servers, second.nodes), (3, 4));
        assert_eq!(second.insecure_registries, ["127.0.0.1:5000"]);
        assert_eq!(merge(Some(&second), &options(None, None)).unwrap(), second);
        let refused = merge(Some(&second), &options(Some(1), None)).unwrap_err().to_string();
        assert!(refused.contains("3 servers"), "{refused}");
    }

    #[test]
    fn runtime_handlers_are_kept_until_they_are_replaced() {
        let mut cluster = Cluster::sample();
        for (given, expected) in
            [(Some("a=x"), Some("a=x")), (None, Some("a=x")), (Some("b=y"), Some("b=y")), (Some(""), None)]
        {
            let runtime_handler = given.into_iter().map(str::to_owned).collect();
            cluster = merge(Some(&cluster), &Options { runtime_handler, ..options(None, None) }).unwrap();
            assert_eq!(cluster.runtime_handlers, Vec::from_iter(expected));
        }
    }

    #[test]
    fn a_port_in_use_is_not_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files { root: dir.path().to_owned() };
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let options = Options { port: Some(port), ..options(None, None) };
        assert!(format!("{:#}", configure(&files, &options).unwrap_err()).contains("--port"));
        assert!(local_cluster::load(dir.path()).unwrap_err().to_string().contains("no local cluster"));
        drop(listener);
        let (previous, cluster) = configure(&files, &options).unwrap();
        assert_eq!((previous, cluster.port), (None, port));
        assert_eq!(local_cluster::load(dir.path()).unwrap().1, cluster);
        assert!(!local_cluster::is_running(&files, &cluster));
    }

    #[test]
    fn notes_describe_what_the_user_has_to_do() {
        let previous = Cluster::sample();
        assert!(notes(&previous, &previous).is_empty());
        let notes = notes(&previous, &Cluster { port: 9443, nodes: 4, ..previous.clone() });
        assert!(notes[0].contains("16443 to 9443"), "{notes:?}");
    }
}
