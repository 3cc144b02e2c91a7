//! Objects of the API: their keys, revisions and erased type.

use crate::codec::FromJson;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Resource;
use serde::de::DeserializeOwned;
use std::{any::Any, fmt, sync::Arc};

/// The namespace (empty for cluster-scoped objects) and name of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey {
    /// Empty for cluster-scoped objects.
    pub namespace: Arc<str>,
    /// `metadata.name`.
    pub name: Arc<str>,
}

impl ObjectKey {
    /// Returns the key of `namespace/name`; `namespace` is empty for cluster-scoped objects.
    pub fn new(namespace: impl Into<Arc<str>>, name: impl Into<Arc<str>>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    /// Returns the key of `object`.
    pub fn from_object<K: Resource>(object: &K) -> Self {
        Self::from_metadata(object.meta())
    }

    pub(crate) fn from_metadata(meta: &ObjectMeta) -> Self {
        Self::new(meta.namespace.as_deref().unwrap_or(""), meta.name.as_deref().unwrap_or(""))
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// Types that a cache can hold: typed or dynamic Kubernetes objects that have a decoder.
pub trait Cacheable:
    Resource + Clone + FromJson + DeserializeOwned + fmt::Debug + Send + Sync + 'static
{
}
impl<K: Resource + Clone + FromJson + DeserializeOwned + fmt::Debug + Send + Sync + 'static> Cacheable for K {}

/// Returns the revision of an object; 0 if it has none. Revisions of one cluster are comparable.
pub(crate) fn revision_of(meta: &ObjectMeta) -> u64 {
    meta.resource_version.as_deref().and_then(|r| r.parse().ok()).unwrap_or(0)
}

/// Object whose type is erased. Caches store these, so that their code is compiled once and not for every type.
pub(crate) trait AnyObject: Any + Send + Sync {
    fn metadata(&self) -> &ObjectMeta;
}

impl<K: Resource + Send + Sync + 'static> AnyObject for K {
    fn metadata(&self) -> &ObjectMeta {
        self.meta()
    }
}

/// Returns `object` with its type. Panics if it has another one: all objects of a cache have the same type.
pub(crate) fn typed<K: Send + Sync + 'static>(object: Arc<dyn AnyObject>) -> Arc<K> {
    let object: Arc<dyn Any + Send + Sync> = object;
    object.downcast().expect("the objects of a cache have one type")
}

/// Like [`typed`], for a reference.
pub(crate) fn typed_ref<K: 'static>(object: &dyn AnyObject) -> &K {
    let object: &dyn Any = object;
    object.downcast_ref().expect("the objects of a cache have one type")
}
