//! Removes the mounts and files of a local cluster. Other files in its data directory stay: the directory may also
//! contain data of a real server or agent, or disks mounted by the user.

use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::local_cluster::layout::{Cluster, Files};
use host::data_dir::{self, Defaults};
use host::mounts;

/// Unmounts the mounts of the cluster's nodes.
pub fn unmount(files: &Files, cluster: &Cluster) -> Result<()> {
    cluster.node_hosts().try_for_each(|node| mounts::unmount_node(&files.host(&node.name)))
}

/// Removes the cluster's files, and its directory if it is empty then. Returns the mount points that were kept.
pub fn remove(files: &Files, cluster: &Cluster) -> Result<Vec<PathBuf>> {
    let mounts = mounts::below(&files.root)?;
    let named = data_dir::name_of(&files.root).map(|name| data_dir::named(&name)).transpose()?;
    let mut kept = Vec::new();
    let hosts = cluster.hosts().into_iter().map(|host| files.host(&host.name));
    let hosts = hosts.chain([files.states(), crate::local_cluster::origin::marker(files)]);
    let shared = ["log", "run"].map(|name| files.root.join(name));
    // The files that list the cluster's parts are removed last, so that an interrupted `down --purge` can be
    // repeated.
    let last = [
        files.ports(),
        files.members(),
        files.kubeconfig(),
        files.contexts(),
        files.cluster(),
        files.user_namespace(),
        files.lock(),
    ];
    for path in hosts.chain([files.loaded_images(), files.pushed_images()]).chain(shared).chain(last) {
        mounts::remove_unmounted(&path, &mounts, &mut kept)
            .with_context(|| format!("remove {}", path.display()))?;
    }
    let links = Defaults::default().kubeconfig_link(&files.root).into_iter().chain(named);
    for link in links.filter(|link| link.is_symlink()) {
        std::fs::remove_file(&link).with_context(|| format!("remove {}", link.display()))?;
    }
    use std::io::ErrorKind::{DirectoryNotEmpty, ResourceBusy};
    match std::fs::remove_dir(&files.root) {
        // The directory has other files, or is a mount point.
        Err(error) if matches!(error.kind(), DirectoryNotEmpty | ResourceBusy) => Ok(kept),
        done => done.map(|()| kept).with_context(|| format!("remove {}", files.root.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a local cluster in a directory that also contains the data of a real server and agent.
    fn shared_directory(dir: &tempfile::TempDir) -> (Files, Cluster, Vec<PathBuf>) {
        let files = Files { root: dir.path().canonicalize().unwrap() };
        let cluster = Cluster::sample();
        let write = |name: &str| {
            let path = files.root.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "x").unwrap();
            path
        };
        for own in ["server-1/store/log", "node-2/pki/ca.crt", "log/a", "run/b", "up.lock", "cluster.json"] {
            write(own);
        }
        let real = ["server/store/log", "server/pki/ca.key", "agent/local-volumes/v/data", "server-4/x"];
        let real = real.map(write).to_vec();
        (files, cluster, real)
    }

    #[test]
    fn a_purge_removes_only_files_of_the_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let (files, cluster, real) = shared_directory(&dir);
        assert!(remove(&files, &cluster).unwrap().is_empty());
        for path in &real {
            assert!(path.exists(), "{} is gone", path.display());
        }
        let mut left: Vec<_> =
            std::fs::read_dir(&files.root).unwrap().map(|e| e.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["agent", "server", "server-4"]);
        for real in ["agent", "server", "server-4"] {
            std::fs::remove_dir_all(files.root.join(real)).unwrap();
        }
        remove(&files, &cluster).unwrap();
        assert!(!files.root.exists(), "an empty directory is removed, too");
    }
}
