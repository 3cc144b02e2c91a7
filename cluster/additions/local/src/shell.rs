//! `trireme local shell`: runs commands in the network of a server or node of a local cluster.

use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::context::selection::select;
use crate::local_cluster::user_namespace::members::SHELL_VARIABLE;
use crate::local_cluster::{self, user_namespace};
use host::{data_dir, netns};

/// Options of `trireme local shell`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Name of the server or node, as shown by `trireme local status`.
    #[arg(value_name = "HOST")]
    name: String,
    #[command(flatten)]
    selection: data_dir::Selection,
    /// Command to run [default: $SHELL].
    #[arg(last = true)]
    command: Vec<String>,
}

/// Replaces this process with the command.
pub fn run(options: Options) -> Result<()> {
    let Options { name, selection, command } = options;
    let (files, cluster) = local_cluster::load(&select(&selection)?)?;
    let names: Vec<String> = cluster.hosts().into_iter().map(|host| host.name).collect();
    if name != "switch" && !names.contains(&name) {
        bail!("{name:?} does not exist: the servers and nodes are {}", names.join(", "));
    }
    user_namespace::enter(&files.root)?;
    let path = cluster.netns_path(&name);
    if !netns::is_namespace(&path) {
        bail!(
            "{name} has no network namespace: start the cluster with `{}`",
            data_dir::up_command(&files.root)
        );
    }
    let namespace = std::fs::File::open(&path).with_context(|| format!("open {}", path.display()))?;
    netns::enter(namespace.as_fd()).context("enter the network namespace")?;
    let command = if command.is_empty() { vec![default_shell()] } else { command };
    let error = Command::new(&command[0]).args(&command[1..]).env(SHELL_VARIABLE, &name).exec();
    Err(error).with_context(|| format!("run {}", command[0]))
}

fn default_shell() -> String {
    std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned())
}
