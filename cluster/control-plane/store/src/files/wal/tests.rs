//! Behavior of the log after crashes, damage and disk errors.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderId;
use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::disk::{DiskFile, HostDisk};
use crate::raft::{Command, LeaderId, Payload};

fn config(dir: &Path, disk: Arc<dyn Disk>) -> WalConfig {
    let metrics = Metrics::new(&prometheus::Registry::new()).expect("metrics");
    WalConfig {
        disk_space: DiskSpaceMonitor::open(disk.clone(), dir.to_owned(), 0, metrics.clone()),
        disk,
        dir: dir.to_owned(),
        member: 7,
        segment_bytes: 4096,
        cache_bytes: 1 << 20,
        snapshot_bytes: u64::MAX,
        metrics,
        blocking: BlockingExecutor::default(),
    }
}

fn open(dir: &Path) -> Result<Wal, OpenError> {
    Wal::open(config(dir, Arc::new(HostDisk)), None)
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId::new(term, 1), index)
}

fn entry(term: u64, index: u64, size: usize) -> Entry {
    let payload = Payload::Normal(Command(Bytes::from(vec![index as u8 + 1; size])));
    Entry { log_id: id(term, index), payload }
}

async fn append(wal: &mut Wal, entries: Vec<Entry>) -> io::Result<()> {
    let (sender, receiver) = Types::oneshot();
    RaftLogStorage::append(wal, entries, IOFlushed::signal(sender)).await?;
    receiver.await.expect("the callback is called")
}

async fn all(wal: &mut Wal) -> Vec<Entry> {
    wal.try_get_log_entries(..).await.expect("readable")
}

/// A closed log of `count` entries in one segment, and its file.
async fn written(count: u64) -> (TempDir, std::path::PathBuf) {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    for index in 0..count {
        append(&mut wal, vec![entry(1, index, 100)]).await.expect("written");
    }
    wal.close();
    let path = dir.path().join("0000000000000001.wal");
    (dir, path)
}

#[tokio::test]
async fn a_snapshot_is_due_after_half_the_size_of_the_state() {
    // Size of the state, of its history and of each entry; entries until the next snapshot.
    for (state_bytes, history_bytes, size, expected) in [
        (0, 0, 2_000, 5),
        (40_000, 0, 2_000, 10),
        (400_000, 0, 2_000, 99),
        (0, 0, 10, 15),
        (0, 8_000, 2_000, 7),
        (0, 400_000, 2_000, 10),
    ] {
        let dir = TempDir::new().expect("a directory");
        let mut count = 0;
        let mut is_due = false;
        while !is_due {
            // Entries from before a restart count, too.
            let config = WalConfig { snapshot_bytes: 10_000, ..config(dir.path(), Arc::new(HostDisk)) };
            let mut wal = Wal::open(config, None).expect("opens");
            wal.set_state_bytes(state_bytes);
            wal.set_history_bytes(history_bytes);
            append(&mut wal, vec![entry(1, count, size)]).await.expect("written");
            is_due = futures::FutureExt::now_or_never(wal.snapshot_needed()).is_some();
            count += 1;
            wal.close();
            assert!(count <= expected, "{state_bytes} {size}");
        }
        assert_eq!(count, expected, "{state_bytes} {size}");
    }
}

#[tokio::test]
async fn appended_entries_survive_a_restart() {
    let dir = TempDir::new().expect("a directory");
    let vote = Vote::new_committed(3, 2);
    let mut wal = open(dir.path()).expect("opens");
    wal.save_vote(&vote).await.expect("saved");
    // Several segments.
    let entries: Vec<Entry> = (0..100).map(|index| entry(1, index, 200)).collect();
    for part in entries.chunks(7) {
        append(&mut wal, part.to_vec()).await.expect("written");
    }
    wal.save_committed(Some(id(1, 50))).await.expect("saved");
    assert_eq!(all(&mut wal).await, entries);
    wal.close();
    let mut wal = open(dir.path()).expect("opens again");
    assert_eq!(all(&mut wal).await, entries);
    assert_eq!(wal.read_vote().await.expect("a vote"), Some(vote));
    assert_eq!(wal.read_committed().await.expect("read"), Some(id(1, 50)));
    assert!(std::fs::read_dir(dir.path()).expect("a directory").count() > 3);
}

#[tokio::test]
async fn the_committed_index_is_written_with_the_next_entries() {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    append(&mut wal, vec![entry(1, 0, 10)]).await.expect("written");
    wal.save_committed(Some(id(1, 0))).await.expect("saved");
    append(&mut wal, vec![entry(1, 1, 10)]).await.expect("written");
    // As after a crash: the log is not closed.
    let copy = TempDir::new().expect("a directory");
    for file in std::fs::read_dir(dir.path()).expect("a directory") {
        let file = file.expect("a file");
        std::fs::copy(file.path(), copy.path().join(file.file_name())).expect("copied");
    }
    let mut copied = open(copy.path()).expect("opens");
    assert_eq!(copied.read_committed().await.expect("read"), Some(id(1, 0)));
    assert_eq!(all(&mut copied).await.len(), 2);
}

/// Returns the inodes of the segments. The writer must be idle: it removes files after `purge` has returned.
fn inodes(dir: &Path) -> std::collections::BTreeSet<u64> {
    use std::os::unix::fs::MetadataExt;
    let files = std::fs::read_dir(dir).expect("a directory").map(|file| file.expect("a file"));
    let segments = files.filter(|file| file.file_name().to_string_lossy().ends_with(".wal"));
    segments.map(|file| file.metadata().expect("file metadata").ino()).collect()
}

#[tokio::test]
async fn files_of_purged_segments_are_recycled() {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    let entries: Vec<Entry> = (0..60).map(|index| entry(1, index, 200)).collect();
    append(&mut wal, entries).await.expect("written");
    let old = inodes(dir.path());
    // A reader has the file open: it must not be recycled.
    let read = wal.index.lock().segments.values().next().and_then(|segment| segment.file.clone());
    let mut reader = vec![0; 512];
    let mut before = vec![0; 512];
    read.as_ref().expect("an open file").read_at(&mut before, 0).expect("readable");
    wal.purge(id(1, 55)).await.expect("purged");
    let reused = async {
        for index in 60.. {
            append(&mut wal, vec![entry(1, index, 200)]).await.expect("written");
            let last = wal.index.lock().current;
            let path = dir.path().join(format!("{last:016}.wal"));
            let inode = std::os::unix::fs::MetadataExt::ino(&std::fs::metadata(path).expect("file metadata"));
            if last > 5 && old.contains(&inode) && index > 100 {
                return;
            }
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), reused).await.expect("soon");
    read.expect("an open file").read_at(&mut reader, 0).expect("readable");
    assert_eq!(reader, before, "an open file is not overwritten");
    // As after a crash: the log is not closed, and the rest of the file is zeros.
    let copy = TempDir::new().expect("a directory");
    for file in std::fs::read_dir(dir.path()).expect("a directory") {
        let file = file.expect("a file");
        std::fs::copy(file.path(), copy.path().join(file.file_name())).expect("copied");
    }
    let mut copied = open(copy.path()).expect("opens");
    assert_eq!(all(&mut copied).await, all(&mut wal).await);
    let names =
        std::fs::read_dir(copy.path()).expect("a directory").map(|file| file.expect("a file").file_name());
    assert_eq!(names.filter(|name| spares::is_spare(&name.to_string_lossy())).count(), 0);
}

#[tokio::test]
async fn uncached_entries_are_read_from_the_disk() {
    let dir = TempDir::new().expect("a directory");
    let config = WalConfig { cache_bytes: 500, ..config(dir.path(), Arc::new(HostDisk)) };
    let mut wal = Wal::open(config, None).expect("opens");
    let entries: Vec<Entry> = (0..60).map(|index| entry(1, index, 200)).collect();
    for one in &entries {
        append(&mut wal, vec![one.clone()]).await.expect("written");
    }
    assert!(wal.index.lock().cached.len() < 20);
    assert_eq!(all(&mut wal).await, entries);
    assert_eq!(wal.try_get_log_entries(10..20).await.expect("readable"), entries[10..20]);
}

#[tokio::test]
async fn only_the_leader_caches_entries_that_were_read() {
    // This is member 7.
    for (leader, expected) in [(7, 11), (1, 5)] {
        let dir = TempDir::new().expect("a directory");
        let mut wal = open(dir.path()).expect("opens");
        wal.save_vote(&Vote::new_committed(1, leader)).await.expect("written");
        let entries: Vec<Entry> = (0..11).map(|index| entry(1, index, 200)).collect();
        append(&mut wal, entries[..10].to_vec()).await.expect("written");
        wal.try_get_log_entries(..6).await.expect("readable");
        append(&mut wal, entries[10..].to_vec()).await.expect("written");
        wal.close();
        assert_eq!(wal.index.lock().cached.len(), expected, "leader {leader}");
        assert_eq!(all(&mut wal).await, entries);
    }
}

#[tokio::test]
async fn only_the_newest_entries_fill_the_cache() {
    // Size of each entry, and number of those that stay in a cache of 100,000 bytes.
    for (size, expected) in [(200, 100..=125), (2_000, 32..=32), (9_000, 11..=11)] {
        let dir = TempDir::new().expect("a directory");
        let config = WalConfig {
            cache_bytes: 100_000,
            segment_bytes: 1 << 30,
            ..config(dir.path(), Arc::new(HostDisk))
        };
        let mut wal = Wal::open(config, None).expect("opens");
        append(&mut wal, (0..200).map(|index| entry(1, index, size)).collect()).await.expect("written");
        wal.close();
        let cached = wal.index.lock().cached.len();
        assert!(expected.contains(&cached), "{size}: {cached}");
    }
}

#[tokio::test]
async fn a_purged_log_starts_later_and_needs_less_space() {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    let entries: Vec<Entry> = (0..100).map(|index| entry(1, index, 200)).collect();
    append(&mut wal, entries.clone()).await.expect("written");
    let before = inodes(dir.path()).len();
    wal.purge(id(1, 79)).await.expect("purged");
    append(&mut wal, vec![entry(1, 100, 10)]).await.expect("written");
    wal.close();
    assert!(inodes(dir.path()).len() < before);
    let mut wal = open(dir.path()).expect("opens again");
    let state = wal.get_log_state().await.expect("a state");
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1, 79)), Some(id(1, 100))));
    assert_eq!(all(&mut wal).await[..20], entries[80..]);
    // A snapshot from the leader is far ahead.
    wal.purge(id(2, 500)).await.expect("purged");
    append(&mut wal, vec![entry(2, 501, 10)]).await.expect("written");
    wal.close();
    let mut wal = open(dir.path()).expect("opens again");
    assert_eq!(all(&mut wal).await, vec![entry(2, 501, 10)]);
    // Entries after a hole would be applied to the wrong state.
    let error = wal.try_get_log_entries(500..502).await.expect_err("purged");
    assert!(error.to_string().contains("log entry 500 was purged: the log starts with 501"), "{error}");
    assert_eq!(wal.limited_get_log_entries(500, 502).await.expect("none"), Vec::new());
}

#[tokio::test]
async fn entries_must_follow_the_log() {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    append(&mut wal, vec![entry(1, 5, 10)]).await.expect_err("an empty log starts with entry 0");
    append(&mut wal, vec![entry(1, 0, 10), entry(1, 2, 10)]).await.expect_err("a hole");
    let mut wal = open(TempDir::new().expect("a directory").path()).expect("opens");
    append(&mut wal, vec![entry(1, 0, 10), entry(1, 1, 10)]).await.expect("written");
}

#[tokio::test]
async fn a_record_truncated_at_any_byte_is_removed() {
    let (dir, path) = written(4).await;
    let whole = std::fs::read(&path).expect("a file");
    let last = whole.len() - (HEADER_AND_BODY);
    for cut in last + 1..whole.len() {
        std::fs::write(&path, &whole[..cut]).expect("cut");
        let mut wal = open(dir.path()).unwrap_or_else(|e| panic!("truncated at {cut}: {e}"));
        assert_eq!(all(&mut wal).await.len(), 3, "truncated at {cut}");
        append(&mut wal, vec![entry(2, 3, 10)]).await.expect("appended");
        wal.close();
        let mut wal = open(dir.path()).expect("opens again");
        assert_eq!(all(&mut wal).await.last(), Some(&entry(2, 3, 10)));
        wal.close();
    }
}

/// Length of the last record that [`written`] writes.
const HEADER_AND_BODY: usize = record::HEADER + 1 + 3 + 1 + 1 + 100;

#[tokio::test]
async fn zeros_at_the_end_are_a_write_lost_in_a_power_failure() {
    let (dir, path) = written(4).await;
    let mut bytes = std::fs::read(&path).expect("a file");
    bytes.extend_from_slice(&[0; 3000]);
    std::fs::write(&path, &bytes).expect("written");
    let mut wal = open(dir.path()).expect("opens");
    assert_eq!(all(&mut wal).await.len(), 4);
}

#[tokio::test]
async fn preallocated_zeros_are_the_end_of_the_log_after_a_crash() {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    // The zeros after the first are there before the second is acknowledged.
    append(&mut wal, (0..3).map(|index| entry(1, index, 100)).collect()).await.expect("written");
    append(&mut wal, vec![entry(1, 3, 100)]).await.expect("written");
    let path = dir.path().join("0000000000000001.wal");
    let crashed = std::fs::read(&path).expect("a file");
    wal.close();
    let closed = std::fs::read(&path).expect("a file");
    assert!(crashed.len() > closed.len() && crashed.starts_with(&closed));
    std::fs::write(&path, &crashed).expect("written");
    let mut wal = open(dir.path()).expect("opens after a crash");
    assert_eq!(all(&mut wal).await.len(), 4);
    append(&mut wal, vec![entry(2, 4, 10)]).await.expect("appended");
    wal.close();
    let mut wal = open(dir.path()).expect("opens again");
    assert_eq!(all(&mut wal).await.len(), 5);
}

#[tokio::test]
async fn every_flipped_bit_is_detected() {
    let (dir, path) = written(4).await;
    let whole = std::fs::read(&path).expect("a file");
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        std::fs::write(&path, &bytes).expect("written");
        match open(dir.path()) {
            Err(OpenError::Damaged { offset, .. }) => assert!(offset <= at as u64),
            Err(error) => panic!("bit of byte {at}: {error}"),
            Ok(_) => panic!("flipped bit of byte {at} not detected"),
        }
    }
}

#[tokio::test]
async fn a_newer_format_is_not_reported_as_damage() {
    let (dir, path) = written(1).await;
    let mut bytes = std::fs::read(&path).expect("a file");
    // The first record's body begins after its header of 16 bytes, with the version. Both checksums are correct.
    let end = 16 + u32::from_le_bytes(bytes[..4].try_into().expect("four bytes")) as usize;
    bytes[16] += 1;
    let body = crc32fast::hash(&bytes[16..end]);
    bytes[4..8].copy_from_slice(&body.to_le_bytes());
    let header = crc32fast::hash(&bytes[..12]);
    bytes[12..16].copy_from_slice(&header.to_le_bytes());
    std::fs::write(&path, &bytes).expect("written");
    let error = open(dir.path()).err().expect("an error");
    assert!(matches!(error, OpenError::Format { found: 2, supported: 1, .. }), "{error}");
}

#[tokio::test]
async fn errors_name_missing_and_foreign_files() {
    let dir = TempDir::new().expect("a directory");
    let mut wal = open(dir.path()).expect("opens");
    append(&mut wal, (0..100).map(|index| entry(1, index, 200)).collect()).await.expect("written");
    wal.close();
    let foreign = WalConfig { member: 8, ..config(dir.path(), Arc::new(HostDisk)) };
    assert!(matches!(
        Wal::open(foreign, None),
        Err(OpenError::ForeignDirectory { found: 7, expected: 8, .. })
    ));
    let missing = dir.path().join("0000000000000002.wal");
    let kept = std::fs::read(&missing).expect("a segment");
    std::fs::remove_file(&missing).expect("removed");
    let Err(OpenError::Damaged { path, .. }) = open(dir.path()) else { panic!("a segment is missing") };
    assert_eq!(path, missing);
    // Not the last one: a crash cannot have cut it.
    std::fs::write(&missing, &kept[..kept.len() - 1]).expect("written");
    assert!(matches!(open(dir.path()), Err(OpenError::Damaged { path, .. }) if path == missing));
}

#[tokio::test]
async fn missing_committed_entries_are_an_error() {
    let (dir, _) = written(4).await;
    let mut wal = open(dir.path()).expect("opens");
    wal.save_committed(Some(id(1, 9))).await.expect("saved");
    wal.close();
    assert!(matches!(open(dir.path()), Err(OpenError::Damaged { .. })));
    let config = config(dir.path(), Arc::new(HostDisk));
    Wal::open(config, Some(id(1, 9))).expect("the snapshot has it");
}

/// Disk whose syncs start to fail at some moment.
#[derive(Default)]
struct Failing {
    fails: Arc<AtomicBool>,
}

struct FailingFile(Arc<dyn DiskFile>, Arc<AtomicBool>);

impl Disk for Failing {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        HostDisk.create_dir(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        HostDisk.list(path)
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FailingFile(HostDisk.open(path)?, self.fails.clone())))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        HostDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        HostDisk.remove(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        HostDisk.sync_dir(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        HostDisk.lock(path)
    }
}

impl DiskFile for FailingFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.0.read_at(buffer, position)
    }
    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.0.write_at(bytes, position)
    }
    fn sync(&self) -> io::Result<()> {
        if self.1.load(Ordering::SeqCst) { Err(io::Error::other("no space left")) } else { self.0.sync() }
    }
    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.truncate(len)
    }
}

#[tokio::test]
async fn nothing_is_acknowledged_after_a_failed_sync() {
    let dir = TempDir::new().expect("a directory");
    let disk = Failing::default();
    let fails = disk.fails.clone();
    let mut wal = Wal::open(config(dir.path(), Arc::new(disk)), None).expect("opens");
    append(&mut wal, vec![entry(1, 0, 10)]).await.expect("written");
    fails.store(true, Ordering::SeqCst);
    append(&mut wal, vec![entry(1, 1, 10)]).await.expect_err("not synced");
    // The disk recovers, but what it holds is not known.
    fails.store(false, Ordering::SeqCst);
    append(&mut wal, vec![entry(1, 2, 10)]).await.expect_err("stopped");
    wal.save_vote(&Vote::new(9, 1)).await.expect_err("stopped");
    let fault = wal.fault().borrow().clone().expect("a reason");
    assert!(fault.contains("no space left") && fault.contains(".wal"), "{fault}");
}

/// Data that a killed process wrote but did not sync must be synced at start, before any other member relies on it.
#[tokio::test]
async fn data_read_at_start_is_synced_first() {
    let (dir, _) = written(3).await;
    let disk = Failing::default();
    disk.fails.store(true, Ordering::SeqCst);
    let opened = Wal::open(config(dir.path(), Arc::new(disk)), None);
    assert!(matches!(opened, Err(OpenError::Io { action: "sync", .. })));
}

#[derive(Debug, Clone)]
enum Step {
    Append { count: u64, size: usize },
    Truncate { back: u64 },
    Purge { ahead: u64 },
    Vote,
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (1..5u64, 1..900usize).prop_map(|(count, size)| Step::Append { count, size }),
        1 => (1..6u64).prop_map(|back| Step::Truncate { back }),
        1 => (1..12u64).prop_map(|ahead| Step::Purge { ahead }),
        1 => Just(Step::Vote),
        2 => Just(Step::Reopen),
    ];
    proptest::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    /// After any sequence of operations, the log has the entries of a plain list.
    #[test]
    fn the_log_behaves_like_a_list(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let dir = TempDir::new().expect("a directory");
            let mut wal = open(dir.path()).expect("opens");
            let mut model: Vec<Entry> = Vec::new();
            let mut first = 0;
            let mut term = 1;
            let mut vote = None;
            for step in steps {
                let next = first + model.len() as u64;
                match step {
                    Step::Append { count, size } => {
                        let entries: Vec<Entry> = (next..next + count).map(|i| entry(term, i, size)).collect();
                        append(&mut wal, entries.clone()).await.expect("written");
                        model.extend(entries);
                    }
                    Step::Truncate { back } if back < model.len() as u64 => {
                        model.truncate(model.len() - back as usize);
                        let keep = model.last().map(|e| e.log_id);
                        wal.truncate_after(keep).await.expect("truncated");
                        term += 1;
                    }
                    Step::Purge { ahead } if ahead < model.len() as u64 => {
                        let upto = model[ahead as usize - 1].log_id;
                        wal.purge(upto).await.expect("purged");
                        model.drain(..ahead as usize);
                        first = upto.index + 1;
                    }
                    Step::Truncate { .. } | Step::Purge { .. } => {}
                    Step::Vote => {
                        let new = Vote::new(term, 1);
                        wal.save_vote(&new).await.expect("saved");
                        vote = Some(new);
                    }
                    Step::Reopen => {
                        wal.close();
                        wal = open(dir.path()).expect("opens again");
                    }
                }
                prop_assert_eq!(&all(&mut wal).await, &model);
                prop_assert_eq!(wal.read_vote().await.expect("a vote"), vote);
            }
            Ok(())
        })?;
    }
}
