//! Creates an object.

use std::sync::atomic::Ordering;

use api::Status;
use serde_json::Value;

use super::{Committed, Decoded, Writer};
use crate::write::Write;

/// Maximum number of generated names that are tried (Kubernetes' RetryGenerateName).
const MAX_GENERATED_NAMES: usize = 8;

impl Writer {
    /// Creates a decoded object.
    pub async fn create(&self, write: &Write<'_>, object: Value) -> Result<Committed, Status> {
        let meta = &object["metadata"];
        let generated = meta["name"].as_str().unwrap_or_default().is_empty()
            && meta["generateName"].as_str().is_some_and(|n| !n.is_empty());
        let mut last = None;
        for _ in 0..if generated { MAX_GENERATED_NAMES } else { 1 } {
            match self.create_once(write, &object).await {
                Err(status) if generated && status.reason == "AlreadyExists" => last = Some(status),
                other => return other,
            }
        }
        let name = last.and_then(|s| s.details).map(|d| d.name).unwrap_or_default();
        Err(Status::generate_name_conflict(&write.resource.group, &write.resource.plural, &name))
    }

    async fn create_once(&self, write: &Write<'_>, object: &Value) -> Result<Committed, Status> {
        refuse_terminating(write)?;
        self.attempt_write(write, |view| async move {
            let decoded = Decoded::new(write.resource, object.clone(), Vec::new());
            let admitted = decoded.admit(self, write, &view, None).await?;
            let had_version = admitted.had_version;
            let valid = admitted.validate(self, write, &view, None).await?;
            // In Kubernetes the store refuses it, which a dry run does not reach.
            if had_version && !write.dry_run {
                let message = "resourceVersion should not be set on objects to be created";
                return Err(Status::failure(500, "", message).into());
            }
            let existing = view.get(&write.key(valid.name()));
            valid.create(self, write, existing).await
        })
        .await
    }
}

/// Refuses new objects of a definition that is being deleted.
pub fn refuse_terminating(write: &Write<'_>) -> Result<(), Status> {
    let custom = write.resource.custom.as_ref();
    if !custom.is_some_and(|c| c.family.terminating.load(Ordering::Relaxed)) {
        return Ok(());
    }
    let mut status = Status::method_not_allowed(&write.resource.group, &write.resource.plural, "create");
    status.message = "create not allowed while custom resource definition is terminating".into();
    Err(status)
}
