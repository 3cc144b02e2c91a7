//! Compares indexes with each other and with the packs, and corrects them. Index files are read one at a time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;

use rustic_core::repofile::{BlobType, IndexFile, IndexId, IndexPack, PackId};
use rustic_core::{BlobId, FileType, Id};

use super::pack;
use super::session::{IntoIo, Opened, Session};
use super::writer::{Writer, store_file};
use file_tree::invalid;

/// Reads each index, and passes it to `visit`.
pub(super) fn visit_all(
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
    visit_all(repository, &mut |id, mut index| {
        if !change(&mut index) {
            return Ok(());
        }
        if !index.packs.is_empty() {
            store_file(session, &repository.key(), &index)?;
        }
        session.delete(FileType::Index, &id)
    })
}

/// Indexes the packs that no index lists, as far as their headers are intact.
pub(super) fn adopt_packs(session: &Session, repository: &Opened) -> io::Result<()> {
    adopt(session, repository, unindexed_packs(session, repository)?, &BTreeSet::new())
}

/// Like [`adopt_packs`], for a backup, which must not list a blob again. It takes the packs of an interrupted backup, and leaves
/// those that interrupted pruning has copied.
pub(super) fn adopt_new_packs(session: &Session, repository: &Opened) -> io::Result<()> {
    let (packs, mut indexed) = (unindexed_packs(session, repository)?, BTreeSet::new());
    if !packs.is_empty() {
        visit_all(repository, &mut |_, index| {
            indexed.extend(index.packs.iter().flat_map(|pack| &pack.blobs).map(|blob| (blob.id, blob.tpe)));
            Ok(())
        })?;
    }
    adopt(session, repository, packs, &indexed)
}

/// Returns the sizes of the packs that no index lists.
pub(super) fn unindexed_packs(session: &Session, repository: &Opened) -> io::Result<HashMap<Id, u32>> {
    let mut unindexed = session.pack_sizes()?;
    visit_all(repository, &mut |_, index| {
        for pack in index.packs.iter().chain(&index.packs_to_delete).chain(&index.packs_to_recover) {
            unindexed.remove(&pack.id);
        }
        Ok(())
    })?;
    Ok(unindexed)
}

/// Indexes those of the packs that have none of the `excluded` blobs.
fn adopt(
    session: &Session,
    repository: &Opened,
    packs: HashMap<Id, u32>,
    excluded: &BTreeSet<(BlobId, BlobType)>,
) -> io::Result<()> {
    let mut writer = Writer::new(session, repository.key());
    for (id, bytes) in packs {
        if let Some(blobs) = pack::read_header(session, &repository.key(), &id, bytes)?
            && blobs.iter().all(|blob| !excluded.contains(&(blob.id, blob.tpe)))
        {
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

/// Fails if a new index could change what earlier snapshots contain. Of two entries for one blob, a restore reads either, so
/// a node could replace the data of other backups by listing their blobs again. Returns the packs of the new indexes.
pub(super) fn verify(repository: &Opened, is_earlier: &dyn Fn(&str) -> bool) -> io::Result<Vec<String>> {
    let mut listed = Listed::default();
    visit_all(repository, &mut |id, index| {
        let age = if is_earlier(id.to_hex().as_str()) { Age::Earlier } else { Age::New };
        listed.add_index(&index, age).map_err(invalid)
    })?;
    let new = listed.packs.into_iter().filter(|(_, age)| *age == Age::New);
    Ok(new.map(|(id, _)| id.to_hex().as_str().to_owned()).collect())
}

#[derive(Debug, thiserror::Error)]
enum IndexError {
    #[error("the index of the new backup marks packs for deletion or recovery")]
    MarksPacks,
    #[error("the index of the new backup redefines the stored pack {0}")]
    RedefinedPack(PackId),
    #[error("the index of the new backup redefines the stored blob {0}")]
    RedefinedBlob(BlobId),
    #[error("an index lists both directories and chunks in the pack {0}")]
    MixedPack(PackId),
}

/// Age of an index, relative to the backup that is verified.
#[derive(Clone, Copy, PartialEq)]
enum Age {
    Earlier,
    New,
}

/// The packs and blobs of the indexes read so far, with the age of their index. Indexes of one age may repeat an entry.
#[derive(Default)]
struct Listed {
    packs: BTreeMap<PackId, Age>,
    blobs: BTreeMap<(BlobId, BlobType), Age>,
}

impl Listed {
    fn add_index(&mut self, index: &IndexFile, age: Age) -> Result<(), IndexError> {
        if age == Age::New && index.len() > index.packs.len() {
            return Err(IndexError::MarksPacks);
        }
        index.packs.iter().try_for_each(|pack| self.add_pack(pack, age))
    }

    fn add_pack(&mut self, pack: &IndexPack, age: Age) -> Result<(), IndexError> {
        let listed_in = self.packs.insert(pack.id, age);
        if listed_in.is_some_and(|other| other != age) {
            return Err(IndexError::RedefinedPack(pack.id));
        }
        for blob in &pack.blobs {
            if blob.tpe != pack.blob_type() {
                return Err(IndexError::MixedPack(pack.id));
            }
            let listed_in = self.blobs.insert((blob.id, blob.tpe), age);
            if listed_in.is_some_and(|other| other != age) {
                return Err(IndexError::RedefinedBlob(blob.id));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pruning takes blobs from marked packs, which no check has compared with the stored ones.
    #[test]
    fn only_an_earlier_index_may_mark_packs() {
        let marked = || vec![IndexPack::default()];
        for index in [
            IndexFile { packs_to_delete: marked(), ..IndexFile::default() },
            IndexFile { packs_to_recover: marked(), ..IndexFile::default() },
        ] {
            assert!(matches!(Listed::default().add_index(&index, Age::New), Err(IndexError::MarksPacks)));
            Listed::default().add_index(&index, Age::Earlier).unwrap();
        }
    }
}
