//! Watch guarantees: all events, in order, once, from any retained revision.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};

use super::collection::Collection;
use super::*;
use crate::common::locks::simulator::{Thread, interleave};
use crate::common::metrics::Metrics;
use crate::config::Limits;
use crate::error::WatchError;
use crate::object::{EventKind, Op, Put, Revision, Txn};
use crate::raft::{Body, Proposal, Ticket, TxnRef};
use crate::sabotage::Sabotage;
use crate::state::{HistoryLimits, Outcome, State};

const PROGRESS: Duration = Duration::from_millis(20);

/// State and hub without a log.
pub(super) struct Sim {
    pub state: State,
    pub hub: Arc<Hub>,
    pub seq: u64,
}

impl Sim {
    /// Limits the queue of each watcher to this number of events.
    pub(super) fn new(backlog: usize) -> Sim {
        Sim::with_limits(&Limits { watch_backlog: backlog, ..Limits::default() })
    }

    fn with_limits(limits: &Limits) -> Sim {
        let metrics = Metrics::new(&prometheus::Registry::new()).expect("metrics");
        Sim { state: State::default(), hub: Hub::new(limits, metrics), seq: 0 }
    }

    fn apply(&mut self, ops: Vec<Op>) {
        self.seq += 1;
        let ticket = Ticket { member: 1, boot: 1, seq: self.seq, floor: self.seq };
        let txn = Txn { preconditions: vec![], ops };
        let outcome = self.state.apply(0, &Proposal { ticket, body: Body::Txn(TxnRef::of(&txn)) });
        assert!(matches!(outcome, Outcome::Done(Ok(_))), "{outcome:?}");
        self.state.checkpoint();
    }

    pub(super) fn put(&mut self, key: &str) {
        self.apply(vec![put(key, "")]);
    }

    /// Delivers all changes, like [`Hub::dispatch`], but without yielding.
    fn dispatch(&self) {
        for collection in self.route() {
            while self.hub.deliver(&collection) {}
        }
    }

    /// Passes all changes to their collections; returns those that have to be delivered.
    fn route(&self) -> Vec<Arc<Collection>> {
        let root = Arc::new(self.state.root.clone());
        let mut collections = Vec::new();
        let mut next = self.hub.set_root(&root).unwrap_or(usize::MAX);
        while next <= root.history.len() {
            next = self.hub.route(&root, next, &mut collections).max(next + 1);
        }
        collections
    }

    pub(super) fn watch(&self, prefix: &str, from: Revision) -> WatchStream {
        self.try_watch(request(prefix, from)).expect("retained")
    }

    fn try_watch(&self, request: WatchRequest) -> Result<WatchStream, WatchError> {
        WatchStream::start(&self.hub, request, PROGRESS)
    }

    /// Limits the history to this number of changes.
    fn trim_history(&mut self, changes: usize) {
        let window = Duration::from_secs(300);
        self.state.trim_history(&HistoryLimits { window, changes, bytes: u64::MAX });
    }
}

fn request(prefix: &str, from: Revision) -> WatchRequest {
    WatchRequest { prefix: prefix.to_owned(), from, field: None }
}

fn put(key: &str, node: &str) -> Op {
    let fields = vec![("node".to_owned(), node.to_owned())];
    Op::Put(Put { key: key.to_owned(), fields, ..Put::default() })
}

fn delete(key: &str) -> Op {
    Op::Delete { key: key.to_owned() }
}

/// Returns all available items: "key@revision", "-key@revision" for a delete, "=revision" for progress, or the end.
fn available(stream: &mut WatchStream) -> Vec<String> {
    let mut seen = Vec::new();
    while let Some(Some(item)) = stream.next().now_or_never() {
        seen.push(match item {
            Ok(WatchItem::Event(event)) => {
                let sign = if event.kind == EventKind::Delete { "-" } else { "" };
                assert_eq!(event.object.revision, event.revision);
                format!("{sign}{}@{}", event.object.key, event.revision)
            }
            Ok(WatchItem::Progress(revision)) => format!("={revision}"),
            Err(end) => format!("{end:?}"),
        });
    }
    seen
}

#[tokio::test]
async fn events_arrive_in_order_from_the_history_and_then_live() {
    let mut sim = Sim::new(100);
    sim.put("/a/1");
    sim.put("/b/1");
    sim.put("/a/2");
    sim.dispatch();
    let mut all = sim.watch("", 0);
    let mut some = sim.watch("/a/", 1);
    assert_eq!(available(&mut all), ["/a/1@1", "/b/1@2", "/a/2@3", "=3"]);
    assert_eq!(available(&mut some), ["/a/2@3", "=3"]);
    sim.apply(vec![delete("/a/1"), put("/b/2", "")]);
    sim.put("/a");
    sim.dispatch();
    assert_eq!(available(&mut all), ["-/a/1@4", "/b/2@4", "/a@5"]);
    assert_eq!(available(&mut some), ["-/a/1@4"]);
}

#[tokio::test]
async fn a_watcher_that_registers_between_chunks_misses_and_repeats_nothing() {
    let mut sim = Sim::new(100_000);
    let mut live = sim.watch("/k/", 0);
    assert_eq!(available(&mut live), ["=0"]);
    let mut expected = Vec::new();
    for index in 0..1_000 {
        // Two changes in one revision, so that chunks end inside of one.
        sim.apply(vec![put(&format!("/k/{index}"), ""), put("/k/same", "")]);
        expected.push(format!("/k/{index}@{}", index + 1));
        expected.push(format!("/k/same@{}", index + 1));
    }
    sim.dispatch();
    let mut late = sim.watch("/k/", 0);
    assert_eq!(available(&mut live), expected);
    assert_eq!(drain(&mut late).await, expected);
}

/// Like [`available`], but polls again while a replay yields; returns events only.
async fn drain(stream: &mut WatchStream) -> Vec<String> {
    let mut seen = Vec::new();
    loop {
        match stream.next().await {
            Some(Ok(WatchItem::Event(event))) => {
                seen.push(format!("{}@{}", event.object.key, event.revision))
            }
            Some(Ok(WatchItem::Progress(_))) | None => return seen,
            Some(Err(end)) => panic!("{end}"),
        }
    }
}

#[tokio::test]
async fn a_field_selects_objects_that_have_the_value_or_had_it_before() {
    let mut sim = Sim::new(100);
    let on = |value: &str| WatchRequest {
        field: Some(("node".to_owned(), value.to_owned())),
        ..request("/pods/", 0)
    };
    let mut live = sim.try_watch(on("n1")).expect("retained");
    sim.apply(vec![put("/pods/a", "")]);
    sim.apply(vec![put("/pods/b", "n2")]);
    sim.apply(vec![put("/pods/a", "n1")]);
    sim.apply(vec![put("/pods/a", "n1")]);
    sim.apply(vec![put("/pods/a", "n2")]);
    sim.apply(vec![put("/pods/a", "n2")]);
    sim.apply(vec![put("/pods/b", "n1")]);
    sim.apply(vec![delete("/pods/b")]);
    sim.dispatch();
    let mut replayed = sim.try_watch(on("n1")).expect("retained");
    let expected = ["/pods/a@3", "/pods/a@4", "/pods/a@5", "/pods/b@7", "-/pods/b@8", "=8"];
    assert_eq!(available(&mut live), expected);
    assert_eq!(available(&mut replayed), expected);
}

#[tokio::test]
async fn a_slow_watcher_continues_from_the_history_and_does_not_delay_others() {
    let mut sim = Sim::new(3);
    let mut slow = sim.watch("/k/", 0);
    let mut other = sim.watch("/other/", 0);
    assert_eq!([available(&mut slow), available(&mut other)], [["=0"], ["=0"]]);
    for _ in 0..4 {
        sim.put("/k/a");
    }
    sim.put("/other/a");
    sim.dispatch();
    assert_eq!(available(&mut other), ["/other/a@5"]);
    assert_eq!(available(&mut slow), ["/k/a@1", "/k/a@2", "/k/a@3", "/k/a@4"]);
    sim.put("/k/a");
    sim.dispatch();
    assert_eq!(available(&mut slow), ["/k/a@6"], "it has caught up");
    for _ in 0..4 {
        sim.put("/k/a");
        sim.dispatch();
    }
    sim.trim_history(2);
    sim.dispatch();
    assert_eq!(available(&mut slow), ["Compacted"]);
    assert!(slow.next().await.is_none(), "nothing comes after the end");
}

#[tokio::test]
async fn a_transaction_is_delivered_whole_whatever_the_limits() {
    let mut sim = Sim::with_limits(&Limits { watch_backlog: 1, watcher_bytes: 1, ..Limits::default() });
    let mut stream = sim.watch("/k/", 0);
    assert_eq!(available(&mut stream), ["=0"]);
    for _ in 0..2 {
        sim.apply(vec![put("/k/a", ""), put("/k/b", "")]);
    }
    sim.dispatch();
    let mut within = Vec::new();
    while let Some(Some(Ok(WatchItem::Event(_)))) = stream.next().now_or_never() {
        within.push(stream.is_within_revision());
    }
    assert_eq!(within, [true, false, true, false]);
}

#[tokio::test]
async fn a_client_that_received_a_part_of_a_transaction_gets_the_rest() {
    let mut sim = Sim::new(100);
    sim.put("/k/a");
    sim.apply(vec![put("/other", ""), put("/k/a", ""), put("/k/b", ""), delete("/k/a")]);
    sim.put("/k/b");
    sim.dispatch();
    let resume = |prefix, from| {
        let mut stream = sim.watch(prefix, from);
        stream.repeat_start_revision();
        available(&mut stream)
    };
    assert_eq!(resume("/k/", 2), ["/k/b@2", "-/k/a@2", "/k/b@3", "=3"]);
    assert_eq!(resume("/other", 2), ["=3"]);
    assert_eq!(resume("/k/", 1), ["/k/a@2", "/k/b@2", "-/k/a@2", "/k/b@3", "=3"]);
    assert_eq!(resume("/k/", 3), ["=3"]);
    assert_eq!(resume("/k/", 0).len(), 6);
}

#[tokio::test]
async fn events_of_slow_watchers_are_limited_in_bytes() {
    let limits = Limits { watcher_bytes: 100_000, watchers_bytes: 250_000, ..Limits::default() };
    let mut sim = Sim::with_limits(&limits);
    let held = |sim: &Sim| sim.hub.memory().bytes();
    let mut streams: Vec<WatchStream> =
        ["/a/a/", "/b/b/", "/c/c/", "/d/d/"].iter().map(|prefix| sim.watch(prefix, 0)).collect();
    streams.iter_mut().for_each(|stream| assert_eq!(available(stream), ["=0"]));
    let value = "x".repeat(5_000);
    for _ in 0..100 {
        for key in ["/a/a/k", "/b/b/k", "/c/c/k", "/d/d/k"] {
            let value = value.clone().into();
            sim.apply(vec![Op::Put(Put { key: key.to_owned(), value, ..Put::default() })]);
        }
        sim.dispatch();
        assert!(held(&sim) <= limits.watchers_bytes + 20_000, "{}", held(&sim));
    }
    for stream in &mut streams {
        assert_eq!(available(stream).len(), 100, "nothing is missing");
    }
    assert_eq!(held(&sim), 0);
}

#[tokio::test]
async fn a_collection_with_many_watchers_does_not_delay_others() {
    let mut sim = Sim::new(100);
    let mut crowd: Vec<WatchStream> = (0..1_000).map(|_| sim.watch("/a/a/", 0)).collect();
    crowd.iter_mut().for_each(|stream| assert_eq!(available(stream), ["=0"]));
    let mut other = sim.watch("/b/b/", 0);
    assert_eq!(available(&mut other), ["=0"]);
    sim.put("/a/a/k");
    sim.put("/b/b/k");
    let collections = sim.route();
    let has_more: Vec<bool> = collections.iter().map(|collection| sim.hub.deliver(collection)).collect();
    assert_eq!(has_more, [true, false]);
    assert_eq!(available(&mut other), ["/b/b/k@2"]);
    let received = |crowd: &mut Vec<WatchStream>| {
        crowd.iter_mut().map(available).filter(|items| *items == ["/a/a/k@1"]).count()
    };
    let first = received(&mut crowd);
    assert!((1..200).contains(&first), "{first} of them in one step");
    // Some leave, others arrive, in the middle of a delivery.
    crowd.truncate(900);
    let mut late = sim.watch("/a/a/", 0);
    assert_eq!(available(&mut late), ["/a/a/k@1", "=2"]);
    while sim.hub.deliver(&collections[0]) {}
    assert_eq!(received(&mut crowd), 900 - first);
    assert!(available(&mut late).is_empty());
}

#[tokio::test]
async fn a_revision_older_than_the_history_is_refused() {
    let mut sim = Sim::new(100);
    for _ in 0..10 {
        sim.put("/k");
    }
    sim.trim_history(4);
    sim.dispatch();
    let refused = sim.try_watch(request("/k", 5)).err();
    let Some(WatchError::Compacted(refused)) = refused else { panic!("{refused:?}") };
    assert_eq!((refused.oldest, refused.newest), (6, 10));
    assert_eq!(available(&mut sim.watch("/k", 6)).len(), 5);
}

#[tokio::test]
async fn an_isolated_member_ends_watches_except_local_ones() {
    let mut sim = Sim::new(100);
    let mut client = sim.watch("/k", 0);
    let mut own = WatchStream::start_local(&sim.hub, request("/k", 0), PROGRESS).expect("retained");
    sim.put("/k");
    sim.dispatch();
    sim.hub.isolate(Some("alone")).await;
    // Existing objects are delivered first.
    assert!(matches!(client.next().await, Some(Ok(WatchItem::Event(_)))));
    assert_eq!(client.next().await.map(|item| item.err()), Some(Some(WatchEnd::NoQuorum)));
    let refused = sim.try_watch(request("/k", 1)).err();
    assert_eq!(refused, Some(WatchError::NoQuorum { reason: "alone".to_owned() }));
    sim.hub.isolate(None).await;
    let mut again = sim.watch("/k", 1);
    sim.put("/k");
    sim.dispatch();
    assert_eq!(available(&mut again), ["/k@2", "=2"]);
    assert_eq!(available(&mut own), ["/k@1", "/k@2", "=2"]);
}

#[tokio::test]
async fn a_watch_waits_for_a_future_revision() {
    let mut sim = Sim::new(100);
    let mut stream = sim.watch("/k", 2);
    for _ in 0..2 {
        sim.put("/k");
    }
    assert!(available(&mut stream).is_empty());
    sim.dispatch();
    assert_eq!(available(&mut stream), ["=2"]);
    sim.put("/k");
    sim.dispatch();
    assert_eq!(available(&mut stream), ["/k@3"]);
}

#[tokio::test]
async fn progress_notices_are_sent_while_there_are_no_events() {
    let mut sim = Sim::new(100);
    let mut stream = sim.watch("/k", 0);
    assert_eq!(available(&mut stream), ["=0"]);
    sim.put("/other");
    sim.dispatch();
    let item = tokio::time::timeout(test_support::wait::TIMEOUT, stream.next()).await.expect("in time");
    assert!(matches!(item, Some(Ok(WatchItem::Progress(1)))), "{item:?}");
}

#[tokio::test]
async fn a_watch_survives_a_snapshot_whose_history_reaches_back_far_enough() {
    let mut sim = Sim::new(100);
    sim.put("/k");
    sim.dispatch();
    let mut stream = sim.watch("/k", 0);
    assert_eq!(available(&mut stream), ["/k@1", "=1"]);
    for _ in 0..3 {
        sim.put("/k");
    }
    // As after an install: another state, with the history since.
    let mut bytes = Vec::new();
    crate::files::snapshot::write(&sim.state.root, &sim.state.sessions, &mut bytes).expect("written");
    sim.state = crate::files::snapshot::read(&mut bytes.as_slice(), None).expect("read");
    sim.dispatch();
    assert_eq!(available(&mut stream), ["/k@2", "/k@3", "/k@4"]);
    for _ in 0..3 {
        sim.put("/k");
    }
    sim.trim_history(1);
    sim.dispatch();
    assert_eq!(available(&mut stream), ["Compacted"]);
}

#[tokio::test]
async fn closing_ends_all_watches() {
    let sim = Sim::new(100);
    let mut stream = sim.watch("/k", 0);
    sim.hub.close();
    assert_eq!(available(&mut stream), ["Shutdown"]);
    assert_eq!(available(&mut sim.watch("/k", 0)), ["Shutdown"]);
    sim.dispatch();
}

/// Runs a writer, a delivery task and two readers as simulated threads. Returns whether each reader received every event
/// once and in order, the two of a transaction at once, and no bookmark before its events.
fn readers_receive_whole_transactions(seed: u64, fault: Option<Sabotage>) -> bool {
    const REVISIONS: usize = 6;
    let mut sim = Sim::new(if seed.is_multiple_of(2) { 4 } else { 100 });
    let hub = sim.hub.clone();
    let to_deliver = crate::common::locks::Mutex::new(Vec::<Arc<Collection>>::new());
    let deliver = || {
        let collections = std::mem::take(&mut *to_deliver.lock());
        collections.iter().for_each(|collection| while hub.deliver(collection) {});
    };
    let mut readers = [(); 2].map(|()| (sim.watch("/k/", 0), Vec::new()));
    let mut threads: Vec<Thread<'_>> = vec![Box::new(|| (0..3 * REVISIONS).for_each(|_| deliver()))];
    threads.push(Box::new(|| {
        for _ in 0..REVISIONS {
            sim.apply(vec![put("/k/a", ""), put("/k/b", "")]);
            let collections = sim.route();
            to_deliver.lock().extend(collections);
        }
    }));
    for (stream, reads) in &mut readers {
        stream.set_progress_interval(None);
        threads.push(Box::new(|| reads.extend((0..3 * REVISIONS).map(|_| available(stream)))));
    }
    interleave(seed, fault, threads);
    deliver();
    readers.into_iter().all(|(mut stream, mut reads)| {
        reads.push(available(&mut stream));
        let mut events = 0;
        let are_whole = reads.iter().all(|items| {
            let is_expected = |item: &String| match item.strip_prefix('=') {
                Some(bookmark) => bookmark.parse().is_ok_and(|revision: usize| 2 * revision <= events),
                None => {
                    events += 1;
                    *item == format!("/k/{}@{}", ["b", "a"][events % 2], events.div_ceil(2))
                }
            };
            items.iter().all(is_expected) && events.is_multiple_of(2)
        });
        are_whole && events == 2 * REVISIONS
    })
}

#[test]
fn events_of_a_transaction_become_available_together() {
    let failing_seed = |fault| (0..1_000).find(|seed| !readers_receive_whole_transactions(*seed, fault));
    assert_eq!(failing_seed(None), None);
    assert!(failing_seed(Some(Sabotage::EventsQueuedSingly)).is_some());
}

#[tokio::test]
async fn resumed_watches_find_their_changes_in_every_block_of_the_history() {
    let mut sim = Sim::new(100);
    for n in 0..700 {
        let key = format!("/core/{}/{}", if n % 3 == 0 { "pods" } else { "maps" }, n % 7);
        sim.apply(vec![put("/core/other/a", "1"), put(&key, &(n % 101).to_string())]);
    }
    sim.trim_history(1300);
    sim.dispatch();
    for from in [50, 127, 128, 129, 300, 640, 700] {
        for node in [None, Some("1"), Some("27"), Some("28"), Some("none")] {
            let field = node.map(|node| ("node".to_owned(), node.to_owned()));
            let request = WatchRequest { field, ..request("/core/pods/", from) };
            let history = sim.state.root.history.iter();
            let matching = history.filter(|change| change.revision > from && request.matches(change));
            let expected: Vec<_> =
                matching.map(|change| format!("{}@{}", change.object.key, change.revision)).collect();
            assert_eq!(drain(&mut sim.try_watch(request).unwrap()).await, expected, "{from} {node:?}");
        }
    }
}

#[tokio::test]
async fn unwanted_revisions_are_not_queued() {
    let mut sim = Sim::new(100);
    let mut watches = [sim.watch("/a/", 0), sim.watch("/a/", 0)];
    watches[0].wake_only_for(|event| event.revision == 2);
    for watch in &mut watches {
        watch.set_progress_interval(None);
        assert_eq!(available(watch), ["=0"]);
    }
    (0..3).for_each(|_| sim.put("/a/1"));
    sim.dispatch();
    assert_eq!(available(&mut watches[0]), ["/a/1@2"]);
    assert_eq!(available(&mut watches[1]).len(), 3);
}
