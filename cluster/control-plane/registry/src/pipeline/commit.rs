//! Last stage of a write: the transaction.
//!
//! Parsed objects are dropped before the wait for the commit. The next request then reuses their memory while it is in the
//! processor's cache.

use api::Status;
use api::json::Value;
use api::writes::delete::finished_by_update;
use bytes::Bytes;
use store::{Op, Precondition, Priority, Put, Rejection, Txn};

use super::definition::{definition_precondition, refuse_terminating};
use super::{Valid, WriteRecorder, Writer};
use crate::failure::{Failure, write_error_status};
use crate::storage::{Applied, Consistency, Object, Revision, View, WriteError, read_error_status};
use crate::write::{Stored, TxnAdditions, Write, encoded};
use crate::{alloc, convert};

/// Maximum nesting depth: many clients parse at most 128 levels, and a list adds two.
const MAX_OBJECT_DEPTH: usize = 120;

/// Resources whose updates move traffic away from a failed node: its taints, and the endpoints of Services.
const FAILOVER_RESOURCES: [(&str, &str); 3] =
    [("", "nodes"), ("", "endpoints"), ("discovery.k8s.io", "endpointslices")];

/// Result of a write.
pub struct Committed {
    /// The object's bytes in the stored version.
    pub bytes: Bytes,
    /// Revision that wrote them; `Revision::MAX` if they were written by this request.
    pub revision: Revision,
    pub created: bool,
    pub warnings: Vec<String>,
}

impl Committed {
    fn now(bytes: Bytes, created: bool, warnings: Vec<String>) -> Self {
        Self { bytes, revision: Revision::MAX, created, warnings }
    }
}

impl Valid {
    /// Creates the object. Fails with `AlreadyExists` if the name is in use, by `existing` or by a later object.
    pub async fn create(
        mut self,
        writer: &Writer,
        write: &Write<'_>,
        existing: Option<Object>,
    ) -> Result<Committed, Failure> {
        let name = self.name().to_owned();
        let taken = || Status::already_exists(&write.resource.group, &write.resource.plural, &name);
        if let Some(existing) = existing {
            let mut status = taken();
            if existing.parse_value().is_ok_and(|object| object["metadata"]["deletionTimestamp"].is_string())
            {
                status.message.insert_str(0, "object is being deleted: ");
            }
            return Err(Failure::Final(status));
        }
        check_depth(&self.object, None)?;
        let key = write.key(&name);
        let put = converted_put(writer, write, key.clone(), &self.object).await?;
        if write.dry_run {
            return Ok(Committed::now(put.value, true, self.warnings));
        }
        if let Some(recorder) = &writer.recorder {
            self.additions.ops.extend(recorder.created(write, &self.object, &put));
        }
        drop(self.object);
        let precondition = Precondition::Absent { key };
        let op = Op::Put(put);
        let outcome = propose(writer, write, precondition, op, Priority::Normal, self.additions, taken).await;
        let applied = outcome.map_err(Failure::conflict_as_final)?;
        Ok(Committed::now(first(&applied)?, true, self.warnings))
    }

    /// Replaces `old`. Writes nothing if nothing changed, and deletes the object instead if no finalizer or grace
    /// period keeps it any longer. `conditional`: the client specified a resourceVersion.
    pub async fn update(
        self,
        writer: &Writer,
        write: &Write<'_>,
        view: &View,
        old: Stored,
        conditional: bool,
    ) -> Result<Committed, Failure> {
        let done = |bytes, warnings| Committed::now(bytes, false, warnings);
        let finished = finished_by_update(write.storage, &self.object, &old.value);
        let unchanged = !old.stale && same(&self.object, &old.value);
        if !finished && self.additions.ops.is_empty() && unchanged {
            confirm_unchanged(writer, write, &old).await?;
            let revision = old.object.revision;
            return Ok(Committed { revision, ..done(old.object.bytes()?, self.warnings) });
        }
        check_depth(&self.object, Some(&old.value))?;
        let key = old.object.key.to_string();
        let put = converted_put(writer, write, key.clone(), &self.object).await?;
        if write.dry_run {
            return Ok(done(with_version(&put, old.object.revision), self.warnings));
        }
        let mut additions = self.additions;
        let op = if finished {
            alloc::release(write.storage, view, &old.value, &mut additions);
            writer.delete_endpoints(write, view, &old, &mut additions)?;
            Op::Delete { key }
        } else {
            if let Some(recorder) = &writer.recorder {
                recorder.updated(write, view, &old, &self.object, &put, &mut additions);
            }
            Op::Put(put)
        };
        let precondition = old.precondition();
        additions.preconditions.extend(old.object.renewal_precondition());
        let priority = priority_of_update(write, &self.object);
        drop((self.object, old.value));
        let outcome =
            propose(writer, write, precondition, op, priority, additions, || modified(write, &old.object))
                .await;
        let applied = match outcome {
            Err(Failure::Conflict(status)) if !conditional => return Err(Failure::Stale(status)),
            other => other.map_err(Failure::conflict_as_final)?,
        };
        Ok(done(first(&applied)?, self.warnings))
    }
}

impl Writer {
    /// Deletes a stored object and releases its resources, with additions to the transaction. Returns its last state.
    pub async fn remove_with(
        &self,
        write: &Write<'_>,
        view: &View,
        old: &Stored,
        mut additions: TxnAdditions,
    ) -> Result<Object, Failure> {
        alloc::release(write.storage, view, &old.value, &mut additions);
        if write.dry_run {
            return Ok(old.object.clone());
        }
        self.delete_endpoints(write, view, old, &mut additions)?;
        additions.preconditions.extend(old.object.renewal_precondition());
        let op = Op::Delete { key: old.object.key.to_string() };
        let name = old.value["metadata"]["name"].as_str().unwrap_or_default();
        match propose(self, write, old.precondition(), op, Priority::High, additions, || write.modified(name))
            .await
        {
            Ok(applied) => applied.objects.first().cloned().ok_or_else(no_object),
            Err(Failure::Conflict(status)) => Err(Failure::Stale(status)),
            Err(other) => Err(other),
        }
    }

    /// Replaces an object without admission and validation, as bindings and deletions do. Returns its new bytes.
    pub async fn overwrite(&self, write: &Write<'_>, old: &Object, next: Value) -> Result<Bytes, Failure> {
        self.overwrite_with(write, old, next, TxnAdditions::default()).await
    }

    /// Like [`Writer::overwrite`], with additional operations in the same transaction.
    pub async fn overwrite_with(
        &self,
        write: &Write<'_>,
        old: &Object,
        next: Value,
        mut additions: TxnAdditions,
    ) -> Result<Bytes, Failure> {
        let put = converted_put(self, write, old.key.to_string(), &next).await?;
        if write.dry_run {
            return Ok(with_version(&put, old.revision));
        }
        if let Some(recorder) = &self.recorder
            && recorder.is_tracked(write, &next)
        {
            recorder.pass_over(&self.store.local_view().await?, old, &put, &mut additions);
        }
        let priority = priority_of_update(write, &next);
        drop(next);
        let precondition = old.precondition();
        additions.preconditions.extend(old.renewal_precondition());
        let outcome =
            propose(self, write, precondition, Op::Put(put), priority, additions, || modified(write, old));
        match outcome.await {
            Ok(applied) => first(&applied),
            Err(Failure::Conflict(status)) => Err(Failure::Stale(status)),
            Err(other) => Err(other),
        }
    }
}

/// Returns the priority of an update to `next`. Deletions and the handling of failures continue in a full store.
fn priority_of_update(write: &Write<'_>, next: &Value) -> Priority {
    let is_needed = write.subresource == Some("status")
        || next["metadata"]["deletionTimestamp"].is_string()
        || FAILOVER_RESOURCES.contains(&(write.storage.group.as_str(), write.storage.plural.as_str()));
    if is_needed { Priority::High } else { Priority::Normal }
}

/// Commits one change with its additions. A conflict on the object's own precondition returns `mine`; one on any other
/// precondition means that the basis of the decision has changed.
async fn propose(
    writer: &Writer,
    write: &Write<'_>,
    own: Precondition,
    op: Op,
    priority: Priority,
    additions: TxnAdditions,
    mine: impl FnOnce() -> Status,
) -> Result<Applied, Failure> {
    let definition = definition_precondition(write);
    // This follows the precondition, so that it sees a deletion that began at its revision.
    if matches!(own, Precondition::Absent { .. }) {
        refuse_terminating(write)?;
    }
    let mut preconditions = vec![own];
    preconditions.extend(definition);
    preconditions.extend(additions.preconditions);
    preconditions.extend(write.epoch.cloned());
    let mut ops = vec![op];
    ops.extend(additions.ops);
    let txn = Txn { preconditions, ops };
    let outcome = match &writer.recorder {
        Some(recorder) => propose_recorded(writer, &**recorder, txn, priority).await,
        None => writer.propose(txn, priority).await,
    };
    outcome.map_err(|error| match error {
        WriteError::Rejected(Rejection::Conflict { precondition: Some(0), .. }) => Failure::Conflict(mine()),
        WriteError::Rejected(Rejection::Conflict { .. }) => Failure::Stale(write_error_status(error)),
        other => Failure::Final(write_error_status(other)),
    })
}

/// Commits a transaction, and repeats it with less of the recorder's entries if the store refuses those.
async fn propose_recorded(
    writer: &Writer,
    recorder: &dyn WriteRecorder,
    mut txn: Txn,
    priority: Priority,
) -> Result<Applied, WriteError> {
    let entry_bytes = recorder.bytes_in(&txn);
    let outcome = loop {
        let fallback = recorder.fallback(&txn);
        let outcome = writer.propose(txn, priority).await;
        let may_help = outcome.as_ref().is_err_and(|error| recorder.may_have_caused(error));
        match fallback {
            Some(smaller) if may_help => txn = smaller,
            _ => break outcome,
        }
    };
    if entry_bytes > 0 {
        recorder.count_bytes(entry_bytes);
    }
    outcome
}

/// Returns the conflict for an object that has changed.
fn modified(write: &Write<'_>, object: &Object) -> Status {
    write.modified(object.key.rsplit('/').next().unwrap_or_default())
}

fn first(applied: &Applied) -> Result<Bytes, Failure> {
    Ok(applied.objects.first().ok_or_else(no_object)?.bytes()?)
}

fn no_object() -> Failure {
    Failure::Final(Status::internal("the store applied the write and returned no object"))
}

/// Refuses objects that are nested too deeply, unless they already were. `managedFields` are nested deeper than the
/// object that they describe.
fn check_depth(object: &Value, old: Option<&Value>) -> Result<(), Status> {
    let depth = object.depth();
    if depth <= MAX_OBJECT_DEPTH || old.is_some_and(|old| depth <= old.depth()) {
        return Ok(());
    }
    let message = format!("the object is nested {depth} levels deep, the limit is {MAX_OBJECT_DEPTH}");
    Err(Status::bad_request(message))
}

/// Encodes an object in the requested version.
async fn converted_put(
    writer: &Writer,
    write: &Write<'_>,
    key: String,
    object: &Value,
) -> Result<Put, Status> {
    let converted = convert::storable(&writer.webhooks, write.storage, object).await?;
    encoded(write.storage, key, converted.as_ref().unwrap_or(object))
}

/// Confirms with a linearizable read that an unchanged object is the newest, before it is returned.
async fn confirm_unchanged(writer: &Writer, write: &Write<'_>, old: &Stored) -> Result<(), Failure> {
    let view = writer.store.view(Consistency::Linearizable).await.map_err(|e| read_error_status(&e))?;
    writer.served.check_definition(write.resource, &view)?;
    match write.served(&writer.store, view).get(&old.object.key) {
        Some(now) if now.revision == old.object.revision => Ok(()),
        _ => Err(Failure::Stale(write.modified(old.value["metadata"]["name"].as_str().unwrap_or_default()))),
    }
}

/// Compares objects without their resourceVersion.
fn same(new: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return new == old };
    new.len() == old.len()
        && new.iter().all(|(key, value)| match (key.as_str(), old.get(key)) {
            ("metadata", Some(other)) => same_metadata(value, other),
            (_, Some(other)) => value == other,
            (_, None) => false,
        })
}

fn same_metadata(new: &Value, old: &Value) -> bool {
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return new == old };
    let fields = |m: &api::json::Map| m.keys().filter(|k| *k != "resourceVersion").count();
    let equal = |(key, value): (&String, &Value)| match key.as_str() {
        "resourceVersion" => true,
        "managedFields" => same_managers(value, old.get(key)),
        _ => old.get(key) == Some(value),
    };
    fields(new) == fields(old) && new.iter().all(equal)
}

/// Compares managers without their times.
fn same_managers(new: &Value, old: Option<&Value>) -> bool {
    let (Some(new), Some(old)) = (new.as_array(), old.and_then(Value::as_array)) else {
        return Some(new) == old;
    };
    let names = ["manager", "operation", "apiVersion", "fieldsV1", "subresource"];
    new.len() == old.len() && new.iter().zip(old).all(|(a, b)| names.iter().all(|n| a[n] == b[n]))
}

/// Returns the encoded bytes with a revision at the position where the store inserts it.
fn with_version(put: &Put, revision: u64) -> Bytes {
    let at = put.splice_at.map_or(0, |at| at as usize);
    let mut bytes = put.value[..at].to_vec();
    bytes.extend_from_slice(revision.to_string().as_bytes());
    bytes.extend_from_slice(&put.value[at..]);
    Bytes::from(bytes)
}
