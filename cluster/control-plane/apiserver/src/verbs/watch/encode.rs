//! Encoding of watch events: one line per event in JSON (`{"type":...,"object":...}`), one frame per event in
//! protobuf.

use registry::encryption::DecryptError;
use registry::served::{ServedCell, definition_key};
use registry::webhook::Webhooks;
use std::sync::Arc;

use api::json::{Value, json};
use api::protobuf::{self, ListWriter, Lossy, NotEncodable};
use api::responses::table::IncludeObject;
use api::{Resource, Status};
use bytes::{Bytes, BytesMut};
use store::EventKind;

use super::{network_feed, ownership, pod_identities};
use crate::reply::not_encodable;
use crate::request::{MediaType, Negotiated, Representation};
use crate::verbs::call::Call;
use crate::verbs::converted::{are_served_as_stored, served_objects};
use crate::verbs::encoding_cache::{EncodingCache, Form};
use crate::verbs::list::list_body::ProtobufItems;
use crate::verbs::removed_keys;
use crate::verbs::select::Selection;
use registry::storage::{Event, Object, Store};

/// An object that existed when the watch started.
pub(super) enum Initial {
    Stored(Object),
    /// In the requested version.
    Served(Value),
}

/// Part of each object that a watch sends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The representation that the `Accept` header selects.
    Negotiated,
    PodIdentity,
    Ownership,
    Network,
}

/// Encodes events in the form that one watch requests.
pub(super) struct Encoder {
    store: Arc<Store>,
    served: Arc<ServedCell>,
    webhooks: Arc<Webhooks>,
    encodings: EncodingCache,
    pub resource: Arc<Resource>,
    pub accept: Negotiated,
    pub include: IncludeObject,
    /// The next table is the first one, which includes the column definitions.
    pub with_columns: bool,
    pub part: Part,
}

impl Encoder {
    pub(super) fn new(call: &Call, encodings: &EncodingCache, part: Part) -> Result<Self, Status> {
        Ok(Encoder {
            store: call.writer().store.clone(),
            served: call.writer().served.clone(),
            webhooks: call.writer().webhooks.clone(),
            encodings: encodings.clone(),
            resource: call.resource.clone(),
            accept: call.accept.for_watch()?,
            include: call.include_object()?,
            with_columns: true,
            part,
        })
    }

    /// Returns the event for this watch, or `None` if its selector matches the object neither before nor after the
    /// change.
    pub(super) async fn event(
        &mut self,
        selection: &Selection,
        event: &Event,
    ) -> Result<Option<Bytes>, Status> {
        let line = match self.resource.custom {
            None => self.stored_event(selection, event).map_err(Status::from),
            // Boxed, because every watch would otherwise have room for the call of a webhook.
            Some(_) => Box::pin(self.custom_event(selection, event)).await,
        };
        let check_keys = || event.previous.iter().chain([&event.object]).try_for_each(Object::check_key);
        let Some(Err(error)) = line.is_err().then(check_keys) else { return line };
        Err(Box::pin(removed_keys::status(&self.store, event.revision, error)).await)
    }

    fn stored_event(&mut self, selection: &Selection, event: &Event) -> Result<Option<Bytes>, DecryptError> {
        match self.part {
            Part::PodIdentity => return pod_identities::encode_event(event),
            Part::Ownership => return ownership::encode_event(event),
            Part::Network => return network_feed::encode_event(&self.encodings, event),
            Part::Negotiated => {}
        }
        let previous = event.previous.as_ref();
        if selection.matches_all() {
            let event_type = match (event.kind, previous) {
                (EventKind::Delete, _) => "DELETED",
                (EventKind::Put, None) => "ADDED",
                (EventKind::Put, Some(_)) => "MODIFIED",
            };
            return self.cached_event(event, event_type).map(Some);
        }
        let before = previous.map_or(Ok(false), |p| selection.matches(p))?;
        let now = event.kind == EventKind::Put && selection.matches(&event.object)?;
        match (before, now, previous) {
            (true, true, _) => self.cached_event(event, "MODIFIED"),
            (false, true, None) => self.cached_event(event, "ADDED"),
            (false, true, Some(_)) => Ok(self.encode_stored("ADDED", &event.object.bytes()?)),
            (true, false, Some(previous)) if event.kind == EventKind::Put => {
                // It no longer matches: sends the last matching object, with the revision of the change.
                Ok(self.encode_stored("DELETED", &previous.bytes_at(event.revision)?))
            }
            (true, false, _) => self.cached_event(event, "DELETED"),
            (false, false, _) => return Ok(None),
        }
        .map(Some)
    }

    /// Returns the encoded event that all watches of the same form share. It is encoded once.
    fn cached_event(&mut self, event: &Event, event_type: &str) -> Result<Bytes, DecryptError> {
        let whole = self.sends_stored_object();
        let slot = match (self.accept.media_type, self.accept.is_metadata() && !self.accept.beta) {
            (MediaType::Json, _) if whole => 0,
            (MediaType::Protobuf, _) if whole => 1,
            (MediaType::Protobuf, true) => 2,
            (MediaType::Json, true) => 3,
            _ => return Ok(self.encode_stored(event_type, &event.object.bytes()?)),
        };
        if let Some(made) = event.encoding(slot) {
            return Ok(made.clone());
        }
        let bytes = event.object.bytes()?;
        Ok(event.encoding_or_init(slot, || self.encode_stored(event_type, &bytes)).clone())
    }

    /// Encodes an object that existed when the watch started.
    pub(super) fn initial(&mut self, object: Initial) -> Result<Bytes, DecryptError> {
        Ok(match object {
            Initial::Stored(object) => match self.part {
                Part::PodIdentity => pod_identities::encode_initial(&object)?,
                Part::Ownership => ownership::encode_initial(&object)?,
                Part::Network => network_feed::encode_initial(&self.encodings, &object)?,
                Part::Negotiated if let Some(frame) = self.cached_initial(&object) => frame,
                Part::Negotiated => self.encode_stored("ADDED", &object.bytes()?),
            },
            Initial::Served(value) => self.encode_converted("ADDED", value),
        })
    }

    /// Returns the frame of a whole object in protobuf, through the cache of lists. `None` for other forms and on an error, which
    /// [`Encoder::encode_stored`] then reports.
    fn cached_initial(&self, object: &Object) -> Option<Bytes> {
        if self.accept.media_type != MediaType::Protobuf || !self.sends_stored_object() {
            return None;
        }
        let version = self.resource.api_version();
        let kind = &self.resource.kind;
        let writer = ListWriter::new(&version, kind).ok()?;
        let cache = self.encodings.clone();
        let item = ProtobufItems { writer, cache, form: Form::Protobuf }.item(object).ok()?;
        Some(protobuf::watch_frame("ADDED", &ListWriter::body_of_item(&version, kind, &item)))
    }

    /// Encodes an event of a custom resource, whose objects may need conversion.
    async fn custom_event(&mut self, selection: &Selection, event: &Event) -> Result<Option<Bytes>, Status> {
        let previous = event.previous.as_ref();
        if self.part == Part::Ownership {
            return Ok(self.stored_event(selection, event)?);
        }
        let deleted = event.kind == EventKind::Delete;
        let mut before = previous.map_or(Ok(deleted), |p| selection.matches(p))?;
        let mut now = !deleted && selection.matches(&event.object)?;
        if !before && !now {
            return Ok(None);
        }
        let reads_previous = before && (selection.needs_conversion() || !(now || deleted));
        if self.is_sent_as_stored(&event.object, previous.filter(|_| reads_previous)).await? {
            return Ok(self.stored_event(selection, event)?);
        }
        self.check_definition().await?;
        if selection.needs_conversion() {
            if let Some(previous) = previous.filter(|_| before) {
                let value = self.convert(previous).await?;
                before = selection.matches_converted(&self.resource, &value);
            }
            if now {
                let value = self.convert(&event.object).await?;
                now = selection.matches_converted(&self.resource, &value);
            }
        }
        let event_type = match (before, now) {
            (true, true) => "MODIFIED",
            (false, true) => "ADDED",
            (true, false) => "DELETED",
            (false, false) => return Ok(None),
        };
        let value = match previous.filter(|_| !now && !deleted) {
            None => self.convert(&event.object).await?,
            // It no longer matches: sends the last matching object, with the revision of the change.
            Some(previous) => {
                let mut value = self.convert(previous).await?;
                value["metadata"]["resourceVersion"] = event.revision.to_string().into();
                value
            }
        };
        Ok(Some(self.encode_converted(event_type, value)))
    }

    async fn is_sent_as_stored(&self, object: &Object, previous: Option<&Object>) -> Result<bool, Status> {
        // The cache has one revision of each object, which the previous one must not replace.
        if let Some(previous) = previous
            && !self.resource.serves_stored(&previous.bytes()?)
        {
            return Ok(false);
        }
        are_served_as_stored(&self.encodings, &self.resource, std::slice::from_ref(object)).await
    }

    /// Fails if the definition has changed. After its deletion, the remaining events are still sent.
    async fn check_definition(&self) -> Result<(), Status> {
        let view = self.store.local_view().await?;
        let exists =
            self.resource.custom.as_ref().is_some_and(|custom| view.get(&definition_key(custom)).is_some());
        if exists { self.served.check_definition(&self.resource, &view) } else { Ok(()) }
    }

    async fn convert(&self, object: &Object) -> Result<Value, Status> {
        let mut served =
            served_objects(&self.webhooks, &self.encodings, &self.resource, std::slice::from_ref(object))
                .await?;
        served.pop().ok_or_else(|| Status::internal("a conversion lost its object"))
    }

    fn encode_converted(&mut self, event_type: &str, value: Value) -> Bytes {
        let object = self.convert_representation(value);
        self.encode_value(event_type, &object)
    }

    /// Returns whether stored objects are sent without conversion, as JSON or protobuf. Callers check the content of
    /// custom resources first.
    fn sends_stored_object(&self) -> bool {
        self.accept.representation == Representation::Object && self.resource.is_storage_version()
    }

    fn encode_stored(&mut self, event_type: &str, stored: &[u8]) -> Bytes {
        let whole = self.sends_stored_object();
        match self.accept.media_type {
            MediaType::Protobuf if whole => protobuf_frame(
                event_type,
                protobuf::encode_lossy(&self.resource.api_version(), &self.resource.kind, stored),
            ),
            MediaType::Protobuf if self.accept.is_metadata() => {
                let version = self.accept.metadata_version();
                protobuf_frame(event_type, protobuf::encode_lossy(version, "PartialObjectMetadata", stored))
            }
            _ if whole => json_line(event_type, stored),
            _ if let Some(metadata) = self.stored_metadata(stored) => json_line(event_type, &metadata),
            _ => {
                let value = api::json::parse_lazily(stored).unwrap_or_default();
                let object = self.convert_representation(self.resource.convert_stored(value));
                self.encode_value(event_type, &object)
            }
        }
    }

    /// Returns the metadata of an object in JSON without decoding it, if only that is requested and needs no conversion.
    fn stored_metadata(&self, stored: &[u8]) -> Option<Vec<u8>> {
        if !self.accept.is_metadata() || self.resource.converts() {
            return None;
        }
        let mut json = Vec::new();
        api::responses::table::write_partial_metadata(&mut json, stored, self.accept.metadata_version())
            .map(|()| json)
    }

    /// Encodes a converted object.
    fn encode_value(&self, event_type: &str, object: &Value) -> Bytes {
        encode_event(self.accept.media_type, event_type, object)
    }

    fn convert_representation(&mut self, object: Value) -> Value {
        let formed = match self.accept.representation {
            Representation::Object => return object,
            Representation::Metadata | Representation::MetadataList => {
                api::responses::table::partial_metadata(&object)
            }
            Representation::Table => {
                let with_columns = std::mem::take(&mut self.with_columns);
                let meta = json!({"resourceVersion": object["metadata"]["resourceVersion"]});
                let now = jiff::Timestamp::now();
                api::responses::table::table(&self.resource, &[object], meta, self.include, with_columns, now)
            }
        };
        self.accept.with_requested_version(formed)
    }

    /// Encodes a bookmark: every event up to this revision was sent, and with `initial_end` also every initial
    /// object.
    pub(super) fn bookmark(&self, revision: u64, initial_end: bool) -> Bytes {
        let mut meta = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if initial_end {
            meta["annotations"] = json!({"k8s.io/initial-events-end": "true"});
        }
        let object =
            json!({"kind": self.resource.kind, "apiVersion": self.resource.api_version(), "metadata": meta});
        let formed = match self.accept.representation {
            Representation::Object => return self.encode_value("BOOKMARK", &object),
            Representation::Metadata | Representation::MetadataList => {
                api::responses::table::partial_metadata(&object)
            }
            // A table has no annotations: clients find them in the object of its only row.
            Representation::Table => {
                let include = if initial_end && self.include == IncludeObject::None {
                    IncludeObject::Metadata
                } else {
                    self.include
                };
                let meta = json!({"resourceVersion": revision.to_string()});
                let now = jiff::Timestamp::now();
                api::responses::table::table(&self.resource, &[object], meta, include, self.with_columns, now)
            }
        };
        self.encode_value("BOOKMARK", &self.accept.with_requested_version(formed))
    }
}

/// Encodes an error as the last event of a watch.
pub(super) fn error_event(media_type: MediaType, status: &Status) -> Bytes {
    encode_event(media_type, "ERROR", &status.to_json())
}

fn encode_event(media_type: MediaType, event_type: &str, object: &Value) -> Bytes {
    let text = object.to_string();
    match media_type {
        MediaType::Protobuf => protobuf_frame(event_type, protobuf::from_json_lossy(text.as_bytes())),
        MediaType::Json | MediaType::Yaml => json_line(event_type, text.as_bytes()),
    }
}

/// Encodes a protobuf frame. An object without a protobuf encoding becomes an ERROR event: the client lists again and
/// gets the reason.
fn protobuf_frame(event_type: &str, object: Result<Lossy, NotEncodable>) -> Bytes {
    match object {
        Ok(Lossy { body, left_out }) => {
            if let Some(why) = left_out {
                tracing::error!(why, "a watch in protobuf omits a stored value");
            }
            protobuf::watch_frame(event_type, &body)
        }
        Err(reason) => {
            tracing::error!(%reason, "cannot encode an event in protobuf");
            let status = not_encodable(&reason).to_json().to_string();
            protobuf::watch_frame("ERROR", &protobuf::from_json(status.as_bytes()).unwrap_or_default())
        }
    }
}

fn json_line(event_type: &str, object: &[u8]) -> Bytes {
    let mut line = BytesMut::with_capacity(object.len() + event_type.len() + 24);
    line.extend_from_slice(b"{\"type\":\"");
    line.extend_from_slice(event_type.as_bytes());
    line.extend_from_slice(b"\",\"object\":");
    line.extend_from_slice(object);
    line.extend_from_slice(b"}\n");
    line.freeze()
}
