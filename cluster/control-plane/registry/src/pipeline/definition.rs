//! Conditions that the definition of a custom resource sets for a write.

use std::sync::atomic::Ordering;

use api::Status;
use store::Precondition;

use crate::served::definition_key;
use crate::write::Write;

/// Returns the precondition that the definition still has the form that the write has used; `None` for built-in kinds.
pub(super) fn definition_precondition(write: &Write<'_>) -> Option<Precondition> {
    let custom = write.resource.custom.as_ref()?;
    let revision = custom.family.newest_revision.load(Ordering::Acquire);
    Some(Precondition::AtRevision { key: definition_key(custom), revision })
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
