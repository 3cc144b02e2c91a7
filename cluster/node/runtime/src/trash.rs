//! Trash: directories that are renamed at once and deleted in the background. Some file systems take
//! milliseconds to free a directory, and a container has ten.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::error::RuntimeError;
use crate::tree::remove_tree;

/// Directory below the runtime's root that contains the trash.
pub const DIR: &str = "removed";

/// Directories to be deleted.
pub struct Trash {
    dir: PathBuf,
    /// Number of directories added since the last complete deletion; the first one starts another deletion.
    added: AtomicUsize,
    /// Serializes deletions: a directory that another task is still deleting occupies disk space.
    deleting: Mutex<()>,
    tasks: tokio::runtime::Handle,
}

impl Trash {
    /// Continues the deletions of an earlier agent. The directory must exist. Must be called within a tokio
    /// runtime.
    pub(crate) fn open(dir: PathBuf) -> Arc<Trash> {
        let tasks = tokio::runtime::Handle::current();
        let trash = Arc::new(Trash { dir, added: AtomicUsize::new(0), deleting: Mutex::new(()), tasks });
        trash.empty_in_background();
        trash
    }

    /// Moves a directory tree here; succeeds if it does not exist.
    pub fn add(self: &Arc<Self>, path: &Path) -> Result<(), RuntimeError> {
        let name = hex::encode(rand::random::<[u8; 16]>());
        match std::fs::rename(path, self.dir.join(name)) {
            Ok(()) => self.empty_in_background(),
            Err(e) if e.kind() == io::ErrorKind::NotFound && !path.exists() => {}
            // For example, it is on another file system.
            Err(_) => remove_tree(path).map_err(RuntimeError::io(path))?,
        }
        Ok(())
    }

    /// Deletes everything now, for callers that need the disk space. Blocking.
    pub fn empty(&self) {
        let _serialized = self.deleting.lock();
        for entry in std::fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if let Err(error) = remove_tree(&entry.path()) {
                tracing::warn!(path = %entry.path().display(), %error, "cannot delete a removed directory");
            }
        }
    }

    fn empty_in_background(self: &Arc<Self>) {
        if self.added.fetch_add(1, Ordering::SeqCst) == 0 {
            let trash = self.clone();
            self.tasks.spawn_blocking(move || trash.empty_until_no_more_are_added());
        }
    }

    fn empty_until_no_more_are_added(&self) {
        loop {
            let seen = self.added.load(Ordering::SeqCst);
            self.empty();
            if self.added.fetch_sub(seen, Ordering::SeqCst) == seen {
                return;
            }
        }
    }
}
