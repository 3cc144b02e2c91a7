//! Creates an object.

use api::Status;
use api::json::Value;

use super::definition::refuse_terminating;
use super::{Committed, Decoded, Writer};
use crate::write::Write;

/// Maximum number of generated names that are tried (Kubernetes' RetryGenerateName).
const MAX_GENERATED_NAMES: usize = 8;

type Source<'s> = &'s (dyn Fn() -> Result<Value, Status> + Sync);

impl Writer {
    /// Creates a decoded object.
    pub async fn create(&self, write: &Write<'_>, object: Value) -> Result<Committed, Status> {
        self.create_from(write, generates_name(&object), &|| Ok(object.clone())).await
    }

    /// Creates the object that `source` returns for each attempt.
    pub async fn create_from(
        &self,
        write: &Write<'_>,
        generates_name: bool,
        source: Source<'_>,
    ) -> Result<Committed, Status> {
        let mut last = None;
        for _ in 0..if generates_name { MAX_GENERATED_NAMES } else { 1 } {
            match self.create_once(write, source).await {
                Err(status) if generates_name && status.reason == "AlreadyExists" => last = Some(status),
                other => return other,
            }
        }
        let name = last.and_then(|s| s.details).map(|d| d.name).unwrap_or_default();
        Err(Status::generate_name_conflict(&write.resource.group, &write.resource.plural, &name))
    }

    async fn create_once(&self, write: &Write<'_>, source: Source<'_>) -> Result<Committed, Status> {
        refuse_terminating(write)?;
        self.attempt_write(write, |view| async move {
            let decoded = Decoded::new(write.resource, source()?, Vec::new());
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

/// Returns whether an object has a `generateName` in place of a name.
pub fn generates_name(object: &Value) -> bool {
    let is_set = |field: &str| object["metadata"][field].as_str().is_some_and(|name| !name.is_empty());
    !is_set("name") && is_set("generateName")
}
