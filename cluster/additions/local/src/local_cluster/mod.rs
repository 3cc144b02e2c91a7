//! The local cluster of `trireme local up`: its configuration, processes, keys and network.
//!
//! - `layout`: names, addresses and files; `listen`: its address and ports on the host
//! - `server_options`: certificate names and manifests; `setup`: published ports, mounts and the rest of a cluster file
//! - `lock`: prevents concurrent changes; `origin`: copied and moved directories; `pressure`: lack of disk space or memory
//! - `switch`: virtual switch that connects the hosts; `host_link`: connection of the host to the switch
//! - `user_namespace`: namespaces of a cluster without root

pub mod host_link;
pub mod layout;
pub mod listen;
pub mod lock;
pub mod origin;
pub mod pressure;
pub mod server_options;
pub mod setup;
pub mod switch;
pub mod user_namespace;

use std::path::Path;

use anyhow::{Context, Result, bail};
use pki::Pki;
pub use rules::nodes::is_ready;

use host::data_dir;
use host::process::Process;
use layout::{Cluster, Files};

/// Reads the configuration of the local cluster in `dir`.
pub fn load(dir: &Path) -> Result<(Files, Cluster)> {
    user_namespace::check_access(dir)?;
    if !dir.join(data_dir::CLUSTER_FILE).exists() {
        bail!(
            "no local cluster in {}: `{}` creates one{}",
            dir.display(),
            data_dir::up_command(dir),
            data_dir::other_clusters()
        );
    }
    let files = Files { root: dir.canonicalize().with_context(|| format!("open {}", dir.display()))? };
    let path = files.cluster();
    let bytes = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
    let cluster = parse(&path, &bytes)?;
    origin::refuse_copy(&files, &cluster)?;
    Ok((files, cluster))
}

/// Parses `cluster.json`.
pub fn parse(path: &Path, bytes: &[u8]) -> Result<Cluster> {
    serde_json::from_slice(bytes).with_context(|| {
        format!(
            "{} is damaged: restore it from a copy, or create another cluster with another --name or --data-dir",
            path.display()
        )
    })
}

/// Returns whether any process of the cluster runs. After `trireme local down` none does.
pub fn is_running(files: &Files, cluster: &Cluster) -> bool {
    let names = cluster.hosts().into_iter().map(|host| host.name).chain(["balancer".to_owned()]);
    names.into_iter().any(|name| !matches!(Process::find(&files.process(&name)), Ok(None)))
}

/// Returns the error of a command that needs the stopped cluster in `dir`.
pub fn stopped(dir: &Path) -> anyhow::Error {
    let user = if user_namespace::check_access(dir).is_ok() {
        ""
    } else {
        " as its owner, with sudo for a cluster of root"
    };
    anyhow::anyhow!(
        "{} is stopped: start it with `{}`{user}",
        data_dir::label(dir),
        data_dir::up_command(dir)
    )
}

/// Loads the cluster's keys from the first server that has them.
pub fn load_pki(files: &Files, cluster: &Cluster) -> Result<Pki> {
    let mut last = anyhow::anyhow!("no server in {} has keys", files.root.display());
    for server in cluster.server_hosts() {
        match Pki::load(&files.host(&server.name).join("pki")) {
            Ok(pki) => return Ok(pki),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}

/// Returns a client with the administrator's credentials, through the balancer.
pub fn connect(files: &Files, cluster: &Cluster) -> Result<kube::Client> {
    let pki = load_pki(files, cluster)?;
    let admin = pki.issue_client("kubernetes-admin", &["system:masters"])?;
    let endpoints = client::Endpoints {
        urls: vec![cluster.url()],
        ca_pem: pki.ca_pem(),
        identity: Some((admin.cert_pem, admin.key_pem)),
        token: None,
        ..Default::default()
    };
    Ok(client::connect(endpoints)?)
}
