//! The checks of writes. `hooks` guards the commands in the annotations of pods, and `objects` this crate's kinds and records.

mod hooks;
mod objects;

use api::Status;
use api::json::Value;
use futures::future::BoxFuture;
use registry::admission::{AdmissionExtension, Attributes};

use crate::kinds::GROUP;

/// The feature's part in admission.
pub const ADMISSION: AdmissionExtension = AdmissionExtension {
    settings: &[
        "after-backup",
        "backup",
        "backup-hook-container",
        "backup-hook-timeout",
        "backup-max-pause",
        "before-backup",
        "restore-partial",
    ],
    handles,
    check,
    warn: hooks::warn,
};

fn handles(attributes: &Attributes<'_>) -> bool {
    match attributes.target() {
        ("", "pods", "binding") | ("", "bindings", "") | (GROUP, ..) => true,
        ("", "pods" | "persistentvolumes", _) => attributes.old.is_some(),
        _ => false,
    }
}

fn check<'a>(attributes: &'a Attributes<'a>, object: &'a Value) -> BoxFuture<'a, Result<(), Status>> {
    match attributes.target() {
        ("", "pods" | "bindings", _) => Box::pin(hooks::check(attributes, object)),
        _ => Box::pin(std::future::ready(objects::check(attributes, object))),
    }
}
