//! Refuses writes whose admission depends on objects that this server cannot read, as when it lacks an encryption key.

use api::Status;

use super::Attributes;
use crate::encryption::DecryptError;
use crate::served::{API_SERVICES, DEFINITIONS};

/// Returns the response to a write that needs an unreadable object. Another server may be able to read it.
pub(super) fn refusal(error: &DecryptError) -> Status {
    Status::service_unavailable(format!("this server cannot run admission: {error}"))
}

/// Returns whether a request continues although a policy or webhook configuration cannot be read.
///
/// The Leases of the controllers and the scheduler do not, so that these run on another server.
pub(super) fn is_exempt(attributes: &Attributes<'_>) -> bool {
    let is_own = attributes.write.user.node() == Some(attributes.name);
    match attributes.target() {
        // Heartbeats: without them, healthy pods would be stopped.
        ("coordination.k8s.io", "leases", "") | ("", "nodes", "status") if is_own => true,
        // The server's own objects, reviews, and the configuration itself.
        _ => attributes.write.request.is_none() || attributes.is_exempt(),
    }
}

/// Returns whether a request needs all definitions and APIServices. Discovery omits the resources of unreadable ones, so a
/// namespace would be removed with objects in it, and a definition could take names that are in use.
pub(super) fn needs_definitions(attributes: &Attributes<'_>) -> bool {
    matches!(
        attributes.target(),
        ("", "namespaces", "finalize") | ("apiextensions.k8s.io", "customresourcedefinitions", "")
    )
}

pub(super) fn check_definitions(attributes: &Attributes<'_>) -> Result<(), Status> {
    let check = |prefix| attributes.view.check_keys(prefix).map_err(|error| refusal(&error));
    [DEFINITIONS, API_SERVICES].into_iter().try_for_each(check)
}
