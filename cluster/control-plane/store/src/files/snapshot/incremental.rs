//! Incremental snapshots: a large store writes only the objects that have changed since its last snapshot.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::files::{SnapshotFile, SnapshotFiles, write_and_sync};
use super::format::{self, Writer};
use super::incremental_sync::IncrementalSync;
use super::objects_file::{OBJECTS_SUFFIX, ObjectsFile, Reference};
use crate::common::member::MemberId;
use crate::object::PREFETCH_DISTANCE;
use crate::raft::SnapshotMeta;
use crate::sabotage::{self, Sabotage};
use crate::state::{ChangedKeys, Root, Session, prefetched};

impl SnapshotFiles {
    /// Returns whether the next snapshot, of `root`, is incremental; clears a recorded refusal. `min_bytes`: see
    /// [`crate::Limits`].
    pub(crate) fn next_is_incremental(&self, root: &Root, min_bytes: u64) -> bool {
        !self.take_refusal() && root.bytes >= min_bytes
    }

    /// Writes a root and its sessions as the current snapshot; blocking. Returns it, and the number of bytes written. All
    /// objects are written unless `changed` continues the current snapshot.
    pub(crate) fn write_incremental(
        &self,
        root: &Root,
        sessions: &BTreeMap<MemberId, Session>,
        meta: &SnapshotMeta,
        changed: Option<ChangedKeys>,
    ) -> io::Result<(SnapshotFile, u64)> {
        let _appending = self.appending.lock();
        let current = self.current().and_then(|(_, snapshot)| snapshot.objects);
        let base = current.zip(changed).and_then(|(objects, changed)| {
            let Reference { revision, .. } = objects.reference;
            let is_usable = revision == changed.since && !objects.reference.has_much_garbage(root.bytes);
            is_usable.then(|| (objects, changed.until_oldest_revision(root)))
        });
        let temporary = self.disk_space.write_snapshot(|| {
            let written = self.write_files(root, sessions, base.as_ref());
            if written.is_err() {
                if let Some((objects, _)) = &base {
                    objects.file.truncate(objects.reference.len)?;
                }
                self.remove_unused()?;
            }
            written
        })?;
        let objects_len = temporary.objects.as_ref().map_or(0, |objects| objects.reference.len);
        let written = objects_len + temporary.file.len()? - base.map_or(0, |(base, _)| base.reference.len);
        Ok((self.install(meta, &temporary)?, written))
    }

    /// Writes the objects, and then the snapshot's own file under a temporary name.
    fn write_files(
        &self,
        root: &Root,
        sessions: &BTreeMap<MemberId, Session>,
        base: Option<&(ObjectsFile, Vec<Arc<str>>)>,
    ) -> io::Result<SnapshotFile> {
        let objects = match base {
            Some((objects, keys)) => append(objects, root, Some(keys))?,
            None => append(&self.create_objects_file()?, root, None)?,
        };
        let temporary = self.write_temporary(|out| {
            out.write_all(&objects.reference.encode())?;
            let mut writer = Writer::new(out, objects.reference.items);
            writer.put_head(root, sessions)?;
            writer.finish_with_history(root)
        })?;
        Ok(SnapshotFile { objects: Some(objects), ..temporary })
    }

    fn create_objects_file(&self) -> io::Result<ObjectsFile> {
        let names = self.disk.list(&self.dir)?;
        let numbers = names.iter().filter_map(|name| name.strip_suffix(OBJECTS_SUFFIX)?.parse::<u64>().ok());
        let reference = Reference { number: numbers.max().unwrap_or(0) + 1, ..Reference::default() };
        let file = IncrementalSync::new_file(self.disk.open(&self.dir.join(reference.file_name()))?);
        // The name must be durable before that of a snapshot that refers to it.
        self.disk.sync_dir(&self.dir)?;
        Ok(ObjectsFile { reference, file })
    }
}

/// Appends the objects with these keys, or all, as they are at the oldest revision of `root`.
fn append(objects: &ObjectsFile, root: &Root, keys: Option<&[Arc<str>]>) -> io::Result<ObjectsFile> {
    let oldest = format::oldest_objects(root)?;
    let mut reference = Reference { revision: root.oldest_revision, ..objects.reference };
    objects.file.truncate(reference.len)?;
    write_and_sync(&objects.file, reference.len, |out| {
        if reference.len == 0 {
            out.write_all(format::OBJECTS_HEADER)?;
        }
        let mut writer = Writer::new(out, reference.items);
        match keys {
            None => prefetched(&oldest).try_for_each(|object| writer.put_object(object))?,
            Some(keys) => {
                for keys in keys.chunks(PREFETCH_DISTANCE) {
                    let found: Vec<_> = keys.iter().map(|key| oldest.get(key)).collect();
                    found.iter().flatten().for_each(|object| object.value.prefetch());
                    for (key, object) in keys.iter().zip(found) {
                        match object {
                            Some(object) => writer.put_object(object)?,
                            None if sabotage::is(Sabotage::DeletedObjectKept) => {}
                            None => writer.put_deleted(key)?,
                        }
                    }
                }
            }
        }
        reference.items = writer.items;
        reference.object_bytes += writer.object_bytes;
        writer.flush()
    })?;
    reference.len = objects.file.len()?;
    Ok(ObjectsFile { reference, file: objects.file.clone() })
}
