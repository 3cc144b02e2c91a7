//! Selection of objects by list, watch and deletecollection.

use std::sync::Arc;

use api::json::Value;
use api::selector::{FieldRequirement, FieldSelector, LabelSelector, check_requirements};
use api::{Resource, Status};
use bytes::Bytes;
use registry::encryption::{DecryptError, is_secret_field};

use super::call::Call;
use super::encoding_cache::{EncodingCache, Form};
use registry::convert;
use registry::storage::{Object, Store, View};

/// Ends each name and value of cached fields. UTF-8 never has this byte.
const SEPARATOR: u8 = 0xff;

/// Label and field selectors, and the key prefix to search.
#[derive(Clone)]
pub(super) struct Selection {
    pub labels: LabelSelector,
    pub fields: FieldSelector,
    pub prefix: String,
    /// The custom resource, if the selector uses its own fields. They are read from the served object, because the fields in the
    /// store are those of the definition at the time of the write.
    custom: Option<Arc<Resource>>,
    cache: Option<EncodingCache>,
}

impl Selection {
    pub(super) fn from_request(call: &Call) -> Result<Self, Status> {
        let query = &call.request.query;
        let labels = LabelSelector::parse(query.get("labelSelector"))?;
        let mut fields = FieldSelector::parse(query.get("fieldSelector"))?;
        check_requirements("labelSelector", labels.requirements.len())?;
        check_requirements("fieldSelector", fields.requirements.len())?;
        // Authorization for one object covers only that object, whichever form of the path names it.
        let authorized_name = call.name();
        if !authorized_name.is_empty() && fields.required("metadata.name") != Some(authorized_name) {
            let field = "metadata.name".to_owned();
            let value = authorized_name.to_owned();
            fields.requirements.push(FieldRequirement { field, value, negated: false });
        }
        call.resource.check_field_selector(&fields)?;
        let fields = call.resource.index_names(fields);
        let mut prefix = prefix(&call.storage, call.namespace());
        // A single object is looked up by key instead of scanning all.
        let has_unique_key = !call.storage.namespaced || !call.namespace().is_empty();
        if let Some(name) = fields.required("metadata.name").filter(|_| has_unique_key) {
            prefix.push_str(name);
        }
        let resource = &call.resource;
        let is_metadata_field = |r: &FieldRequirement| r.field.starts_with("metadata.");
        let has_custom_fields =
            resource.custom.is_some() && !fields.requirements.iter().all(is_metadata_field);
        Ok(Self { labels, fields, prefix, custom: has_custom_fields.then(|| resource.clone()), cache: None })
    }

    /// Shares the fields of custom resources with other requests.
    pub(super) fn with_cache(self, cache: &EncodingCache) -> Self {
        Self { cache: Some(cache.clone()), ..self }
    }

    pub(super) fn matches_all(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty()
    }

    /// See [`Selection::matches_converted`].
    pub(super) fn needs_conversion(&self) -> bool {
        self.custom.is_some()
    }

    /// An object that needs conversion must also pass [`Selection::matches_converted`].
    pub(super) fn matches(&self, object: &Object) -> Result<bool, DecryptError> {
        if self.matches_all() {
            return Ok(true);
        }
        let pairs = object.selectable()?;
        if !self.labels.is_empty() && !self.labels.matches_by(|name| pairs.label(name)) {
            return Ok(false);
        }
        let Some(resource) = &self.custom else {
            return Ok(self.fields.is_empty() || self.fields.matches_by(|name| pairs.field(name)));
        };
        let Some(custom) = resource.custom.as_ref().filter(|_| resource.is_storage_version()) else {
            return Ok(true);
        };
        let form = Form::Fields { definition: custom.family.revision, object: object.revision };
        let fields = match &self.cache {
            Some(cache) => cache.get_or_encode(form, object, || encode_fields(resource, object))?,
            None => encode_fields(resource, object)?,
        };
        Ok(fields.is_empty() || self.fields.matches_by(|name| find_field(&fields, name)))
    }

    /// Returns whether a converted object matches the selectors that can only be checked after conversion.
    pub(super) fn matches_converted(&self, resource: &Resource, object: &Value) -> bool {
        if !self.needs_conversion() {
            return true;
        }
        let values = resource.fields(object);
        self.fields.matches_by(|name| values.iter().find(|(field, _)| field == name).map(|(_, v)| v.as_str()))
    }

    /// Filters by the selectors that can only be checked after conversion.
    pub(super) async fn filter_converted(
        &self,
        call: &Call,
        objects: Vec<Object>,
    ) -> Result<Vec<Object>, Status> {
        if !self.needs_conversion() {
            return Ok(objects);
        }
        let served = convert::served_objects(&call.writer().webhooks, &call.resource, &objects).await?;
        let both = objects.into_iter().zip(served);
        Ok(both.filter(|(_, value)| self.matches_converted(&call.resource, value)).map(|(o, _)| o).collect())
    }

    /// Returns an equality requirement that the store's watch index supports.
    pub(super) fn watch_index_field(&self) -> Option<(String, String)> {
        if self.needs_conversion() {
            return None;
        }
        let equal = |r: &&FieldRequirement| {
            !r.negated && !r.value.is_empty() && !is_secret_field(&self.prefix, &r.field)
        };
        self.fields.requirements.iter().find(equal).map(|r| (r.field.clone(), r.value.clone()))
    }

    /// Returns the objects after a key that may match, in key order.
    pub(super) async fn candidates<'v>(
        &'v self,
        store: &Store,
        view: &'v View,
        after: Option<&'v str>,
    ) -> Box<dyn Iterator<Item = Object> + Send + 'v> {
        if let Some((field, value)) = self.watch_index_field()
            && let Some(mut found) = store.find_by_field(view, &self.prefix, &field, &value).await
        {
            found.retain(|object| after.is_none_or(|after| *object.key > *after));
            return Box::new(found.into_iter());
        }
        Box::new(view.range(&self.prefix, after))
    }

    /// Returns the matching objects, in key order.
    pub(super) async fn objects(&self, store: &Store, view: &View) -> Result<Vec<Object>, DecryptError> {
        let candidates = self.candidates(store, view, None).await;
        let selected = |object: Object| match self.matches(&object) {
            Ok(matches) => matches.then_some(Ok(object)),
            Err(why) => Some(Err(why)),
        };
        candidates.filter_map(selected).collect()
    }
}

/// Returns the names and values of the selectable fields. Empty if the object is not served as it is stored.
fn encode_fields(resource: &Resource, object: &Object) -> Result<Bytes, DecryptError> {
    if !resource.serves_stored(&object.bytes()?) {
        return Ok(Bytes::new());
    }
    let mut encoded: Vec<u8> = Vec::new();
    for (name, value) in resource.fields(&object.parse_value()?) {
        for text in [name, value] {
            encoded.extend_from_slice(text.as_bytes());
            encoded.push(SEPARATOR);
        }
    }
    Ok(encoded.into())
}

fn find_field<'f>(encoded: &'f [u8], name: &str) -> Option<&'f str> {
    let mut parts = encoded.split(|byte| *byte == SEPARATOR);
    loop {
        let field = parts.next()?;
        let value = parts.next()?;
        if field == name.as_bytes() {
            return str::from_utf8(value).ok();
        }
    }
}

fn prefix(storage: &Resource, namespace: &str) -> String {
    match namespace {
        "" => storage.key_prefix(),
        namespace => format!("{}{namespace}/", storage.key_prefix()),
    }
}
