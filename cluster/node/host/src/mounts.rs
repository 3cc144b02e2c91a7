//! Mount points, and the removal of directories that may contain some.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use base::mount_table::{self, Mount};

/// Returns the mount points below `root`, in mount order.
pub fn below(root: &Path) -> Result<Vec<PathBuf>> {
    let table = mount_table::read(mount_table::SELF).context("read the mount table")?;
    Ok(mounts_below(table, root))
}

/// Unmounts the mounts of the node with this data directory, the deepest first.
pub fn unmount_node(node: &Path) -> Result<()> {
    for path in below(node)?.iter().rev().filter(|path| is_node_mount(path, node)) {
        rustix::mount::unmount(path, rustix::mount::UnmountFlags::DETACH)
            .with_context(|| format!("unmount {}", path.display()))?;
    }
    Ok(())
}

/// Removes `path`, except mount points and their parent directories.
pub fn remove_unmounted(path: &Path, mounts: &[PathBuf], kept: &mut Vec<PathBuf>) -> std::io::Result<()> {
    if mounts.iter().any(|mount| mount == path) {
        kept.push(path.to_owned());
    } else if mounts.iter().any(|mount| mount.starts_with(path)) {
        for entry in std::fs::read_dir(path)? {
            remove_unmounted(&entry?.path(), mounts, kept)?;
        }
    } else {
        runtime::remove_tree(path)?;
    }
    Ok(())
}

/// Returns whether the agent or the containers of the node with this data directory created the mount. Mounts at the
/// data directory itself, or at other directories in it, belong to the user.
pub fn is_node_mount(mount: &Path, node: &Path) -> bool {
    let Ok(inner) = mount.strip_prefix(node) else { return false };
    let mut parts = inner.iter();
    match parts.next().and_then(|first| first.to_str()) {
        Some("pods" | "plugins" | "memory") => true,
        Some("runtime" | crate::data_dir::NODE_FILES) => parts.next().is_some(),
        _ => false,
    }
}

fn mounts_below(table: Vec<Mount>, root: &Path) -> Vec<PathBuf> {
    let points = table.into_iter().map(|mount| mount.point);
    points.filter(|point| point.starts_with(root) && point != root).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_below_the_directory_are_found() {
        let table = "1 0 8:1 / / rw - ext4 x rw\n2 1 0:5 / /data/a\\040b rw - tmpfs t rw\n\
                     3 1 0:6 / /database rw - tmpfs t rw\n4 1 0:6 / /data rw - tmpfs t rw\n";
        assert_eq!(
            mounts_below(mount_table::parse(table.as_bytes()), Path::new("/data")),
            [PathBuf::from("/data/a b")]
        );
    }

    #[test]
    fn only_mounts_created_by_nodes_are_unmounted() {
        let node = Path::new("/data/node-1");
        for (mount, expected) in [
            ("/data/node-1/pods", true),
            ("/data/node-1/pods/u/volumes/v", true),
            ("/data/node-1/memory", true),
            ("/data/node-1/runtime/containers/c/rootfs", true),
            ("/data/node-1", false),
            ("/data/node-1/runtime", false),
            ("/data/node-1/local-volumes", false),
            ("/data/node-2/pods", false),
            ("/data/agent/pods", false),
            ("/data/server", false),
        ] {
            assert_eq!(is_node_mount(Path::new(mount), node), expected, "{mount}");
        }
    }

    #[test]
    fn a_purge_keeps_other_mounts_and_their_files() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        for file in ["node-1/runtime/images/i", "node-1/pki/k", "node-1/pods/p"] {
            std::fs::create_dir_all(root.join(file)).unwrap();
        }
        let disk = root.join("node-1/runtime");
        let mut kept = Vec::new();
        remove_unmounted(&root.join("node-1"), std::slice::from_ref(&disk), &mut kept).unwrap();
        assert_eq!(kept, std::slice::from_ref(&disk));
        assert!(disk.join("images/i").exists());
        assert!(!root.join("node-1/pki").exists() && !root.join("node-1/pods").exists());
    }
}
