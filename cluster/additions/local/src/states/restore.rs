//! Replaces the hosts of a cluster with copies: of a state, or of themselves after the directory was copied or moved.
//!
//! The copies are prepared beside the running cluster, and one rename commits them. Each later step can be repeated. The caller
//! holds the cluster's lock, and is in its user namespace.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use agent::Treatment;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::catalog::{self, read_json, remove, rename};
use super::objects::{Findings, Restart};
use super::serving::Awaited;
use super::{hosts, processes};
use crate::down;
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::{self, origin};
use host::{data_dir, private_files};
use terminal::progress;

/// Marker among the states: the cluster is a clone whose data is not complete.
pub const CLONING: &str = ".cloning";
/// Marker among the states: the cluster may use the storage that the original has outside of its directory.
pub const SHARES_VOLUMES: &str = ".shares-volumes";
/// Directory of a committed replacement, and its name when it has only the replaced hosts.
const PENDING: &str = ".pending";
const REPLACED: &str = ".replaced";
/// First revision after the last replacement, for a clock that was set back.
const REVISION: &str = ".revision";
const PLAN_FILE: &str = "plan.json";

#[derive(Serialize, Deserialize)]
struct Plan {
    /// Source of the hosts; `None` for the cluster's own.
    state: Option<String>,
    /// Data directory to which the prepared objects refer.
    root: PathBuf,
    /// The hosts of the source, with the present mounts.
    cluster: Cluster,
}

impl Plan {
    fn source(&self, files: &Files) -> PathBuf {
        self.state.as_ref().map_or_else(|| files.root.clone(), |name| files.states().join(name))
    }
}

/// Replaces the hosts with those of a state, and leaves the cluster stopped. Returns the objects that were ready.
pub fn reset(files: &Files, name: &str) -> Result<Vec<Awaited>> {
    origin::refuse_moved(files)?;
    let state = catalog::read(files, name)?;
    complete(files)?;
    replace(files, Some(name), &state.root, state.cluster)
}

/// Makes the hosts fit to be started or saved: completes an interrupted reset, and moves the volumes of a copied directory.
pub fn settle(files: &Files) -> Result<()> {
    if !files.cluster().exists() {
        return remove(&files.states().join(CLONING));
    }
    origin::refuse_moved(files)?;
    if let Some(Plan { state: Some(name), .. }) = pending_plan(files)? {
        eprintln!(
            "Completing the interrupted reset of {} to the state {name}.",
            data_dir::label(&files.root)
        );
    }
    complete(files)?;
    ensure!(
        !files.states().join(CLONING).exists(),
        "the cluster is a clone that was interrupted: run `trireme local down --purge{}`, and clone again",
        data_dir::option(&files.root)
    );
    if let Some(original) = read_json::<PathBuf>(&origin::marker(files))? {
        replace(files, None, &original, local_cluster::load(&files.root)?.1)?;
    }
    remove_replaced(files)
}

/// Describes the work that a running or interrupted command has left for [`settle`].
pub fn pending_work(files: &Files) -> Result<Option<String>> {
    let up = data_dir::up_command(&files.root);
    Ok(match pending_plan(files)? {
        Some(Plan { state: Some(name), .. }) => Some(format!(
            "A reset to the state {name} is not complete. If it was interrupted, `{up}` completes it, and discards all changes \
             since the save."
        )),
        None if files.states().join(CLONING).exists() => Some(format!(
            "This clone is not complete. If it was interrupted, run `trireme local down --purge{}`, and clone again.",
            data_dir::option(&files.root)
        )),
        None if !origin::marker(files).exists() => None,
        _ => Some(format!(
            "The volumes still refer to the directory from which this one was copied: run `{up}`."
        )),
    })
}

/// Removes the files of the replaced hosts.
pub fn remove_replaced(files: &Files) -> Result<()> {
    remove(&files.states().join(REPLACED))
}

/// Returns whether an interrupted reset needs this state.
pub fn needs(files: &Files, name: &str) -> Result<bool> {
    Ok(pending_plan(files)?.is_some_and(|plan| plan.state.as_deref() == Some(name)))
}

/// Calls [`store::files::offline::rewind`] for the copied servers in `dir`.
pub fn rewind(
    dir: &Path,
    cluster: &Cluster,
    floor: store::Revision,
    edit: impl FnOnce(&store::View) -> Vec<store::Object>,
) -> Result<store::Revision> {
    let stores = cluster.server_hosts().map(|server| dir.join(server.name).join("store"));
    let stores: Vec<PathBuf> = stores.filter(|store| store.join("member").exists()).collect();
    if stores.is_empty() {
        return Ok(floor);
    }
    let now_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0);
    store::files::offline::rewind(&stores, floor, now_ms, edit).context("copy the store")
}

fn replace(files: &Files, state: Option<&str>, from: &Path, cluster: Cluster) -> Result<Vec<Awaited>> {
    let (_, current) = local_cluster::load(&files.root)?;
    hosts::refuse_outside_data(files, &current)?;
    let cluster = Cluster { setup: current.setup, kept_mounts: current.kept_mounts, ..cluster };
    let plan = Plan { state: state.map(str::to_owned), root: files.root.clone(), cluster };
    let commit = || catalog::with_scratch(files, |scratch| prepare(files, &plan, from, scratch));
    let findings = progress::step("objects and volumes", commit)?;
    if !findings.outside.is_empty() {
        eprintln!(
            "Storage outside of the data directory keeps its content: {}.",
            findings.outside.join(", ")
        );
    }
    for prefix in findings.unreadable {
        eprintln!("Objects in {prefix} are encrypted: they keep their saved statuses, and are not awaited.");
    }
    complete(files)?;
    Ok(findings.awaited)
}

/// Writes the new hosts, without their layers, and commits them.
fn prepare(files: &Files, plan: &Plan, from: &Path, scratch: &Path) -> Result<Findings> {
    let states = files.states();
    let disk = File::open(&states)?;
    hosts::copy(&plan.source(files), scratch, &plan.cluster, Treatment::Skip)?;
    let nodes = plan.cluster.node_hosts().map(|node| node.name).collect();
    let Cluster { setup, kept_mounts, .. } = &plan.cluster;
    let writable = setup.all_mounts().chain(kept_mounts).filter(|mount| !mount.is_read_only);
    let everything = (!plan.cluster.has_node_files).then_some(Path::new("/"));
    let mounted = writable.map(|mount| mount.node.as_path()).chain(everything).collect();
    let restart = Restart { from, to: &files.root, nodes, mounted };
    let mut findings = Findings::default();
    let floor = read_json(&states.join(REVISION))?.unwrap_or(0);
    let revision = rewind(scratch, &plan.cluster, floor, |view| restart.edit(view, &mut findings))?;
    let has_original = !origin::is_same(from, &files.root) && from.join(data_dir::CLUSTER_FILE).exists();
    if has_original && !states.join(SHARES_VOLUMES).exists() {
        let unknown = findings.unreadable.iter().map(|prefix| format!("encrypted objects in {prefix}"));
        let shared = Vec::from_iter(findings.outside.iter().cloned().chain(unknown)).join(", ");
        ensure!(
            shared.is_empty(),
            "this cluster could write to storage that the cluster in {} has outside of its directory: {shared}. \
             `trireme local clone --share-volumes` allows that",
            from.display()
        );
    }
    private_files::write(&states.join(REVISION), revision.to_string().as_bytes())?;
    fs::write(scratch.join(PLAN_FILE), serde_json::to_vec(plan)?).context("write the plan")?;
    rustix::fs::syncfs(&disk).context("write the copy to the disk")?;
    rename(scratch, &states.join(PENDING))?;
    disk.sync_all()?;
    Ok(findings)
}

fn pending_plan(files: &Files) -> Result<Option<Plan>> {
    read_json(&files.states().join(PENDING).join(PLAN_FILE))
}

/// Executes a committed replacement, if there is one.
fn complete(files: &Files) -> Result<()> {
    let Some(plan) = pending_plan(files)? else { return Ok(()) };
    let (_, current) = local_cluster::load(&files.root)?;
    progress::step("stop", || {
        processes::kill(files, &current).and_then(|()| down::clean_up(files, &current))
    })?;
    progress::step("images", || swap(files, &plan, &current))
}

fn swap(files: &Files, plan: &Plan, current: &Cluster) -> Result<()> {
    let pending = files.states().join(PENDING);
    for name in [hosts::parts(&plan.cluster), hosts::parts(current)].concat() {
        let own = files.host(&name);
        let [new, old] = ["", "old-"].map(|prefix| pending.join(format!("{prefix}{name}")));
        // The existence of `old` shows that the directory in the cluster is the new one.
        if !old.try_exists()? {
            if new.try_exists()? {
                hosts::complete_layers(&plan.source(files).join(&name), &own, &new)?;
                let backups = own.join(hosts::BACKUPS);
                let is_shared = backups.is_symlink() && origin::marker(files).exists();
                if backups.exists() && !is_shared {
                    rename(&backups, &new.join(hosts::BACKUPS))?;
                }
            }
            fs::create_dir_all(&own)?;
            rename(&own, &old)?;
        }
        if new.try_exists()? {
            rename(&new, &own)?;
        }
    }
    let Cluster { servers, nodes, node_names, has_node_files, .. } = plan.cluster.clone();
    let cluster = Cluster { servers, nodes, node_names, has_node_files, ..current.clone() };
    // This also syncs the renames in the directory.
    private_files::write(&files.cluster(), &serde_json::to_vec_pretty(&cluster)?)?;
    if plan.root == files.root {
        remove(&origin::marker(files))?;
    }
    remove(&files.states().join(CLONING))?;
    remove_replaced(files)?;
    rename(&pending, &files.states().join(REPLACED))?;
    Ok(File::open(files.states())?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_swap_is_completed() {
        let layer = "node-1/runtime/images/layers/ab";
        let moved_layer = format!("saved-states/.pending/{layer}");
        let steps = [
            (layer, moved_layer.as_str()),
            ("node-1", "saved-states/.pending/old-node-1"),
            ("saved-states/.pending/node-1", "node-1"),
            ("node-2", "saved-states/.pending/old-node-2"),
        ];
        for done in 0..=steps.len() {
            let dir = tempfile::tempdir().unwrap();
            let files = Files { root: dir.path().to_owned() };
            let path = |name: &str| dir.path().join(name);
            let state = path("saved-states/s");
            for dir in [
                path(layer),
                path("node-1/later"),
                path("node-2"),
                state.join(layer),
                state.join("node-1/saved"),
            ] {
                fs::create_dir_all(dir).unwrap();
            }
            let cluster = Cluster { nodes: 1, ..Cluster::sample() };
            let plan = Plan { state: Some("s".into()), root: files.root.clone(), cluster };
            catalog::with_scratch(&files, |scratch| prepare(&files, &plan, &files.root, scratch)).unwrap();
            assert!(needs(&files, "s").unwrap());
            assert!(pending_work(&files).unwrap().unwrap().contains("reset to the state s"));
            for (from, to) in &steps[..done] {
                fs::rename(path(from), path(to)).unwrap();
            }
            swap(&files, &plan, &Cluster::sample()).unwrap();
            let found = [layer, "node-1/saved", "node-1/later", "node-2"].map(|name| path(name).exists());
            assert_eq!(found, [true, true, false, false], "after {done} steps");
            assert_eq!(pending_work(&files).unwrap(), None);
            assert!(state.join(layer).exists() && !needs(&files, "s").unwrap());
            assert_eq!(local_cluster::load(dir.path()).unwrap().1.nodes, 1);
        }
    }
}
