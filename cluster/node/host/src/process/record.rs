//! `DATA_DIR/process.json`: the current or last server or agent process of a data directory.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Process;

const FILE: &str = "process.json";

/// Information with which other commands on this machine find a server or agent.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct ProcessRecord {
    /// Name of the server or node.
    pub name: String,
    /// URLs of the known API servers (`https://HOST:PORT`). A server lists its own.
    pub urls: Vec<String>,
    /// Release of the program; empty up to 0.4.
    #[serde(default)]
    pub release: String,
    #[serde(flatten)]
    process: Process,
}

impl ProcessRecord {
    /// Records this process in `data_dir`. Errors are only logged, since only other commands need the record.
    pub fn write(data_dir: &Path, name: &str, urls: Vec<String>, release: &str) {
        let write = || {
            let record = ProcessRecord {
                name: name.to_owned(),
                urls,
                release: release.to_owned(),
                process: Process::own()?,
            };
            crate::private_files::write(&Self::path(data_dir), &serde_json::to_vec(&record)?)
        };
        if let Err(error) = write() {
            tracing::warn!("`trireme status` and `trireme admin` may not find this process: {error:#}");
        }
    }

    /// Returns the record in `data_dir`, whether the process still runs or not.
    pub fn read(data_dir: &Path) -> Option<ProcessRecord> {
        serde_json::from_slice(&std::fs::read(Self::path(data_dir)).ok()?).ok()
    }

    /// Path of the record, as used by [`Process::find`].
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_process_is_found() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(ProcessRecord::read(dir.path()), None);
        let urls = vec!["https://10.0.0.1:6443".to_owned()];
        ProcessRecord::write(dir.path(), "s1", urls.clone(), "0.1.0");
        let record = ProcessRecord::read(dir.path()).unwrap();
        assert_eq!((record.name.as_str(), &record.urls), ("s1", &urls));
        let found = Process::find(&ProcessRecord::path(dir.path())).unwrap().unwrap();
        assert_eq!(found.pid, std::process::id() as i32);
    }
}
