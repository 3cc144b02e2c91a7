//! The last heartbeat of each Lease, and the writing of records on demand.
//!
//! A read waits at most 0.5 s for the record, and then gets the previous one.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use store::{Consistency, Op, Precondition, Priority, Put, Revision, Txn, View};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::clocks::Clocks;
use super::marked::{LEASES, Marked, PREFIXES, SYSTEM_LEASES};
use super::record::{RECORD_KEY, Record};
use super::schedule::{INTERVAL, MIN_INTERVAL, Schedule};
use crate::encryption::Vault;
use crate::storage::object::Object;

/// Key of the write of [`Renewals::leave_record_revision`].
const SPACER_KEY: &str = "/trireme/renewals/spacer";
/// Maximum time for which a read waits for a write. It then gets the Leases of the last record.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Older heartbeats are forgotten when the table would grow.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Returns whether a client's request selects a Lease.
pub(super) type Selects<'a> = dyn Fn(&Object) -> bool + Send + Sync + 'a;

/// Turns the heartbeats that reach this server into renewals.
pub struct Renewals {
    pub(super) raw: store::Store,
    pub(super) vault: Arc<Vault>,
    /// By the key of the Lease.
    heartbeats: Mutex<HashMap<String, Heartbeat>>,
    clocks: Mutex<Clocks>,
    schedule: Mutex<Schedule>,
    /// The record that was parsed last.
    parsed: Mutex<Arc<Record>>,
    /// Start of the last attempt at a record, and a token that is cancelled at its end.
    attempt: Mutex<Option<(Instant, CancellationToken)>>,
    /// Revision of the last record after which a spacer was proposed.
    spaced: AtomicU64,
}

struct Heartbeat {
    holder: String,
    at: Instant,
}

impl Renewals {
    pub(crate) fn new(raw: store::Store, vault: Arc<Vault>) -> Self {
        Self {
            raw,
            vault,
            heartbeats: Mutex::default(),
            clocks: Mutex::default(),
            schedule: Mutex::default(),
            parsed: Mutex::default(),
            attempt: Mutex::default(),
            spaced: AtomicU64::new(0),
        }
    }

    /// Notes a heartbeat. It renews the Lease only if that is marked and has this holder.
    pub fn heard(&self, namespace: &str, name: &str, holder: &str) {
        let key = [LEASES, namespace, "/", name].concat();
        let at = Instant::now();
        let mut heartbeats = self.heartbeats.lock();
        if heartbeats.len() == heartbeats.capacity() && !heartbeats.contains_key(&key) {
            heartbeats.retain(|_, last| at.saturating_duration_since(last.at) < RETENTION);
        }
        heartbeats.insert(key, Heartbeat { holder: holder.to_owned(), at });
    }

    /// Notes the time by the clock of a server, which may be this one.
    pub fn heard_clock(&self, server: &str, time: Timestamp) {
        self.clocks.lock().insert(server, time, Instant::now());
    }

    fn quorum_time(&self) -> Option<Timestamp> {
        let voters = self.raw.status().members.iter().filter(|member| member.voter).count();
        self.clocks.lock().quorum_time(voters, Instant::now())
    }

    /// Returns the revision of the last record, if it is recent and has lowered the time of the Lease at a key.
    pub(crate) fn lowered_at(&self, view: &View, key: &str) -> Option<Revision> {
        self.schedule.lock().seen.filter(|seen| seen.elapsed() < 2 * INTERVAL)?;
        let record = self.record(view);
        record.has_lowered(key).then_some(record.revision)
    }

    /// Returns the age of the last heartbeat for a Lease; `None` if this server remembers none.
    pub fn silence(&self, namespace: &str, name: &str) -> Option<Duration> {
        self.heartbeats.lock().get(&[LEASES, namespace, "/", name].concat()).map(|last| last.at.elapsed())
    }

    /// Notes that this server has applied the record of a revision; 0 stands for none.
    pub(crate) fn observe(&self, revision: Revision) {
        self.schedule.lock().observe(revision, Instant::now());
    }

    pub(crate) fn record(&self, view: &View) -> Arc<Record> {
        let Some(stored) = view.get(RECORD_KEY) else { return Arc::default() };
        let mut parsed = self.parsed.lock();
        if parsed.revision != stored.revision {
            *parsed = Arc::new(Record::parse(&stored.value.bytes(), stored.revision));
        }
        parsed.clone()
    }

    pub(super) fn leases<'a>(&'a self, view: &'a View, prefix: &'a str) -> impl Iterator<Item = Object> + 'a {
        view.range(prefix, None).map(|stored| Object::new(stored, &self.vault))
    }

    /// Writes a record if one is due and would renew a selected Lease. Waits for at most [`MAX_WAIT`].
    pub(crate) async fn refresh(self: &Arc<Self>, prefix: &str, selects: &Selects<'_>) {
        let Ok(view) = self.raw.view(Consistency::Local).await else { return };
        if let Some((start, done)) = self.attempt_if_due(view, prefix, selects) {
            timeout_at(start + MAX_WAIT, done.cancelled()).await.unwrap_or_default();
        }
    }

    /// Keeps the selected Leases renewed. Never returns.
    pub(super) async fn keep_fresh(self: Arc<Self>, prefix: String, selects: Box<Selects<'static>>) {
        loop {
            self.refresh(&prefix, &*selects).await;
            let remaining = self.schedule.lock().remaining(false, Instant::now());
            // Without a new record the next heartbeat must still be shown within the duration of an elector's Lease.
            sleep(if remaining.is_zero() { INTERVAL / 3 } else { remaining }).await;
        }
    }

    /// Advances the store's revision if it is that of a record which may have renewed several selected Leases. A watch from
    /// that revision repeats those events, which a client that has just listed does not expect.
    pub(crate) async fn leave_record_revision(&self, prefix: &str, selects: &Selects<'_>) {
        let Ok(view) = self.raw.view(Consistency::Local).await else { return };
        let revision = view.revision();
        let is_affected = |lease: Object| selects(&lease) && Marked::of(&lease).is_some();
        let is_needed = self.record(&view).revision == revision
            && self.leases(&view, prefix).skip(1).any(is_affected)
            && self.spaced.fetch_max(revision, Ordering::Relaxed) < revision;
        if is_needed {
            let write = self.put(SPACER_KEY, Bytes::from_static(b"{}"), Vec::new());
            let _ = timeout_at(Instant::now() + MAX_WAIT, write).await;
        }
    }

    /// Returns the attempt that a reader should wait for. A server makes one at a time.
    fn attempt_if_due(
        self: &Arc<Self>,
        view: View,
        prefix: &str,
        selects: &Selects<'_>,
    ) -> Option<(Instant, CancellationToken)> {
        let record = self.record(&view);
        let now = Instant::now();
        // A candidate that polls an elector's Lease would take it over if that missed a whole interval.
        let polled = view.get(prefix).filter(|_| prefix.starts_with(SYSTEM_LEASES));
        let is_urgent = polled.is_some_and(|lease| record.has_passed_over(&Object::new(lease, &self.vault)));
        let since = {
            let mut schedule = self.schedule.lock();
            schedule.observe(record.revision, now);
            let is_due = schedule.revision == record.revision && schedule.remaining(is_urgent, now).is_zero();
            is_due.then_some(schedule.seen)?
        };
        let quorum = self.quorum_time();
        let would_change = |lease: &Object| {
            Marked::of(lease).is_some_and(|own| {
                self.silence_since(since, &lease.key, &own.holder).is_some()
                    || record.must_lower(lease, &own, quorum)
            })
        };
        self.leases(&view, prefix).find(|lease| selects(lease) && would_change(lease))?;
        let mut attempt = self.attempt.lock();
        if attempt.as_ref().is_none_or(|(start, done)| done.is_cancelled() && *start + MIN_INTERVAL <= now) {
            let done = CancellationToken::new();
            *attempt = Some((now, done.clone()));
            let this = self.clone();
            tokio::spawn(async move {
                let _done = done.drop_guard();
                if let Some(next) = this.plan(view, &record, since)
                    && let Some(revision) = this.put(RECORD_KEY, next, vec![record.precondition()]).await
                {
                    this.observe(revision);
                    this.schedule.lock().written = revision;
                }
            });
        }
        attempt.clone()
    }

    /// Returns the JSON of the record after `last`, which this server saw at `since`.
    fn plan(&self, view: View, last: &Record, since: Option<Instant>) -> Option<Bytes> {
        let leases = PREFIXES.into_iter().flat_map(|prefix| self.leases(&view, prefix));
        let silence = |key: &str, holder: &str| self.silence_since(since, key, holder);
        let next = last.next(leases, view.revision(), Timestamp::now(), self.quorum_time(), silence)?;
        Some(serde_json::to_vec(&next).expect("the keys of a record are strings").into())
    }

    /// Returns the age of the holder's last heartbeat, if that arrived after `since`.
    fn silence_since(&self, since: Option<Instant>, key: &str, holder: &str) -> Option<Duration> {
        let heartbeats = self.heartbeats.lock();
        let last = heartbeats.get(key)?;
        (last.holder == holder && Some(last.at) > since).then(|| last.at.elapsed())
    }

    /// Returns the revision of the write, unless it failed. Keys below `/trireme/` are never encrypted.
    async fn put(&self, key: &str, value: Bytes, preconditions: Vec<Precondition>) -> Option<Revision> {
        let ops = vec![Op::Put(Put { key: key.to_owned(), value, ..Put::default() })];
        match self.raw.propose_with(Txn { preconditions, ops }, Priority::High).await {
            Ok(applied) => Some(applied.revision),
            // Another server has written the record.
            Err(store::WriteError::Rejected(store::Rejection::Conflict { .. })) => None,
            Err(error) => {
                tracing::warn!(%error, "cannot record the renewals of Leases");
                None
            }
        }
    }
}
