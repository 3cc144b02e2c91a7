//! Result of an undo.

use api::json::Value;
use serde::Serialize;

/// Result of an undo, or of its dry run.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Revision of the change that is undone.
    pub revision: Option<u64>,
    /// The object before the undo, without its status and the server's metadata; null if it does not exist.
    pub before: Value,
    /// The object after the undo, in the same form.
    pub after: Value,
    /// That of the object before the undo.
    pub resource_version: Option<String>,
    pub restored: Vec<Restored>,
    pub failed: Vec<Failed>,
    pub warnings: Vec<String>,
}

/// A restored object.
#[derive(Debug, Serialize)]
pub struct Restored {
    pub object: String,
    /// Differences from the deleted object.
    pub notes: Vec<String>,
}

/// Something that was not restored.
#[derive(Debug, Serialize)]
pub struct Failed {
    pub object: String,
    pub reason: String,
}

impl Outcome {
    /// Records that something cannot be restored.
    pub fn fail(&mut self, object: impl ToString, reason: impl Into<String>) {
        self.failed.push(Failed { object: object.to_string(), reason: reason.into() });
    }
}
