//! Names and metadata of objects.

use api::json::{Value, ensure, text};
use api::status::qualified;

/// The address of an object, in any version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct ObjectName {
    /// Empty for the core group.
    pub group: String,
    /// Plural name of the kind.
    pub resource: String,
    /// Empty for cluster-scoped kinds.
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    pub(super) fn core(resource: &str, namespace: &str, name: &str) -> Self {
        let [resource, namespace, name] = [resource, namespace, name].map(str::to_owned);
        Self { group: String::new(), resource, namespace, name }
    }

    /// Returns whether it has this resource of the core group.
    pub fn is_core(&self, resource: &str) -> bool {
        self.group.is_empty() && self.resource == resource
    }

    pub(super) fn volume(name: &str) -> Self {
        Self::core("persistentvolumes", "", name)
    }

    pub(super) fn claim(namespace: &str, name: &str) -> Self {
        Self::core("persistentvolumeclaims", namespace, name)
    }

    pub fn is_namespace(&self) -> bool {
        self.is_core("namespaces")
    }

    pub fn is_volume(&self) -> bool {
        self.is_core("persistentvolumes")
    }

    pub(super) fn is_claim(&self) -> bool {
        self.is_core("persistentvolumeclaims")
    }

    /// Returns the namespace that the object is, or is in.
    pub(super) fn tenant(&self) -> &str {
        if self.is_namespace() { &self.name } else { &self.namespace }
    }

    /// Returns the name for a message, with the namespace if it has one.
    pub fn with_namespace(&self) -> String {
        match self.namespace.as_str() {
            "" => self.to_string(),
            namespace => format!("{self} in the namespace {namespace}"),
        }
    }

    /// Returns the path of a view of the object, such as `history`.
    pub fn view_path(&self, view: &str) -> String {
        let resource = qualified(&self.resource, &self.group);
        format!("/trireme/v1{}/{resource}/{}/{view}", self.scope(), encoded(&self.name))
    }

    pub(super) fn collection_path(&self, api_version: &str) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        format!("/{root}/{api_version}{}/{}", self.scope(), self.resource)
    }

    pub(super) fn path(&self, api_version: &str) -> String {
        format!("{}/{}", self.collection_path(api_version), encoded(&self.name))
    }

    fn scope(&self) -> String {
        if self.namespace.is_empty() {
            String::new()
        } else {
            format!("/namespaces/{}", encoded(&self.namespace))
        }
    }
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", qualified(&self.resource, &self.group), self.name)
    }
}

/// Encodes a segment of a path. The names of roles may have any character.
pub(super) fn encoded(name: &str) -> String {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string()
}

pub(super) fn uid(object: &Value) -> &str {
    text(object, "metadata.uid")
}

pub(super) fn annotate(object: &mut Value, key: &str, value: &str) {
    ensure(object, "metadata.annotations").insert(key.to_owned(), value.into());
}
