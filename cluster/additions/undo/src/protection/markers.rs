//! Index of the protected objects: one marker in the store for each, written in the object's own transaction.
//!
//! | key below `/trireme/protected/` | meaning |
//! |---|---|
//! | `markers/linked/NAMESPACE/KEY` | the object at `/KEY` has owners, or is the volume of a claim in NAMESPACE |
//! | `markers/single/NAMESPACE/KEY` | only the deletion of its namespace or definition can take the object |
//! | `changed/NAMESPACE` | written with each new linked marker; a precondition of the deletions in the namespace |
//!
//! A marker is only a hint: the object decides. Imports and release 0.2 write no markers, so each server checks them when it
//! starts.

use std::time::Duration;

use api::Status;
use api::annotations::DELETE_PROTECTION;
use api::json::{Value, text};
use base::Backoff;
use bytes::Bytes;
use store::{Op, Precondition, Put, Txn};

use super::rules::{KeyParts, is_protected, owners, reclaiming_claim};
use registry::failure::write_error_status;
use registry::storage::{STORE_BACKOFF, Store, View};
use registry::write::TxnAdditions;

const MARKERS: &str = "/trireme/protected/markers/";
const LINKED: &str = "/trireme/protected/markers/linked/";
const CHANGED: &str = "/trireme/protected/changed/";
/// Pauses between attempts to read objects whose encryption key is unavailable.
const REPAIR_BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(300));

/// Key of a marker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marker(String);

impl Marker {
    /// Returns the marker of the object at a key, if it is protected.
    pub fn for_object(key: &str, object: &Value) -> Option<Marker> {
        if !is_protected(key, object) {
            return None;
        }
        let claim = reclaiming_claim(key, object);
        let class = if claim.is_some() || !owners(object).is_empty() { "linked" } else { "single" };
        let namespace = claim.map_or(KeyParts::parse(key).namespace, |claim| text(claim, "namespace"));
        // The namespace in a claimRef is not validated.
        let namespace = Some(namespace).filter(|name| !name.contains('/')).unwrap_or_default();
        Some(Marker(format!("{MARKERS}{class}/{namespace}{key}")))
    }

    /// Returns the markers of the objects that a deletion in `namespace` can take; all of them for an empty one.
    pub fn candidates(view: &View, namespace: &str) -> Vec<Marker> {
        let prefix = if namespace.is_empty() { MARKERS.to_owned() } else { format!("{LINKED}{namespace}/") };
        view.range(&prefix, None).map(|marker| Marker(marker.key.to_string())).collect()
    }

    pub fn is_linked(&self) -> bool {
        self.0.starts_with(LINKED)
    }

    pub fn object_key(&self) -> &str {
        self.split().1
    }

    /// Returns the namespace and the object's key.
    fn split(&self) -> (&str, &str) {
        let (_, rest) = self.0[MARKERS.len()..].split_once('/').unwrap_or_default();
        rest.split_at(rest.find('/').unwrap_or_default())
    }
}

/// Adds the operations that replace the marker `old` of an object by `new`.
pub(super) fn replace(view: &View, old: Option<Marker>, new: Option<Marker>, additions: &mut TxnAdditions) {
    if let Some(Marker(key)) = old.filter(|old| Some(old) != new.as_ref()) {
        delete(view, key, additions);
    }
    let Some(new) = new.filter(|new| view.get(&new.0).is_none()) else { return };
    let put = |key| Op::Put(Put { key, value: Bytes::from_static(b"{}"), ..Put::default() });
    let namespace = new.split().0;
    if new.is_linked() && !namespace.is_empty() {
        additions.ops.push(put(format!("{CHANGED}{namespace}")));
    }
    additions.ops.push(put(new.0));
}

/// Returns the precondition that no object in the namespace got a linked marker after the view.
pub(super) fn unchanged(view: &View, namespace: &str) -> Precondition {
    precondition(view, format!("{CHANGED}{namespace}"))
}

/// Adds the operation that removes the key of [`unchanged`], for a namespace that is deleted.
pub(super) fn forget_namespace(view: &View, namespace: &str, additions: &mut TxnAdditions) {
    delete(view, format!("{CHANGED}{namespace}"), additions);
}

fn precondition(view: &View, key: String) -> Precondition {
    match view.get(&key) {
        Some(found) => Precondition::AtRevision { key, revision: found.revision },
        None => Precondition::Absent { key },
    }
}

fn delete(view: &View, key: String, additions: &mut TxnAdditions) {
    if view.get(&key).is_some() {
        additions.preconditions.push(precondition(view, key.clone()));
        additions.ops.push(Op::Delete { key });
    }
}

/// Store key of an object whose marker may be missing or wrong, and the marker that it has.
type Suspect = (String, Option<Marker>);

/// Adds missing markers and removes outdated ones. Returns when all are right.
pub async fn rebuild(store: &Store) {
    let mut backoff = STORE_BACKOFF;
    let view = loop {
        match store.fresh_view().await {
            Ok(view) => break view,
            Err(_) => tokio::time::sleep(backoff.next_delay()).await,
        }
    };
    let mut suspects = match tokio::task::spawn_blocking(move || find_suspects(&view)).await {
        Ok(suspects) => suspects,
        Err(error) => return tracing::error!(%error, "index of protected objects not checked"),
    };
    let mut backoff = REPAIR_BACKOFF;
    loop {
        let mut failed = Vec::new();
        let mut reason = None;
        for suspect in suspects {
            if let Err(status) = repair(store, &suspect).await {
                failed.push(suspect);
                reason = Some(status.message);
            }
        }
        let Some(reason) = reason else { return };
        tracing::warn!(objects = failed.len(), reason, "index of protected objects incomplete, retrying");
        tokio::time::sleep(backoff.next_delay()).await;
        suspects = failed;
    }
}

/// Reads all objects. Blocking.
fn find_suspects(view: &View) -> Vec<Suspect> {
    let marked =
        Marker::candidates(view, "").into_iter().map(|marker| (marker.object_key().to_owned(), Some(marker)));
    let objects = view.range("/", None).filter(|object| !object.key.starts_with("/trireme/"));
    let annotated = objects.filter(|object| object.contains_text(DELETE_PROTECTION).unwrap_or(true));
    let is_right = |suspect: &Suspect| correction(view, suspect).is_ok_and(|txn| txn.ops.is_empty());
    marked.chain(annotated.map(|object| (object.key.to_string(), None))).filter(|s| !is_right(s)).collect()
}

fn correction(view: &View, (key, marker): &Suspect) -> Result<Txn, Status> {
    let object = view.get(key).map(|object| object.parse_value()).transpose()?;
    let mut additions =
        TxnAdditions { preconditions: vec![precondition(view, key.clone())], ops: Vec::new() };
    replace(view, marker.clone(), object.and_then(|object| Marker::for_object(key, &object)), &mut additions);
    Ok(Txn { preconditions: additions.preconditions, ops: additions.ops })
}

async fn repair(store: &Store, suspect: &Suspect) -> Result<(), Status> {
    let txn = correction(&store.local_view().await?, suspect)?;
    if !txn.ops.is_empty() {
        store.propose(txn).await.map_err(write_error_status)?;
    }
    Ok(())
}
