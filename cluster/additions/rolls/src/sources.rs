//! ConfigMaps and Secrets, without their data.

use api::accessors::Annotated;
use client::{Api, Cache};
use controllers::common::api_errors::ignore_not_found;
use controllers::common::objects::name;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::{api::DynamicObject, core::ApiResource};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Annotation of a source: `true` keeps its changes from rolling any workload.
const IGNORE: &str = "reloader.stakater.com/ignore";
/// Annotation of a source: `true` selects it for the workloads that search for such sources.
const MATCH: &str = "reloader.stakater.com/match";

/// Kind of a source of configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    ConfigMap,
    Secret,
}

pub(super) const KINDS: [Kind; 2] = [Kind::ConfigMap, Kind::Secret];

impl Kind {
    fn resource(self) -> ApiResource {
        match self {
            Kind::ConfigMap => ApiResource::erase::<ConfigMap>(&()),
            Kind::Secret => ApiResource::erase::<Secret>(&()),
        }
    }

    /// Returns the name of a source in annotations and events, such as `Secret/db`.
    pub fn qualify(self, name: &str) -> String {
        format!("{self:?}/{name}")
    }
}

/// ConfigMap or Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Source {
    /// Hash of the data, without a key: it must not leave this process.
    pub hash: String,
    pub revision: u64,
    pub is_ignored: bool,
    pub is_match: bool,
}

impl Source {
    /// Reads an object of the caches.
    pub fn from_cached(object: &DynamicObject) -> Self {
        let is_set = |key| object.metadata.annotation(key).is_some_and(api::annotations::is_on);
        Self {
            hash: object.data.as_str().unwrap_or_default().to_owned(),
            revision: revision_of(&object.metadata),
            is_ignored: is_set(IGNORE),
            is_match: is_set(MATCH),
        }
    }
}

/// Returns the revision of an object. Those of all resources are comparable.
pub(super) fn revision_of(meta: &kube::api::ObjectMeta) -> u64 {
    meta.resource_version.as_deref().and_then(|revision| revision.parse().ok()).unwrap_or(0)
}

/// Caches of both kinds. A cache starts when the first workload needs it, and ends with the term of leadership.
#[derive(Clone)]
pub(super) struct Sources {
    client: kube::Client,
    caches: [Cache<DynamicObject>; 2],
}

impl Sources {
    pub fn new(client: &kube::Client) -> Self {
        let start = |kind: Kind| {
            let api = Api::all_with(client.clone(), &kind.resource());
            Cache::builder(api).lazy().consistent().trim(replace_data_by_hash).start()
        };
        Self { client: client.clone(), caches: KINDS.map(start) }
    }

    pub fn cache(&self, kind: Kind) -> &Cache<DynamicObject> {
        &self.caches[kind as usize]
    }

    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<Source> {
        self.cache(kind).get(namespace, name).map(|object| Source::from_cached(&object))
    }

    pub fn names(&self, kind: Kind, namespace: &str) -> Vec<String> {
        self.cache(kind).list_in(namespace).iter().map(|object| name(&object.metadata).to_owned()).collect()
    }

    /// Brings the cached state of a source up to date, if it exists.
    pub async fn refresh(&self, kind: Kind, namespace: &str, name: &str) -> Result<(), kube::Error> {
        let api = Api::<DynamicObject>::namespaced_with(self.client.clone(), namespace, &kind.resource());
        if let Some(object) = ignore_not_found(api.get(name).await)? {
            self.cache(kind).record_write(object);
        }
        Ok(())
    }
}

fn replace_data_by_hash(object: &mut DynamicObject) {
    let mut hash = Sha256::new();
    for field in ["data", "binaryData"] {
        let entries: BTreeMap<_, _> = object.data[field].as_object().into_iter().flatten().collect();
        hash.update(serde_json::to_vec(&entries).expect("the data is JSON"));
    }
    object.data = Value::String(hex::encode(hash.finalize()));
    // kubectl keeps a copy of the data in an annotation.
    if let Some(annotations) = &mut object.metadata.annotations {
        annotations.retain(|key, _| [IGNORE, MATCH].contains(&key.as_str()));
    }
    (object.types, object.metadata.labels, object.metadata.owner_references) = (None, None, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::object;
    use serde_json::json;

    #[test]
    fn the_cache_has_only_a_hash_of_the_data() {
        let cached = |value: Value| {
            let mut cached: DynamicObject = object(value);
            replace_data_by_hash(&mut cached);
            assert!(!format!("{cached:?}").contains("planted"), "{cached:?}");
            Source::from_cached(&cached)
        };
        let plain = cached(json!({ "metadata": {}, "data": { "a": "planted" } }));
        let annotations = json!({ "last-applied": "planted", MATCH: "true" });
        let annotated = cached(
            json!({ "metadata": { "annotations": annotations }, "data": { "a": "planted" }, "immutable": true }),
        );
        assert_eq!(annotated, Source { is_match: true, ..plain.clone() });
        for other in [
            json!({ "metadata": {}, "data": { "b": "planted" } }),
            json!({ "metadata": {}, "data": { "a": "planted" }, "binaryData": { "b": "AA==" } }),
        ] {
            assert_ne!(cached(other).hash, plain.hash);
        }
    }
}
