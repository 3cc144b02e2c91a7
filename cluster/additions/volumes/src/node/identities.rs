//! The identities of this node's directories, in `local-volumes/.identities`. All functions block.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use agent::Layout;
use agent::extension::local;
use base::atomic_file::{self, Durability, FileMode};

use crate::identity::{Identity, Origin};

fn root(layout: &Layout) -> PathBuf {
    layout.local_volumes().join(".identities")
}

fn read(layout: &Layout, directory: &str) -> Option<Identity> {
    serde_json::from_slice(&fs::read(root(layout).join(directory)).ok()?).ok()
}

/// Records the identity of a directory, if that exists. A server that was restored does not make it forget its origin.
pub fn write(layout: &Layout, directory: &str, identity: &Identity) -> io::Result<()> {
    // Jobs and requests of servers can record the same directory at once.
    static WRITER: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _writer = WRITER.lock();
    let old = read(layout, directory);
    let origins = [old.clone().and_then(|old| old.origin), identity.origin.clone()];
    let new = Identity { owner: identity.owner.clone(), origin: Origin::latest(origins) };
    if !local::volume_dir(layout, directory)?.try_exists()? || old.as_ref() == Some(&new) {
        return Ok(());
    }
    // Nothing else lists the identities of a node without backups and transfers. A fault of another volume must not stop this one.
    if old.is_none()
        && let Err(error) = list(layout)
    {
        tracing::warn!(%error, "cannot remove the identities of deleted volumes");
    }
    let path = root(layout).join(directory);
    atomic_file::create_parents(&path)?;
    atomic_file::write(&path, serde_json::to_vec(&new)?, FileMode::Ordinary, Durability::Durable)
}

/// Returns the readable identities, and removes those whose directories are gone.
pub fn list(layout: &Layout) -> io::Result<BTreeMap<String, Identity>> {
    let files = match fs::read_dir(root(layout)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        files => files?,
    };
    let mut identities = BTreeMap::new();
    for file in files {
        let name = file?.file_name().to_string_lossy().into_owned();
        // A file that is being written has no identity yet, or a hidden name.
        let (Ok(directory), Some(identity)) = (local::volume_dir(layout, &name), read(layout, &name)) else {
            continue;
        };
        if directory.try_exists()? {
            identities.insert(name, identity);
        } else {
            runtime::remove_tree(&root(layout).join(name))?;
        }
    }
    Ok(identities)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_identity_removes_those_of_deleted_directories() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let identity = Identity::default();
        for name in ["kept", "deleted", "new"] {
            fs::create_dir_all(local::volume_dir(&layout, name).unwrap()).unwrap();
        }
        ["kept", "deleted"].iter().for_each(|name| write(&layout, name, &identity).unwrap());
        fs::remove_dir(local::volume_dir(&layout, "deleted").unwrap()).unwrap();
        write(&layout, "new", &identity).unwrap();
        let exists = |name| root(&layout).join(name).exists();
        assert_eq!(["kept", "deleted", "new"].map(exists), [true, false, true]);
    }

    #[test]
    fn an_unreadable_volume_does_not_prevent_a_new_identity() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let [broken, new] = ["broken", "new"].map(|name| local::volume_dir(&layout, name).unwrap());
        [&broken, &new].iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
        write(&layout, "broken", &Identity::default()).unwrap();
        fs::remove_dir(&broken).unwrap();
        std::os::unix::fs::symlink(&broken, &broken).unwrap();
        assert!(list(&layout).is_err());
        write(&layout, "new", &Identity::default()).unwrap();
        assert!(read(&layout, "new").is_some());
    }
}
