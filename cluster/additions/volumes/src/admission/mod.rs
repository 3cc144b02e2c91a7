//! The checks of writes. `hooks` guards the commands in the annotations of pods, and `objects` this crate's kinds and records.

mod hooks;
mod objects;

use std::future::ready;

use api::json::Value;
use registry::admission::{AdmissionExtension, Attributes, Check};

use api::well_known::OWN_GROUP;

/// The addition's part in admission.
#[derive(Debug)]
pub struct VolumeAdmission;

impl AdmissionExtension for VolumeAdmission {
    fn check<'a>(&self, attributes: &'a Attributes<'a>, object: &'a Value) -> Check<'a> {
        let is_update = attributes.old.is_some();
        let check_object = || -> Check<'a> { Some(Box::pin(ready(objects::check(attributes, object)))) };
        match attributes.target() {
            ("", "pods", "binding") | ("", "bindings", "") => {
                Some(Box::pin(hooks::check(attributes, object)))
            }
            ("", "pods", _) if is_update => Some(Box::pin(hooks::check(attributes, object))),
            ("", "persistentvolumes", _) if is_update => check_object(),
            (OWN_GROUP, ..) => check_object(),
            _ => None,
        }
    }
}
