//! The plan or the result of an undo, as the user sees it.

use std::collections::BTreeSet;

use api::Status;
use api::json::{Value, json, remove, text};
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::request::Need;

/// Result of an undo, or of its dry run.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Digest of the plan.
    pub plan: String,
    /// Revision of the oldest change that is undone.
    pub revision: Option<u64>,
    /// The changes that are undone, the newest first.
    pub changes: Vec<Change>,
    /// The object before the undo, without its status and the server's metadata; null if it does not exist.
    pub before: Value,
    /// The object after the undo, in the same form.
    pub after: Value,
    /// That of the object before the undo.
    pub resource_version: Option<String>,
    pub restored: Vec<Restored>,
    /// Objects that are left out on purpose.
    pub skipped: Vec<LeftOut>,
    /// In a plan, objects and data that are lost for good. In a result, all that did not come back.
    pub failed: Vec<LeftOut>,
    /// Objects with an obstacle that the user can remove.
    pub blocked: Vec<LeftOut>,
    /// The plan is refused unless this is empty.
    pub needs: BTreeSet<Need>,
    pub warnings: Vec<String>,
}

/// An entry of the history.
#[derive(Debug, Serialize)]
pub struct Change {
    pub revision: u64,
    pub verb: String,
    pub user: String,
    pub time: String,
}

impl Change {
    pub(crate) fn from_entry(entry: &Value) -> Self {
        let [verb, user, time] = ["verb", "user", "time"].map(|name| text(entry, name).to_owned());
        Self { revision: entry["revision"].as_u64().unwrap_or_default(), verb, user, time }
    }
}

/// A restored object.
#[derive(Debug, Serialize)]
pub struct Restored {
    pub object: String,
    /// Differences from the deleted object, and effects on other objects.
    pub notes: Vec<String>,
}

/// Something that is not restored.
#[derive(Debug, Serialize)]
pub struct LeftOut {
    pub object: String,
    pub reason: String,
}

impl Outcome {
    pub(crate) fn skip(&mut self, object: impl ToString, reason: impl Into<String>) {
        self.skipped.push(LeftOut { object: object.to_string(), reason: reason.into() });
    }

    pub(crate) fn fail(&mut self, object: impl ToString, reason: impl Into<String>) {
        self.failed.push(LeftOut { object: object.to_string(), reason: reason.into() });
    }

    pub(crate) fn block(&mut self, object: impl ToString, reason: impl Into<String>, need: Need) {
        self.blocked.push(LeftOut { object: object.to_string(), reason: reason.into() });
        self.needs.insert(need);
    }

    /// Sets the digest. It covers the writes and the names of all that is left out, but no reasons, which may contain times.
    pub(crate) fn seal(&mut self, writes: &Value) {
        let names = [&self.skipped, &self.failed, &self.blocked]
            .map(|list| list.iter().map(|one| &one.object).collect::<Vec<_>>());
        let covered = json!({ "changes": self.changes, "leftOut": names, "writes": writes });
        self.plan = hex::encode(Sha256::digest(api::json::to_vec(&covered)));
    }

    pub(crate) fn require_unblocked(&self) -> Result<(), Status> {
        match self.blocked.first().filter(|_| !self.needs.is_empty()) {
            Some(LeftOut { object, reason }) => Err(Status::bad_request(format!(
                "cannot restore {object}: {reason}. The request needs the options {}",
                json!(self.needs)
            ))),
            None => Ok(()),
        }
    }
}

/// Returns an object without its status and the metadata that the server maintains.
pub fn comparable(mut object: Value) -> Value {
    remove(&mut object, "status");
    for name in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
        remove(&mut object, &format!("metadata.{name}"));
    }
    object
}
