//! `trireme local list`: shows the user's named clusters.

use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::Serialize;

use crate::{context, local_cluster};
use host::data_dir;
use terminal::output::{self, OutputFormat};

/// Options of `trireme local list`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// The current context of the caller's kubeconfig selects this cluster.
    current: bool,
    name: String,
    state: &'static str,
    servers: u8,
    nodes: u8,
    url: String,
    data_dir: PathBuf,
}

/// Prints one row for each cluster.
pub fn run(options: &Options) -> Result<()> {
    let current = context::current();
    let rows: Vec<Row> =
        data_dir::clusters().into_iter().map(|(name, dir)| row(name, dir, current.as_deref())).collect();
    if options.output.is_structured() {
        return options.output.print(&rows);
    }
    if rows.is_empty() {
        eprintln!("You have no named cluster: `trireme local up` creates one{}.", data_dir::other_clusters());
        return Ok(());
    }
    let mut table = output::table(&["CURRENT", "NAME", "STATE", "SERVERS", "NODES", "API", "DIRECTORY"]);
    for Row { current, name, state, servers, nodes, url, data_dir } in rows {
        let mark = String::from(if current { "*" } else { "" });
        let dir = data_dir.display().to_string();
        table.add_row([mark, name, state.to_owned(), servers.to_string(), nodes.to_string(), url, dir]);
    }
    println!("{table}");
    Ok(())
}

fn row(name: String, dir: PathBuf, current: Option<&Path>) -> Row {
    let current = current.is_some_and(|current| data_dir::is_same(current, &dir));
    match local_cluster::load(&dir) {
        Ok((files, cluster)) => {
            let state = if local_cluster::is_running(&files, &cluster) { "running" } else { "stopped" };
            let (servers, nodes) = (cluster.servers, cluster.nodes);
            Row { current, name, state, servers, nodes, url: cluster.url(), data_dir: files.root }
        }
        Err(error) => {
            eprintln!("{error:#}");
            Row { current, name, state: "unknown", data_dir: dir, ..Row::default() }
        }
    }
}
