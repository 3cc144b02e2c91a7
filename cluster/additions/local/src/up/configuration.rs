//! Merges the options of `up` into the recorded configuration of a cluster.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::options::Options;
use super::port::{self, free_port};
use super::{published, start};
use crate::down;
use crate::local_cluster::layout::{Cluster, Files, value_of};
use crate::local_cluster::listen::Listen;
use crate::local_cluster::server_options::ServerOptions;
use crate::local_cluster::setup::Setup;
use crate::local_cluster::{self, host_link, user_namespace};
use host::{caller, data_dir};
use terminal::families::{CLUSTER_CIDRS, SERVICE_CIDRS};

/// Flags of the ranges that objects have addresses from, with their defaults.
const RANGE_FLAGS: [(&str, [&str; 2]); 2] =
    [("--cluster-cidr", CLUSTER_CIDRS), ("--service-cidr", SERVICE_CIDRS)];

/// Merges the options into the recorded configuration, if there is one, and records the result. Returns both.
pub fn configure(files: &Files, options: &Options) -> Result<(Option<Cluster>, Cluster)> {
    let path = files.cluster();
    let previous = match std::fs::read(&path) {
        Ok(bytes) => Some(local_cluster::parse(&path, &bytes)?),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    let mut cluster = merge(previous.as_ref(), options)?;
    if let Some(previous) = previous.as_ref().filter(|_| !options.repair) {
        refuse_mismatch(previous, &cluster, options.setup_of_file.is_some(), &files.root)?;
    }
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
    if !options.repair {
        create_mounted_dirs(&cluster)?;
    }
    let earlier_mounts = previous.iter().flat_map(|previous| previous.setup.all_mounts());
    for old in earlier_mounts.filter(|old| cluster.setup.all_mounts().all(|mount| mount.node != old.node)) {
        eprintln!(
            "{} is no longer mounted, so new containers do not see its files. To keep it, name it again.",
            old.host.display()
        );
    }
    if previous.as_ref() != Some(&cluster) {
        host::private_files::write(&path, &serde_json::to_vec_pretty(&cluster)?)?;
    }
    Ok((previous, cluster))
}

/// Refuses settings that belong to another project, or that the cluster's objects would contradict.
fn refuse_mismatch(previous: &Cluster, cluster: &Cluster, has_file: bool, root: &Path) -> Result<()> {
    if let (Some(old), Some(new)) = (&previous.setup.unnamed_file, &cluster.setup.unnamed_file)
        && old != new
        && old.exists()
    {
        bail!(
            "the cluster is that of {}. Give this file a `name`, or select a cluster with --name",
            old.display()
        );
    }
    for (flag, defaults) in RANGE_FLAGS {
        let default = cluster.ip_family.select(defaults).join(",");
        let [old, new] =
            [previous, cluster].map(|one| value_of(&one.server_arguments, flag).unwrap_or(&default));
        ensure!(
            old == new || !has_file,
            "the cluster's range {old} cannot change to {new}: delete the cluster with `trireme local down --purge{}`, or use another --name",
            data_dir::option(root)
        );
    }
    // A pod would get a new, empty directory.
    for mount in cluster.setup.all_mounts() {
        ensure!(
            mount.host.exists() || previous.setup.all_mounts().all(|old| old.node != mount.node),
            "{} is mounted, but does not exist: run the command in its new place, with the --config or --mount that named it",
            mount.host.display()
        );
    }
    Ok(())
}

/// Creates the missing directories that a file of kind mounts. Under sudo they belong to the caller.
fn create_mounted_dirs(cluster: &Cluster) -> Result<()> {
    for dir in cluster.setup.all_mounts().map(|mount| &mount.host).filter(|dir| !dir.exists()) {
        caller::with_rights(caller::sudo_user(), || Ok(std::fs::create_dir_all(dir)?))
            .with_context(|| format!("create the mounted directory {}", dir.display()))?;
    }
    Ok(())
}

/// Gives the nodes after the `existing` ones the names of the cluster's file.
fn name_nodes(cluster: &mut Cluster, existing: u8) -> Result<()> {
    if cluster.node_names.is_empty()
        && cluster.setup.nodes.iter().skip(existing.into()).all(|node| node.name.is_none())
    {
        return Ok(());
    }
    let mut names: Vec<String> = Vec::new();
    for (index, node) in cluster.node_hosts().enumerate() {
        let of_file = cluster.setup.nodes.get(index).and_then(|setup| setup.name.clone());
        let name = if index < existing.into() { node.name } else { of_file.unwrap_or(node.link) };
        ensure!(
            !names.contains(&name),
            "the cluster has {name} in another position than the file: add nodes at the end of the list, or delete the cluster"
        );
        names.push(name);
    }
    cluster.node_names = names;
    Ok(())
}

fn new_cluster(options: &Options) -> Cluster {
    Cluster {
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
        node_names: vec![],
        has_node_files: true,
        kept_mounts: vec![],
        gateway_secret: hex::encode(rand::random::<[u8; 16]>()).into(),
    }
}

fn merge(previous: Option<&Cluster>, options: &Options) -> Result<Cluster> {
    let mut cluster = previous.cloned().unwrap_or_else(|| new_cluster(options));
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
    // A repair has the variables of the first `up`, but not the flags that may have overridden them.
    if !options.repair {
        cluster.egress = options.egress.unwrap_or(cluster.egress);
    }
    if options.setup_of_file.is_some() {
        // Everybody who has the file gets the same cluster, whatever its earlier versions said.
        cluster.listen = Listen::default();
        cluster.has_registry = false;
        cluster.insecure_registries.clear();
        cluster.server_options.tls_san.clear();
    }
    cluster.setup.update(options.setup_of_file.as_ref(), &options.setup)?;
    if options.setup.removes_mounts() && !options.repair {
        cluster.kept_mounts.clear();
    }
    name_nodes(&mut cluster, previous.map_or(0, |previous| previous.nodes))?;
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
            let dropped = RANGE_FLAGS.iter().filter(|(flag, _)| value_of(given, flag).is_none());
            let ranges = dropped.filter_map(|(flag, _)| Some(format!("{flag}={}", value_of(kept, flag)?)));
            // The ranges outlast other arguments, because the cluster's objects do.
            *kept = given.iter().filter(|text| !text.is_empty()).cloned().chain(ranges).collect();
        }
    }
    Ok(cluster)
}

/// Returns notes about what the user has to do after a change of the cluster.
pub fn notes(root: &Path, previous: &Cluster, current: &Cluster, was_running: bool) -> Vec<String> {
    let mut notes = Vec::new();
    if previous.port != current.port {
        notes.push(format!(
            "The port of the API changed from {} to {}: update copies of the kubeconfig.\n",
            previous.port, current.port
        ));
    }
    for (node, setup) in current.node_hosts().zip(&current.setup.nodes) {
        if let Some(name) = setup.name.as_ref().filter(|name| **name != node.name) {
            notes.push(format!(
                "{} keeps its name and its taints. In a new cluster it would be {name}.",
                node.name
            ));
        }
    }
    let needs_restart = previous.runtime_handlers != current.runtime_handlers
        || previous.insecure_registries != current.insecure_registries
        || previous.server_options != current.server_options
        || previous.server_arguments != current.server_arguments
        || previous.agent_arguments != current.agent_arguments
        || previous.setup.manifests.is_empty() != current.setup.manifests.is_empty()
        || (current.has_relay() && !previous.has_relay());
    if needs_restart && was_running {
        notes.push(format!(
            "Running servers and agents keep their options: run `trireme local down{}`, then `up` again.\n",
            data_dir::option(root)
        ));
    }
    notes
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
    fn another_file_other_ranges_and_missing_mounts_are_refused() {
        let cluster = |file: &str, argument: &str, mount: &str| {
            let mounts =
                vec![crate::local_cluster::setup::Mount::new(Path::new(mount), "/a", false).unwrap()];
            let setup = Setup { mounts, unnamed_file: Some(file.into()), ..Setup::default() };
            Cluster { setup, server_arguments: vec![argument.to_owned()], ..Cluster::sample() }
        };
        for (changed, expected) in [
            (cluster("/etc", "--service-cidr=10.96.0.0/16", "/"), None),
            (cluster("/usr", "", "/"), Some("that of /etc")),
            (cluster("/etc", "--cluster-cidr=10.1.0.0/16", "/"), Some("10.244.0.0/16 cannot change")),
            (cluster("/etc", "", "/absent"), Some("/absent is mounted")),
        ] {
            let error = refuse_mismatch(&cluster("/etc", "", "/"), &changed, true, Path::new("/")).err();
            let error = error.map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{error:?}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{expected:?}");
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
        assert!(notes(Path::new("/"), &previous, &previous, true).is_empty());
        let notes =
            notes(Path::new("/"), &previous, &Cluster { port: 9443, nodes: 4, ..previous.clone() }, true);
        assert!(notes[0].contains("16443 to 9443"), "{notes:?}");
    }
}
