//! Creates a snapshot, and stores it when it is verified.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustic_core::repofile::SnapshotFile;
use rustic_core::{BackupOptions, FileType, TreeId};

use super::session::{IntoIo, Session, checksum};
use super::source::TreeSource;
use super::stored::Stored;
use super::{indexes, node};
use crate::tree::{Original, Walk, invalid};

/// Result of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// ID of the snapshot.
    pub snapshot: String,
    /// Size of all files, including holes.
    pub bytes: u64,
    /// Size of the additions to the repository.
    pub sent_bytes: u64,
}

pub(super) fn run(session: &Arc<Session>, tree: &Path, original: Option<Original>) -> io::Result<Saved> {
    indexes::adopt_packs(session)?;
    let root = archive(session, tree, original.filter(Original::has_versions))?;
    if Stored::load(session)?.verify(root).is_err() {
        // The archiver assumes that the directories of the previous snapshot exist, and one run may store only one of a
        // directory and a chunk with equal bytes. A second run without a parent adds them.
        let root = archive(session, tree, None)?;
        Stored::load(session)?.verify(root)?;
    }
    let file = session.withheld.lock().take().ok_or_else(|| invalid("the backup has no snapshot"))?;
    let id = checksum(&file);
    session.add(FileType::Snapshot, &id, file)?;
    let progress = *session.progress.lock();
    Ok(Saved {
        snapshot: id.to_hex().as_str().to_owned(),
        bytes: progress.done_bytes,
        sent_bytes: progress.copied_bytes,
    })
}

/// Stores all data and indexes, and returns the root directory.
fn archive(session: &Arc<Session>, tree: &Path, original: Option<Original>) -> io::Result<TreeId> {
    let repository = session.open()?.to_indexed_ids().into_io()?;
    let walk = Walk::new(tree)?;
    let snapshot = SnapshotFile {
        hostname: "trireme".to_owned(),
        // The format has no other place for the attributes of the root.
        description: Some(serde_json::to_string(&node::describe(OsStr::new(""), &walk.root)?)?),
        ..SnapshotFile::default()
    };
    let mut options = BackupOptions::default().no_scan(true);
    options.parent_opts.force = original.is_none();
    session.progress.lock().files = 0;
    session.progress.lock().done_bytes = 0;
    let source = TreeSource::new(session.clone(), walk, original);
    let snapshot =
        session.conclude(repository.archive(&options, &source, snapshot, &[PathBuf::from("/")]).into_io())?;
    let archived =
        snapshot.summary.map_or(0, |summary| summary.total_files_processed + summary.total_dirs_processed);
    let with_root = session.progress.lock().files + 1;
    if archived != with_root {
        return Err(invalid(format!("the backup has {archived} of {with_root} files")));
    }
    Ok(snapshot.tree)
}
