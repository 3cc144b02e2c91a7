//! Incremental snapshots, on the disk of the host.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::vote::RaftLeaderId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::tests::open;
use super::{SnapshotFiles, format};
use crate::disk::HostDisk;
use crate::error::OpenError;
use crate::object::{Op, Put, Txn};
use crate::raft::{Body, LeaderId, LogId, Proposal, SnapshotMeta, Ticket, TxnRef};
use crate::state::{ChangedKeys, HistoryLimits, State};

/// A member's state and snapshots, without Raft.
struct Member {
    dir: tempfile::TempDir,
    files: Arc<SnapshotFiles>,
    state: State,
    rng: StdRng,
}

impl Member {
    /// Returns a member with the objects `k0`, `k1` and so on.
    fn with_objects(count: usize, seed: u64) -> Member {
        let dir = tempfile::TempDir::new().unwrap();
        let (files, state) = open(dir.path(), Arc::new(HostDisk)).unwrap();
        let mut member = Member { dir, files, state, rng: StdRng::seed_from_u64(seed) };
        (0..count).for_each(|key| member.update(key));
        member
    }

    /// Applies a transaction. The history keeps 10 changes.
    fn apply(&mut self, ops: Vec<Op>) {
        let seq = self.state.root.applied_index() + 1;
        let ticket = Ticket { member: 1, boot: 1, seq, floor: seq };
        let txn = Txn { preconditions: vec![], ops };
        self.state.apply(seq, &Proposal { ticket, body: Body::Txn(TxnRef::of(&txn)) });
        self.state.root.applied = Some(LogId::new(LeaderId::new(1, 1), seq));
        self.state.trim_history(&HistoryLimits {
            window: Duration::from_hours(1),
            changes: 10,
            bytes: u64::MAX,
        });
    }

    fn put(&mut self, key: usize) -> Op {
        let value: Vec<u8> = (0..200).map(|_| self.rng.random()).collect();
        let ttl = self.rng.random_bool(0.3).then_some(Duration::from_secs(60));
        Op::Put(Put { key: format!("k{key}"), value: value.into(), ttl, ..Put::default() })
    }

    fn update(&mut self, key: usize) {
        let put = self.put(key);
        self.apply(vec![put]);
    }

    /// Takes the changed keys, as the start of a snapshot does.
    fn take_changed(&mut self) -> Option<ChangedKeys> {
        self.state.changed_keys.replace(ChangedKeys::since(self.state.root.oldest_revision))
    }

    /// Makes a snapshot; returns the number of bytes written.
    fn snapshot(&mut self) -> u64 {
        let changed = self.take_changed();
        let root = &self.state.root;
        let meta = SnapshotMeta { last_log_id: root.applied, last_membership: root.membership.clone() };
        self.files.write_incremental(root, &self.state.sessions, &meta, changed).unwrap().1
    }

    /// Returns the bytes that another member would receive.
    fn sent(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.files.current().unwrap().1.reader().read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn restart(&mut self) -> Result<(), OpenError> {
        let (files, state) = open(self.dir.path(), Arc::new(HostDisk))?;
        assert_same(&state, &self.state);
        (self.files, self.state) = (files, state);
        Ok(())
    }

    /// Returns the only file with this extension.
    fn file(&self, extension: &str) -> PathBuf {
        let paths = std::fs::read_dir(self.dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let paths: Vec<_> = paths.filter(|path| path.extension().is_some_and(|e| e == extension)).collect();
        let [path] = paths.try_into().unwrap();
        path
    }
}

#[track_caller]
fn assert_same(read: &State, written: &State) {
    let [read, written] = [read, written].map(|State { root, sessions, expiries, .. }| {
        let history: Vec<_> = root.history.iter().skip(root.position_after(root.oldest_revision)).collect();
        let numbers = (root.applied, root.revision, root.oldest_revision, root.bytes, root.next_expiry_ms);
        (numbers, &root.objects, history, sessions, expiries)
    });
    assert_eq!(read, written);
}

#[test]
fn snapshots_have_the_state_after_any_changes_restarts_and_failures() {
    for seed in 0..10 {
        let mut member = Member::with_objects(100, seed);
        for _ in 0..30 {
            for _ in 0..member.rng.random_range(0..12) {
                // Few keys, so that some are deleted and created again between two snapshots.
                let first = member.rng.random_range(90..110);
                let op = |key| match member.state.root.objects.contains_key(&*format!("k{key}")) {
                    true if member.rng.random_bool(0.4) => Op::Delete { key: format!("k{key}") },
                    _ => member.put(key),
                };
                let ops = (first..=first + first % 3).map(op).collect();
                member.apply(ops);
            }
            if member.rng.random_bool(0.1) {
                // A snapshot that fails.
                member.take_changed();
                continue;
            }
            member.snapshot();
            assert_same(&format::read(&mut member.sent().as_slice(), None).unwrap(), &member.state);
            if member.rng.random_bool(0.3) {
                member.restart().unwrap();
            }
        }
    }
}

#[test]
fn the_bytes_written_depend_on_the_changes_and_not_on_the_size() {
    let [small, large] = [500, 5_000].map(|objects| {
        let mut member = Member::with_objects(objects, 1);
        assert!(member.snapshot() > objects as u64 * 200);
        member.restart().unwrap();
        (0..1_000).for_each(|n| member.update(n % 20));
        member.snapshot()
    });
    // 20 objects, and the history of this snapshot and the last one.
    assert!([small, large].iter().all(|bytes| (40 * 200..40 * 250).contains(bytes)), "{small}, {large}");
}

#[test]
fn garbage_is_limited_by_writing_all_objects_again() {
    let mut member = Member::with_objects(200, 1);
    let all = member.snapshot();
    let mut rewrites = 0;
    for round in 0..20 {
        (0..20).for_each(|n| member.update((round * 20 + n) % 200));
        rewrites += u32::from(member.snapshot() > all / 2);
        assert!(member.file("objects").metadata().unwrap().len() < all * 3 / 2);
    }
    assert_eq!(rewrites, 4, "after three or four snapshots that append a tenth each");
    (0..190).for_each(|key| member.apply(vec![Op::Delete { key: format!("k{key}") }]));
    member.snapshot();
    assert!(member.file("objects").metadata().unwrap().len() < all / 5);
}

#[test]
fn a_snapshot_that_is_being_sent_stays_the_same() {
    let mut member = Member::with_objects(100, 1);
    member.snapshot();
    let expected = member.sent();
    let mut reader = member.files.current().unwrap().1.reader();
    // Appends, and then replaces the objects file.
    for _ in 0..2 {
        (0..50).for_each(|key| member.update(key));
        member.snapshot();
    }
    assert!(member.file("objects").ends_with("2.objects"));
    let mut sent = Vec::new();
    reader.read_to_end(&mut sent).unwrap();
    assert!(sent == expected);
}

#[test]
fn the_remains_of_an_interrupted_snapshot_are_discarded() {
    let mut member = Member::with_objects(100, 1);
    member.snapshot();
    let path = member.file("objects");
    std::fs::write(&path, [std::fs::read(&path).unwrap(), vec![7; 50_000]].concat()).unwrap();
    std::fs::write(path.with_file_name("2.objects"), "incomplete").unwrap();
    member.restart().unwrap();
    (0..15).for_each(|key| member.update(key));
    member.snapshot();
    member.restart().unwrap();
    assert_eq!(member.file("objects"), path);
}

#[test]
fn damage_to_either_file_is_an_error_and_removes_nothing() {
    let mut member = Member::with_objects(12, 1);
    member.snapshot();
    member.update(0);
    member.snapshot();
    for path in [member.file("objects"), member.file("snap")] {
        let bytes = std::fs::read(&path).unwrap();
        for at in (0..bytes.len()).filter(|at| *at < 70 || at % 97 == 0) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped, &bytes[..at]] {
                std::fs::write(&path, damaged).unwrap();
                assert!(member.restart().is_err(), "byte {at} of {}", path.display());
            }
        }
        std::fs::write(&path, bytes).unwrap();
        member.restart().unwrap();
    }
    let own = std::fs::read(member.file("snap")).unwrap();
    let error = format::read(&mut own.as_slice(), None).unwrap_err().to_string();
    assert!(error.contains("without its objects file"), "{error}");
    std::fs::remove_file(member.file("objects")).unwrap();
    let error = member.restart().unwrap_err().to_string();
    assert!(error.contains("1.objects") && error.contains("missing"), "{error}");
}

#[test]
fn only_large_stores_have_incremental_snapshots() {
    let member = Member::with_objects(10, 1);
    let files = &member.files;
    let root = &member.state.root;
    assert!(files.next_is_incremental(root, root.bytes));
    assert!(!files.next_is_incremental(root, root.bytes + 1));
    files.record_refusal();
    assert_eq!([(); 2].map(|()| files.next_is_incremental(root, 0)), [false, true]);
}

#[test]
fn a_whole_snapshot_replaces_both_files() {
    let mut member = Member::with_objects(100, 1);
    member.snapshot();
    member.files.save(&member.state).unwrap();
    assert!(!member.dir.path().join("1.objects").exists());
    assert_eq!(std::fs::read(member.file("snap")).unwrap()[7], 1);
    member.update(0);
    assert!(member.snapshot() > 100 * 200);
    member.restart().unwrap();
}

/// Blocks are compared before their compression, which may differ between versions of zstd.
#[test]
fn stored_bytes_stay_what_they_are() {
    let put = |key: &str| Op::Put(Put { key: key.into(), value: "v".into(), ..Put::default() });
    let mut member = Member::with_objects(0, 1);
    for op in [put("a"), Op::Delete { key: "a".into() }] {
        member.apply(vec![op]);
        (0..10).for_each(|_| member.apply(vec![put("b")]));
        member.snapshot();
    }
    let objects = std::fs::read(member.file("objects")).unwrap();
    let (header, mut rest) = objects.split_at(9);
    let mut parts = vec![hex::encode(header)];
    while let Some(len) = rest.first_chunk().map(|word| u32::from_le_bytes(*word) as usize) {
        parts.push(hex::encode(zstd::decode_all(&rest[12..12 + len]).unwrap()));
        rest = &rest[12 + len..];
    }
    assert_eq!(
        parts,
        [
            "5452534e4150000200",
            "0b0000000101610101017600000000",
            "030000000301610b0000000101620b02017600000000"
        ]
    );
    let words = [1, objects.len() as u64, 3, 12, 388].map(u64::to_le_bytes).concat();
    let reference = [b"TRSNAP\0\x02\x01", &words[..], &crc32fast::hash(&words).to_le_bytes()].concat();
    assert_eq!(std::fs::read(member.file("snap")).unwrap()[..reference.len()], reference);
}
