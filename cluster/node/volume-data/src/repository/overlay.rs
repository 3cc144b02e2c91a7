//! A view of a storage in which one kind of file changes only in memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::files::Files;

pub(super) struct Overlay {
    storage: Arc<dyn Files>,
    /// Indexes or snapshots, which are only read whole.
    kind: &'static str,
    /// Content by ID. Removed files have `None`.
    changes: Mutex<BTreeMap<String, Option<Vec<u8>>>>,
}

impl Overlay {
    pub fn new(storage: Arc<dyn Files>, kind: &'static str) -> Overlay {
        Overlay { storage, kind, changes: Mutex::default() }
    }
}

impl Files for Overlay {
    fn list(&self, kind: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = self.storage.list(kind)?;
        if kind == self.kind {
            let changes = self.changes.lock();
            files.retain(|(id, _)| !changes.contains_key(id));
            files.extend(
                changes.iter().filter_map(|(id, file)| Some((id.clone(), file.as_ref()?.len() as u64))),
            );
        }
        Ok(files)
    }

    fn read(&self, kind: &str, id: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        if kind == self.kind
            && let Some(Some(added)) = self.changes.lock().get(id)
        {
            return Ok(added.clone());
        }
        self.storage.read(kind, id, range)
    }

    fn add(&self, kind: &str, id: &str, content: Vec<u8>) -> io::Result<()> {
        if kind != self.kind {
            return self.storage.add(kind, id, content);
        }
        self.changes.lock().insert(id.to_owned(), Some(content));
        Ok(())
    }

    fn remove(&self, kind: &str, id: &str) -> io::Result<()> {
        if kind != self.kind {
            return self.storage.remove(kind, id);
        }
        self.changes.lock().insert(id.to_owned(), None);
        Ok(())
    }
}
