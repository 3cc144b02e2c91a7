//! Discovery and OpenAPI. For an unknown group or version, the custom resource definitions are refreshed before the
//! request fails.

use api::Status;
use api::json::Value;
use bytes::Bytes;
use http::StatusCode;
use http::header::{ACCEPT, ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use kinds::discovery;
use registry::served::ServedCell;
use registry::storage::Store;

use crate::aggregate::Aggregation;
use crate::nodes::resource_metrics;
use crate::reply::{self, Reply};
use crate::request::{Negotiated, Request, ResponseKind};

const AGGREGATED_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// Media type that older clients request. It is malformed, so Go cannot parse it in a response: the response always
/// has the newer name.
const PROTOBUF_REQUESTED: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Returns whether the client accepts aggregated discovery (v2; the older v2beta1 is not supported).
fn wants_aggregated(request: &Request) -> bool {
    let accept = request.header(ACCEPT);
    accept.split(',').any(|clause| {
        let has = |word: &str| clause.split(';').any(|p| p.trim() == word);
        has("g=apidiscovery.k8s.io") && has("v=v2") && has("as=APIGroupDiscoveryList")
    })
}

fn document(request: &Request, value: &Value) -> Result<Reply, Status> {
    // Unsupported forms are ignored instead of refused if the client also accepts JSON.
    let accept = Negotiated::from_accept(request.header(ACCEPT), ResponseKind::Document)?;
    Ok(reply::value(StatusCode::OK, accept, value, request.pretty()))
}

pub(crate) fn core_versions(
    served: &ServedCell,
    advertise: &str,
    request: &Request,
) -> Result<Reply, Status> {
    if wants_aggregated(request) {
        return Ok(reply_with_etag(request, AGGREGATED_DISCOVERY, served.get().aggregated_core()));
    }
    document(request, &discovery::core_versions(advertise))
}

pub(crate) fn groups(aggregation: &Aggregation, request: &Request) -> Result<Reply, Status> {
    if wants_aggregated(request) {
        return Ok(reply_with_etag(request, AGGREGATED_DISCOVERY, aggregation.aggregated()));
    }
    document(request, &aggregation.groups())
}

pub(crate) async fn group(
    store: &Store,
    served: &ServedCell,
    aggregation: &Aggregation,
    request: &Request,
) -> Result<Reply, Status> {
    let name = segment(request, 1);
    let find = || aggregation.group(name);
    let found = find_or_refresh(store, served, find).await?;
    document(request, &found)
}

pub(crate) async fn resources(
    store: &Store,
    served: &ServedCell,
    request: &Request,
) -> Result<Reply, Status> {
    let (group, version) = match segment(request, 0) {
        "api" => ("", segment(request, 1)),
        _ => (segment(request, 1), segment(request, 2)),
    };
    let find = || {
        let served = served.get();
        match resource_metrics::is_built_in(&served, group, version) {
            true => Some(resource_metrics::resource_list(version)),
            false => discovery::resources(&served.resource_set, group, version)
                .and_then(|list| served.runtime_config.filter_resource_list(group, version, list)),
        }
    };
    let found = find_or_refresh(store, served, find).await?;
    document(request, &found)
}

fn segment(request: &Request, index: usize) -> &str {
    request.info.path.split('/').filter(|s| !s.is_empty()).nth(index).unwrap_or_default()
}

async fn find_or_refresh<T>(
    store: &Store,
    served: &ServedCell,
    find: impl Fn() -> Option<T>,
) -> Result<T, Status> {
    if let Some(found) = find() {
        return Ok(found);
    }
    served.refresh(&store.fresh_view().await?);
    find().ok_or_else(Status::no_such_path)
}

/// Serves `/openapi/v2`.
pub(crate) fn openapi_v2(aggregation: &Aggregation, request: &Request) -> Result<Reply, Status> {
    let accept = request.header(ACCEPT);
    let clause = |c: &str| c.split(';').next().unwrap_or_default().trim().to_owned();
    for wanted in accept.split(',').map(clause) {
        match wanted.as_str() {
            PROTOBUF | PROTOBUF_REQUESTED => {
                return Ok(reply_with_etag(request, PROTOBUF, aggregation.openapi_v2_protobuf()));
            }
            "application/json" | "*/*" | "application/*" | "" => break,
            _ => {}
        }
    }
    Negotiated::from_accept(accept, ResponseKind::Document)?;
    Ok(reply_with_etag(request, "application/json", aggregation.openapi_v2_json()))
}

/// Serves `/openapi/v3`.
pub(crate) fn openapi_v3_index(aggregation: &Aggregation, request: &Request) -> Result<Reply, Status> {
    Ok(reply_with_etag(request, "application/json", aggregation.openapi_v3_index()))
}

/// Serves `/openapi/v3/apis/GROUP/VERSION`. With the right hash in the query it can be cached forever.
pub(crate) async fn openapi_v3(
    store: &Store,
    served: &ServedCell,
    request: &Request,
) -> Result<Reply, Status> {
    let path = request.info.path.strip_prefix("/openapi/v3/").unwrap_or_default().trim_end_matches('/');
    Negotiated::from_accept(request.header(ACCEPT), ResponseKind::Document)?;
    let (bytes, etag) = find_or_refresh(store, served, || served.get().openapi_v3(path)).await?;
    if request.header(IF_NONE_MATCH).trim_matches('"') == etag {
        return Ok(reply::bytes(StatusCode::NOT_MODIFIED, "application/json", Bytes::new()));
    }
    let mut reply = reply::bytes(StatusCode::OK, "application/json", bytes);
    set_etag(&mut reply, &etag);
    if request.query.get("hash") == served.get().v3_hash(path) {
        let forever = HeaderValue::from_static("public, immutable");
        reply.headers_mut().insert(http::header::CACHE_CONTROL, forever);
    }
    Ok(reply)
}

fn reply_with_etag(request: &Request, content_type: &'static str, bytes: Bytes) -> Reply {
    let etag = short_etag(&bytes);
    if request.header(IF_NONE_MATCH).trim_matches('"') == etag {
        return reply::bytes(StatusCode::NOT_MODIFIED, content_type, Bytes::new());
    }
    let mut reply = reply::bytes(StatusCode::OK, content_type, bytes);
    reply.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    set_etag(&mut reply, &etag);
    reply
}

fn set_etag(reply: &mut Reply, etag: &str) {
    if let Ok(value) = HeaderValue::from_str(&format!("\"{etag}\"")) {
        reply.headers_mut().insert(ETAG, value);
    }
}

/// Returns length and checksum: enough to detect a change, and cheap for documents of megabytes.
fn short_etag(bytes: &Bytes) -> String {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    format!("{:X}-{:08X}", bytes.len(), crc.sum())
}
