//! `trireme local save`: saves the objects, images and volumes of a running or stopped cluster.

use std::fs::File;
use std::path::{Path, PathBuf};

use agent::Treatment;
use anyhow::{Context, Result};

use crate::context::selection;
use crate::local_cluster::layout::Files;
use crate::local_cluster::{self, lock, origin, user_namespace};
use crate::states::catalog::{self, DEFAULT_STATE, State};
use crate::states::{hosts, processes, restore};
use host::data_dir::{self, Selection};
use terminal::progress;

/// Options of `trireme local save`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Name of the state. An earlier state of that name is replaced.
    #[arg(default_value = DEFAULT_STATE, value_parser = catalog::parse_name)]
    state: String,
    #[command(flatten)]
    selection: Selection,
    /// Directory of the clone that receives the state. `trireme local clone` sets it.
    #[arg(long, hide = true)]
    for_clone: Option<PathBuf>,
}

pub fn run(options: &Options, release: &str) -> Result<()> {
    let root = selection::select(&options.selection)?;
    if options.for_clone.is_none() && catalog::names(&Files { root: root.clone() }).contains(&options.state) {
        selection::announce(&options.selection, &root, &format!("Replacing the state {} of", options.state))?;
    }
    let (files, _lock) = open(&root)?;
    restore::settle(&files)?;
    let (_, cluster) = local_cluster::load(&files.root)?;
    hosts::refuse_outside_data(&files, &cluster)?;
    let loaded_images = File::open(files.loaded_images()).ok();
    loaded_images.iter().try_for_each(File::lock_shared).context("wait for `trireme image load`")?;
    let state = State {
        saved: jiff::Timestamp::now(),
        release: release.to_owned(),
        root: files.root.clone(),
        cluster,
    };
    let target = Files { root: options.for_clone.as_ref().unwrap_or(&files.root).clone() };
    catalog::add(&target, &options.state, &state, |dir| {
        let copy = || hosts::copy(&files.root, dir, &state.cluster, Treatment::Link);
        progress::step("pause and copy", || processes::while_paused(&files, &state.cluster, copy))?;
        // This proves that the copy can be read, and spares each reset the replay of the log.
        progress::step("store", || restore::rewind(dir, &state.cluster, 0, |_| Vec::new())).map(drop)
    })?;
    if options.for_clone.is_none() {
        println!(
            "\nSaved {}. `trireme local reset {}{}` returns to it.",
            data_dir::label(&files.root),
            options.state,
            data_dir::option(&files.root)
        );
    }
    Ok(())
}

/// Enters the namespaces of an existing cluster, and takes its lock.
pub(super) fn open(root: &Path) -> Result<(Files, File)> {
    user_namespace::check_access(root)?;
    origin::detach(root)?;
    let (files, _) = local_cluster::load(root)?;
    user_namespace::enter(&files.root)?;
    let lock = lock::take(&files)?;
    Ok((files, lock))
}
