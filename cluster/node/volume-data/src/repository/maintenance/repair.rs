//! Takes damaged files out of use. Each step starts from the present state, so an interrupted repair can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use rustic_core::repofile::{IndexBlob, SnapshotFile};
use rustic_core::{FileType, Id, ReadBackend};

use super::check::{self, Checked, file_name};
use crate::repository::session::{IntoIo, Opened, Session, checksum};
use crate::repository::writer::Writer;
use crate::repository::{indexes, key, pack};

pub(crate) fn run(session: &Arc<Session>, checked: &Checked) -> io::Result<()> {
    let repository = session.open()?;
    let reported = BTreeSet::from_iter(&checked.damaged_files);
    for id in check::read_each(session, &repository, &mut |_: SnapshotFile| ())? {
        if reported.contains(&file_name(FileType::Snapshot, &id)) {
            session.delete(FileType::Snapshot, &id)?;
        }
    }
    let truncated = remove_damaged_indexes(session, &repository)?;
    let mut suspects = BTreeSet::from_iter(session.pack_sizes()?.into_keys());
    suspects.retain(|id| truncated.contains(id) || reported.contains(&file_name(FileType::Pack, id)));
    // A pack leaves the storage before the index. Otherwise a backup could adopt it again.
    for id in salvage(session, &repository, &suspects)? {
        session.delete(FileType::Pack, &id)?;
    }
    indexes::match_packs(session, &repository)
}

/// Replaces damaged and missing indexes by the headers of their packs.
pub(crate) fn rebuild_indexes(session: &Arc<Session>) -> io::Result<()> {
    let repository = session.open()?;
    remove_damaged_indexes(session, &repository)?;
    indexes::match_packs(session, &repository)
}

/// Returns the packs of the remaining indexes that are missing or have another size.
fn remove_damaged_indexes(session: &Session, repository: &Opened) -> io::Result<BTreeSet<Id>> {
    let (indexes, packs) = check::survey(session, repository)?;
    indexes.iter().try_for_each(|id| session.delete(FileType::Index, id))?;
    Ok(packs)
}

/// Returns the suspects that are damaged, after copying their intact blobs into new, indexed packs.
fn salvage(session: &Session, repository: &Opened, suspects: &BTreeSet<Id>) -> io::Result<Vec<Id>> {
    let mut indexed = BTreeMap::<Id, Vec<IndexBlob>>::new();
    indexes::visit_all(repository, &mut |_, index| {
        let packs = index.packs.into_iter().filter(|pack| suspects.contains(&pack.id));
        indexed.extend(packs.map(|pack| (*pack.id, pack.blobs)));
        Ok(())
    })?;
    let key = repository.key();
    let (mut writer, mut damaged) = (Writer::new(session, repository.key()), Vec::new());
    for id in suspects {
        let content = session.read_full(FileType::Pack, id).into_io()?;
        if checksum(&content) == *id {
            continue;
        }
        let blobs = match indexed.remove(id) {
            Some(blobs) => blobs,
            None => pack::read_header(session, &key, id, content.len() as u32)?.unwrap_or_default(),
        };
        for blob in blobs {
            let start = blob.location.offset as usize;
            let sealed = content.get(start..start + blob.location.length as usize);
            if let Some(sealed) = sealed.filter(|sealed| key::decrypt(&key, sealed).is_some()) {
                writer.copy(blob, sealed)?;
            }
        }
        damaged.push(*id);
    }
    writer.finish()?;
    Ok(damaged)
}
