//! The paths that a restore of a damaged snapshot leaves incomplete, and their list in the restored tree.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustic_core::repofile::Node;

use super::session::Session;
use file_tree::{Inode, remove};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDamage {
    Fail,
    /// Damaged chunks remain holes, and damaged directories remain empty.
    Skip,
}

pub(super) struct Losses<'a> {
    pub on_damage: OnDamage,
    session: &'a Session,
    damaged: Mutex<BTreeSet<PathBuf>>,
    /// Names of each file that has several. Its content is restored under the first one.
    links: Mutex<BTreeMap<u64, Vec<PathBuf>>>,
}

impl<'a> Losses<'a> {
    pub fn new(session: &'a Session, on_damage: OnDamage) -> Self {
        Losses { on_damage, session, damaged: Mutex::default(), links: Mutex::default() }
    }

    /// Takes the result of reading a part of `path`. Returns `None` for damage that the restore skips.
    pub fn readable<T>(&self, read: io::Result<T>, path: &Path) -> io::Result<Option<T>> {
        if self.on_damage == OnDamage::Fail {
            return read.map(Some);
        }
        let value = self.session.unless_damaged(read)?;
        if value.is_none() {
            self.damaged.lock().insert(path.to_owned());
        }
        Ok(value)
    }

    pub fn add_link(&self, inode: u64, path: &Path) {
        if self.on_damage == OnDamage::Skip {
            self.links.lock().entry(inode).or_default().push(path.to_owned());
        }
    }

    /// Writes the list unless it is empty, and returns its length. It replaces that of an earlier attempt.
    pub fn report(self, root: &Inode, name: &OsStr) -> io::Result<u64> {
        let mut damaged = self.damaged.into_inner();
        for names in self.links.into_inner().into_values() {
            if damaged.contains(&names[0]) {
                damaged.extend(names);
            }
        }
        let path = root.join(name)?;
        remove(&path)?;
        if !damaged.is_empty() {
            let mut list = BufWriter::new(File::create_new(path)?);
            for path in &damaged {
                writeln!(list, "{}", path.to_string_lossy().escape_debug())?;
            }
            list.flush()?;
        }
        Ok(damaged.len() as u64)
    }
}

/// Returns a name for the list that none of the sorted nodes of the root has.
pub(super) fn list_name(root: &[Node]) -> OsString {
    let (mut name, mut number) = (OsString::from("trireme-damaged-files.txt"), 1);
    while root.binary_search_by(|node| (*node.name()).cmp(&name)).is_ok() {
        number += 1;
        name = format!("trireme-damaged-files-{number}.txt").into();
    }
    name
}
