//! `trireme status`: shows the servers and nodes on this machine, with their state and memory use.
//!
//! `local`: the servers and nodes of a local cluster; `machine`: this machine's server and agent of a real cluster;
//! `rootless`: the limits of nodes without root;
//! `backups`: the cluster's last backup; `unfenced`: pods that lack the fencing that they ask for;
//! `urls`: the applications of a local cluster; `by_kubeconfig`: the same without its directory.

mod backups;
mod by_kubeconfig;
mod local;
mod machine;
mod rootless;
mod unfenced;
mod urls;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use api::accessors::Conditions;
use client::kube;
use k8s_openapi::api::core::v1::Node;
use rules::trials::{MACHINE_PROBLEM, POD_NETWORK_PROBLEM, has_problem};
use serde::{Deserialize, Serialize};

use ::local::context;
use ::local::local_cluster;
use host::data_dir::{self, Defaults, Kind};
use host::process::Process;
use terminal::errors;
use terminal::output::{self, OutputFormat};

/// Timeout of requests to the API.
const API_TIMEOUT: Duration = Duration::from_secs(3);

/// Options of `trireme status`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Name of a local cluster.
    #[arg(long, value_name = "NAME", conflicts_with = "data_dir")]
    name: Option<String>,
    /// Data directory of a local cluster, a server or an agent [default: all on this machine].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Show only the URLs of the applications of the local cluster with this kubeconfig.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "data_dir"])]
    kubeconfig: Option<PathBuf>,
    /// The same for a context of the kubeconfig.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "data_dir"])]
    context: Option<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
    /// The current cluster belongs to another user, so only its context reaches it.
    #[arg(skip)]
    is_foreign: bool,
}

impl Options {
    /// Selects the current local cluster, unless a name or directory is given.
    pub fn of_local_cluster(mut self) -> Result<Options> {
        if self.name.is_none() && self.data_dir.is_none() {
            let dir = context::selection::select(&data_dir::Selection::default())?;
            self.name = data_dir::name_of(&dir);
            if self.name.is_none() {
                self.is_foreign = local_cluster::user_namespace::check_access(&dir).is_err();
                self.data_dir = (!self.is_foreign).then_some(dir);
            }
        }
        Ok(self)
    }
}

/// Status of one data directory.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    /// Name of a local cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    data_dir: PathBuf,
    processes: Vec<Row>,
    urls: Vec<urls::PublishedUrl>,
    kubeconfig: Option<PathBuf>,
    /// Backups and problems.
    messages: Vec<String>,
}

/// Status of one server, node or balancer.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    name: String,
    /// PID, `stopping` or `stopped`.
    process: String,
    address: String,
    state: &'static str,
    memory_bytes: Option<u64>,
    release: String,
}

impl Report {
    fn print(&self) {
        let mut table = output::table(&["NAME", "PROCESS", "ADDRESS", "STATE", "MEMORY", "RELEASE"]);
        for Row { name, process, address, state, memory_bytes, release } in &self.processes {
            let memory = memory_bytes.map_or(String::new(), |bytes| format!("{:.1} MB", bytes as f64 / 1e6));
            table.add_row([name, process, address, *state, &memory, release]);
        }
        if !self.processes.is_empty() {
            println!("{table}");
        }
        urls::print(&self.urls);
        if let Some(path) = &self.kubeconfig {
            println!();
            self.name.iter().for_each(|name| println!("Cluster: {name}"));
            println!("KUBECONFIG={}", path.display());
        }
        self.messages.iter().for_each(|line| println!("{line}"));
    }
}

/// Raft member in the response of `/trireme/v1/members`.
#[derive(Debug, Deserialize)]
struct Member {
    id: u64,
    addr: String,
    #[serde(default)]
    voter: bool,
    #[serde(default)]
    leader: bool,
    #[serde(default)]
    passive: bool,
    release: Option<String>,
}

/// Response of one server.
#[derive(Debug, Deserialize)]
struct Members {
    /// ID of the member that responded.
    id: u64,
    members: Vec<Member>,
}

/// Returns the directory of the local cluster that kubectl uses, if it belongs to this user and has no name.
fn unnamed_current_cluster() -> Option<PathBuf> {
    let dir = context::current()?;
    let owner = dir.join(data_dir::CLUSTER_FILE).metadata().ok()?.uid();
    (owner == rustix::process::geteuid().as_raw() && data_dir::name_of(&dir).is_none()).then_some(dir)
}

/// Prints a table for each data directory.
pub fn run(options: &Options) -> Result<()> {
    let given =
        data_dir::Selection { name: options.name.clone(), data_dir: options.data_dir.clone() }.given()?;
    let found: Vec<(PathBuf, Kind)> = match &given {
        Some(dir) => data_dir::kind(dir).map(|kind| (dir.clone(), kind)).into_iter().collect(),
        None if options.is_foreign => Vec::new(),
        None => {
            let clusters = data_dir::clusters()
                .into_values()
                .chain(unnamed_current_cluster())
                .map(|dir| (dir, Kind::LocalCluster));
            Defaults::default().existing().into_iter().chain(clusters).collect()
        }
    };
    if let Some(cluster) = by_kubeconfig::select(options, !found.is_empty())? {
        return by_kubeconfig::print(options, &cluster);
    }
    if found.is_empty() {
        bail!("{}{}", nothing_found(given.as_deref()), data_dir::other_clusters());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = |(dir, kind): &(PathBuf, Kind)| match kind {
        Kind::LocalCluster => local::report(dir, &runtime),
        Kind::Server | Kind::Agent => Ok(machine::report(dir, *kind, &runtime)),
    };
    if options.output.is_structured() {
        return options.output.print(&found.iter().map(report).collect::<Result<Vec<_>>>()?);
    }
    for (i, entry @ (dir, kind)) in found.iter().enumerate() {
        if i > 0 {
            println!();
        }
        if found.len() > 1 || options.output == OutputFormat::Wide {
            println!("{}:", heading(dir, *kind));
        }
        report(entry)?.print();
    }
    Ok(())
}

fn heading(dir: &Path, kind: Kind) -> String {
    let owner = match kind {
        Kind::LocalCluster => "Local cluster",
        Kind::Server => "Server",
        Kind::Agent => "Node",
    };
    format!("{owner} in {}", dir.display())
}

fn nothing_found(given: Option<&Path>) -> String {
    match given {
        Some(dir) => format!(
            "no data of a local cluster, server or agent in {}: `{}` creates a local cluster there",
            dir.display(),
            data_dir::up_command(dir)
        ),
        None => "no local cluster, server or agent in the default directories: `trireme local up` creates a local cluster, \
                 --data-dir selects another directory"
            .to_owned(),
    }
}

async fn members(client: &kube::Client) -> Result<Members> {
    Ok(client.request(http::Request::get("/trireme/v1/members").body(Vec::new())?).await?)
}

/// State and release of a server or node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    state: &'static str,
    release: String,
}

impl State {
    fn of_server(member: &Member) -> State {
        State { state: role(member), release: member.release.clone().unwrap_or_default() }
    }

    fn of_node(node: &Node) -> State {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        // The Kubernetes version, followed by the release.
        let release = info.and_then(|info| info.kubelet_version.split_once("+trireme."));
        State {
            state: readiness(node),
            release: release.map_or(String::new(), |(_, release)| with_plus(release)),
        }
    }
}

/// Returns a release as `trireme --version` prints it. In the version of a node, a hyphen precedes the commit.
fn with_plus(release: &str) -> String {
    match release.rsplit_once('-') {
        Some((version, commit)) if commit.chars().all(|c| c.is_ascii_hexdigit()) => {
            format!("{version}+{commit}")
        }
        _ => release.to_owned(),
    }
}

fn role(member: &Member) -> &'static str {
    match (member.leader, member.voter) {
        (true, _) if member.passive => "leader,passive",
        (false, true) if member.passive => "passive",
        (false, false) if member.passive => "learner,passive",
        (true, _) => "leader",
        (false, true) => "follower",
        (false, false) => "learner",
    }
}

fn readiness(node: &Node) -> &'static str {
    match local_cluster::is_ready(node) {
        true if rules::nodes::is_stalled(node) => "Ready,Stalled",
        true if node.is_true("DiskPressure") => "Ready,DiskPressure",
        true if node.is_true("MemoryPressure") => "Ready,MemoryPressure",
        true if node.is_true("PIDPressure") => "Ready,PIDPressure",
        true if has_problem(node, MACHINE_PROBLEM) => "Ready,MachineProblem",
        true if has_problem(node, POD_NETWORK_PROBLEM) => "Ready,PodNetworkProblem",
        true => "Ready",
        false => "NotReady",
    }
}

/// A request to the API has no result. It is displayed with all its causes.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("no response within {} s", API_TIMEOUT.as_secs())]
    Timeout,
    #[error("{}", errors::with_causes(.0))]
    Failed(anyhow::Error),
}

/// Runs a request to the API with a timeout.
fn with_timeout<T>(
    runtime: &tokio::runtime::Runtime,
    request: impl Future<Output = Result<T>>,
) -> Result<T, RequestError> {
    match runtime.block_on(async { tokio::time::timeout(API_TIMEOUT, request).await }) {
        Ok(result) => result.map_err(RequestError::Failed),
        Err(_) => Err(RequestError::Timeout),
    }
}

/// Returns the lines about local volumes. Calls `connect` inside the runtime.
fn volume_lines(
    runtime: &tokio::runtime::Runtime,
    connect: impl FnOnce() -> Result<kube::Client>,
) -> Vec<String> {
    with_timeout(runtime, async { volumes::command::status_lines(&connect()?).await })
        .unwrap_or_else(|error| vec![format!("The backups of volumes were not checked: {error}.")])
}

/// Returns a table row; `record` is the file that identifies the process.
fn row(record: &Path, name: &str, address: &str, state: &State) -> Row {
    let process = Process::find(record);
    let pid = match &process {
        Ok(Some(process)) => process.pid.to_string(),
        Ok(None) => "stopped".to_owned(),
        Err(_) => "stopping".to_owned(),
    };
    let memory_bytes = process.ok().flatten().and_then(|process| process.resident_bytes());
    let name = name.to_owned();
    let address = address.to_owned();
    let release = state.release.clone();
    Row { name, process: pid, address, state: state.state, memory_bytes, release }
}

#[cfg(test)]
mod tests {
    #[test]
    fn nodes_and_servers_have_one_spelling_of_a_release() {
        for release in ["0.3.0", "0.3.0+410e18e", "0.4.0-rc.1", "0.4.0-rc.1+410e18e"] {
            assert_eq!(super::with_plus(&release.replace('+', "-")), release);
        }
    }
}
