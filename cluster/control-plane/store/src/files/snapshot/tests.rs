//! Snapshot files of a member.

use std::path::Path;
use std::sync::Arc;

use openraft::vote::RaftLeaderId;

use super::SnapshotFiles;
use crate::common::locks::simulator::{Thread, interleave};
use crate::common::metrics::Metrics;
use crate::disk::disk_space::DiskSpaceMonitor;
use crate::disk::{Disk, HostDisk};
use crate::error::OpenError;
use crate::raft::{LeaderId, LogId};
use crate::sabotage::Sabotage;
use crate::state::State;

pub(super) fn open(dir: &Path, disk: Arc<dyn Disk>) -> Result<(Arc<SnapshotFiles>, State), OpenError> {
    let metrics = Metrics::new(&prometheus::Registry::new()).expect("metrics");
    let disk_space = DiskSpaceMonitor::open(disk.clone(), dir.to_owned(), 0, metrics);
    SnapshotFiles::open(disk, dir.to_owned(), disk_space, None)
}

fn state_at(index: u64) -> State {
    let mut state = State::default();
    state.root.applied = Some(LogId::new(LeaderId::new(1, 1), index));
    state
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (files, _) = open(dir.path(), Arc::new(HostDisk)).expect("opens");
    let path = files.save(&state_at(1)).expect("saved").path;
    let mut bytes = std::fs::read(&path).expect("readable");
    bytes[7] = 3;
    std::fs::write(&path, bytes).expect("written");
    let error = open(dir.path(), Arc::new(HostDisk)).err().expect("an error");
    assert!(matches!(error, OpenError::Format { found: 3, supported: 2, .. }), "{error}");
    assert!(!error.to_string().contains("Empty"), "{error}");
}

/// Saves three snapshots at once. Returns whether the newest one is the current one afterwards, also on disk.
fn newest_remains(seed: u64, fault: Option<Sabotage>) -> bool {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (files, _) = &open(dir.path(), Arc::new(HostDisk)).expect("opens");
    let save = |index| Box::new(move || drop(files.save(&state_at(index)).expect("saved"))) as Thread<'_>;
    interleave(seed, fault, vec![save(5), save(9), save(7)]);
    let (current, _) = files.current().expect("a snapshot");
    let (_, stored) = open(dir.path(), Arc::new(HostDisk)).expect("opens");
    [current.last_log_id, stored.root.applied] == [state_at(9).root.applied; 2]
}

#[test]
fn an_older_snapshot_does_not_replace_a_newer_one_that_is_installed_at_the_same_time() {
    let failing_seed = |fault| (0..100).find(|seed| !newest_remains(*seed, fault));
    assert_eq!(failing_seed(None), None);
    assert!(failing_seed(Some(Sabotage::SnapshotsInstalledAtOnce)).is_some());
}
