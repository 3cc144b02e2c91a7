//! The revision at which a watch starts, and its initial events.

use std::collections::VecDeque;

use api::Status;
use registry::storage::{Object, Revision};

use super::encode::{Initial, Part};
use crate::request::VersionMatch;
use crate::verbs::call::Call;
use crate::verbs::converted::{are_served_as_stored, served_objects};
use crate::verbs::encoding_cache::EncodingCache;
use crate::verbs::leases;
use crate::verbs::select::Selection;

/// Start of a watch.
pub(super) struct Start {
    pub from: Revision,
    /// Existing objects, which are sent as ADDED first.
    pub initial: VecDeque<Initial>,
    /// A bookmark ends the initial events.
    pub ends_with_bookmark: bool,
    /// The client gave the revision. It may be that of the last event received before a connection broke.
    pub is_resumed: bool,
}

/// Implements Kubernetes' combinations of resourceVersion, resourceVersionMatch and sendInitialEvents.
pub(super) async fn resolve_start(
    call: &Call,
    encodings: &EncodingCache,
    selection: &Selection,
    part: Part,
) -> Result<Start, Status> {
    let query = &call.request.query;
    let version = query.resource_version()?;
    let version_match = query.version_match()?;
    let forbidden = |message: &str| {
        Status::failure(422, "Invalid", format!("ListOptions.meta.k8s.io \"\" is invalid: {message}"))
    };
    let initial = query.optional_flag("sendInitialEvents");
    match (initial, version_match) {
        (Some(_), Some(VersionMatch::NotOlderThan)) | (None, None) => {}
        (Some(_), _) => {
            return Err(forbidden(
                "resourceVersionMatch: Forbidden: sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
            ));
        }
        (None, Some(_)) => {
            return Err(forbidden(
                "resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
            ));
        }
    }
    let from_newest = matches!(version, None | Some(0));
    let wants_initial = initial.unwrap_or(from_newest);
    if !wants_initial && !from_newest {
        // The client may have received only some events of this revision: the others are repeated, once they are here.
        wait_for_revision(call, version.unwrap_or(0)).await?;
        return Ok(Start {
            from: version.unwrap_or(0),
            initial: VecDeque::new(),
            ends_with_bookmark: false,
            is_resumed: true,
        });
    }
    leases::refresh(call, selection).await;
    let view = leases::served(call, call.view().await?);
    let objects = if wants_initial { selection.objects(call.store(), &view).await? } else { Vec::new() };
    let objects = match part {
        Part::Negotiated => initial_events(call, encodings, selection, objects).await?,
        Part::PodIdentity | Part::Ownership | Part::Network => {
            objects.into_iter().map(Initial::Stored).collect()
        }
    };
    Ok(Start {
        from: view.revision(),
        initial: objects,
        ends_with_bookmark: initial == Some(true),
        is_resumed: false,
    })
}

/// Returns the initial events. Custom resources of another version than the stored one are converted together.
async fn initial_events(
    call: &Call,
    encodings: &EncodingCache,
    selection: &Selection,
    objects: Vec<Object>,
) -> Result<VecDeque<Initial>, Status> {
    let resource = &call.resource;
    if resource.custom.is_none() || are_served_as_stored(encodings, resource, &objects).await? {
        return Ok(objects.into_iter().map(Initial::Stored).collect());
    }
    let mut served = served_objects(&call.writer().webhooks, encodings, resource, &objects).await?;
    served.retain(|object| selection.matches_converted(resource, object));
    Ok(served.into_iter().map(Initial::Served).collect())
}

/// Waits until this server has the revision from which a client resumes. Returns 410 if the cluster does not have it either:
/// the client knows a state that was lost, and would miss all changes up to that revision.
async fn wait_for_revision(call: &Call, from: Revision) -> Result<(), Status> {
    if call.store().local_view().await?.revision() >= from {
        return Ok(());
    }
    let current = call.store().fresh_view().await?.revision();
    // Some clients add one to the last revision that they have seen.
    match from > current.saturating_add(1) {
        true => Err(Status::expired(format!("too large resource version: {from}, current: {current}"))),
        false => Ok(()),
    }
}
