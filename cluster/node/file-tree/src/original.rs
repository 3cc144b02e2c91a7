//! Versions of the files in a copy, taken from the tree that was copied.
//!
//! Invariant: a file has a version only if it has been unchanged, and at the same path, since before the copy. So two copies
//! with equal versions have equal content, although the original is in use again when it is examined.

use std::fs::Metadata;
use std::io;
use std::path::Path;

use super::inode::Inode;
use super::stamp::{Stamper, epoch};
use super::walk::Visit;

/// A tree that is about to be copied.
pub struct Original {
    stamper: Stamper,
    /// Directories from the root to the latest visit, as far as they cannot have moved.
    open: Vec<Inode>,
}

impl Original {
    /// Syncs the tree. The exact pass of the copy must begin afterwards.
    pub fn settle(root: &Path) -> io::Result<Original> {
        let (root, mut stamper) = (Inode::open(root)?, Stamper::new()?);
        stamper.settle(&root.reader()?)?;
        Ok(Original { stamper, open: vec![root] })
    }

    /// Takes all changes before the clock's last tick as settled, on any file system. Only tests can know that they are.
    pub fn assume_settled(mut self) -> Original {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse);
        self.stamper.settled_before = Some((now.tv_sec, now.tv_nsec));
        self
    }

    /// Returns `false` if the file system has no reliable change times.
    pub fn has_versions(&self) -> bool {
        self.stamper.settled_before.is_some()
    }

    /// Returns the version of a file. It must be called for each visit of a walk through the copy.
    pub fn version(&mut self, visit: &Visit) -> io::Result<Option<u64>> {
        self.open.truncate(visit.depth + 1);
        let Some(parent) = self.open.get(visit.depth) else { return Ok(None) };
        let Some(file) = parent.child(&visit.name)? else { return Ok(None) };
        let version = self.settled(&file.metadata)?;
        // A rename sets the change times of both a file and its new directory.
        if file.metadata.is_dir()
            && (version.is_some() || self.settled(&parent.reader()?.metadata()?)?.is_some())
        {
            self.open.push(file);
        }
        Ok(version)
    }

    fn settled(&self, metadata: &Metadata) -> io::Result<Option<u64>> {
        let stamp = self.stamper.stamp(metadata);
        Ok((stamp.is_settled() && epoch()? == self.stamper.epoch).then_some(stamp.0))
    }
}
