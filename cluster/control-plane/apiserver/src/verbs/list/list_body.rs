//! Body of a list, generated while it is sent, so that a large list is never in memory as a whole.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::Arc;

use api::protobuf::ListWriter;
use api::responses::table::IncludeObject;
use api::{Resource, Status};
use bytes::{BufMut, Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::stream;
use jiff::Timestamp;

use crate::reply::{self, ApiBody, BoxError, GZIP_THRESHOLD_BYTES};
use crate::request::{Negotiated, Representation};
use crate::verbs::encoding_cache::{EncodingCache, Form};
use registry::storage::Object;

/// Size of one piece of a streamed list in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// Leaves room for a last item of the size of a large pod, so that the piece is not copied to a larger buffer.
const CHUNK_CAPACITY: usize = CHUNK_BYTES + (16 << 10);
/// Maximum size of measured items that are kept, in bytes.
const MAX_CACHED_BYTES: usize = 4 << 20;
/// Number of items measured between yields to other tasks.
const ITEMS_PER_YIELD: usize = 64;

/// Encoding of the items.
pub(crate) enum ItemEncoding {
    /// Stored bytes, without the members that they begin with if those are `omitted`.
    Json {
        omitted: Option<String>,
    },
    Protobuf(ProtobufItems),
    /// Each object is converted when it is sent.
    Converted(ItemConverter),
}

pub(crate) struct ProtobufItems {
    pub writer: ListWriter,
    pub cache: EncodingCache,
    pub form: Form,
}

impl ProtobufItems {
    pub(crate) fn item(&mut self, object: &Object) -> Result<Bytes, Status> {
        self.cache.get_or_encode(self.form, object, || {
            let stored = object.bytes()?;
            let item =
                Bytes::copy_from_slice(self.writer.item(&stored).map_err(|e| reply::not_encodable(&e))?);
            if let Some(why) = self.writer.left_out() {
                tracing::error!(key = %object.key, why, "a list in protobuf omits a stored value");
            }
            Ok(item)
        })
    }
}

/// Converts stored objects to rows of a table or to items of another version.
pub(crate) struct ItemConverter {
    pub resource: Arc<Resource>,
    pub accept: Negotiated,
    pub include: IncludeObject,
    pub now: Timestamp,
    /// Buffer for one item.
    pub written: Vec<u8>,
}

impl ItemConverter {
    fn write(&mut self, stored: &[u8], buffer: &mut BytesMut) -> Result<(), BoxError> {
        let converted;
        let mut json = stored;
        if self.resource.converts() || self.accept.representation == Representation::Object {
            let mut object = self.resource.convert_stored(api::json::parse(stored)?);
            if self.accept.representation == Representation::Object {
                reply::as_list_item(&self.resource, &mut object);
                return Ok(serde_json::to_writer(buffer.writer(), &object)?);
            }
            converted = serde_json::to_vec(&object)?;
            json = &converted;
        }
        let out = &mut self.written;
        let version = self.accept.metadata_version();
        out.clear();
        let written = match self.accept.representation {
            Representation::Table => {
                api::responses::table::write_row(out, &self.resource, json, (self.include, version), self.now)
            }
            _ => api::responses::table::write_partial_metadata(out, json, version),
        };
        written.ok_or("a stored object is not valid JSON")?;
        buffer.extend_from_slice(out);
        Ok(())
    }
}

impl ItemEncoding {
    /// Returns the JSON encoding for a resource, with the result of [`reply::as_list_item`].
    pub(crate) fn json(resource: &Resource) -> Self {
        let members =
            || format!("{{\"kind\":\"{}\",\"apiVersion\":\"{}\",", resource.kind, resource.api_version());
        Self::Json { omitted: resource.custom.is_none().then(members) }
    }
}

/// Appends a JSON object without `omitted`, which is its opening brace and first members.
fn write_without(object: &[u8], omitted: &str, buffer: &mut BytesMut) {
    buffer.put_u8(b'{');
    buffer.extend_from_slice(object.strip_prefix(omitted.as_bytes()).or(object.get(1..)).unwrap_or_default());
}

/// Prefetches a later one of these objects, before the first is read.
fn prefetch(objects: &[Object]) {
    if let Some(later) = objects.get(store::PREFETCH_DISTANCE) {
        later.prefetch();
    }
}

/// The part of a list that was not sent yet.
pub(crate) struct ListItems {
    head: Bytes,
    /// Encoded items.
    cached: VecDeque<Bytes>,
    objects: std::vec::IntoIter<Object>,
    writer: ItemEncoding,
    has_items: bool,
    ended: bool,
}

impl ListItems {
    pub(crate) fn new(head: Bytes, objects: Vec<Object>, writer: ItemEncoding) -> Self {
        let objects = objects.into_iter();
        Self { head, cached: VecDeque::new(), objects, writer, has_items: false, ended: false }
    }

    pub(crate) fn with_head(self, head: Bytes) -> Self {
        Self { head, ..self }
    }

    /// Returns the length of all items in protobuf.
    pub(crate) async fn measure(&mut self) -> Result<usize, Status> {
        let ItemEncoding::Protobuf(writer) = &mut self.writer else { return Ok(0) };
        let mut total = 0;
        for (index, object) in self.objects.as_slice().iter().enumerate() {
            if index % ITEMS_PER_YIELD == ITEMS_PER_YIELD - 1 {
                tokio::task::yield_now().await;
            }
            prefetch(&self.objects.as_slice()[index..]);
            let item = writer.item(object)?;
            total += item.len();
            if total <= MAX_CACHED_BYTES {
                self.cached.push_back(item);
            }
        }
        if let Some(last) = self.cached.len().checked_sub(1) {
            self.objects.nth(last);
        }
        Ok(total)
    }

    /// Appends to `buffer` until it has `enough` bytes. Returns false at the end of the list.
    fn append(&mut self, buffer: &mut BytesMut, enough: usize) -> Result<bool, BoxError> {
        buffer.extend_from_slice(&std::mem::take(&mut self.head));
        while buffer.len() < enough {
            if let Some(item) = self.cached.pop_front() {
                buffer.extend_from_slice(&item);
                continue;
            }
            prefetch(self.objects.as_slice());
            match (self.objects.next(), &mut self.writer) {
                (Some(object), ItemEncoding::Protobuf(writer)) => {
                    buffer.extend_from_slice(&writer.item(&object)?);
                }
                (Some(object), writer) => {
                    if self.has_items {
                        buffer.extend_from_slice(b",");
                    }
                    self.has_items = true;
                    match writer {
                        ItemEncoding::Converted(converter) => converter.write(&object.bytes()?, buffer)?,
                        ItemEncoding::Json { omitted: Some(omitted) } => {
                            object.with_bytes(|json| write_without(json, omitted, buffer))?
                        }
                        _ => object.with_bytes(|json| buffer.extend_from_slice(json))?,
                    }
                }
                (None, _) if self.ended => return Ok(false),
                (None, writer) => {
                    self.ended = true;
                    buffer.extend_from_slice(match writer {
                        ItemEncoding::Protobuf(_) => ListWriter::TAIL,
                        _ => b"]}\n",
                    });
                }
            }
        }
        Ok(true)
    }
}

/// Returns the body of a list of about `size` bytes.
pub(crate) fn body(mut list_items: ListItems, size: usize, gzip: bool) -> Result<ApiBody, BoxError> {
    if gzip {
        return Ok(compressed(list_items));
    }
    if size > GZIP_THRESHOLD_BYTES {
        return Ok(uncompressed(list_items));
    }
    let mut all = BytesMut::with_capacity(size);
    while list_items.append(&mut all, usize::MAX)? {}
    Ok(ApiBody::full(all))
}

fn uncompressed(list_items: ListItems) -> ApiBody {
    ApiBody::stream(stream::try_unfold(list_items, |mut list_items| async move {
        if list_items.head.is_empty() {
            // A fast client must not block other requests of this thread.
            tokio::task::yield_now().await;
        }
        let mut buffer = BytesMut::with_capacity(CHUNK_CAPACITY);
        list_items.append(&mut buffer, CHUNK_BYTES)?;
        Ok::<_, BoxError>((!buffer.is_empty()).then(|| (buffer.freeze(), list_items)))
    }))
}

fn compressed(list_items: ListItems) -> ApiBody {
    let encoder = Some(GzEncoder::new(Vec::new(), Compression::fast()));
    ApiBody::stream(stream::try_unfold((list_items, encoder), |(mut list_items, mut encoder)| async move {
        let Some(mut gzip) = encoder.take() else { return Ok::<_, BoxError>(None) };
        let mut buffer = BytesMut::with_capacity(CHUNK_CAPACITY);
        loop {
            buffer.clear();
            let more = list_items.append(&mut buffer, CHUNK_BYTES)?;
            gzip.write_all(&buffer)?;
            if !more {
                return Ok(Some((Bytes::from(gzip.finish()?), (list_items, None))));
            }
            if gzip.get_ref().len() >= CHUNK_BYTES / 4 {
                let ready = std::mem::take(gzip.get_mut());
                return Ok(Some((Bytes::from(ready), (list_items, Some(gzip)))));
            }
            // A large list must not block other requests of this thread.
            tokio::task::yield_now().await;
        }
    }))
}
