//! A state whose values move to files, compared with one that keeps them in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus::IntGauge;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::blocking::BlockingExecutor;
use crate::disk::{Disk, DiskFile, DiskSpace, HostDisk};
use crate::object::{Object, Op, Put, Txn};
use crate::raft::{Body, Proposal, Ticket, TxnRef};
use crate::snapshot;
use crate::state::{HistoryLimits, Root, State};

const MIB: u64 = 1 << 20;
const SMALL: ValueLimits = ValueLimits { objects_in_memory: 2 * MIB, history_in_memory: MIB };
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
    dir: tempfile::TempDir,
}

impl Sim {
    fn new(seed: u64, limits: ValueLimits) -> Sim {
        let (dir, size) = (tempfile::tempdir().unwrap(), IntGauge::new("size", "size").unwrap());
        let disk = Arc::new(SmallDisk(u64::MAX.into()));
        let mover = ValueMover::new(ValueFiles::new(disk.clone(), dir.path().into(), limits, size.clone()));
        let rng = StdRng::seed_from_u64(seed);
        Sim { disk, state: State::default(), model: State::default(), mover, size, rng, seq: 0, dir }
    }

    /// Applies an operation 10 ms after the last one, and waits for the files.
    async fn apply(&mut self, op: Op) {
        self.seq += 1;
        let txn = Txn { guards: Vec::new(), ops: vec![op] };
        let ticket = Ticket { member: 1, boot: 1, seq: self.seq, floor: self.seq };
        let proposal = Proposal { ticket, body: Body::Txn(TxnRef::of(&txn)) };
        for state in [&mut self.state, &mut self.model] {
            state.apply(self.seq * 10, &proposal);
        }
        self.mover.select_from_changes(&self.state.root);
        self.state.trim_history(&HISTORY);
        self.model.trim_history(&HISTORY);
        self.mover.move_selected(&self.state.root, &BlockingExecutor::Threads).await;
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
            let (bound, is_delete) = (self.rng.random_range(1..=keys), self.rng.random_ratio(1, 10));
            match self.rng.random_range(0..bound) {
                key if is_delete => self.apply(Op::Delete { key: key.to_string() }).await,
                key => self.put(key).await,
            }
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
            let (files, live) = (sim.size.get() as u64, root.bytes + root.history_bytes);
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
    let overwrite = |file: &crate::object::ValueFile| {
        file.file.write_at(&vec![b'x'; file.file.len().unwrap() as usize], 0).is_ok()
    };
    let damaged = objects.find(|object| object.value.is_in_file(overwrite)).unwrap();
    assert_eq!(damaged.value.read().unwrap_err().to_string(), "checksum mismatch in a value file");
}
