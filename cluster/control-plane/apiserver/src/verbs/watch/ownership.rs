//! Watch events for the garbage collector: only an object's identity, owner references, finalizers and deletionTimestamp.
//!
//! The collector watches all resources, but most changes are irrelevant to it, such as heartbeats and status updates.
//! They are not sent. No version of a resource changes this metadata, so objects need no conversion.

use api::Status;
use api::json::{ObjectWriter, reader, write_object};
use api::meta::OWNERSHIP_ONLY_HEADER;
use bytes::Bytes;
use registry::encryption::DecryptError;
use registry::storage::{Event, Object};
use store::EventKind;

use crate::request::{MediaType, Negotiated, Representation, Request};
use crate::verbs::select::Selection;

/// The fields of the metadata that are sent. A change of any but the first causes an event.
const FIELDS: [&str; 7] =
    ["resourceVersion", "uid", "namespace", "name", "ownerReferences", "finalizers", "deletionTimestamp"];

/// The JSON of each of [`FIELDS`].
type Fields<'j> = [Option<&'j str>; FIELDS.len()];

pub(super) fn is_requested(request: &Request) -> bool {
    request.headers.contains_key(OWNERSHIP_ONLY_HEADER)
}

/// Refuses selectors, whose matches can change without an event, and other encodings than JSON.
pub(super) fn check_request(accept: Negotiated, selection: &Selection) -> Result<(), Status> {
    let is_json = accept.media_type == MediaType::Json && accept.representation == Representation::Object;
    if is_json && selection.matches_all() {
        return Ok(());
    }
    let message =
        format!("a watch with the header {OWNERSHIP_ONLY_HEADER} must be for JSON and have no selector");
    Err(Status::bad_request(message))
}

/// Encodes an object that existed when the watch started.
pub(super) fn encode_initial(object: &Object) -> Result<Bytes, DecryptError> {
    let stored = object.bytes()?;
    Ok(encode("ADDED", &stored, fields(&stored)))
}

/// Encodes an event; `None` if it changes none of the fields.
pub(super) fn encode_event(event: &Event) -> Result<Option<Bytes>, DecryptError> {
    let stored = event.object.bytes()?;
    let new = fields(&stored);
    let event_type = match (event.kind, &event.previous) {
        (EventKind::Delete, _) => "DELETED",
        (EventKind::Put, None) => "ADDED",
        (EventKind::Put, Some(previous)) if new.is_some_and(|new| has_same_ownership(previous, new)) => {
            return Ok(None);
        }
        (EventKind::Put, Some(_)) => "MODIFIED",
    };
    Ok(Some(encode(event_type, &stored, new)))
}

/// Compares without the resourceVersion. Returns false for an old version whose encryption key has been removed.
fn has_same_ownership(object: &Object, expected: Fields<'_>) -> bool {
    object.bytes().is_ok_and(|stored| fields(&stored).is_some_and(|found| found[1..] == expected[1..]))
}

fn fields(stored: &[u8]) -> Option<Fields<'_>> {
    reader::members_of(str::from_utf8(stored).ok()?, "metadata", FIELDS).ok()
}

/// An object without valid metadata is sent whole, so that the client reports it.
fn encode(event_type: &str, stored: &[u8], fields: Option<Fields<'_>>) -> Bytes {
    let mut line = Vec::with_capacity(512);
    let mut event = ObjectWriter::new(&mut line);
    event.string("type", event_type);
    match fields {
        Some(fields) => {
            let present = FIELDS.into_iter().zip(fields).filter_map(|(name, json)| Some((name, json?)));
            let mut object = ObjectWriter::new(event.key("object"));
            write_object(object.key("metadata"), present, |out, json| out.extend_from_slice(json.as_bytes()));
            object.end();
        }
        None => event.key("object").extend_from_slice(stored),
    }
    event.end();
    line.push(b'\n');
    line.into()
}
