//! Finds the damaged files of a repository.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use rustic_core::repofile::{IndexFile, RepoFile, SnapshotFile};
use rustic_core::{FileType, Id, ReadBackend};
use serde::{Deserialize, Serialize};

use crate::repository::session::{IntoIo, Opened, Session, checksum};

/// Number of checks that read all packs at the latest.
const MAX_ROUNDS: u64 = 120;

/// Part of the packs that a check reads: in the order of their IDs, and from the first one again after the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The check begins with the first pack after this ID.
    pub after: String,
    /// Least amount to read. A check reads at least 1/120 of all packs, and no pack twice.
    pub bytes: u64,
}

/// Result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    /// Value for the next [`Share::after`].
    pub last: String,
    /// Size of the packs that were read.
    pub read_bytes: u64,
    /// Damaged or missing files, such as `data/ID`, `index/ID` and `snapshots/ID`.
    pub damaged_files: Vec<String>,
}

pub(crate) fn run(session: &Arc<Session>, share: &Share) -> io::Result<Checked> {
    let repository = session.open()?;
    let (indexes, mut damaged_packs) = survey(session, &repository)?;
    let snapshots = read_each(session, &repository, &mut |_: SnapshotFile| ())?;
    let mut packs = Vec::from_iter(session.pack_sizes()?);
    packs.sort_unstable_by_key(|(id, _)| *id);
    let done = packs.partition_point(|(id, _)| id.to_hex().as_str() <= share.after.as_str());
    packs.rotate_left(done);
    let total: u64 = packs.iter().map(|(_, bytes)| u64::from(*bytes)).sum();
    let wanted = share.bytes.max(total.div_ceil(MAX_ROUNDS));
    let mut checked = Checked { last: share.after.clone(), ..Checked::default() };
    for (id, bytes) in packs {
        if checked.read_bytes >= wanted {
            break;
        }
        if checksum(&session.read_full(FileType::Pack, &id).into_io()?) != id {
            damaged_packs.insert(id);
        }
        checked.read_bytes += u64::from(bytes);
        checked.last = id.to_hex().as_str().to_owned();
    }
    let damaged =
        [(FileType::Pack, damaged_packs), (FileType::Index, indexes), (FileType::Snapshot, snapshots)];
    for (kind, ids) in damaged {
        checked.damaged_files.extend(ids.iter().map(|id| file_name(kind, id)));
    }
    Ok(checked)
}

pub(crate) fn file_name(kind: FileType, id: &Id) -> String {
    format!("{}/{}", kind.dirname(), id.to_hex().as_str())
}

/// Returns the damaged indexes, and the packs of the other indexes that are missing or have another size.
pub(crate) fn survey(session: &Session, repository: &Opened) -> io::Result<(BTreeSet<Id>, BTreeSet<Id>)> {
    let mut indexed = Vec::new();
    let indexes = read_each(session, repository, &mut |index: IndexFile| {
        indexed.extend(index.packs.iter().map(|pack| (*pack.id, pack.pack_size())));
    })?;
    // A running backup stores a pack before its index, so the packs are listed last.
    let sizes = session.pack_sizes()?;
    indexed.retain(|(id, bytes)| sizes.get(id) != Some(bytes));
    Ok((indexes, indexed.into_iter().map(|(id, _)| id).collect()))
}

/// Visits the readable files of a type, and returns the IDs of the others.
pub(crate) fn read_each<F: RepoFile>(
    session: &Session,
    repository: &Opened,
    visit: &mut dyn FnMut(F),
) -> io::Result<BTreeSet<Id>> {
    let mut damaged = BTreeSet::new();
    for id in session.list(F::TYPE).into_io()? {
        match session.unless_damaged(repository.get_file::<F>(&id.into()).into_io())? {
            Some(file) => visit(file),
            None => _ = damaged.insert(id),
        }
    }
    Ok(damaged)
}
