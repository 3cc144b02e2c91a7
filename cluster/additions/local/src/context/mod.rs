//! The context of a named local cluster in the caller's kubeconfig.
//!
//! Invariants: only the current context and the entries of local clusters change, and only with the caller's rights. A
//! kubeconfig that cannot be changed never keeps a cluster from starting or from being deleted.
//!
//! - `entries`: changes of the content; `file`: locks, reads and replaces a file
//! - `selection`: the rule that selects the cluster of a command

mod entries;
mod file;
pub mod selection;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::local_cluster::layout::Files;
use entries::CURRENT;
use host::caller::{self, SudoUser};
use host::data_dir::{self, CLUSTER_FILE, KUBECONFIG_FILE};
use host::private_files;

/// A kubeconfig that may have the cluster's context. A later command may have another `KUBECONFIG` or caller.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Location {
    path: PathBuf,
    user: Option<SudoUser>,
    /// The file is that of `up --kubeconfig`.
    #[serde(default)]
    is_explicit: bool,
}

/// Returns the name of a cluster's context.
pub fn name(cluster: &str) -> String {
    format!("trireme-{cluster}")
}

/// Adds or updates the context of a named cluster. With `selects`, it becomes the current one. Prints failures.
pub fn publish(files: &Files, selects: bool) {
    let Some(context) = data_dir::name_of(&files.root).as_deref().map(name) else { return };
    let published = refresh(files, &context).and_then(|admin| {
        // After `up --kubeconfig`, a reset or a repair leaves the caller's other files alone.
        if !selects && recorded(files)?.iter().any(|location| location.is_explicit) {
            return Ok(());
        }
        let (listed, user) = (listed()?, caller::sudo_user());
        match caller::with_rights(user, || choose(&listed, &context, &files.root))? {
            Some(path) => add(files, &context, &admin, Location { path, user, is_explicit: false }, selects),
            None => Ok(()),
        }
    });
    if let Err(error) = published {
        eprintln!("The context {context} was not written to your kubeconfig: {error:#}");
    }
}

/// Makes the context of a named cluster the current one of this file, in place of the caller's kubeconfig.
pub fn publish_to(files: &Files, path: &Path) -> Result<()> {
    let context = name(&data_dir::name_of(&files.root).context("the cluster has no name")?);
    let admin = refresh(files, &context)?;
    let (listed, user) = ([std::path::absolute(path)?], caller::sudo_user());
    let path = caller::with_rights(user, || choose(&listed, &context, &files.root))?.with_context(|| {
        format!("{} must be a regular file, and not named {KUBECONFIG_FILE}", path.display())
    })?;
    add(files, &context, &admin, Location { path, user, is_explicit: true }, true)
}

/// Updates the context in the kubeconfigs that have it. Returns the cluster's own kubeconfig.
fn refresh(files: &Files, context: &str) -> Result<Value> {
    let admin = file::read(&files.kubeconfig())?;
    change_recorded(files, "update", |_, config| {
        if entries::owner(config, context) == Some(files.root.as_path()) {
            entries::add(config, context, &files.root, &admin);
        }
        None
    });
    Ok(admin)
}

/// Removes the cluster's context from all kubeconfigs that have received it. Prints failures.
///
/// Only a local cluster takes its place as the current one: the next kubectl of a script must not reach production.
pub fn remove(files: &Files) {
    let listed = listed().unwrap_or_default();
    change_recorded(files, "remove", |path, config| {
        let removed = config[CURRENT].clone();
        let previous = entries::remove(config, &files.root)?;
        let shown = path.display();
        if config[CURRENT] != "" {
            return Some(format!("The current context of {shown} is {previous} again."));
        }
        let others = readable(&Vec::from_iter(listed.iter().filter(|other| *other != path).cloned()));
        if listed.iter().any(|own| own == path) && current_name(&others).is_some() {
            // With an empty value, kubectl would use the current context of the next file.
            config[CURRENT] = removed;
        }
        let exists =
            others.iter().chain([&*config]).any(|any| entries::find(&any["contexts"], &previous).is_some());
        let back = format!(" `kubectl config use-context {previous}` selects the earlier one.");
        Some(format!("No context of {shown} is selected now.{}", if exists { back.as_str() } else { "" }))
    });
}

/// Returns the directory of the local cluster that the caller's kubectl uses, if it uses one.
pub fn current() -> Option<PathBuf> {
    let listed = listed().ok()?;
    caller::with_rights(caller::sudo_user(), || Ok(find_cluster(&listed, None)))
        .ok()?
        .filter(|dir| may_exist(dir))
}

/// Returns the directory of the local cluster that a context of these files selects, by default the current one.
pub fn cluster_of(paths: &[PathBuf], context: Option<&str>) -> Option<PathBuf> {
    find_cluster(paths, context).filter(|dir| may_exist(dir))
}

fn find_cluster(paths: &[PathBuf], context: Option<&str>) -> Option<PathBuf> {
    let first = file::follow_links(paths.iter().find(|path| path.exists())?);
    if first.ends_with(KUBECONFIG_FILE) && context.is_none() {
        return std::fs::File::open(&first).ok().and(first.parent()).map(Path::to_owned);
    }
    let configs = readable(paths);
    let name = context.or(current_name(&configs))?;
    let context = configs.iter().find_map(|config| entries::find(&config["contexts"], name))?;
    let cluster = context["context"]["cluster"].as_str()?;
    let config = configs.iter().find(|config| entries::find(&config["clusters"], cluster).is_some())?;
    entries::owner(config, cluster).map(Path::to_owned)
}

fn current_name(configs: &[Value]) -> Option<&str> {
    configs.iter().filter_map(|config| config[CURRENT].as_str()).find(|name| !name.is_empty())
}

/// Returns whether the caller's kubectl has a context for the cluster with this name and directory.
pub fn exists(cluster: &str, root: &Path) -> bool {
    let Ok(listed) = listed() else { return false };
    let has_it = |config: &Value| entries::owner(config, &name(cluster)) == Some(root);
    caller::with_rights(caller::sudo_user(), || Ok(readable(&listed).iter().any(has_it))).unwrap_or(false)
}

fn add(files: &Files, context: &str, admin: &Value, location: Location, selects: bool) -> Result<()> {
    let (path, user) = (location.path.clone(), location.user);
    let mut locations = recorded(files)?;
    if !locations.contains(&location) {
        locations.push(location);
        private_files::write(&files.contexts(), &serde_json::to_vec(&locations)?)?;
    }
    let of_kind =
        crate::local_cluster::load(&files.root).ok().and_then(|(_, cluster)| cluster.setup.kind_name);
    let alias = of_kind.map(|name| format!("kind-{name}"));
    let previous = caller::with_rights(user, || {
        file::update(&path, |config| {
            refuse_taken(config, &path, context, &files.root)?;
            entries::add(config, context, &files.root, admin);
            if let Some(alias) = alias.as_ref().filter(|alias| !entries::add_alias(config, context, alias)) {
                eprintln!(
                    "The context {alias} of {} stays that of another cluster: use {context}.",
                    path.display()
                );
            }
            let previous = config[CURRENT].as_str().unwrap_or_default().to_owned();
            if selects {
                entries::select(config, context);
            }
            Ok(previous)
        })
    })?;
    if selects {
        let change = if previous.is_empty() || previous == context {
            String::new()
        } else {
            format!(" It was {previous}.")
        };
        println!("The current context of {} is {context}.{change}", path.display());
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

/// Applies `change` to the recorded kubeconfigs, and prints the line that it returns. Files that it would not change are not
/// locked.
fn change_recorded(files: &Files, verb: &str, change: impl Fn(&Path, &mut Value) -> Option<String> + Sync) {
    let apply = |path: &Path| -> Result<()> {
        let before = file::read(path)?;
        let mut after = before.clone();
        change(path, &mut after);
        if after != before
            && let Some(line) = file::update(path, |config| Ok(change(path, config)))?
        {
            println!("{line}");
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
