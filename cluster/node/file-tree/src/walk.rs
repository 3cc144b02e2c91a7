//! Traverses a tree that may change meanwhile.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::inode::{Inode, invalid};
use super::names::Names;

/// Limit for nested directories: each holds a file descriptor.
pub const MAX_DEPTH: usize = 512;

/// A name in a tree.
#[derive(Debug)]
pub struct Visit {
    /// Number of directories between the root and the name.
    pub depth: usize,
    pub name: OsString,
    pub inode: Arc<Inode>,
}

/// Yields everything below a root: a directory before its content, and names in the order of their bytes. It skips mount
/// points, and names that have disappeared.
pub struct Walk {
    pub root: Arc<Inode>,
    open: Vec<Names>,
}

impl Walk {
    /// Opens the root, which must be a directory and not a link to one.
    pub fn new(root: &Path) -> io::Result<Walk> {
        let root = Arc::new(Inode::open(root)?);
        if !root.metadata.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        Ok(Walk { open: vec![Names::new(root.clone(), None)], root })
    }

    fn advance(&mut self) -> io::Result<Option<Visit>> {
        while let Some(names) = self.open.last_mut() {
            let Some(name) = names.next_up_to(None)? else {
                self.open.pop();
                continue;
            };
            let Some(inode) = names.dir.child(&name)?.map(Arc::new) else { continue };
            let depth = self.open.len() - 1;
            if inode.metadata.is_dir() {
                check_depth(self.open.len())?;
                self.open.push(Names::new(inode.clone(), self.open.last()));
            }
            return Ok(Some(Visit { depth, name, inode }));
        }
        Ok(None)
    }
}

impl Iterator for Walk {
    type Item = io::Result<Visit>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().transpose()
    }
}

pub fn check_depth(levels: usize) -> io::Result<()> {
    if levels > MAX_DEPTH {
        return Err(invalid(format!("directories are nested deeper than {MAX_DEPTH} levels")));
    }
    Ok(())
}
