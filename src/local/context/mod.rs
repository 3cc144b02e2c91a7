//! The context of a named local cluster in the caller's kubeconfig.
//!
//! Invariants: only the current context and the entries of local clusters change, and only with the caller's rights. A
//! kubeconfig that cannot be changed never keeps a cluster from starting or from being deleted.
//!
//! - `entries`: changes of the content; `file`: locks, reads and replaces a file

mod entries;
mod file;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::host::caller::{self, SudoUser};
use crate::local::local_cluster::layout::Files;
use crate::support::data_dir::{self, CLUSTER_FILE, DEFAULT_NAME, KUBECONFIG_FILE};
use crate::support::private_files;
use entries::CURRENT;

/// A kubeconfig that may have the cluster's context. A later command may have another `KUBECONFIG` or caller.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Location {
    path: PathBuf,
    user: Option<SudoUser>,
}

/// Returns the name of a cluster's context.
pub fn name(cluster: &str) -> String {
    format!("trireme-{cluster}")
}

/// Adds or updates the context of a named cluster. With `selects`, it becomes the current one. Prints failures.
pub fn publish(files: &Files, selects: bool) {
    let Some(context) = data_dir::name_of(&files.root).as_deref().map(name) else { return };
    let published = file::read(&files.kubeconfig()).and_then(|admin| {
        change_recorded(files, "update", |config| {
            if entries::owner(config, &context) == Some(files.root.as_path()) {
                entries::add(config, &context, &files.root, &admin);
            }
        });
        add(files, &context, &admin, selects)
    });
    if let Err(error) = published {
        eprintln!("The context {context} was not written to your kubeconfig: {error:#}");
    }
}

/// Removes the cluster's context from all kubeconfigs that have received it. Prints failures.
pub fn remove(files: &Files) {
    let listed = listed().unwrap_or_default();
    change_recorded(files, "remove", |config| {
        let before = config[CURRENT].clone();
        entries::remove(config, &files.root);
        let current = config[CURRENT].as_str().unwrap_or_default();
        let has_current = |config: &Value| entries::find(&config["contexts"], current).is_some();
        let exists = has_current(config) || readable(&listed).iter().any(has_current);
        if config[CURRENT] != before && !exists {
            config[CURRENT] = "".into();
        }
    });
}

/// Returns the directory of the local cluster that the caller's kubectl uses, if it uses one.
pub fn current() -> Option<PathBuf> {
    let listed = listed().ok()?;
    let find = || {
        let first = file::follow_links(listed.iter().find(|path| path.exists())?);
        if first.ends_with(KUBECONFIG_FILE) {
            return std::fs::File::open(&first).ok().and(first.parent()).map(Path::to_owned);
        }
        let configs = readable(&listed);
        let current =
            configs.iter().filter_map(|config| config[CURRENT].as_str()).find(|name| !name.is_empty())?;
        let context = configs.iter().find_map(|config| entries::find(&config["contexts"], current))?;
        let cluster = context["context"]["cluster"].as_str()?;
        let config = configs.iter().find(|config| entries::find(&config["clusters"], cluster).is_some())?;
        entries::owner(config, cluster).map(Path::to_owned)
    };
    caller::with_rights(caller::sudo_user(), || Ok(find())).ok()?.filter(|dir| may_exist(dir))
}

/// Returns whether the caller's kubectl has a context for the cluster with this name and directory.
pub fn exists(cluster: &str, root: &Path) -> bool {
    let Ok(listed) = listed() else { return false };
    let has_it = |config: &Value| entries::owner(config, &name(cluster)) == Some(root);
    caller::with_rights(caller::sudo_user(), || Ok(readable(&listed).iter().any(has_it))).unwrap_or(false)
}

/// Returns the named cluster for commands without options: that of the current context, else `local`, else the only one.
pub fn default_cluster() -> Option<PathBuf> {
    let clusters = data_dir::clusters();
    let first = clusters.values().next()?;
    if clusters.len() == 1 {
        return Some(first.clone());
    }
    let name = current().and_then(|dir| data_dir::name_of(&dir));
    clusters.get(name.as_deref().unwrap_or(DEFAULT_NAME)).cloned()
}

fn add(files: &Files, context: &str, admin: &Value, selects: bool) -> Result<()> {
    let (listed, user) = (listed()?, caller::sudo_user());
    let Some(path) = caller::with_rights(user, || choose(&listed, context, &files.root))? else {
        return Ok(());
    };
    let mut locations = recorded(files)?;
    let location = Location { path: path.clone(), user };
    if !locations.contains(&location) {
        locations.push(location);
        private_files::write(&files.contexts(), &serde_json::to_vec(&locations)?)?;
    }
    caller::with_rights(user, || {
        file::update(&path, |config| {
            refuse_taken(config, &path, context, &files.root)?;
            entries::add(config, context, &files.root, admin);
            if selects {
                entries::select(config, context);
            }
            Ok(())
        })
    })?;
    if selects {
        println!("The current context of {} is {context}.", path.display());
    }
    Ok(())
}

/// Returns the file for the context: the first that exists, else the first. Those that servers and `up` replace do not count.
fn choose(listed: &[PathBuf], context: &str, root: &Path) -> Result<Option<PathBuf>> {
    let usable: Vec<&PathBuf> = listed
        .iter()
        .filter(|path| {
            !file::follow_links(path).ends_with(KUBECONFIG_FILE) && (path.is_file() || !path.exists())
        })
        .collect();
    for path in &usable {
        refuse_taken(&file::read(path)?, path, context, root)?;
    }
    Ok(usable.iter().find(|path| path.exists()).or(usable.first()).copied().cloned())
}

fn refuse_taken(config: &Value, path: &Path, context: &str, root: &Path) -> Result<()> {
    let path = path.display();
    ensure!(
        !entries::is_foreign(config, context),
        "{path} has another context, cluster or user of that name: rename it, or set another --name"
    );
    if let Some(other) = entries::owner(config, context).filter(|other| *other != root && may_exist(other)) {
        bail!("{path} has that name for the cluster in {}: set another --name", other.display());
    }
    Ok(())
}

/// Applies `change` to the recorded kubeconfigs. Files that it would not change are not locked.
fn change_recorded(files: &Files, verb: &str, change: impl Fn(&mut Value) + Sync) {
    let apply = |path: &Path| -> Result<()> {
        let before = file::read(path)?;
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            file::update(path, |config| {
                change(config);
                Ok(())
            })?;
        }
        if after[CURRENT] != before[CURRENT] && after[CURRENT] != "" {
            println!("The current context of {} is {} again.", path.display(), after[CURRENT]);
        }
        Ok(())
    };
    let results: Vec<Result<()>> = match recorded(files) {
        Ok(all) => all.iter().map(|at| caller::with_rights(at.user, || apply(&at.path))).collect(),
        Err(error) => vec![Err(error)],
    };
    for error in results.into_iter().filter_map(Result::err) {
        eprintln!("Cannot {verb} the cluster's context: {error:#}");
    }
}

fn recorded(files: &Files) -> Result<Vec<Location>> {
    let path = files.contexts();
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.with_context(|| format!("read {}", path.display()))?,
    };
    serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged: remove it", path.display()))
}

/// Returns the files that the caller's kubectl merges, as absolute paths.
fn listed() -> Result<Vec<PathBuf>> {
    let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let paths = std::env::split_paths(&variable).filter(|path| !path.as_os_str().is_empty());
    let paths = paths.map(std::path::absolute).collect::<std::io::Result<Vec<_>>>()?;
    Ok(if paths.is_empty() {
        vec![std::path::absolute(caller::home()?.join(".kube/config"))?]
    } else {
        paths
    })
}

/// Returns the contents of the regular files. Reading a pipe would consume it.
fn readable(paths: &[PathBuf]) -> Vec<Value> {
    paths.iter().filter(|path| path.is_file()).filter_map(|path| file::read(path).ok()).collect()
}

/// Returns false only if `dir` certainly has no cluster.
fn may_exist(dir: &Path) -> bool {
    dir.join(CLUSTER_FILE).try_exists().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_of_the_user_is_chosen_unless_any_file_has_the_name() {
        let dir = tempfile::tempdir().unwrap();
        let paths = [KUBECONFIG_FILE, "/dev/null", "missing", "one", "two"].map(|name| dir.path().join(name));
        for (index, text) in [(0, "{}"), (3, ""), (4, "contexts: [{name: taken}]")] {
            std::fs::write(&paths[index], text).unwrap();
        }
        for (count, expected) in [(2, None), (3, Some(&paths[2])), (5, Some(&paths[3]))] {
            assert_eq!(choose(&paths[..count], "free", dir.path()).unwrap().as_ref(), expected);
        }
        assert!(choose(&paths, "taken", dir.path()).is_err());
    }
}
