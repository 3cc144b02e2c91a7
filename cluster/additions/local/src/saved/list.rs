//! `trireme local states`: lists or deletes the saved states of a cluster.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::context::selection;
use crate::local_cluster;
use crate::states::{catalog, restore};
use host::data_dir::Selection;
use terminal::output::{self, OutputFormat};

/// Options of `trireme local states`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Delete this state.
    #[arg(long, value_name = "STATE", value_parser = catalog::parse_name)]
    delete: Option<String>,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT", default_value = "table", conflicts_with = "delete")]
    output: OutputFormat,
    #[command(flatten)]
    selection: Selection,
}

pub fn run(options: &Options) -> Result<()> {
    if let Some(name) = &options.delete {
        let root =
            selection::select_to_destroy(&options.selection, &format!("Deleting the state {name} of"))?;
        let (files, _lock) = super::save::open(&root)?;
        ensure!(!restore::needs(&files, name)?, "a reset to {name} was interrupted: repeat it first");
        catalog::delete(&files, name)?;
        println!("The state {name} is deleted.");
        return Ok(());
    }
    let (files, _) = local_cluster::load(&selection::select(&options.selection)?)?;
    let mut table = output::table(&["NAME", "SAVED", "SERVERS", "NODES", "RELEASE"]);
    let mut all = Vec::new();
    for name in catalog::names(&files) {
        let state = catalog::read(&files, &name)?;
        let (saved, servers, nodes) =
            (format!("{:.0}", state.saved), state.cluster.servers, state.cluster.nodes);
        all.push(json!({"name": name, "saved": saved, "servers": servers, "nodes": nodes, "release": state.release}));
        table.add_row([name, saved, servers.to_string(), nodes.to_string(), state.release]);
    }
    if options.output.is_structured() {
        return options.output.print(&all);
    }
    println!("{table}");
    Ok(())
}
