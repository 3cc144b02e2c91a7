//! Application of log entries: preconditions, expiry, history, repeated proposals, snapshots.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::error::Rejection;
use crate::files::snapshot;
use crate::object::{Object, Op, Precondition, Put, Txn};
use crate::raft::{Body, Proposal, Ticket, TxnRef};

fn limits() -> HistoryLimits {
    HistoryLimits { window: Duration::from_secs(300), changes: 100_000, bytes: 1 << 30 }
}

/// State with the sequence number and time of its next proposal.
#[derive(Default)]
struct Sim {
    state: State,
    seq: u64,
    now_ms: u64,
}

impl Sim {
    fn apply(&mut self, body: Body<'_>) -> Outcome {
        self.seq += 1;
        let ticket = Ticket { member: 1, boot: 1, seq: self.seq, floor: self.seq };
        let outcome = self.state.apply(self.now_ms, &Proposal { ticket, body });
        self.state.checkpoint();
        outcome
    }

    fn txn(&mut self, txn: &Txn) -> Result<crate::object::Applied, Rejection> {
        match self.apply(Body::Txn(TxnRef::of(txn))) {
            Outcome::Done(result) => result,
            Outcome::Duplicate => panic!("a new proposal"),
        }
    }

    fn put(&mut self, key: &str, value: &str) -> Arc<Object> {
        let txn = Txn { preconditions: vec![], ops: vec![put(key, value)] };
        self.txn(&txn).expect("applied").objects[0].clone()
    }

    fn keys(&self) -> Vec<&str> {
        self.state.root.objects.keys().map(|key| &**key).collect()
    }
}

fn put(key: &str, value: &str) -> Op {
    Op::Put(Put { key: key.to_owned(), value: value.to_owned().into(), splice_at: Some(1), ..Put::default() })
}

fn with_ttl(key: &str, ttl_ms: u64) -> Op {
    let ttl = Some(Duration::from_millis(ttl_ms));
    Op::Put(Put { key: key.to_owned(), value: "v".into(), ttl, ..Put::default() })
}

fn delete(key: &str) -> Op {
    Op::Delete { key: key.to_owned() }
}

fn absent(key: &str) -> Precondition {
    Precondition::Absent { key: key.to_owned() }
}

fn at(key: &str, revision: u64) -> Precondition {
    Precondition::AtRevision { key: key.to_owned(), revision }
}

fn lease(epoch: &str) -> Precondition {
    Precondition::Lease { key: "lease".to_owned(), epoch: epoch.to_owned() }
}

#[test]
fn preconditions_accept_or_reject_the_whole_transaction() {
    // State: "a" changed at 2, "lease" with epoch "e1" at 3.
    let cases: Vec<(&str, Vec<Precondition>, Vec<Op>, bool)> = vec![
        ("no guard", vec![], vec![put("a", "()")], true),
        ("absent, no object", vec![absent("b")], vec![put("b", "()")], true),
        ("absent, but an object exists", vec![absent("a")], vec![put("a", "()")], false),
        ("at the current revision", vec![at("a", 2)], vec![put("a", "()")], true),
        ("at an older revision", vec![at("a", 1)], vec![put("a", "()")], false),
        ("at a revision, no object", vec![at("b", 1)], vec![put("b", "()")], false),
        ("in the current epoch", vec![lease("e1")], vec![put("b", "()")], true),
        ("in an older epoch", vec![lease("e0")], vec![put("b", "()")], false),
        ("delete", vec![], vec![delete("a")], true),
        ("delete without an object", vec![], vec![delete("b")], false),
        ("one of two guards fails", vec![at("a", 2), absent("lease")], vec![put("b", "()")], false),
        ("one of two deletes fails", vec![], vec![delete("a"), delete("b")], false),
        ("two operations", vec![at("a", 2)], vec![delete("a"), put("b", "()")], true),
    ];
    for (name, preconditions, ops, passes) in cases {
        let mut sim = Sim::default();
        sim.put("a", "()");
        sim.put("a", "()");
        let mut held = Put { key: "lease".to_owned(), ..Put::default() };
        held.fields = vec![("epoch".to_owned(), "e1".to_owned())];
        sim.txn(&Txn { preconditions: vec![], ops: vec![Op::Put(held)] }).expect("applied");
        let before = sim.state.root.clone();
        let result = sim.txn(&Txn { preconditions, ops });
        assert_eq!(result.is_ok(), passes, "{name}: {result:?}");
        if passes {
            assert_eq!(sim.state.root.revision, 4, "{name}");
        } else {
            assert_eq!(sim.state.root.objects, before.objects, "{name}: nothing changes");
            assert_eq!((sim.state.root.revision, sim.state.root.bytes), (3, before.bytes), "{name}");
        }
    }
}

#[test]
fn rejections_contain_the_current_revision_and_epoch() {
    let mut sim = Sim::default();
    sim.put("a", "()");
    let rejected = sim.txn(&Txn { preconditions: vec![absent("b"), at("a", 9)], ops: vec![put("a", "()")] });
    let expected = Rejection::Conflict { precondition: Some(1), key: "a".to_owned(), current: Some(1) };
    assert_eq!(rejected, Err(expected));
    let rejected = sim.txn(&Txn { preconditions: vec![lease("x")], ops: vec![put("a", "()")] });
    assert_eq!(
        rejected,
        Err(Rejection::StaleEpoch { precondition: 0, key: "lease".to_owned(), current: None })
    );
}

#[test]
fn the_revision_is_spliced_into_the_bytes() {
    let mut sim = Sim::default();
    for _ in 0..10 {
        sim.put("a", "()");
    }
    let object = sim.put("a", "()");
    assert_eq!((&*object.value.bytes(), object.revision, object.create_revision), (&b"(11)"[..], 11, 1));
    for _ in 0..88 {
        sim.put("b", "()");
    }
    let deleted = sim.txn(&Txn { preconditions: vec![], ops: vec![delete("a")] }).expect("deleted");
    assert_eq!((&*deleted.objects[0].value.bytes(), deleted.objects[0].revision), (&b"(100)"[..], 100));
}

#[test]
fn a_repeated_proposal_is_applied_once() {
    let mut state = State::default();
    let txn = Txn { preconditions: vec![], ops: vec![put("a", "()")] };
    let mut apply = |member, boot, seq, floor| {
        let ticket = Ticket { member, boot, seq, floor };
        let done = state.apply(0, &Proposal { ticket, body: Body::Txn(TxnRef::of(&txn)) });
        matches!(done, Outcome::Done(_))
    };
    assert!(apply(1, 1, 1, 1));
    assert!(!apply(1, 1, 1, 1), "repeated");
    assert!(apply(2, 1, 1, 1), "of another member");
    assert!(apply(1, 1, 3, 1), "out of order");
    assert!(apply(1, 1, 2, 1), "out of order");
    assert!(apply(1, 1, 9, 7), "settles all below 7");
    assert!(!apply(1, 1, 5, 1), "late copy of a settled proposal");
    assert!(apply(1, 2, 1, 1), "numbers start again after a restart");
    assert!(!apply(1, 1, 10, 1), "late copy from before the restart");
    let session: &Session = &state.sessions[&1];
    assert_eq!((session.boot, session.applied.len()), (2, 1));
}

#[test]
fn objects_expire_in_order_each_with_its_own_revision() {
    let mut sim = Sim { now_ms: 1_000, ..Sim::default() };
    for (key, ttl_ms) in [("late", 900), ("soon", 100), ("next", 200)] {
        sim.txn(&Txn { preconditions: vec![], ops: vec![with_ttl(key, ttl_ms)] }).expect("applied");
    }
    sim.put("forever", "()");
    assert_eq!(sim.state.root.next_expiry_ms, Some(1_100));
    // Written again with a later expiry time.
    sim.txn(&Txn { preconditions: vec![], ops: vec![with_ttl("soon", 5_000)] }).expect("applied");
    sim.apply(Body::Expire { before_ms: 1_150, limit: 10 });
    assert_eq!(sim.keys(), ["forever", "late", "next", "soon"], "nothing has expired");
    sim.apply(Body::Expire { before_ms: 2_000, limit: 1 });
    assert_eq!(sim.keys(), ["forever", "late", "soon"], "the limit is one");
    sim.apply(Body::Expire { before_ms: u64::MAX, limit: 10 });
    assert_eq!(sim.keys(), ["forever"]);
    assert_eq!((sim.state.root.revision, sim.state.root.next_expiry_ms), (8, None));
    let revisions: Vec<u64> = sim.state.root.history.iter().map(|change| change.revision).collect();
    assert_eq!(revisions, [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn every_retained_revision_can_be_viewed() {
    let mut sim = Sim::default();
    let mut states = vec![sim.state.root.objects.clone()];
    // Long enough for several checkpoints.
    for step in 0..1_700u64 {
        let key = format!("k{}", step * 7 % 23);
        let op = if step % 5 == 4 && sim.state.root.objects.contains_key(key.as_str()) {
            delete(&key)
        } else {
            put(&key, "()")
        };
        sim.txn(&Txn { preconditions: vec![], ops: vec![op] }).expect("applied");
        states.push(sim.state.root.objects.clone());
    }
    sim.state.trim_history(&HistoryLimits { changes: 1_500, ..limits() });
    assert_eq!(sim.state.root.oldest_revision, 200);
    for (revision, objects) in states.iter().enumerate() {
        let view = sim.state.root.view_at(revision as u64);
        match view {
            Ok(view) => assert_eq!(view.objects, *objects, "revision {revision}"),
            Err(error) => assert!(revision < 200, "{error}"),
        }
    }
    assert!(sim.state.root.view_at(1_701).is_err());
}

#[test]
fn history_is_trimmed_by_time_and_by_size() {
    let mut sim = Sim::default();
    for second in 0..2_000 {
        sim.now_ms = second * 1_000;
        sim.put("a", "()");
    }
    sim.state.trim_history(&HistoryLimits { window: Duration::from_secs(1_200), ..limits() });
    assert_eq!((sim.state.root.oldest_revision, sim.state.root.history.len()), (799, 1_201));
    sim.state.trim_history(&HistoryLimits { window: Duration::from_secs(4), ..limits() });
    assert_eq!(sim.state.root.history.len(), 1_000, "the minimum, whatever their age");
    sim.state.trim_history(&HistoryLimits { bytes: 500, ..limits() });
    assert!(sim.state.root.history_bytes <= 500 && sim.state.root.oldest_revision > 1_000);
    sim.state.trim_history(&HistoryLimits { bytes: 0, ..limits() });
    let root = &sim.state.root;
    assert_eq!((root.oldest_revision, root.history_bytes, root.history_ms), (2_000, 0, 0));
}

#[test]
fn a_large_history_needs_writes_only_for_its_window() {
    let mut sim = Sim::default();
    for _ in 0..2_000 {
        sim.put("a", "()");
    }
    for write in 1..100 {
        sim.now_ms += 10_000;
        sim.put("b", "()");
        sim.state.trim_history(&limits());
        assert_eq!(sim.state.root.has_large_history(), write <= 30, "{write}");
    }
}

#[test]
fn a_snapshot_contains_state_history_and_sessions() {
    let mut sim = Sim { now_ms: 1_000, ..Sim::default() };
    for step in 0..900u64 {
        sim.now_ms += 1;
        sim.put(&format!("k{}", step % 40), "(value)");
    }
    sim.txn(&Txn { preconditions: vec![], ops: vec![with_ttl("e", 50), delete("k3")] }).expect("applied");
    sim.state.trim_history(&HistoryLimits { changes: 700, ..limits() });
    let mut bytes = Vec::new();
    snapshot::write(&sim.state.root, &sim.state.sessions, &mut bytes).expect("written");
    let read = snapshot::read(&mut bytes.as_slice(), None).expect("read");
    let old = &sim.state.root;
    let new = &read.root;
    assert_eq!((&new.objects, &new.history), (&old.objects, &old.history));
    assert_eq!(
        (new.revision, new.oldest_revision, new.clock_ms),
        (old.revision, old.oldest_revision, old.clock_ms)
    );
    assert_eq!((new.bytes, new.history_bytes), (old.bytes, old.history_bytes));
    assert_eq!(new.next_expiry_ms, old.next_expiry_ms);
    assert_eq!((&read.sessions, &read.expiries), (&sim.state.sessions, &sim.state.expiries));
    for revision in [old.oldest_revision, 500, 899, 901] {
        let views = (old.view_at(revision).expect("retained"), new.view_at(revision).expect("retained"));
        assert_eq!(views.0.objects, views.1.objects);
    }
    snapshot::verify(&mut bytes.as_slice()).expect("complete");
    let mut damaged = bytes.clone();
    damaged[bytes.len() / 2] ^= 1;
    snapshot::verify(&mut damaged.as_slice()).expect_err("checksum mismatch");
    for at in (0..bytes.len()).step_by(13) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(
            snapshot::read(&mut damaged.as_slice(), None).is_err(),
            "flipped bit of byte {at} not detected"
        );
        assert!(snapshot::read(&mut &bytes[..at], None).is_err(), "truncated at byte {at}");
    }
}

/// An outage, or a leader with a fast clock, must not end all history with the next write.
#[test]
fn history_survives_a_jump_of_the_clock() {
    let mut sim = Sim::default();
    for second in 0..2_000 {
        sim.now_ms = second * 100;
        sim.put("a", "()");
    }
    sim.now_ms += 86_400_000;
    sim.put("a", "()");
    sim.state.trim_history(&limits());
    assert_eq!(sim.state.root.oldest_revision, 0);
    let mut bytes = Vec::new();
    snapshot::write(&sim.state.root, &sim.state.sessions, &mut bytes).expect("written");
    let read = snapshot::read(&mut bytes.as_slice(), None).expect("read");
    assert_eq!(read.root.history_ms, sim.state.root.history_ms);
}

#[test]
fn a_published_view_is_reconstructed_once_and_dropped_with_its_history() {
    let mut sim = Sim::default();
    let published = Published::new();
    for _ in 0..20 {
        sim.put("a", "()");
    }
    published.publish(&sim.state.root);
    let view = published.view_at(10).expect("retained");
    assert_eq!(view.objects["a"].revision, 10);
    assert!(published.view_at(10).expect("retained").objects.ptr_eq(&view.objects));
    sim.state.trim_history(&HistoryLimits { changes: 5, ..limits() });
    published.publish(&sim.state.root);
    assert!(published.view_at(10).is_err() && published.view_at(21).is_err());
}

/// The block is compared before its compression, which may differ between versions of zstd.
#[test]
fn stored_bytes_of_snapshots_stay_what_they_are() {
    let mut sim = Sim { now_ms: 1_000, ..Sim::default() };
    sim.put("a", "(1)");
    sim.txn(&Txn { preconditions: vec![], ops: vec![with_ttl("b", 50), delete("a")] }).expect("applied");
    sim.state.trim_history(&HistoryLimits { changes: 2, ..limits() });
    let mut bytes = Vec::new();
    snapshot::write(&sim.state.root, &sim.state.sessions, &mut bytes).expect("written");
    let (block, end) = bytes[20..].split_at(bytes.len() - 32);
    let items = zstd::decode_all(block).expect("one block");
    let header = [block.len() as u32, items.len() as u32, crc32fast::hash(block)].map(u32::to_le_bytes);
    assert_eq!(bytes[8..20], header.concat());
    assert_eq!(
        [&bytes[..8], &items, end].map(hex::encode).as_slice(),
        [
            "5452534e41500001",
            "1000000000000000000201fbe80301010102010210000000010161010104283131290000010101001200000002fbe803\
             0001620202017600000001fb1a041400000002fbe80301016102010428323129000001010100",
            "000000000000000004000000"
        ]
    );
}
