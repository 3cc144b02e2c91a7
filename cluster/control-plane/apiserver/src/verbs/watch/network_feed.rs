//! Watch events for the pod network: Nodes and EndpointSlices without the fields that agents do not read.
//!
//! Every node watches all of them, so the work grows with the square of the cluster's size. Two things keep it small: a change
//! of the other fields, such as the conditions of a Node, is not sent; and the more nodes watch, the more events are sent together.

use api::json::{Value, flag, items, items_mut, json, remove};
use api::meta::NETWORK_ONLY_HEADER;
use bytes::Bytes;
use registry::encryption::DecryptError;
use registry::storage::{Event, Object, Revision, WatchStream};
use store::EventKind;

use crate::proxy_wait::{NodeWatch, ProxyWaits};
use crate::request::{MediaType, Representation};
use crate::verbs::call::Call;
use crate::verbs::encoding_cache::{EncodingCache, Form};
use crate::verbs::select::Selection;

/// Slot of the encoding that all these watches share. It is empty for an event that is not sent.
const ENCODING_SLOT: usize = 4;

/// Returns whether a watch asks for these events, and can get them.
pub(super) fn is_requested(call: &Call) -> bool {
    let resource = (call.resource.group.as_str(), call.resource.plural.as_str());
    call.request.headers.contains_key(NETWORK_ONLY_HEADER)
        && matches!(resource, ("", "nodes") | ("discovery.k8s.io", "endpointslices"))
        && (call.accept.media_type, call.accept.representation) == (MediaType::Json, Representation::Object)
        && Selection::from_request(call).is_ok_and(|selection| selection.matches_all())
}

/// Lets deleted pods wait for the node that watches the EndpointSlices in this form. kube-proxy does not, and
/// never confirms.
pub(super) fn register_node(call: &Call, proxy_waits: &ProxyWaits, from: Revision) -> Option<NodeWatch> {
    let has_all_slices =
        call.resource.plural == "endpointslices" && call.namespace().is_empty() && is_requested(call);
    has_all_slices.then(|| proxy_waits.open_watch(&call.user, from))?
}

/// Encodes an object that existed when the watch started.
pub(super) fn encode_initial(cache: &EncodingCache, object: &Object) -> Result<Bytes, DecryptError> {
    cache.get_or_encode(Form::Network, object, || Ok(encode("ADDED", reduced(object)?, object)))
}

/// Keeps the changes of Nodes that are not sent, such as their periodic status, from waking the watch.
pub(super) fn ignore_unsent_events(call: &Call, cache: &EncodingCache, events: &WatchStream) {
    if call.resource.plural == "nodes" {
        let cache = cache.clone();
        events.wake_only_for(move |event| !matches!(encode_event(&cache, event), Ok(None)));
    }
}

/// Encodes an event; `None` if it changes none of the fields.
pub(super) fn encode_event(cache: &EncodingCache, event: &Event) -> Result<Option<Bytes>, DecryptError> {
    let line = match event.encoding(ENCODING_SLOT) {
        Some(line) => line,
        None => {
            // Watches that read the history do not share their events.
            let form = Form::NetworkEvent(event.revision);
            let line = cache.get_or_encode(form, &event.object, || encode_change(event))?;
            event.encoding_or_init(ENCODING_SLOT, || line)
        }
    };
    Ok((!line.is_empty()).then(|| line.clone()))
}

fn encode_change(event: &Event) -> Result<Bytes, DecryptError> {
    let new = reduced(&event.object)?;
    Ok(match (event.kind, &event.previous) {
        (EventKind::Delete, _) => encode("DELETED", new, &event.object),
        (EventKind::Put, None) => encode("ADDED", new, &event.object),
        (EventKind::Put, Some(old)) if reduced(old).is_ok_and(|old| old == new) && !may_be_awaited(&new) => {
            Bytes::new()
        }
        (EventKind::Put, Some(_)) => encode("MODIFIED", new, &event.object),
    })
}

/// Returns whether a deleted pod may wait until the nodes confirm the revision of this slice.
fn may_be_awaited(slice: &Value) -> bool {
    items(slice, "endpoints").iter().any(|endpoint| flag(endpoint, "conditions.terminating"))
}

/// Returns the fields that are sent, without the resourceVersion.
fn reduced(object: &Object) -> Result<Value, DecryptError> {
    let mut value = object.parse_value()?;
    for field in ["metadata.managedFields", "metadata.ownerReferences", "metadata.resourceVersion"] {
        remove(&mut value, field);
    }
    if let Some(status) = remove(&mut value, "status") {
        value["status"] = json!({
            "addresses": status["addresses"],
            "daemonEndpoints": status["daemonEndpoints"],
            "nodeInfo": {"containerRuntimeVersion": status["nodeInfo"]["containerRuntimeVersion"].as_str().unwrap_or_default()},
        });
    }
    items_mut(&mut value, "endpoints").for_each(|endpoint| drop(remove(endpoint, "targetRef")));
    Ok(value)
}

fn encode(event_type: &str, mut value: Value, object: &Object) -> Bytes {
    value["metadata"]["resourceVersion"] = object.revision.to_string().into();
    format!("{{\"type\":\"{event_type}\",\"object\":{value}}}\n").into()
}
