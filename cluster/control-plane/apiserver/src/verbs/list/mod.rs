//! The verb `list`: streams the stored bytes of all matching objects from one view.

pub(crate) mod list_body;
pub(crate) mod page;

use api::Status;
use api::json::{Value, json};
use api::protobuf::ListWriter;
use bytes::Bytes;
use http::StatusCode;
use registry::encryption::DecryptError;

use super::call::Call;
use super::converted::{are_served_as_stored, served_objects};
use super::encoding_cache::{EncodingCache, Form};
use super::select::Selection;
use super::{leases, removed_keys};
use crate::reply::{self, Reply};
use crate::request::{MediaType, Representation};
use list_body::{ItemConverter, ItemEncoding, ListItems, ProtobufItems, body};
use page::Page;
use registry::storage::Object;

pub(crate) async fn list(call: &Call, encodings: &EncodingCache) -> Result<Reply, Status> {
    call.store().check_contact()?;
    let selection = Selection::from_request(call)?.with_cache(encodings);
    leases::refresh(call, &selection).await;
    let mut page = Page::from_request(call).await?;
    page.view = leases::served(call, page.view);
    call.check_definition(&page.view)?;
    if call.accept.representation == Representation::Metadata {
        return Err(call.list_not_acceptable());
    }
    let (objects, next, remaining) = match select_page(call, &selection, &page).await {
        Ok(selected) => selected,
        Err(error) => return Err(removed_keys::status(call.store(), page.view.revision(), error).await),
    };
    let mut meta = json!({"resourceVersion": page.view.revision().to_string()});
    if let Some(last) = next {
        meta["continue"] = page.token_after(&last).into();
        if selection.matches_all() {
            meta["remainingItemCount"] = remaining.into();
        }
    }
    let serves = are_served_as_stored(encodings, &call.resource, &objects).await?;
    let whole = call.accept.representation == Representation::Object && serves;
    let metadata = call.accept.is_metadata() && (serves || call.resource.custom.is_none());
    match call.accept.media_type {
        MediaType::Json if whole && !call.pretty() => return json_list(call, &meta, objects),
        MediaType::Protobuf if whole || metadata => {
            return protobuf_list(call, encodings, &meta, objects).await;
        }
        MediaType::Json if (serves || call.resource.custom.is_none()) && !call.pretty() => {
            return converted_list(call, &meta, objects);
        }
        _ => {}
    }
    call.request.stage_results.context.load.record_size(objects.iter().map(Object::size).sum()).await;
    let mut items = served_objects(&call.writer().webhooks, encodings, &call.resource, &objects).await?;
    items.retain(|item| selection.matches_converted(&call.resource, item));
    call.list_reply(meta, items)
}

/// Number of objects checked between yields to other tasks.
const OBJECTS_PER_YIELD: usize = 500;

/// Returns the objects of the page, the last key if more objects follow, and the number of those.
async fn select_page(
    call: &Call,
    selection: &Selection,
    page: &Page,
) -> Result<(Vec<Object>, Option<String>, usize), DecryptError> {
    let limit = page.limit.unwrap_or(usize::MAX);
    let mut objects = Vec::new();
    let mut more = false;
    let candidates = selection.candidates(call.store(), &page.view, page.after.as_deref()).await;
    for (index, object) in candidates.enumerate() {
        if index % OBJECTS_PER_YIELD == OBJECTS_PER_YIELD - 1 {
            tokio::task::yield_now().await;
        }
        if selection.matches(&object)? {
            if objects.len() == limit {
                more = true;
                break;
            }
            objects.push(object);
        }
    }
    objects.iter().try_for_each(Object::check_key)?;
    let last = objects.last().filter(|_| more).map(|o: &Object| o.key.to_string());
    let counted = last.as_deref().filter(|_| selection.matches_all());
    let remaining = counted.map_or(0, |last| page.view.count_after(&selection.prefix, last));
    Ok((objects, last, remaining))
}

fn json_list(call: &Call, meta: &Value, objects: Vec<Object>) -> Result<Reply, Status> {
    let head = list_head(&call.resource.list_kind, &call.resource.api_version(), meta);
    let size = head.len() + 3 + objects.iter().map(|o| o.size() + 1).sum::<usize>();
    respond(call, ListItems::new(head.into(), objects, ItemEncoding::json(&call.resource)), size)
}

/// Returns the beginning of a JSON list, before its items.
fn list_head(kind: &str, api_version: &str, meta: &Value) -> String {
    let kind = Value::from(kind);
    let api_version = Value::from(api_version);
    format!("{{\"kind\":{kind},\"apiVersion\":{api_version},\"metadata\":{meta},\"items\":[")
}

/// Responds with tables, metadata, or objects of another version than the stored one.
fn converted_list(call: &Call, meta: &Value, objects: Vec<Object>) -> Result<Reply, Status> {
    let converter = ItemConverter {
        resource: call.resource.clone(),
        accept: call.accept,
        include: call.include_object()?,
        now: jiff::Timestamp::now(),
        written: Vec::new(),
    };
    let head = match call.accept.representation {
        Representation::Table => {
            let table = call.accept.with_requested_version(api::responses::table::empty(
                &call.resource,
                meta.clone(),
                true,
            ));
            let mut text = table.to_string();
            text.truncate(text.len() - 1);
            text + ",\"rows\":["
        }
        Representation::Metadata | Representation::MetadataList => {
            list_head("PartialObjectMetadataList", call.accept.metadata_version(), meta)
        }
        Representation::Object => list_head(&call.resource.list_kind, &call.resource.api_version(), meta),
    };
    let size = head.len() + 3 + objects.iter().map(|o| o.size() + 1).sum::<usize>();
    respond(call, ListItems::new(head.into(), objects, ItemEncoding::Converted(converter)), size)
}

/// Responds in protobuf. Its length prefixes precede the items, so these are measured first. Encoded items are kept
/// up to a limit; the others come from the server's cache when they are sent, or are encoded again.
async fn protobuf_list(
    call: &Call,
    encodings: &EncodingCache,
    meta: &Value,
    objects: Vec<Object>,
) -> Result<Reply, Status> {
    let refused = |e| reply::not_encodable(&e);
    let own = call.resource.api_version();
    let (version, kind, list_kind) = match call.accept.representation {
        Representation::Object => {
            (own.as_str(), call.resource.kind.as_str(), call.resource.list_kind.as_str())
        }
        _ => (call.accept.metadata_version(), "PartialObjectMetadata", "PartialObjectMetadataList"),
    };
    let writer = ListWriter::new(version, kind).map_err(refused)?;
    let is_whole = call.accept.representation == Representation::Object;
    let form = if is_whole { Form::Protobuf } else { Form::ProtobufMetadata };
    let cache = encodings.clone();
    let mut list_items =
        ListItems::new(Bytes::new(), objects, ItemEncoding::Protobuf(ProtobufItems { writer, cache, form }));
    let items = list_items.measure().await?;
    let head = ListWriter::head(version, list_kind, meta.to_string().as_bytes(), items).map_err(refused)?;
    let size = head.len() + items + ListWriter::TAIL.len();
    respond(call, list_items.with_head(head.into()), size)
}

fn respond(call: &Call, list_items: ListItems, size: usize) -> Result<Reply, Status> {
    let gzip = size > reply::GZIP_THRESHOLD_BYTES
        && reply::accepts_gzip(call.request.header(http::header::ACCEPT_ENCODING));
    let mut reply = reply::bytes(StatusCode::OK, call.accept.content_type(), Bytes::new());
    *reply.body_mut() = body(list_items, size, gzip)
        .map_err(|e| Status::internal(format!("cannot encode a stored object: {e}")))?;
    if gzip {
        reply::mark_compressed(&mut reply);
    }
    Ok(reply)
}
