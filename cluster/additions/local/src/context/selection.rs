//! The rule that selects a local cluster: `--name` or `--data-dir`, else the current cluster.
//!
//! The current cluster is the local cluster of the current context, else `local`, else the only one. `up` makes a cluster the
//! current one, so it starts `local` unless an option names another.
//!
//! Invariants: without an option, no other cluster than `local` is destroyed, and not while the context selects another local
//! cluster. The context of a cluster that is not local has no effect.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use crate::local_cluster;
use host::caller;
use host::data_dir::{self, DEFAULT_NAME, Selection};

/// Returns the directory of the selected cluster, which need not exist.
pub fn select(selection: &Selection) -> Result<PathBuf> {
    selection.given()?.or_else(current).map_or_else(|| data_dir::named(DEFAULT_NAME), Ok)
}

/// Returns the directory of the current cluster, if there is one.
pub fn current() -> Option<PathBuf> {
    let mut clusters = data_dir::clusters();
    let of_context = super::current().and_then(|dir| {
        let own = clusters.values().find(|own| data_dir::is_same(own, &dir)).cloned();
        // Under sudo, root does not act on a path that the caller chooses.
        own.or(caller::sudo_user().is_none().then_some(dir))
    });
    let only = clusters.values().next().filter(|_| clusters.len() == 1).cloned();
    of_context.or(clusters.remove(DEFAULT_NAME)).or(only)
}

/// Returns the directory for a command that stops or destroys, and prints `action` with the name of the cluster.
pub fn select_to_destroy(selection: &Selection, action: &str) -> Result<PathBuf> {
    let root = selection.directory()?;
    announce(selection, &root, action).map(|()| root)
}

/// Prints `action`, such as "Resetting", with the name of the cluster in `root`. Fails if the user may mean another cluster.
pub fn announce(selection: &Selection, root: &Path, action: &str) -> Result<()> {
    if selection.given()?.is_none() {
        let default = data_dir::named(DEFAULT_NAME)?;
        let mut candidates = super::current().into_iter().chain([root.to_owned()]);
        if let Some(other) = candidates.find(|dir| !data_dir::is_same(dir, &default)) {
            bail!(
                "nothing was changed: the current cluster is {}, but the default is {DEFAULT_NAME}. Add{}, or{}",
                data_dir::label(&other).trim_start_matches("the cluster "),
                data_dir::option(&other),
                data_dir::option(&default)
            );
        }
    }
    if root.join(data_dir::CLUSTER_FILE).exists() {
        eprintln!("{action} {}.", data_dir::label(root));
    }
    Ok(())
}

/// Applies the rule to an `up` that leaves `nodes` nodes in the cluster in `root`.
pub fn announce_up(selection: &Selection, root: &Path, nodes: Option<u8>) -> Result<()> {
    let shrinks = |nodes: u8| local_cluster::load(root).is_ok_and(|(_, cluster)| nodes < cluster.nodes);
    if nodes.is_some_and(shrinks) {
        return announce(selection, root, "Removing nodes of");
    }
    if selection.given()?.is_none()
        && let Some(other) = super::current().filter(|dir| !data_dir::is_same(dir, root))
    {
        println!(
            "Starting {}. For that of the current context, add{}.",
            data_dir::label(root),
            data_dir::option(&other)
        );
    }
    Ok(())
}
