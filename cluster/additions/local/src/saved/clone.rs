//! `trireme local clone`: creates a cluster with a copy of another's state, and resets it to that state.
//!
//! Invariant: a clone has its own ID before it has any data, and cannot be started before all data is its own.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use agent::Treatment;
use anyhow::{Context, Result, ensure};
use rustix::fs::FlockOperation;
use rustix::process::{Signal, set_parent_process_death_signal};

use super::reset::{self, Wait};
use crate::context::selection;
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::{self, lock, origin, user_namespace};
use crate::states::catalog::{self, DEFAULT_STATE};
use crate::states::serving::Awaited;
use crate::states::{hosts, restore};
use crate::{down, up};
use host::data_dir::{self, Selection};
use host::private_files;
use terminal::progress;

/// Options of `trireme local clone`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Name of the clone. --name and --data-dir select the original.
    #[arg(required_unless_present = "into")]
    new: Option<String>,
    /// New or empty data directory of the clone [default: that of its name].
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
    /// Saved state to clone [default: the cluster as it is].
    #[arg(long, value_name = "STATE", value_parser = catalog::parse_name)]
    state: Option<String>,
    /// Port of the clone's API [default: a free one].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// Let both clusters write to the storage outside of the data directory: mounted directories, devices, NFS, iSCSI and CSI volumes.
    #[arg(long)]
    share_volumes: bool,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    wait: Wait,
}

pub fn run(options: &Options) -> Result<()> {
    let (source, original) = local_cluster::load(&selection::select(&options.selection)?)?;
    ensure!(
        fs::metadata(source.cluster())?.uid() == rustix::process::geteuid().as_raw(),
        "the cluster in {} belongs to another user: run the command as that user",
        source.root.display()
    );
    let port = options.port.map_or_else(up::free_port, Ok)?;
    std::net::TcpListener::bind(("127.0.0.1", port))
        .with_context(|| format!("port {port} on 127.0.0.1 cannot be used: set another --port"))?;
    let target = Selection { name: options.new.clone(), data_dir: options.into.clone() };
    let (files, _lock) = claim(&target.directory()?)?;
    let cluster = Cluster { port, ..origin::separate(&original, &source.root, &files) };
    let filled = target.link(&files.root).and_then(|()| fill(options, &source, &files, &cluster));
    let awaited = filled.inspect_err(|_| {
        if let Err(error) = down::remove_files(&files, &cluster) {
            eprintln!("Cannot remove the incomplete clone: {error:#}");
        }
    })?;
    reset::start(&files, &awaited, &options.wait)?;
    println!("\nThe clone of {} runs at {}. Use it:\n", data_dir::label(&source.root), cluster.url());
    match options.new.as_ref().filter(|name| crate::context::exists(name, &files.root)) {
        Some(name) => println!("    kubectl --context {} get pods -A", crate::context::name(name)),
        None => println!("    export KUBECONFIG={}", data_dir::quoted(&files.kubeconfig())),
    }
    println!("\n`trireme local down --purge{}` deletes it.", data_dir::option(&files.root));
    Ok(())
}

/// Creates and locks the clone's directory.
fn claim(root: &Path) -> Result<(Files, File)> {
    let refuse_used = || {
        ensure!(
            !root.join(data_dir::CLUSTER_FILE).exists(),
            "{} has a cluster: choose another name, or delete it with `trireme local down --purge{}`",
            root.display(),
            data_dir::option(root)
        );
        let is_empty =
            origin::entries(root).all(|path| path.ends_with("up.lock") || path.ends_with("lost+found"));
        ensure!(is_empty, "{} is not empty: remove it, or choose another directory", root.display());
        anyhow::Ok(())
    };
    refuse_used()?;
    data_dir::refuse_shared(root)?;
    let created = fs::create_dir_all(root).and_then(|()| root.canonicalize());
    let files = Files { root: created.with_context(|| format!("create {}", root.display()))? };
    let lock = lock::take(&files)?;
    // Another command may have been faster.
    refuse_used()?;
    Ok((files, lock))
}

fn fill(options: &Options, source: &Files, files: &Files, cluster: &Cluster) -> Result<Vec<Awaited>> {
    let mut parts = hosts::parts(cluster).into_iter().map(|name| source.host(&name)).chain([source.states()]);
    ensure!(!parts.any(|dir| files.root.starts_with(dir)), "--into must be outside of the original's data");
    private_files::create_dir(&files.states())?;
    private_files::write(&files.states().join(restore::CLONING), b"")?;
    if options.share_volumes {
        private_files::write(&files.states().join(restore::SHARES_VOLUMES), b"")?;
    }
    if source.user_namespace().exists() {
        // The copied files keep their owners, so the clone needs the same map of IDs.
        private_files::write(&files.user_namespace(), &fs::read(source.user_namespace())?)?;
    }
    private_files::write(&files.cluster(), &serde_json::to_vec_pretty(cluster)?)?;
    if options.state.is_none() {
        save_into(source, files)?;
    }
    user_namespace::enter(&files.root)?;
    if let Some(name) = &options.state {
        catalog::find(source, name)?;
        let _shared = catalog::lock(source, FlockOperation::LockShared)?;
        let state = catalog::read(source, name)?;
        let copy =
            |dir: &Path| hosts::copy(&source.states().join(name), dir, &state.cluster, Treatment::Link);
        progress::step("saved state", || catalog::add(files, name, &state, copy))?;
    }
    restore::reset(files, options.state.as_deref().unwrap_or(DEFAULT_STATE))
}

/// Saves the original in another process, because a process cannot leave a user namespace.
fn save_into(source: &Files, files: &Files) -> Result<()> {
    let mut save = Command::new(std::env::current_exe().context("find the path of this program")?);
    save.args(["local", "save", "--data-dir"]).arg(&source.root).arg("--for-clone").arg(&files.root);
    // If this command is killed, the other must not keep the original paused and locked, or write into a deleted clone.
    // SAFETY: the closure makes one system call, and does not allocate.
    unsafe { save.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) };
    ensure!(save.status().context("save the original")?.success(), "the original could not be copied");
    Ok(())
}
