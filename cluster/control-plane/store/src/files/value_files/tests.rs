//! A state whose values move to files, compared with one that keeps them in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus::IntGauge;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::eviction::SCAN_INTERVAL;
use super::*;
use crate::disk::blocking::BlockingExecutor;
use crate::disk::{Disk, DiskFile, DiskSpace, HostDisk};
use crate::files::snapshot;
use crate::object::{Object, Op, Put, Txn, Value, ValueFile};
use crate::raft::{Body, Proposal, Ticket, TxnRef};
use crate::state::{HistoryLimits, Root, State};

const MIB: u64 = 1 << 20;
const SMALL: ValueLimits = ValueLimits { objects_in_memory: 2 * MIB, unused_in_memory: MIB };
const HISTORY: HistoryLimits =
    HistoryLimits { window: Duration::from_secs(300), changes: 100_000, bytes: 4 * MIB };

/// The host's disk for temporary files, with a free space that tests set.
struct SmallDisk(AtomicU64);

impl Disk for SmallDisk {
    fn temporary(&self, dir: &Path) -> io::Result<Arc<dyn DiskFile>> {
        HostDisk.temporary(dir)
    }
    fn space(&self, _: &Path) -> io::Result<Option<DiskSpace>> {
        Ok(Some(DiskSpace { free: self.0.load(Ordering::Relaxed), total: u64::MAX }))
    }
    fn create_dir(&self, _: &Path) -> io::Result<()> {
        unreachable!()
    }
    fn list(&self, _: &Path) -> io::Result<Vec<String>> {
        unreachable!()
    }
    fn open(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        unreachable!()
    }
    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        unreachable!()
    }
    fn remove(&self, _: &Path) -> io::Result<()> {
        unreachable!()
    }
    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        unreachable!()
    }
    fn lock(&self, _: &Path) -> io::Result<Option<Box<dyn Send + Sync>>> {
        unreachable!()
    }
}

struct Sim {
    disk: Arc<SmallDisk>,
    state: State,
    /// Gets the same changes, and moves nothing.
    model: State,
    mover: ValueMover,
    size: IntGauge,
    rng: StdRng,
    seq: u64,
    now_ms: u64,
    dir: tempfile::TempDir,
}

impl Sim {
    fn new(seed: u64, limits: ValueLimits) -> Sim {
        let dir = tempfile::tempdir().unwrap();
        let size = IntGauge::new("size", "size").unwrap();
        let disk = Arc::new(SmallDisk(u64::MAX.into()));
        let mover = ValueMover::new(ValueFiles::new(disk.clone(), dir.path().into(), limits, size.clone()));
        let rng = StdRng::seed_from_u64(seed);
        Sim {
            disk,
            state: State::default(),
            model: State::default(),
            mover,
            size,
            rng,
            seq: 0,
            now_ms: 0,
            dir,
        }
    }

    /// Applies an operation 10 ms after the last one, and waits for the files.
    async fn apply(&mut self, op: Op) {
        self.seq += 1;
        self.now_ms += 10;
        let txn = Txn { preconditions: Vec::new(), ops: vec![op] };
        let ticket = Ticket { member: 1, boot: 1, seq: self.seq, floor: self.seq };
        let proposal = Proposal { ticket, body: Body::Txn(TxnRef::of(&txn)) };
        for state in [&mut self.state, &mut self.model] {
            state.apply(self.now_ms, &proposal);
        }
        self.mover.select_from_changes(&self.state.root);
        self.state.trim_history(&HISTORY);
        self.model.trim_history(&HISTORY);
        self.mover.move_selected(&self.state.root, &BlockingExecutor::default()).await;
        self.mover.finish().await;
    }

    /// Writes up to 32 KiB, which differ from those of other writes.
    async fn put(&mut self, key: u32) {
        let value = format!("{:08}", self.seq).repeat(self.rng.random_range(0..4096)).into();
        self.apply(Op::Put(Put { key: key.to_string(), value, splice_at: Some(0), ..Put::default() })).await;
    }

    /// Writes or deletes random keys; a few of them often, so that files keep some values for long.
    async fn churn(&mut self, keys: u32, count: usize) {
        for _ in 0..count {
            let bound = self.rng.random_range(1..=keys);
            let is_delete = self.rng.random_ratio(1, 10);
            match self.rng.random_range(0..bound) {
                key if is_delete => self.apply(Op::Delete { key: key.to_string() }).await,
                key => self.put(key).await,
            }
        }
    }

    /// Lets the time between two scans of the eviction pass, and then enough for the next one.
    async fn scan(&mut self) {
        tokio::time::advance(SCAN_INTERVAL).await;
        for _ in 0..20 {
            self.now_ms += 1000;
            self.apply(Op::Put(Put { key: "lease".into(), ..Put::default() })).await;
        }
    }

    fn assert_equals_model(&self, root: &Root) {
        // Without `assert_eq`, which would print megabytes.
        assert!(root.objects == self.model.root.objects && root.history == self.model.root.history);
    }
}

/// Returns the size of the current values in memory, and that of the replaced ones.
fn in_memory(root: &Root) -> (u64, u64) {
    let size =
        |object: &Arc<Object>| if object.value.is_in_file(|_| true) { 0 } else { object.value.len() as u64 };
    let replaced = root.history.iter().filter_map(|change| change.previous.as_ref());
    (root.objects.values().map(size).sum(), replaced.map(size).sum())
}

#[tokio::test]
async fn values_stay_the_same_and_within_the_limits_of_memory_and_disk() {
    for seed in 0..2 {
        let mut sim = Sim::new(seed, SMALL);
        for _ in 0..6 {
            sim.churn(1500, 2000).await;
            let root = &sim.state.root;
            sim.assert_equals_model(root);
            let (current, replaced) = in_memory(root);
            assert!(root.bytes > 10 * MIB && current < 3 * MIB && replaced < 2 * MIB, "{current} {replaced}");
            let files = sim.size.get() as u64;
            let live = root.bytes + root.history_bytes;
            assert!(files < live * 3 / 2 + 32 * MIB, "seed {seed}: {files} bytes of files for {live}");
        }
        assert_eq!(std::fs::read_dir(sim.dir.path()).unwrap().count(), 0, "the files have no names");
    }
}

#[tokio::test]
async fn a_small_store_moves_only_its_history_and_removes_the_files_with_it() {
    let mut sim = Sim::new(0, SMALL);
    sim.churn(50, 40).await;
    assert_eq!(sim.size.get(), 0);
    sim.churn(50, 1000).await;
    let root = &sim.state.root;
    assert!(sim.size.get() > 0 && root.objects.values().all(|object| !object.value.is_in_file(|_| true)));
    sim.state.reset_history(sim.state.root.revision);
    for _ in 0..300 {
        sim.apply(Op::Put(Put { key: "lease".into(), ..Put::default() })).await;
    }
    assert_eq!(sim.size.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn unused_values_are_evicted_and_return_if_the_store_fits_into_memory() {
    for (keys, objects_in_memory, uses, expected) in [
        // The uses of a value before each scan, and true if it is in memory after that scan.
        (1000, 64 * MIB, [0, 1, 0, 1, 2, 1], [true, true, false, false, true, true]),
        (1000, 8 * MIB, [0, 1, 0, 1, 2, 9], [true, true, false, false, false, false]),
        (100, 64 * MIB, [0; 6], [true; 6]),
    ] {
        let mut sim = Sim::new(0, ValueLimits { objects_in_memory, unused_in_memory: 4 * MIB });
        for key in 0..keys {
            sim.put(key).await;
        }
        // One use, as after its creation: a scan may have started since.
        let object = sim.state.root.objects["1"].clone();
        object.value.with_bytes(|_| ());
        for (uses, expected) in uses.into_iter().zip(expected) {
            (0..uses).for_each(|_| drop(object.value.bytes()));
            snapshot::write(&sim.state.root, &sim.state.sessions, &mut io::sink()).unwrap();
            sim.scan().await;
            assert_eq!(!object.value.is_in_file(|_| true), expected, "{keys} {objects_in_memory} {uses}");
        }
        assert_eq!(in_memory(&sim.state.root).0 <= object.value.len() as u64, keys == 1000);
        sim.assert_equals_model(&sim.state.root);
    }
}

/// A file that is not in the page cache, on a disk that responds when a task of the runtime has run.
struct SlowFile;

impl DiskFile for SlowFile {
    fn read_at(&self, buffer: &mut [u8], _: u64) -> io::Result<()> {
        let (sender, receiver) = std::sync::mpsc::channel();
        tokio::spawn(async move { sender.send(()) });
        buffer.copy_from_slice(b"value");
        receiver.recv_timeout(Duration::from_secs(30)).map_err(io::Error::other)
    }
    fn len(&self) -> io::Result<u64> {
        unreachable!()
    }
    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        unreachable!()
    }
    fn sync(&self) -> io::Result<()> {
        unreachable!()
    }
    fn truncate(&self, _: u64) -> io::Result<()> {
        unreachable!()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_value_is_read_from_the_disk() {
    let value = Value::from(&b"value"[..]);
    value.move_to(&ValueFile::new(Arc::new(SlowFile)), 0, crc32fast::hash(b"value"));
    assert_eq!(tokio::spawn(async move { value.read() }).await.unwrap().unwrap(), "value");
}

#[tokio::test(start_paused = true)]
async fn a_value_whose_bytes_a_reader_holds_is_not_evicted() {
    let mut sim = Sim::new(0, ValueLimits { objects_in_memory: 64 * MIB, ..SMALL });
    for key in 0..400 {
        sim.put(key).await;
    }
    let held = sim.state.root.objects["1"].value.bytes();
    sim.scan().await;
    sim.scan().await;
    assert_eq!(in_memory(&sim.state.root).0, held.len() as u64);
}

#[test]
fn a_read_from_the_page_cache_is_complete_or_fails() {
    let file = HostDisk.temporary(&std::env::temp_dir()).unwrap();
    file.write_at(b"value", 0).unwrap();
    assert!(!file.read_cached_at(&mut [0; 5], 1));
}

#[tokio::test]
async fn a_snapshot_is_read_into_files() {
    let mut sim = Sim::new(0, SMALL);
    sim.churn(1500, 2000).await;
    let mut bytes = Vec::new();
    snapshot::write(&sim.state.root, &sim.state.sessions, &mut bytes).unwrap();
    let read = snapshot::read(&mut bytes.as_slice(), Some(&mut sim.mover.for_new_state())).unwrap();
    sim.assert_equals_model(&read.root);
    let (current, replaced) = in_memory(&read.root);
    assert!(current < 3 * MIB && replaced < 2 * MIB, "{current} {replaced}");
}

#[tokio::test]
async fn values_stay_in_memory_only_while_the_disk_fails() {
    let mut sim = Sim::new(0, SMALL);
    std::fs::remove_dir(sim.dir.path()).unwrap();
    sim.churn(1500, 500).await;
    assert_eq!(sim.size.get(), 0);
    std::fs::create_dir(sim.dir.path()).unwrap();
    sim.churn(1500, 500).await;
    assert!(in_memory(&sim.state.root).0 < MIB);
    sim.assert_equals_model(&sim.state.root);
}

#[tokio::test]
async fn deletes_free_the_files_of_a_disk_that_is_too_full_for_new_values() {
    let mut sim = Sim::new(0, SMALL);
    for key in 0..3000 {
        sim.put(key).await;
    }
    let before = sim.size.get();
    sim.disk.0.store(100 * MIB, Ordering::Relaxed);
    // Each file keeps some of its values.
    for key in (0..3000).filter(|key| key % 10 > 0) {
        sim.apply(Op::Delete { key: key.to_string() }).await;
    }
    for _ in 0..1000 {
        sim.put(3000).await;
    }
    assert!(sim.size.get() < before * 2 / 3, "{} of {before}", sim.size.get());
    assert!(!sim.state.root.objects["3000"].value.is_in_file(|_| true));
    sim.assert_equals_model(&sim.state.root);
}

#[tokio::test]
async fn damaged_values_are_not_returned() {
    let mut sim = Sim::new(0, SMALL);
    sim.churn(1500, 500).await;
    let mut objects = sim.state.root.objects.values();
    let overwrite =
        |file: &ValueFile| file.file.write_at(&vec![b'x'; file.file.len().unwrap() as usize], 0).is_ok();
    let damaged = objects.find(|object| object.value.is_in_file(overwrite)).unwrap();
    assert_eq!(damaged.value.read().unwrap_err().to_string(), "checksum mismatch in a value file");
}
