//! Responses.
//!
//! - `body`: complete or streamed bodies; `socket`: a streamed body over a WebSocket
//! - `stall_monitor`: ends responses whose clients accept no data

mod body;
pub(crate) mod socket;
mod stall_monitor;

pub use body::{ApiBody, BoxError};
pub(crate) use stall_monitor::StallMonitor;

use std::io::Write as _;

use api::Status;
use api::json::Value;
use api::protobuf::NotEncodable;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, VARY,
};
use http::{Response, StatusCode};

use crate::request::{MediaType, Negotiated};
use registry::request::offload;

pub(crate) type Reply = Response<ApiBody>;

static WARNING: HeaderName = HeaderName::from_static("warning");
/// Largest response that is sent in one piece and never compressed, in bytes (Kubernetes' threshold).
pub(crate) const GZIP_THRESHOLD_BYTES: usize = 128 << 10;
/// Kubernetes limits the warnings per response.
const MAX_WARNINGS: usize = 64;
const MAX_WARNING_CHARS: usize = 256;

/// Responds with bytes of a media type.
pub(crate) fn bytes(code: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(ApiBody::full(body));
    *reply.status_mut() = code;
    let headers = reply.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    reply
}

/// Responds with JSON bytes, converted to the accepted media type.
pub(crate) fn json(code: StatusCode, accept: Negotiated, body: Bytes, pretty: bool) -> Reply {
    let encoded = match accept.media_type {
        MediaType::Json if !pretty && !accept.pretty => Ok(body),
        MediaType::Protobuf => protobuf(&body),
        media_type => convert_media_type(media_type, &body),
    };
    match encoded {
        Ok(body) => bytes(code, accept.content_type(), body),
        Err(error) => status(&error, Negotiated::JSON, pretty),
    }
}

/// Encodes protobuf. A stored value that does not fit the schema is left out: it must not make the rest of a list
/// unreadable.
fn protobuf(json: &[u8]) -> Result<Bytes, Status> {
    let encoded = api::protobuf::from_json_lossy(json).map_err(|e| not_encodable(&e))?;
    if let Some(why) = encoded.left_out {
        tracing::error!(why, "a response in protobuf omits a stored value");
    }
    Ok(encoded.body)
}

/// Status for an object without a protobuf encoding.
pub(crate) fn not_encodable(error: &NotEncodable) -> Status {
    match error {
        NotEncodable::Unknown(..) => Status::failure(406, "NotAcceptable", error.to_string()),
        NotEncodable::Mismatch(_) => Status::internal(error.to_string()),
    }
}

fn convert_media_type(media_type: MediaType, body: &Bytes) -> Result<Bytes, Status> {
    let failed = |e: &dyn std::fmt::Display| Status::internal(format!("cannot encode a response: {e}"));
    let value: Value = serde_json::from_slice(body).map_err(|e| failed(&e))?;
    match media_type {
        MediaType::Yaml => serde_saphyr::to_string(&value).map(Bytes::from).map_err(|e| failed(&e)),
        MediaType::Json | MediaType::Protobuf => {
            let mut text = serde_json::to_string_pretty(&value).map_err(|e| failed(&e))?;
            text.push('\n');
            Ok(text.into())
        }
    }
}

/// Responds with a JSON value in the accepted media type.
pub(crate) fn value(code: StatusCode, accept: Negotiated, body: &Value, pretty: bool) -> Reply {
    json(code, accept, api::json::to_vec(body).into(), pretty)
}

/// Removes `kind` and `apiVersion` from an object of a built-in kind, as Kubernetes does in lists. Go clients drop
/// these fields from single objects, and compare those with list items.
pub(crate) fn as_list_item(resource: &api::Resource, object: &mut Value) {
    if let Some(members) = object.as_object_mut().filter(|_| resource.custom.is_none()) {
        members.retain(|name, _| name != "kind" && name != "apiVersion");
    }
}

pub(crate) fn text(code: StatusCode, body: impl Into<String>) -> Reply {
    bytes(code, "text/plain; charset=utf-8", body.into())
}

/// Responds with a Status: an error, or a success without an object.
pub(crate) fn status(status: &Status, accept: Negotiated, pretty: bool) -> Reply {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut reply = value(code, accept, &status.to_json(), pretty);
    if let Some(details) = status.details.as_ref().filter(|d| d.retry_after_seconds > 0) {
        reply.headers_mut().insert(RETRY_AFTER, details.retry_after_seconds.into());
    }
    reply
}

/// Compresses a complete response above Kubernetes' size threshold if the client accepts gzip.
pub(crate) fn compress(reply: &mut Reply, accept_encoding: &str) {
    let Some(body) =
        reply.body().ready().filter(|b| b.len() > GZIP_THRESHOLD_BYTES && accepts_gzip(accept_encoding))
    else {
        return;
    };
    let compress = || {
        let mut gzip = GzEncoder::new(Vec::with_capacity(body.len() / 4), Compression::fast());
        gzip.write_all(body).and_then(|()| gzip.finish())
    };
    // Writing to memory cannot fail. If it did, the response would be sent uncompressed.
    if let Ok(compressed) = offload::run(body.len(), compress) {
        *reply.body_mut() = ApiBody::full(compressed);
        mark_compressed(reply);
    }
}

/// Sets the headers of a compressed body.
pub(crate) fn mark_compressed(reply: &mut Reply) {
    reply.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    reply.headers_mut().append(VARY, HeaderValue::from_static("Accept-Encoding"));
}

pub(crate) fn accepts_gzip(header: &str) -> bool {
    header.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        parts.next() == Some("gzip") && parts.next() != Some("q=0")
    })
}

/// Removes the body of a response to HEAD. HTTP/2 clients treat one as an error of the connection.
pub(crate) fn without_body(mut reply: Reply) -> Reply {
    if let Some(body) = reply.body().ready() {
        let length = body.len().into();
        reply.headers_mut().entry(CONTENT_LENGTH).or_insert(length);
    }
    reply.map(|_| ApiBody::empty())
}

/// Adds `Warning: 299` headers.
pub(crate) fn warn(reply: &mut Reply, warnings: &[String]) {
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let text: String = warning.chars().filter(|c| !c.is_control()).take(MAX_WARNING_CHARS).collect();
        let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{quoted}\"").as_bytes()) {
            reply.headers_mut().append(&WARNING, value);
        }
    }
}
