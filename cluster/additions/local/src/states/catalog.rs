//! The directory of a cluster's saved states. Names with a leading dot are work in progress and records.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{CWD, FlockOperation, RenameFlags, flock, renameat_with};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::origin::entries;
use host::{data_dir, private_files};

pub const DEFAULT_STATE: &str = "default";
const STATE_FILE: &str = "state.json";
const NAME_BYTES_MAX: usize = 63;

/// Description of a state, beside the directories of its hosts.
#[derive(Debug, Serialize, Deserialize)]
pub struct State {
    pub saved: jiff::Timestamp,
    pub release: String,
    /// Data directory to which its objects refer.
    pub root: PathBuf,
    pub cluster: Cluster,
}

/// Parses the name of a state.
pub fn parse_name(name: &str) -> Result<String> {
    ensure!(
        name.len() <= NAME_BYTES_MAX
            && name.starts_with(char::is_alphanumeric)
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
        "use up to {NAME_BYTES_MAX} letters, digits, '-', '.' and '_', and begin with a letter or digit"
    );
    Ok(name.to_owned())
}

/// Returns the sorted names of the states.
pub fn names(files: &Files) -> Vec<String> {
    let mut names: Vec<String> =
        entries(&files.states()).filter_map(|path| parse_name(path.file_name()?.to_str()?).ok()).collect();
    names.sort();
    names
}

/// Returns the directory of an existing state.
pub fn find(files: &Files, name: &str) -> Result<PathBuf> {
    let dir = files.states().join(name);
    if dir.try_exists().with_context(|| format!("open {}", dir.display()))? {
        return Ok(dir);
    }
    let option = data_dir::option(&files.root);
    match names(files).join(", ").as_str() {
        "" => bail!("the cluster has no saved state: `trireme local save{option}` saves one"),
        names => bail!("the cluster has no saved state {name}. It has: {names}"),
    }
}

pub fn read(files: &Files, name: &str) -> Result<State> {
    let path = find(files, name)?.join(STATE_FILE);
    read_json(&path)?.with_context(|| format!("{} is missing", path.display()))
}

/// Adds or replaces a state, whose directory `fill` writes. The caller holds the cluster's lock.
pub fn add(files: &Files, name: &str, state: &State, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    with_scratch(files, |scratch| {
        // A sync reports the write errors that have occurred since its descriptor was opened.
        let disk = File::open(scratch)?;
        fill(scratch)?;
        private_files::write(&scratch.join(STATE_FILE), &serde_json::to_vec_pretty(state)?)?;
        rustix::fs::syncfs(disk).context("write the state to the disk")?;
        let states = lock(files, FlockOperation::LockExclusive)?;
        let dir = files.states().join(name);
        let flags = if dir.exists() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        renameat_with(CWD, scratch, CWD, &dir, flags).with_context(|| format!("create {}", dir.display()))?;
        Ok(states.sync_all()?)
    })
}

/// Deletes a state, also on a full disk. The caller holds the cluster's lock.
pub fn delete(files: &Files, name: &str) -> Result<()> {
    let dir = find(files, name)?;
    let scratch = scratch(files)?;
    let states = lock(files, FlockOperation::LockExclusive)?;
    rename(&dir, &scratch)?;
    states.sync_all()?;
    remove(&scratch)
}

/// Locks the names of the states. Clones share this lock and do not take the cluster's, so that several can be made at once.
pub fn lock(files: &Files, operation: FlockOperation) -> Result<File> {
    let dir = File::open(files.states()).context("open the saved states")?;
    flock(&dir, operation).context("lock the saved states")?;
    Ok(dir)
}

/// Calls `work` with an empty directory, and then removes whatever has its path.
pub fn with_scratch<T>(files: &Files, work: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let scratch = scratch(files)?;
    private_files::create_dir(&scratch)?;
    let result = work(&scratch);
    let removed = remove(&scratch);
    result.and_then(|value| removed.map(|()| value))
}

/// Returns a free path, after the removal of the files that an interrupted command has left there.
fn scratch(files: &Files) -> Result<PathBuf> {
    let states = files.states();
    ensure!(!states.is_symlink(), "{} is a link: replace it with a directory", states.display());
    private_files::create_dir(&states)?;
    let scratch = states.join(".scratch");
    remove(&scratch).map(|()| scratch)
}

/// Reads a JSON file; `None` if it does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

pub fn remove(path: &Path) -> Result<()> {
    runtime::remove_tree(path).with_context(|| format!("remove {}", path.display()))
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).with_context(|| format!("rename {} to {}", from.display(), to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_state_replaces_an_earlier_one() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files { root: dir.path().to_owned() };
        let saved = jiff::Timestamp::UNIX_EPOCH;
        let state = State { saved, release: String::new(), root: "/a".into(), cluster: Cluster::sample() };
        fs::create_dir_all(files.states().join(".scratch/data/of-a-killed-save")).unwrap();
        for (text, expected) in [("first", "first"), ("fails", "first"), ("second", "second")] {
            let added = add(&files, "s", &state, |dir| {
                fs::write(dir.join("data"), text)?;
                ensure!(text != "fails", "the disk is full");
                Ok(())
            });
            assert_eq!(added.is_ok(), text == expected);
            assert_eq!(fs::read_to_string(files.states().join("s/data")).unwrap(), expected);
        }
        assert_eq!(names(&files), ["s"]);
        delete(&files, "s").unwrap();
        assert_eq!(entries(&files.states()).count(), 0);
        assert!(["", "..", ".scratch", "a/b", "-a"].iter().all(|name| parse_name(name).is_err()));
    }
}
