//! Files that a reset removes. Only names that a server or agent creates are removed: a data directory may have been given
//! other files, or disks.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::daemons::agent::kubelet_dir::{self, KUBELET_DIR};
use crate::daemons::agent::{Directories, owns_machine};
use host::data_dir::{AGENT_SOCKET, Defaults, KUBECONFIG_FILE, MEMBER_FILE};
use host::mounts;
use host::services::Unit;

/// Entries of a server's data directory. Those that identify it come last.
const SERVER: [&str; 10] = [
    "store",
    backup::cluster_key::MACHINES_KEY_FILE_NAME,
    crate::daemons::server::cluster_settings::cache::DIR,
    KUBECONFIG_FILE,
    "process.json",
    "last-ipv4",
    "last-ipv6",
    "encryption-provider-config.yaml",
    "pki",
    MEMBER_FILE,
];
/// Prefixes of the directories in which a recovery or restore keeps other copies of the store.
const STORE_COPIES: [&str; 3] = ["store.before-", "store.founding", "store.recovered"];
const AGENT: [&str; 25] = [
    // Data of deleted volumes: without an agent, it would never expire.
    "local-volumes/.kept",
    "local-volumes/.jobs",
    "local-volumes/.sources",
    "containerd-ids",
    "cri",
    "pods",
    "plugins",
    "plugins_registry",
    "memory",
    "offline",
    "pod-logs",
    "pod-resources",
    "device-plugins",
    "devices.json",
    "cluster",
    "network",
    "image-pulls.json",
    "last-contact",
    "last-ipv4",
    "last-ipv6",
    "log-archive-progress",
    "process.json",
    "runtime",
    "pki",
    AGENT_SOCKET,
];
/// Entries with data of users, which only `--purge` removes.
const USER_DATA: [&str; 4] = ["local-volumes", "backups", "manifests", "images"];

/// Removes a server's data. Returns the entries that are left.
pub fn remove_server(dir: &Path, purge: bool) -> Result<Vec<PathBuf>> {
    let recovered = entries(dir)?
        .into_iter()
        .filter(|path| STORE_COPIES.iter().any(|prefix| name(path).starts_with(prefix)));
    let left = remove(dir, recovered.chain(SERVER.map(|name| dir.join(name))), purge)?;
    // The key stays as long as there may be backups that need it.
    let key = dir.join(backup::cluster_key::KEY_FILE_NAME);
    if purge || left == [key.clone()] { remove(dir, std::iter::once(key), false) } else { Ok(left) }
}

/// Removes an agent's data and the logs of its pods. Returns the entries that are left.
pub fn remove_agent(dir: &Path, agent: &Directories, purge: bool) -> Result<Vec<PathBuf>> {
    let has_run = host::data_dir::runtime_root(dir).exists();
    // NAMESPACE_POD_UID.
    let is_of_pod =
        |path: &PathBuf| name(path) == ".retained" || (name(path).split('_').count() == 3 && path.is_dir());
    for path in entries(&agent.log_dir)?.into_iter().filter(|path| has_run && is_of_pod(path)) {
        runtime::remove_tree(&path).with_context(|| format!("remove {}", path.display()))?;
    }
    let links = agent.log_links_dir.as_deref().map(entries).transpose()?.unwrap_or_default();
    kubelet_dir::unlink(Path::new(KUBELET_DIR), &agent.data_dir)
        .with_context(|| format!("remove {KUBELET_DIR}"))?;
    if owns_machine(&agent.data_dir) {
        ::agent::remove_cri_socket(Path::new(::agent::CRI_SOCKET_DIR)).context("remove the CRI socket")?;
    }
    ::agent::remove_cni_files(dir).context("remove the CNI plugin")?;
    for link in links.into_iter().filter(|link| link.is_symlink() && !link.exists()) {
        std::fs::remove_file(&link).with_context(|| format!("remove {}", link.display()))?;
    }
    agent.log_links_dir.iter().chain([&agent.log_dir]).for_each(|dir| remove_if_empty(dir));
    remove(dir, AGENT.into_iter().map(|name| dir.join(name)), purge)
}

/// Removes the parent of the default data directories, and the cgroups of the units, if they are empty. With cgroup v1,
/// systemd may not notice that the containers have left those. OpenRC keeps a cgroup that is in use when its service stops.
pub fn remove_empty_directories() {
    Defaults::default().server().parent().into_iter().for_each(remove_if_empty);
    let root = Path::new("/sys/fs/cgroup");
    for hierarchy in entries(root).unwrap_or_default().into_iter().chain([root.to_owned()]) {
        for name in Unit::ALL.map(Unit::name) {
            for cgroup in [format!("system.slice/{name}.service"), format!("openrc.{name}"), name.to_owned()]
            {
                remove_if_empty(&hierarchy.join(cgroup));
            }
        }
    }
}

fn remove(dir: &Path, paths: impl Iterator<Item = PathBuf>, purge: bool) -> Result<Vec<PathBuf>> {
    let mounted = mounts::below(dir)?;
    let user_data = USER_DATA.map(|name| dir.join(name));
    let purged = if purge { user_data.to_vec() } else { Vec::new() };
    for path in purged.into_iter().chain(paths) {
        // A disk that is mounted for the store or the images is emptied. Other mounts may be shared, and stay as they are.
        let is_disk = mounted.contains(&path) && matches!(name(&path), "store" | "runtime");
        for path in if is_disk { entries(&path)? } else { vec![path] } {
            mounts::remove_unmounted(&path, &mounted, &mut Vec::new())
                .with_context(|| format!("remove {}", path.display()))?;
        }
    }
    user_data.iter().for_each(|path| remove_if_empty(path));
    let left = entries(dir)?;
    remove_if_empty(dir);
    Ok(left)
}

/// Any failure means that the directory is in use or missing.
fn remove_if_empty(dir: &Path) {
    let _ = std::fs::remove_dir(dir);
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let listed = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect()),
    };
    listed.with_context(|| format!("read {}", dir.display()))
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_users_needs_a_purge_and_unknown_files_always_stay() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        for file in ["store/log", "pki/ca.key", "backups/b", "backup.key", "store.bak/p"] {
            std::fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
            std::fs::write(dir.join(file), "x").unwrap();
        }
        let left = |purge| {
            let mut left = remove_server(dir, purge).unwrap();
            left.sort();
            left
        };
        assert_eq!(left(false), [dir.join("backup.key"), dir.join("backups"), dir.join("store.bak")]);
        assert_eq!(left(true), [dir.join("store.bak")]);
    }

    #[test]
    fn data_of_deleted_volumes_needs_no_purge() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        for volume in ["local-volumes/a", "local-volumes/.kept/kept-1-b"] {
            std::fs::create_dir_all(dir.join(volume)).unwrap();
        }
        remove(dir, AGENT.into_iter().map(|name| dir.join(name)), false).unwrap();
        assert_eq!(entries(&dir.join("local-volumes")).unwrap(), [dir.join("local-volumes/a")]);
    }
}
