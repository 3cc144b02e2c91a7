//! Compares indexes with each other and with the packs, and prunes. Index files are read one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{BlobType, IndexFile, IndexId};
use rustic_core::{BlobId, FileType, PruneOptions, RepairIndexOptions, WriteBackend};

use super::key;
use super::session::{IntoIo, Opened, Session, checksum};
use crate::tree::invalid;

/// Creation time of a pinned pack, in the year 8307. Pruning leaves packs from the future alone.
const PINNED: Timestamp = Timestamp::constant(200_000_000_000, 0);

fn each(repository: &Opened, visit: &mut dyn FnMut(IndexId, IndexFile) -> io::Result<()>) -> io::Result<()> {
    let mut ids = repository.list::<IndexId>().into_io()?;
    ids.try_for_each(|id| visit(id, repository.get_file::<IndexFile>(&id).into_io()?))
}

#[derive(PartialEq, Eq)]
enum Packs {
    Indexed,
    /// The indexes are correct, but lack packs.
    Unindexed,
    /// An indexed pack is missing, has another size, or is listed twice.
    Inconsistent,
}

fn survey(session: &Session, repository: &Opened) -> io::Result<Packs> {
    let (mut sizes, mut is_consistent) = (session.pack_sizes()?, true);
    each(repository, &mut |_, index| {
        for pack in index.packs.iter().chain(&index.packs_to_delete) {
            is_consistent &= sizes.remove(&pack.id.into_inner()) == Some(pack.pack_size());
        }
        Ok(())
    })?;
    Ok(match (is_consistent, sizes.is_empty()) {
        (true, true) => Packs::Indexed,
        (true, false) => Packs::Unindexed,
        (false, _) => Packs::Inconsistent,
    })
}

/// Indexes the packs of an interrupted backup, if that needs no deletion.
pub(super) fn adopt_packs(session: &Arc<Session>) -> io::Result<()> {
    let repository = session.open()?;
    if survey(session, &repository)? == Packs::Unindexed {
        repository.repair_index(&RepairIndexOptions::default(), false).into_io()?;
    }
    Ok(())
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

pub(super) fn prune(session: &Arc<Session>) -> io::Result<()> {
    let repository = session.open()?;
    if survey(session, &repository)? == Packs::Inconsistent {
        repository.repair_index(&RepairIndexOptions::default(), false).into_io()?;
    }
    pin(session, &repository, &ambiguous_blobs(&repository)?)?;
    // No backup runs meanwhile, so no deletion has to wait for a date.
    let options = PruneOptions::default().instant_delete(true);
    repository.prune(&options, repository.prune_plan(&options).into_io()?).into_io()
}

/// Returns the IDs that both a directory and a chunk have, such as an empty directory and the line `{"nodes":[]}`.
/// `rustic_core` would take them for duplicates, and prune one.
fn ambiguous_blobs(repository: &Opened) -> io::Result<BTreeSet<BlobId>> {
    let (mut trees, mut chunks) = (BTreeSet::<BlobId>::new(), Vec::<BlobId>::new());
    each(repository, &mut |_, index| {
        for pack in &index.packs {
            let ids = pack.blobs.iter().map(|blob| blob.id);
            match pack.blob_type() {
                BlobType::Tree => trees.extend(ids),
                BlobType::Data => chunks.extend(ids),
            }
        }
        Ok(())
    })?;
    Ok(chunks.into_iter().filter(|id| trees.contains(id)).collect())
}

/// Exempts the packs with any of `blobs` from all pruning.
fn pin(session: &Session, repository: &Opened, blobs: &BTreeSet<BlobId>) -> io::Result<()> {
    if blobs.is_empty() {
        return Ok(());
    }
    each(repository, &mut |id, mut index| {
        let mut has_changed = false;
        for pack in
            index.packs.iter_mut().filter(|pack| pack.blobs.iter().any(|blob| blobs.contains(&blob.id)))
        {
            has_changed |= pack.time.replace(PINNED) != Some(PINNED);
        }
        if has_changed {
            let file = key::encrypt(&repository.key(), serde_json::to_vec(&index)?)?;
            session.add(FileType::Index, &checksum(&file), file)?;
            session.remove(FileType::Index, &id, false).into_io()?;
        }
        Ok(())
    })
}
