//! `trireme status`: shows the servers and nodes of a cluster, and ends with the verdict of `why`. It has no rules of health.
//!
//! `local`: a local cluster; `machine`: this machine's server and agent of a real cluster; `by_kubeconfig`: any cluster;
//! `overview`: what they read from the API; `rows`: the table; `rootless`: the limits of nodes without root;
//! `backups`: the cluster's last backup; `urls`: the applications of a local cluster.

mod backups;
mod by_kubeconfig;
mod local;
mod machine;
mod overview;
mod rootless;
mod rows;
mod urls;

pub use machine::answers_of_node;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use serde::Serialize;

use ::local::context;
use ::local::local_cluster;
use host::data_dir::{self, Defaults, Kind};
use overview::Overview;
use terminal::output::OutputFormat;

/// Options of `trireme status`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Name of a local cluster.
    #[arg(long, value_name = "NAME", conflicts_with = "data_dir")]
    name: Option<String>,
    /// Data directory of a local cluster, a server or an agent [default: all on this machine].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Show the cluster of this kubeconfig [default, if this machine has no data directory: $KUBECONFIG, else ~/.kube/config].
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "data_dir"])]
    kubeconfig: Option<PathBuf>,
    /// Show the cluster of this context of the kubeconfig.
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

/// Status of one data directory or kubeconfig.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    /// Name of a local cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    data_dir: PathBuf,
    kubeconfig: Option<PathBuf>,
    #[serde(flatten)]
    overview: Overview,
}

impl Report {
    fn print(&self, format: OutputFormat) {
        let Overview { processes, urls, messages, verdict } = &self.overview;
        rows::print(processes);
        urls::print(urls);
        if let Some(path) = &self.kubeconfig {
            println!();
            self.name.iter().for_each(|name| println!("Cluster: {name}"));
            println!("KUBECONFIG={}", path.display());
        }
        messages.iter().for_each(|line| println!("{line}"));
        match format {
            OutputFormat::Wide => println!("\n{verdict:#}"),
            _ => println!("\n{verdict}"),
        }
    }
}

/// Returns the directory of the local cluster that kubectl uses, if it belongs to this user and has no name.
fn unnamed_current_cluster() -> Option<PathBuf> {
    let dir = context::current()?;
    let owner = dir.join(data_dir::CLUSTER_FILE).metadata().ok()?.uid();
    (owner == rustix::process::geteuid().as_raw() && data_dir::name_of(&dir).is_none()).then_some(dir)
}

/// Prints a table and a verdict for each data directory, or for a kubeconfig.
pub fn run(options: &Options) -> Result<()> {
    let given =
        data_dir::Selection { name: options.name.clone(), data_dir: options.data_dir.clone() }.given()?;
    let mut found: Vec<(PathBuf, Kind)> = match &given {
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
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Some(cluster) = by_kubeconfig::select(options, !found.is_empty())? {
        let report = runtime.block_on(by_kubeconfig::report(&cluster));
        if options.output.is_structured() {
            return options.output.print(&[report]);
        }
        report.print(options.output);
        return Ok(());
    }
    if found.is_empty() {
        bail!("{}{}", nothing_found(given.as_deref()), data_dir::other_clusters());
    }
    let report = |(dir, kind): &(PathBuf, Kind)| match kind {
        Kind::LocalCluster => runtime.block_on(local::report(dir)),
        Kind::Server | Kind::Agent => Ok(runtime.block_on(machine::report(dir, *kind))),
    };
    if options.output.is_structured() {
        return options.output.print(&found.iter().map(report).collect::<Result<Vec<_>>>()?);
    }
    // The verdict on one node must not follow that on its cluster.
    found.sort_by_key(|(_, kind)| *kind != Kind::Agent);
    for (i, entry @ (dir, kind)) in found.iter().enumerate() {
        if i > 0 {
            println!();
        }
        if found.len() > 1 || options.output == OutputFormat::Wide {
            println!("{}:", heading(dir, *kind));
        }
        report(entry)?.print(options.output);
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
        None => "no local cluster, server or agent in the default directories, and no current context: `trireme local up` \
                 creates a local cluster, --data-dir selects another directory, and --kubeconfig any cluster"
            .to_owned(),
    }
}
