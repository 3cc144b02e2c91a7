//! Converts an incremental snapshot for release 0.1.

use std::path::Path;
use std::sync::Arc;

use super::{SnapshotSummary, lock_directory, summary, wal_config};
use crate::disk::{Disk, HostDisk, Layout};
use crate::error::OpenError;
use crate::files::snapshot::SnapshotFiles;
use crate::files::value_files::ValueMover;

/// Writes the snapshot in a stopped member's store directory again, in the format that all releases read; blocking.
/// Returns `None` if the member has no snapshot.
///
/// # Errors
/// The directory is in use, damaged, or not a store directory, or the disk is full; the snapshot is then unchanged.
pub fn convert_snapshot(dir: &Path) -> Result<Option<SnapshotSummary>, OpenError> {
    let (disk, layout): (Arc<dyn Disk>, _) = (Arc::new(HostDisk), Layout { root: dir.to_owned() });
    let _lock = lock_directory(disk.as_ref(), &layout)?;
    let disk_space = wal_config(disk.clone(), &layout, 0)?.disk_space;
    let mut values = ValueMover::offline(disk.clone(), dir);
    let (files, state) = SnapshotFiles::open(disk, layout.snapshots(), disk_space, Some(&mut values))?;
    if files.current().is_none() {
        return Ok(None);
    }
    files.save(&state).map_err(OpenError::io("write a snapshot to", &layout.snapshots()))?;
    Ok(Some(summary(&state)))
}
