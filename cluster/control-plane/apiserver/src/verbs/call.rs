//! An authorized request for a known resource: its options, its storage and the forms of its response.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::json::{Value, json};
use api::responses::table::IncludeObject;
use api::well_known::EPOCH_HEADER;
use api::writes::steps::FieldValidation;
use api::{Resource, Status, User};
use bytes::Bytes;
use http::StatusCode;
use percent_encoding::percent_decode_str;
use store::Precondition;

use crate::authz::AuthorizedRequest;
use crate::reply::{self, Reply};
use crate::request::{MediaType, Negotiated, Representation, Request, RequestInfo, ResponseKind};
use registry::admission::kind_of;
use registry::convert;
use registry::pipeline::{Committed, Writer};
use registry::served::{API_SERVICES, DEFINITIONS, is_outdated_definition};
use registry::storage::{Store, View};
use registry::write::{Operation, Write};

/// An authorized request with its resource.
pub(crate) struct Call {
    writer: Arc<Writer>,
    pub request: Request,
    pub user: Arc<User>,
    /// In the version that the client requested.
    pub resource: Arc<Resource>,
    /// In the version that is stored.
    pub storage: Arc<Resource>,
    pub accept: Negotiated,
    epoch: Option<Precondition>,
    is_repeatable: AtomicBool,
}

impl Call {
    /// Looks up the resource. Returns 404 if it is not served, after refreshing the custom resource definitions from
    /// the store.
    pub(crate) async fn new(writer: &Arc<Writer>, permitted: AuthorizedRequest) -> Result<Call, Status> {
        let AuthorizedRequest { request, user, .. } = permitted;
        let info = &request.info;
        let find = || {
            let serving = writer.served.get();
            let resource = serving.resource_set.get(&info.group, &info.version, &info.resource)?.clone();
            if request.peer.address.is_some() && !serving.runtime_config.allows(&resource) {
                return None;
            }
            let storage = serving.resource_set.storage_of(&resource).unwrap_or(&resource).clone();
            Some((resource, storage))
        };
        let (resource, storage) = match find() {
            Some(found) => found,
            None => {
                let view = writer.store.fresh_view().await?;
                writer.served.refresh(&view);
                find().ok_or_else(|| not_served(&view, info))?
            }
        };
        check_scope(&resource, info)?;
        let offer = match (&resource.custom, resource.is_stored() || resource.kind == "ComponentStatus") {
            (Some(_), _) => ResponseKind::Custom,
            (None, true) => ResponseKind::Builtin,
            (None, false) => ResponseKind::Review,
        };
        let accept = Negotiated::from_accept(request.header(http::header::ACCEPT), offer);
        let accept = match info.is_long_running() && info.verb != "watch" {
            true => accept.unwrap_or(Negotiated::JSON),
            false => accept?,
        };
        let epoch = epoch_precondition(&request)?;
        Ok(Call {
            writer: writer.clone(),
            request,
            user,
            resource,
            storage,
            accept,
            epoch,
            is_repeatable: AtomicBool::new(true),
        })
    }

    /// Records that the request may have had an effect even if it fails.
    pub(super) fn forbid_repetition(&self) {
        self.is_repeatable.store(false, Ordering::Relaxed);
    }

    /// Moves to the current definition of a custom resource after a failure. Returns whether the request must be repeated.
    pub(crate) async fn renew_definition(&mut self, failure: &Status) -> Result<bool, Status> {
        let may_have_written = failure.code >= 500 && !is_outdated_definition(failure);
        if self.resource.custom.is_none() || may_have_written || !self.is_repeatable.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let view = self.store().local_view().await?;
        if self.check_definition(&view).is_ok() {
            return Ok(false);
        }
        let serving = self.writer.served.get();
        let info = &self.request.info;
        let resource = serving
            .resource_set
            .get(&info.group, &info.version, &info.resource)
            .ok_or_else(Status::no_such_path)?;
        check_scope(resource, info)?;
        self.resource = resource.clone();
        self.storage = resource.clone();
        Ok(true)
    }

    /// See [`registry::served::ServedCell::check_definition`].
    pub(super) fn check_definition(&self, view: &View) -> Result<(), Status> {
        self.writer.served.check_definition(&self.resource, view)
    }

    /// Empty for cluster-scoped resources and for requests across all namespaces.
    pub(crate) fn namespace(&self) -> &str {
        if self.resource.namespaced { &self.request.info.namespace } else { "" }
    }

    pub(crate) fn name(&self) -> &str {
        &self.request.info.name
    }

    /// Storage key of the object that the path names.
    pub(crate) fn key(&self) -> String {
        self.storage.key(self.namespace(), self.name())
    }

    pub(crate) fn not_found(&self) -> Status {
        Status::not_found(&self.resource.group, &self.resource.plural, self.name())
    }

    /// Field manager of the request (`fieldManager`, or the default from the user agent).
    pub(crate) fn field_manager(&self) -> String {
        match self.request.query.get("fieldManager") {
            "" => self.request.default_field_manager(&self.user),
            named => named.to_owned(),
        }
    }

    pub(crate) fn field_validation(&self) -> Result<FieldValidation, Status> {
        let options = match self.request.info.verb {
            "update" => "UpdateOptions",
            "patch" => "PatchOptions",
            _ => "CreateOptions",
        };
        let query = &self.request.query;
        FieldValidation::parse(query.get("fieldValidation"), query.get("fieldManager"), options)
    }

    /// Context for the stages of a write.
    pub(crate) fn write<'c>(
        &'c self,
        manager: &'c str,
        subresource: Option<&'c str>,
    ) -> Result<Write<'c>, Status> {
        Ok(Write {
            resource: &self.resource,
            storage: &self.storage,
            subresource,
            namespace: self.namespace(),
            user: &self.user,
            manager,
            dry_run: self.request.query.dry_run()?,
            epoch: self.epoch.as_ref(),
            request: Some(&self.request.stage_results.context),
        })
    }

    pub(crate) fn writer(&self) -> &Writer {
        &self.writer
    }

    pub(crate) fn store(&self) -> &Store {
        &self.writer.store
    }

    /// Runs admission for an object that is not stored: a binding, eviction, token request or review. Admission may
    /// change it.
    pub(crate) async fn admit_unstored(
        &self,
        name: &str,
        dry_run: bool,
        object: &mut Value,
    ) -> Result<(), Status> {
        let manager = self.field_manager();
        let subresource = Some(&*self.request.info.subresource).filter(|s| !s.is_empty());
        let mut write = self.write(&manager, subresource)?;
        write.dry_run |= dry_run;
        let kind = kind_of(&self.resource, write.subresource.unwrap_or_default());
        let own = [
            ("apiVersion", api::resource::api_version(kind.group, kind.version)),
            ("kind", kind.kind.to_owned()),
        ];
        for (field, value) in own {
            if object[field].is_null() {
                object[field] = value.into();
            }
        }
        if self.resource.namespaced && object["metadata"]["namespace"].is_null() {
            object["metadata"]["namespace"] = self.namespace().into();
        }
        self.writer().admission.admit_unstored(&write, Operation::Create, name, object).await
    }

    /// Runs admission for a connect request (exec, attach, port-forward, proxy). It may change the options.
    pub(crate) async fn admit_connect(&self, options: &mut Value) -> Result<(), Status> {
        if !self.request.query.get("dryRun").is_empty() {
            return Err(Status::bad_request("dryRun is not supported"));
        }
        let write = self.write("", Some(&self.request.info.subresource))?;
        self.writer().admission.admit_unstored(&write, Operation::Connect, self.name(), options).await
    }

    /// Returns a view as fresh as `resourceVersion` requires: newest if unset, any for 0, otherwise at least that
    /// revision.
    pub(crate) async fn view(&self) -> Result<View, Status> {
        let view = match self.request.query.resource_version()? {
            Some(0) => self.store().local_view().await?,
            None => self.store().fresh_view().await?,
            Some(wanted) => self.view_not_older(wanted).await?,
        };
        self.check_definition(&view)?;
        Ok(view)
    }

    pub(crate) async fn view_not_older(&self, wanted: u64) -> Result<View, Status> {
        let local = self.store().local_view().await?;
        if local.revision() >= wanted {
            return Ok(local);
        }
        let fresh = self.store().fresh_view().await?;
        match fresh.revision() >= wanted {
            true => Ok(fresh),
            false => Err(Status::too_large_resource_version(wanted, fresh.revision())),
        }
    }

    pub(crate) fn pretty(&self) -> bool {
        self.request.pretty() || self.accept.pretty
    }

    /// The `includeObject` option of a table.
    pub(crate) fn include_object(&self) -> Result<IncludeObject, Status> {
        let wanted = self.request.query.get("includeObject");
        if self.accept.representation != Representation::Table {
            return Ok(IncludeObject::default());
        }
        IncludeObject::parse(wanted).ok_or_else(|| {
            Status::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {wanted:?}: must be 'Metadata', 'Object', 'None', or empty"
            ))
        })
    }

    /// Responds with a stored object in the requested version and media type.
    pub(crate) async fn object_reply(&self, code: StatusCode, stored: Bytes) -> Result<Reply, Status> {
        let serves = self.resource.serves_stored(&stored);
        let whole = self.accept.representation == Representation::Object && serves;
        if whole && self.accept.media_type != MediaType::Protobuf {
            return Ok(reply::json(code, self.accept, stored, self.pretty()));
        }
        let metadata = self.accept.representation == Representation::Metadata
            && (serves || self.resource.custom.is_none());
        if self.accept.media_type == MediaType::Protobuf && (whole || metadata) {
            let body = self.protobuf(&stored)?;
            return Ok(reply::bytes(code, self.accept.content_type(), body));
        }
        self.value_reply(code, self.to_requested_version(&stored).await?)
    }

    /// Encodes stored bytes as protobuf: the object, or only its metadata.
    pub(crate) fn protobuf(&self, stored: &[u8]) -> Result<Bytes, Status> {
        let encoded = match self.accept.representation {
            Representation::Object => {
                api::protobuf::encode(&self.resource.api_version(), &self.resource.kind, stored)
            }
            _ => api::protobuf::encode(self.accept.metadata_version(), "PartialObjectMetadata", stored),
        };
        encoded.map_err(|e| reply::not_encodable(&e))
    }

    /// Responds with an object of the requested version.
    pub(crate) fn value_reply(&self, code: StatusCode, value: Value) -> Result<Reply, Status> {
        let body = match self.accept.representation {
            Representation::Object => value,
            Representation::Metadata => api::responses::table::partial_metadata(&value),
            Representation::MetadataList => {
                return Err(Status::failure(
                    406,
                    "NotAcceptable",
                    format!(
                        "you requested PartialObjectMetadataList, but the requested object is not a list ({})",
                        self.resource.kind
                    ),
                ));
            }
            Representation::Table => {
                let meta = json!({"resourceVersion": value["metadata"]["resourceVersion"]});
                let now = jiff::Timestamp::now();
                api::responses::table::table(
                    &self.resource,
                    &[value],
                    meta,
                    self.include_object()?,
                    true,
                    now,
                )
            }
        };
        Ok(reply::value(code, self.accept, &self.accept.with_requested_version(body), self.pretty()))
    }

    /// Responds with a list of objects of the requested version.
    pub(crate) fn list_reply(&self, meta: Value, mut items: Vec<Value>) -> Result<Reply, Status> {
        if self.accept.representation == Representation::Object {
            items.iter_mut().for_each(|item| reply::as_list_item(&self.resource, item));
        }
        let body = match self.accept.representation {
            Representation::Table => {
                let now = jiff::Timestamp::now();
                api::responses::table::table(&self.resource, &items, meta, self.include_object()?, true, now)
            }
            Representation::Metadata => return Err(self.list_not_acceptable()),
            Representation::MetadataList => json!({
                "kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": meta,
                "items": items.iter().map(api::responses::table::partial_metadata).collect::<Vec<_>>(),
            }),
            Representation::Object => json!({
                "kind": self.resource.list_kind, "apiVersion": self.resource.api_version(), "metadata": meta,
                "items": items,
            }),
        };
        Ok(reply::value(
            StatusCode::OK,
            self.accept,
            &self.accept.with_requested_version(body),
            self.pretty(),
        ))
    }

    /// Returns 406 for a request for PartialObjectMetadata of a list.
    pub(crate) fn list_not_acceptable(&self) -> Status {
        let kind = &self.resource.list_kind;
        let message =
            format!("you requested PartialObjectMetadata, but the requested object is a list ({kind})");
        Status::failure(406, "NotAcceptable", message)
    }

    /// Decodes stored bytes and converts the object to the requested version.
    pub(crate) async fn to_requested_version(&self, stored: &Bytes) -> Result<Value, Status> {
        let value = api::json::parse_lazily(stored)
            .map_or_else(|| serde_json::from_slice(stored), Ok)
            .map_err(|e| Status::internal(format!("cannot parse a stored object: {e}")))?;
        convert::served(&self.writer.webhooks, &self.resource, value).await
    }

    pub(crate) async fn committed_reply(&self, committed: Committed) -> Result<Reply, Status> {
        let code = if committed.created { StatusCode::CREATED } else { StatusCode::OK };
        let mut reply = self.object_reply(code, committed.bytes).await?;
        reply::warn(&mut reply, &committed.warnings);
        Ok(reply)
    }
}

/// Returns 404, unless the definition or the APIService of the resource cannot be read: clients would take its objects for deleted.
fn not_served(view: &View, info: &RequestInfo) -> Status {
    let RequestInfo { group, version, resource, .. } = info;
    let keys = [format!("{DEFINITIONS}{resource}.{group}"), format!("{API_SERVICES}{version}.{group}")];
    let error = keys.iter().find_map(|key| view.get(key)?.bytes().err());
    error.map_or_else(Status::no_such_path, |error| Status::service_unavailable(error.to_string()))
}

/// Checks that the scope of the path is that of the resource: the path's scope is what was authorized.
///
/// # Errors
/// 404 for a cluster-scoped resource below a namespace, and for an object outside its namespace; 405 for writes
/// across all namespaces, which support only reads.
fn check_scope(resource: &Resource, info: &RequestInfo) -> Result<(), Status> {
    match (resource.namespaced, info.in_namespace) {
        (true, true) | (false, false) => Ok(()),
        (false, true) => Err(Status::no_such_path()),
        (true, false) if info.names_object() => Err(Status::no_such_path()),
        (true, false) if matches!(info.verb, "list" | "watch") => Ok(()),
        (true, false) => Err(Status::method_not_allowed(&resource.group, &resource.plural, "")),
    }
}

/// Returns the precondition that the writer still holds its lease; `None` for writes without an epoch.
pub(crate) fn epoch_precondition(request: &Request) -> Result<Option<Precondition>, Status> {
    let header = request.header(EPOCH_HEADER);
    if header.is_empty() {
        return Ok(None);
    }
    let mut parts = header.splitn(3, '/');
    let (Some(namespace), Some(lease), Some(epoch)) = (parts.next(), parts.next(), parts.next()) else {
        return Err(Status::bad_request(format!("{EPOCH_HEADER}: expected NAMESPACE/LEASE/EPOCH")));
    };
    let epoch = percent_decode_str(epoch).decode_utf8_lossy().into_owned();
    Ok(Some(Precondition::Lease { key: format!("/coordination.k8s.io/leases/{namespace}/{lease}"), epoch }))
}
