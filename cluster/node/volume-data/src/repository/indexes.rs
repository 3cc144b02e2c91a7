//! Compares indexes with each other and with the packs, and corrects them. Index files are read one at a time.

use std::collections::BTreeMap;
use std::io;

use rustic_core::FileType;
use rustic_core::repofile::{IndexFile, IndexId};

use super::pack;
use super::session::{IntoIo, Opened, Session};
use super::writer::{Writer, store_file};
use file_tree::invalid;

pub(super) fn each(
    repository: &Opened,
    visit: &mut dyn FnMut(IndexId, IndexFile) -> io::Result<()>,
) -> io::Result<()> {
    let mut ids = repository.list::<IndexId>().into_io()?;
    ids.try_for_each(|id| visit(id, repository.get_file::<IndexFile>(&id).into_io()?))
}

/// Replaces each index for which `change` returns `true`.
pub(super) fn edit(
    session: &Session,
    repository: &Opened,
    change: &mut dyn FnMut(&mut IndexFile) -> bool,
) -> io::Result<()> {
    each(repository, &mut |id, mut index| {
        if !change(&mut index) {
            return Ok(());
        }
        if !index.packs.is_empty() {
            store_file(session, &repository.key(), &index)?;
        }
        session.delete(FileType::Index, &id)
    })
}

/// Indexes the packs of an interrupted backup or of a lost index, as far as their headers are intact.
pub(super) fn adopt_packs(session: &Session, repository: &Opened) -> io::Result<()> {
    let mut unindexed = session.pack_sizes()?;
    each(repository, &mut |_, index| {
        for pack in index.packs.iter().chain(&index.packs_to_delete) {
            unindexed.remove(&pack.id);
        }
        Ok(())
    })?;
    let mut writer = Writer::new(session, repository.key());
    for (id, bytes) in unindexed {
        if let Some(blobs) = pack::read_header(session, &repository.key(), &id, bytes)? {
            writer.index(id, blobs)?;
        }
    }
    writer.finish()
}

/// Makes the indexes list each stored pack once, and no other pack.
pub(super) fn match_packs(session: &Session, repository: &Opened) -> io::Result<()> {
    let mut unlisted = session.pack_sizes()?;
    edit(session, repository, &mut |index| {
        let before = index.packs.len();
        index.packs.retain(|pack| unlisted.remove(&pack.id).is_some());
        index.packs.len() < before
    })?;
    adopt_packs(session, repository)
}

/// Of two entries for one blob, a restore reads either. So an added index could replace the data of earlier snapshots.
pub(super) fn verify(repository: &Opened, is_earlier: &dyn Fn(&str) -> bool) -> io::Result<()> {
    let (mut packs, mut blobs) = (BTreeMap::new(), BTreeMap::new());
    each(repository, &mut |id, index| {
        let is_new = !is_earlier(id.to_hex().as_str());
        let mut conflicts = is_new && !index.packs_to_delete.is_empty();
        for pack in &index.packs {
            conflicts |= packs.insert(pack.id, is_new) == Some(!is_new);
            for blob in &pack.blobs {
                conflicts |= blob.tpe != pack.blob_type()
                    || blobs.insert((blob.id, blob.tpe), is_new) == Some(!is_new);
            }
        }
        if conflicts { Err(invalid("the index of the new backup redefines stored data")) } else { Ok(()) }
    })
}
