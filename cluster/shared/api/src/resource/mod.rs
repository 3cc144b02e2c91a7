//! `Resource`: the definition of a kind in one version.

pub mod columns;
mod custom;
mod jsonpath;
mod strategy;
mod version;

use std::sync::{Arc, OnceLock};

use crate::json::reader::find_member;
use crate::json::{Value, get};
use crate::meta::{self, NameRule};
use crate::schema::{self, Schema};
use crate::selector::FieldSelector;
use crate::status::Status;
use columns::Column;

pub use self::custom::Member;
pub use self::custom::{Custom, Family};
pub use self::strategy::{Plain, Strategy};
pub use self::version::api_version;
pub use self::version::{VersionOrder, version_order};

/// A subresource of a kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subresource {
    /// `status`, `scale`, `log`, ...
    pub name: String,
    /// Group and version of its body's kind; `None` means those of the parent.
    pub group_version: Option<(String, String)>,
    pub kind: String,
    /// API verbs: `get`, `patch`, `update`, `create`, `delete`.
    pub verbs: Vec<String>,
}

/// Group, version and names under which a resource's objects are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub plural: String,
}

/// Deprecated built-in kinds: apiVersion, kind, and the version that deprecated them.
const DEPRECATED: [(&str, &str, &str); 2] = [
    ("v1", "ComponentStatus", "v1.19+"),
    ("v1", "Endpoints", "v1.33+; use discovery.k8s.io/v1 EndpointSlice"),
];

/// A field that field selectors support.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectableField {
    /// Name in the selector: `spec.nodeName`.
    pub name: String,
    /// Path of the value; usually equal to the name.
    pub path: String,
    /// Name of the field in the store's index.
    pub index: String,
    /// Value used if the field is absent (`false`, `0`).
    pub absent: String,
}

/// Metadata that a status update may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusMetadata {
    /// Labels, annotations and finalizers.
    Editable,
    /// Only managedFields.
    Kept,
}

/// A built-in or custom kind in one version.
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    pub version: String,
    pub kind: String,
    pub list_kind: String,
    pub plural: String,
    pub singular: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub namespaced: bool,
    /// API verbs, sorted.
    pub verbs: Vec<String>,
    pub subresources: Vec<Subresource>,
    /// Empty for kinds that are not stored.
    pub storage_version_hash: String,
    pub storage: Storage,
    pub custom: Option<Custom>,
    pub columns: Vec<Column>,
    pub name_rule: NameRule,
    /// Supported field selectors besides `metadata.name` and `metadata.namespace`.
    pub selectable: Vec<SelectableField>,
    /// Kubernetes' `AllowCreateOnUpdate`: a PUT of a missing object creates it.
    pub create_on_update: bool,
    /// Kubernetes' `AllowUnconditionalUpdate`: a PUT without resourceVersion is accepted.
    pub unconditional_update: bool,
    /// Counts changes of the spec in `metadata.generation`.
    pub generation: bool,
    /// Status subresource: `status` can only be written through it.
    pub has_status: bool,
    /// Accepts a status in created objects (kubelets register Nodes with theirs).
    pub status_on_create: bool,
    pub status_metadata: StatusMetadata,
    pub strategy: &'static dyn Strategy,
    pub schema: OnceLock<Arc<Schema>>,
}

impl Resource {
    /// Returns `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        api_version(&self.group, &self.version)
    }

    /// Returns whether the resource supports `verb`.
    pub fn allows(&self, verb: &str) -> bool {
        self.verbs.iter().any(|v| v == verb)
    }

    /// Returns the subresource with this name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|s| s.name == name)
    }

    /// Returns whether objects are stored (all kinds but reviews, bindings and component statuses).
    pub fn is_stored(&self) -> bool {
        self.allows("list") && self.allows("create")
    }

    /// Returns `/GROUP-or-core/PLURAL/`: the prefix of all keys of this kind in the store.
    pub fn key_prefix(&self) -> String {
        ["/", self.key_group(), "/", &self.storage.plural, "/"].concat()
    }

    fn key_group(&self) -> &str {
        if self.storage.group.is_empty() { "core" } else { &self.storage.group }
    }

    /// Returns the store key of an object. `namespace` is ignored for cluster-scoped kinds.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        let group = self.key_group();
        let plural = self.storage.plural.as_str();
        match self.namespaced {
            true => ["", group, plural, namespace, name].join("/"),
            false => ["", group, plural, name].join("/"),
        }
    }

    /// Returns whether a built-in kind is stored in another version, so that objects must be converted on read
    /// ([`Resource::convert_stored`]) and write ([`Resource::convert_to_stored`]). For custom resources see
    /// [`crate::writes::conversion`].
    pub fn converts(&self) -> bool {
        self.custom.is_none() && !self.is_storage_version()
    }

    /// Returns whether this is the storage version.
    pub fn is_storage_version(&self) -> bool {
        self.storage.version == self.version
            && self.storage.group == self.group
            && self.storage.kind == self.kind
    }

    /// Returns whether stored JSON can be served as it is. A custom resource must have this version, and need neither pruning nor
    /// defaults. Returns false if it is invalid, which its conversion then reports.
    pub fn serves_stored(&self, json: &[u8]) -> bool {
        if self.custom.is_none() || !self.is_storage_version() {
            return self.is_storage_version();
        }
        let Ok(json) = str::from_utf8(json) else { return false };
        let Ok(Some(quoted)) = find_member(json, "apiVersion") else { return false };
        quoted.trim_matches('"').split_once('/') == Some((self.group.as_str(), self.version.as_str()))
            && schema::is_settled(&self.schema(), json) == Ok(true)
    }

    /// Converts a stored object to this version (unchanged if [`Resource::converts`] is false).
    pub fn convert_stored(&self, stored: Value) -> Value {
        match self.converts() {
            true => self.strategy.convert_stored(self, stored),
            false => stored,
        }
    }

    /// Converts an object of this version to the storage version.
    pub fn convert_to_stored(&self, object: Value) -> Value {
        match self.converts() {
            true => self.strategy.convert_to_stored(self, object),
            false => object,
        }
    }

    /// Returns the indexed fields of a stored object.
    pub fn stored_fields(&self, object: &Value) -> Vec<(String, String)> {
        match &self.custom {
            None => self.fields(object),
            Some(custom) => self.fields_of(object, &custom.family.stored_fields),
        }
    }

    /// Returns the selectable fields of an object in this version.
    pub fn fields(&self, object: &Value) -> Vec<(String, String)> {
        self.fields_of(object, &self.selectable)
    }

    fn fields_of(&self, object: &Value, selectable: &[SelectableField]) -> Vec<(String, String)> {
        let mut fields = vec![("metadata.name".to_owned(), meta::name(object).to_owned())];
        if self.namespaced {
            let namespace = meta::namespace(object).to_owned();
            fields.push(("metadata.namespace".to_owned(), namespace));
        }
        for field in selectable {
            let value = match get(object, &field.path) {
                Value::Null => field.absent.clone(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            fields.push((field.name.clone(), value));
        }
        self.strategy.more_fields(object, &mut fields);
        fields
    }

    /// Translates the field names of a valid selector to those of the store's index.
    pub fn index_names(&self, mut selector: FieldSelector) -> FieldSelector {
        for requirement in &mut selector.requirements {
            if let Some(field) = self.selectable_field(&requirement.field) {
                requirement.field = field.index.clone();
            }
        }
        selector
    }

    /// Returns a selectable field by its name, or by one of the aliases that pods have.
    fn selectable_field(&self, name: &str) -> Option<&SelectableField> {
        let name = match (self.group.as_str(), self.plural.as_str(), name) {
            ("", "pods", "status.podIPs") => "status.podIP",
            ("", "pods", "spec.host") => "spec.nodeName",
            _ => name,
        };
        self.selectable.iter().find(|field| field.name == name)
    }

    /// Rejects a field selector with a field that this kind does not support.
    pub fn check_field_selector(&self, selector: &FieldSelector) -> Result<(), Status> {
        for requirement in &selector.requirements {
            let field = requirement.field.as_str();
            let known = field == "metadata.name"
                || (field == "metadata.namespace" && (self.namespaced || self.custom.is_some()))
                || self.selectable_field(field).is_some();
            if !known {
                let message = match self.selectable.is_empty() && self.custom.is_none() {
                    true => format!(
                        "{field:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                    ),
                    false if self.kind == "Job" => format!("field label {field:?} not supported for Job"),
                    false => format!("field label not supported: {field}"),
                };
                return Err(Status::bad_request(message));
            }
        }
        Ok(())
    }

    /// Returns the warning for clients of a deprecated version.
    pub fn deprecation(&self) -> Option<String> {
        let Some(custom) = &self.custom else {
            return DEPRECATED
                .iter()
                .find(|(v, k, _)| *k == self.kind && *v == self.api_version())
                .map(|(version, kind, rest)| format!("{version} {kind} is deprecated in {rest}"));
        };
        if custom.version.get("deprecated") != Some(&Value::Bool(true)) {
            return None;
        }
        if let Some(given) = custom.version.get("deprecationWarning").and_then(Value::as_str) {
            return Some(given.to_owned());
        }
        let truth = |version: &Value, name: &str| version.get(name) == Some(&Value::Bool(true));
        let versions = custom.family.spec.get("versions").and_then(Value::as_array).into_iter().flatten();
        let newer = versions
            .filter(|v| truth(v, "served") && !truth(v, "deprecated"))
            .filter_map(|v| v.get("name").and_then(Value::as_str))
            .filter(|name| version_order(name) < version_order(&self.version))
            .min_by_key(|name| version_order(name));
        let message = format!("{} {} is deprecated", self.api_version(), self.kind);
        Some(match newer {
            Some(newer) => format!("{message}; use {}/{newer} {}", self.group, self.kind),
            None => message,
        })
    }

    /// Returns the kind's schema, built on first use. Without a usable schema, a custom resource keeps all fields.
    pub fn schema(&self) -> Arc<Schema> {
        let build = || match &self.custom {
            None => schema::builtin(&self.group, &self.version, &self.kind),
            Some(custom) => custom.family.schema(&self.version),
        };
        self.schema.get_or_init(|| build().unwrap_or_default()).clone()
    }
}

impl std::fmt::Debug for Resource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Resource({}/{})", self.api_version(), self.plural)
    }
}
