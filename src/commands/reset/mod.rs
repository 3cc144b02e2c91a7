//! `trireme reset`: stops the server and the agent of this machine, and removes their containers, network and data.
//!
//! - `files`: the files that are removed. The program and its configuration stay.

mod files;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::daemons::installation::ConfigFiles;
use host::data_dir::{self, Defaults, Kind};
use host::process::Process;
use host::process::record::ProcessRecord;
use host::services::{self, Unit};
use host::{caller, mounts, privilege};
use terminal::{confirm, progress};

/// Time that a process has to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

const NOT_LOCAL: &str = "`trireme local reset` returns a local cluster to a saved state. `trireme reset` is for root on a machine \
                         of a real cluster, and wipes its server and node";

/// Options of `trireme reset`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Also delete local volumes, backups, manifests and image archives in the data directories.
    #[arg(long)]
    purge: bool,
    /// Maximum time in seconds for containers to stop before they are killed.
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    grace_period: u64,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    files: ConfigFiles,
}

/// Resets the machine. Can be repeated after an interruption.
pub fn run(options: &Options) -> Result<()> {
    anyhow::ensure!(data_dir::is_root(), "nothing was changed: {NOT_LOCAL}");
    privilege::check()?;
    check_units(&options.files)?;
    let (server, agent) = options.files.directories()?;
    let server_dir = own_directory(&server.data_dir, Kind::Server)?;
    let agent_dir = own_directory(&agent.data_dir, Kind::Agent)?;
    let may_mean_local = !options.yes && has_local_clusters();
    if may_mean_local && server_dir.is_none() && agent_dir.is_none() && installed_units()?.is_empty() {
        anyhow::bail!(
            "nothing was changed: this machine has only local clusters. {NOT_LOCAL}; --yes runs it anyway"
        );
    }
    println!("{}", plan(server_dir.as_deref(), agent_dir.as_deref(), options.purge));
    if may_mean_local {
        println!("\nYou also have a local cluster. {NOT_LOCAL}.");
        // A user who has meant `trireme local reset` would readily type "reset".
        confirm::ask("wipe this machine")?;
    } else if !options.yes {
        confirm::ask("reset")?;
    }
    progress::step("services", || stop(server_dir.iter().chain(&agent_dir)))?;
    let mut kept = Vec::new();
    if let Some(dir) = &agent_dir {
        remove_pods(dir, &agent, Duration::from_secs(options.grace_period))?;
        kept.extend(progress::step("data of the node", || files::remove_agent(dir, &agent, options.purge))?);
    }
    if let Some(dir) = &server_dir {
        kept.extend(progress::step("data of the server", || files::remove_server(dir, options.purge))?);
    }
    crate::daemons::server::forget_member(&server)?;
    files::remove_empty_directories();
    if std::fs::exists(super::upgrade::LOCK)? {
        std::fs::remove_file(super::upgrade::LOCK)?;
    }
    kept.iter().for_each(|path| println!("Kept {}", path.display()));
    println!("\nIf the cluster continues, remove this machine's node from it: `kubectl delete node NAME`.");
    Ok(())
}

/// Returns whether root or the caller of sudo has a local cluster.
fn has_local_clusters() -> bool {
    let of_caller = caller::home().is_ok_and(|home| {
        let defaults = Defaults::below(&home.join(".local/share/trireme"));
        caller::with_rights(caller::sudo_user(), || Ok(defaults.clusters())).is_ok_and(|all| !all.is_empty())
    });
    of_caller || !data_dir::clusters().is_empty() || local::context::current().is_some()
}

/// Returns the units that are installed. Without a service manager there are none.
fn installed_units() -> Result<Vec<Unit>> {
    let mut installed = Vec::new();
    if services::has_manager() {
        for unit in Unit::ALL {
            if unit.state()?.is_installed {
                installed.push(unit);
            }
        }
    }
    Ok(installed)
}

/// Refuses to continue if a unit has directories that the configuration files do not name.
fn check_units(files: &ConfigFiles) -> Result<()> {
    if !services::has_manager() {
        return Ok(());
    }
    let units = [(Unit::Server, files.server(), "server"), (Unit::Agent, files.agent(), "agent")];
    for (unit, file, role) in units {
        let state = unit.state()?;
        let words: Vec<&str> = state.arguments.iter().flat_map(|word| word.split('=')).collect();
        let config = words.windows(2).find(|pair| pair[0] == "--config").map(|pair| PathBuf::from(pair[1]));
        let has_flags =
            words.iter().any(|word| ["--data-dir", "--cgroup-parent", "--agent-config"].contains(word));
        if state.is_started && (has_flags || config != file) {
            anyhow::bail!(
                "nothing was changed: {} runs `{}`. Stop it, and set --{role}-config to a file with its directories",
                unit.name(),
                state.arguments.join(" ")
            );
        }
    }
    Ok(())
}

/// Returns the real path of a data directory; `None` if it has no data of a server or agent.
fn own_directory(dir: &Path, owner: Kind) -> Result<Option<PathBuf>> {
    let is_default =
        [Defaults::default().server(), Defaults::default().agent()].iter().any(|default| default == dir);
    if !dir.exists() || (!is_default && data_dir::kind(dir).is_none()) {
        return Ok(None);
    }
    let real = dir.canonicalize().with_context(|| format!("find {}", dir.display()))?;
    let is_of_local_cluster = real.parent().and_then(data_dir::kind) == Some(Kind::LocalCluster)
        && !matches!(real.file_name().and_then(|name| name.to_str()), Some("server" | "agent"));
    if is_of_local_cluster || data_dir::kind(&real).is_some_and(|kind| kind != owner) {
        anyhow::bail!("nothing was changed: {} belongs to a local cluster or another process", dir.display());
    }
    Ok(Some(real))
}

fn plan(server: Option<&Path>, agent: Option<&Path>, purge: bool) -> String {
    let mut lines = vec!["This stops and disables the services of Trireme on this machine.".to_owned()];
    lines.extend(agent.map(|dir| {
        format!("It deletes all containers, their logs and network, and the node in {}.", dir.display())
    }));
    lines.extend(server.map(|dir| {
        format!(
            "It deletes the server in {}: its copy of ALL OBJECTS AND KEYS of the cluster.\nIf the cluster continues, run `trireme admin member delete ADDRESS` first: it may lose its quorum otherwise.",
            dir.display()
        )
    }));
    lines.push(match purge {
        true => "It deletes the LOCAL VOLUMES, BACKUPS, manifests and image archives in these directories."
            .to_owned(),
        false => {
            "Local volumes, backups, manifests and image archives stay; --purge deletes them.".to_owned()
        }
    });
    lines.join("\n")
}

/// Stops the units, and processes that were started without them.
fn stop<'d>(data_dirs: impl Iterator<Item = &'d PathBuf>) -> Result<()> {
    for unit in installed_units()? {
        unit.disable()?;
    }
    for dir in data_dirs {
        if let Some(process) = Process::find(&ProcessRecord::path(dir))? {
            process.stop(STOP_TIMEOUT)?;
        }
    }
    Ok(())
}

/// Stops and removes the containers, then their network and mounts.
fn remove_pods(dir: &Path, agent: &crate::daemons::agent::Directories, grace: Duration) -> Result<()> {
    let root = host::data_dir::runtime_root(dir);
    let has_containers = root.exists();
    if !has_containers && !dir.join("network").exists() {
        // The agent has never run here, or an earlier reset is complete. Cgroup and network may be another agent's.
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    progress::step("containers", || {
        if has_containers {
            runtime.block_on(agent::stop_pods(&root, grace, |_| ()))?;
        }
        // It also ends the DNS process.
        Ok(runtime::Runtime::purge(&root, &agent.cgroup_parent)?)
    })?;
    if !has_containers {
        println!(
            "If a kubelet stays on this machine, run `kubectl annotate node NAME {}-`.",
            api::NETWORK_AGENT_PORT
        );
    }
    progress::step("network", || Ok(runtime.block_on(network::cleanup(&dir.join("network")))?))?;
    progress::step("mounts", || mounts::unmount_node(dir))
}
