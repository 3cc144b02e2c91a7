//! History of objects: who changed or deleted what, and when.
//!
//! An entry is an object of the store, written in the transaction of the change. It is JSON with `time`, `user`, `client`
//! and `verb`. An update adds the changed parts as `before` and `after`, a deletion the whole object as `before`; that of a
//! namespace also counts its `contents`.
//!
//! Invariants:
//! - No write fails because of its entry: if the store refuses both, the write is repeated alone.
//! - An entry is encrypted like its object.
//! - Every entry has a TTL. So it also expires under release 0.2, which does not decrypt it in its storage migration, and
//!   a full store removes it early.
//!
//! `selection`: recorded objects and users; `difference`: changed parts; `trim`: limits; `entries`: queries

mod difference;
pub mod entries;
mod selection;
mod trim;

pub use crate::history_key::HistoryKey;
pub use selection::has_history;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use api::json::{Value, json};
use api::status::qualified;
use api::value::{items, set, text};
use api::{Status, User, meta};
use jiff::Timestamp;
use parking_lot::Mutex;
use prometheus::{IntCounterVec, Opts, Registry};
use store::{Op, Put, Rejection, Txn};
use tokio::sync::Notify;

use crate::failure::write_error_status;
use crate::history_key::{PREFIX, new_key};
use crate::offload;
use crate::served::ServedCell;
use crate::storage::{STORE_BACKOFF, Store, View, WriteError};
use crate::write::{MAX_OBJECT_BYTES, Stored, Write};
use entries::Entry;
use selection::RateLimit;

/// Memory of an entry besides its key and value, in bytes.
const ENTRY_OVERHEAD: usize = 300;
/// Space in an entry for other members than the object, in bytes.
const HEADER_BYTES: usize = 16 << 10;
/// A server trims the history when it has recorded this fraction of the limit, and leaves an eighth of it free.
const TRIM_DIVISOR: u64 = 32;
/// Maximum number of entries deleted by one transaction.
const DELETIONS_PER_TXN: usize = 256;
/// Time without entries after the store has refused a write for lack of space, so that deletions free space.
const FULL_STORE_PAUSE: Duration = Duration::from_secs(60);

/// Limits of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryLimits {
    /// Lifetime of new entries. Zero disables the history.
    pub retention: Duration,
    /// Size of all entries. Zero disables the history, and deletes it.
    pub max_bytes: u64,
}

impl Default for HistoryLimits {
    fn default() -> Self {
        Self { retention: Duration::from_secs(7 * 86_400), max_bytes: 64 << 20 }
    }
}

impl HistoryLimits {
    pub fn is_enabled(&self) -> bool {
        !self.retention.is_zero() && self.max_bytes > 0
    }
}

/// Creates the entries for the writes of this server, and keeps the history within its limits.
pub struct History {
    limits: HistoryLimits,
    rate: RateLimit,
    paused_until: Mutex<Instant>,
    /// Size of the entries since the last trim.
    new_bytes: AtomicU64,
    trim_due: Notify,
    skipped: IntCounterVec,
}

impl History {
    /// Registers the metric.
    ///
    /// # Errors
    /// A metric of the same name is already registered.
    pub fn new(limits: HistoryLimits, registry: &Registry) -> Result<Self, prometheus::Error> {
        let help = "Changes and deletions that the history has not recorded, by reason.";
        let skipped = IntCounterVec::new(Opts::new("trireme_history_skipped_total", help), &["reason"])?;
        registry.register(Box::new(skipped.clone()))?;
        for reason in ["rate", "store_full"] {
            skipped.with_label_values(&[reason]);
        }
        let now = Instant::now();
        let rate = RateLimit::new(now);
        let paused_until = Mutex::new(now);
        Ok(Self {
            limits,
            rate,
            paused_until,
            new_bytes: AtomicU64::new(0),
            trim_due: Notify::new(),
            skipped,
        })
    }

    /// Returns the entry for a new object, or for one that replaces `old`.
    pub(crate) fn changed(&self, write: &Write<'_>, old: Option<&Value>, new: &Value) -> Option<Op> {
        let is_selected = matches!(write.subresource, None | Some("scale" | "resize"))
            && !selection::is_component(&write.user.name)
            && self.records(write, old.unwrap_or(new));
        if !is_selected {
            return None;
        }
        if !self.rate.allows(&write.user.name, Instant::now()) {
            self.skipped.with_label_values(&["rate"]).inc();
            return None;
        }
        let key = write.key(meta::name(new));
        let Some(old) = old else {
            return Some(Op::Put(self.put(&key, header(write.user, write.manager, "create"))));
        };
        let mut entry = header(write.user, write.manager, "update");
        for (name, part) in ["before", "after"].into_iter().zip(difference::changed_parts(old, new)?) {
            let mut part = Value::Object(part);
            for path in ["apiVersion", "kind", "metadata.name"] {
                set(&mut part, path, text(new, path));
            }
            set(&mut entry, name, part);
        }
        Some(Op::Put(self.put(&key, entry)))
    }

    /// Returns the entry for the start of a deletion. Its rate is not limited: a namespace must come back whole.
    pub(crate) fn deleted(
        &self,
        write: &Write<'_>,
        old: &Stored,
        view: &View,
        served: &ServedCell,
    ) -> Option<Op> {
        if !self.records(write, &old.value) {
            return None;
        }
        let mut entry = header(write.user, write.manager, "delete");
        let owners: Vec<_> =
            items(&old.value, "metadata.ownerReferences").iter().map(|owner| text(owner, "uid")).collect();
        let fields = [
            (entries::USER, write.user.name.as_str()),
            (entries::TIME, text(&entry, "time")),
            (entries::UID, text(&old.value, "metadata.uid")),
            (entries::OWNERS, &owners.join(" ")),
        ];
        let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        set(&mut entry, "before", old.value.clone());
        if write.storage.group.is_empty() && write.storage.plural == "namespaces" {
            set(&mut entry, "contents", count_contents(view, served, meta::name(&old.value)));
        }
        Some(Op::Put(Put { fields, ..self.put(&old.object.key, entry) }))
    }

    fn records(&self, write: &Write<'_>, object: &Value) -> bool {
        let is_selected = self.limits.is_enabled()
            && write.request.is_some()
            && !write.dry_run
            && selection::has_history(&write.storage.group, &write.storage.plural, object)
            && !meta::is_deleting(object);
        if is_selected && Instant::now() < *self.paused_until.lock() {
            self.skipped.with_label_values(&["store_full"]).inc();
            return false;
        }
        is_selected
    }

    fn put(&self, object: &str, mut entry: Value) -> Put {
        let mut value = api::json_value::to_vec(&entry);
        if value.len() > MAX_OBJECT_BYTES - HEADER_BYTES {
            api::value::remove(&mut entry, "before");
            api::value::remove(&mut entry, "after");
            set(&mut entry, "unreadable", format!("its {} bytes were too many to record", value.len()));
            value = api::json_value::to_vec(&entry);
        }
        let expiry = Timestamp::now().saturating_add(self.limits.retention).unwrap_or(Timestamp::MAX);
        let key = new_key(object, text(&entry, "verb"), expiry);
        let bytes = (key.len() + value.len() + ENTRY_OVERHEAD) as u64;
        if self.new_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > self.limits.max_bytes / TRIM_DIVISOR {
            self.trim_due.notify_one();
        }
        // A copy has no spare capacity.
        let value = bytes::Bytes::copy_from_slice(&value);
        Put { key, value, ttl: Some(self.limits.retention), ..Put::default() }
    }

    /// Returns a copy of a transaction without its entry, if it has one.
    pub(crate) fn without_entry(txn: &Txn) -> Option<Txn> {
        let is_entry = |op: &Op| op.key().starts_with(PREFIX);
        txn.ops.iter().any(is_entry).then(|| Txn {
            guards: txn.guards.clone(),
            ops: txn.ops.iter().filter(|op| !is_entry(op)).cloned().collect(),
        })
    }

    /// Returns whether an entry may be the reason for an error. Pauses the history if space is short.
    pub(crate) fn may_have_caused(&self, error: &WriteError) -> bool {
        let WriteError::Rejected(rejection) = error else { return false };
        let is_full = matches!(rejection, Rejection::StorageFull { .. } | Rejection::DiskFull { .. });
        if is_full {
            *self.paused_until.lock() = Instant::now() + FULL_STORE_PAUSE;
        }
        is_full || matches!(rejection, Rejection::TooLarge { .. })
    }

    /// Deletes entries, and records that for each of their objects. Fails with 409 if one is already gone.
    pub async fn purge(&self, store: &Store, entries: &[Entry], user: &User) -> Result<(), Status> {
        let mut entries: Vec<_> = entries.iter().collect();
        entries.sort_by_key(|entry| &entry.0.key);
        for of_object in entries.chunk_by(|a, b| a.key().object == b.key().object) {
            delete(store, of_object).await?;
            if self.limits.is_enabled() {
                let put = self.put(of_object[0].key().object, header(user, "", "purge"));
                let txn = Txn { guards: Vec::new(), ops: vec![Op::Put(put)] };
                match store.propose(txn).await {
                    Err(error) if !self.may_have_caused(&error) => return Err(write_error_status(error)),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Trims the history at the start, and whenever this server has added enough to it.
    pub async fn run(&self, store: &Store) {
        loop {
            let mut backoff = STORE_BACKOFF;
            self.new_bytes.store(0, Ordering::Relaxed);
            // Expected without a quorum, and when another server deletes the same entries.
            while let Err(status) = self.trim(store).await {
                tracing::debug!("cannot trim the history: {status}");
                tokio::time::sleep(backoff.next_delay()).await;
            }
            while self.new_bytes.load(Ordering::Relaxed) <= self.limits.max_bytes / TRIM_DIVISOR {
                self.trim_due.notified().await;
            }
        }
    }

    async fn trim(&self, store: &Store) -> Result<(), Status> {
        let view = store.fresh_view().await?;
        let max_bytes = self.limits.max_bytes / 8 * 7;
        let excess = offload::run(view.count(PREFIX) * ENTRY_OVERHEAD, || {
            let all = entries::matching(&view, |_| true);
            let size = |entry: &Entry| (entry.0.key.len() + entry.0.size() + ENTRY_OVERHEAD) as u64;
            let sized: Vec<_> = all.iter().map(|entry| (entry.key(), size(entry))).collect();
            trim::excess(&sized, max_bytes).into_iter().map(|at| all[at].clone()).collect::<Vec<_>>()
        });
        drop(view);
        delete(store, &excess.iter().collect::<Vec<_>>()).await
    }
}

/// Returns the number of objects in a namespace by resource, with which a restore finds gaps in the history.
fn count_contents(view: &View, served: &ServedCell, namespace: &str) -> Value {
    let served = served.get();
    let resources = served.registry.iter().filter(|resource| {
        resource.namespaced && selection::all_have_history(&resource.storage.group, &resource.storage.plural)
    });
    let mut counts = api::json::Map::new();
    for resource in resources {
        if let count @ 1.. = view.count(&resource.key(namespace, "")) {
            counts.insert(qualified(&resource.storage.plural, &resource.storage.group), json!(count));
        }
    }
    Value::Object(counts)
}

fn header(user: &User, client: &str, verb: &str) -> Value {
    json!({ "time": meta::time(Timestamp::now()), "user": user.name, "client": client, "verb": verb })
}

async fn delete(store: &Store, entries: &[&Entry]) -> Result<(), Status> {
    for batch in entries.chunks(DELETIONS_PER_TXN) {
        let ops = batch.iter().map(|entry| Op::Delete { key: entry.0.key.to_string() }).collect();
        store.propose(Txn { guards: Vec::new(), ops }).await.map_err(write_error_status)?;
    }
    Ok(())
}
