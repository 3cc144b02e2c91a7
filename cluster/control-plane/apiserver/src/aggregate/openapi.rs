//! OpenAPI documents of all groups: this server's own, merged with those of the backends.

use std::sync::Arc;

use api::json::{Value, json};
use bytes::Bytes;
use kinds::openapi::{self, Foreign, Served};
use parking_lot::Mutex;

use super::table::Table;
use registry::served::ServedResources;

/// The last merged v2 document and its inputs.
#[derive(Default)]
pub(crate) struct Cache(Mutex<Option<CachedDocument>>);

struct CachedDocument {
    serving: Arc<ServedResources>,
    sources: Sources,
    foreign: Foreign,
    json: Option<Bytes>,
    protobuf: Option<Bytes>,
}

/// Group-versions of the backends by descending priority, with their v2 documents.
#[derive(Clone, Default)]
struct Sources(Vec<(String, String, Option<Arc<Value>>)>);

impl Sources {
    fn of(table: &Table) -> Self {
        let mut found: Vec<_> = table
            .backends()
            .filter_map(|backend| {
                let service = table.service(&backend.group, &backend.version)?;
                let place = (-service.group_priority, -service.version_priority, service.name.clone());
                Some((
                    place,
                    (backend.group.clone(), backend.version.clone(), backend.documents().v2.clone()),
                ))
            })
            .collect();
        found.sort_by(|a, b| a.0.cmp(&b.0));
        Self(found.into_iter().map(|(_, source)| source).collect())
    }

    fn has(&self, group: &str, version: &str) -> bool {
        self.0.iter().any(|(g, v, _)| g == group && v == version)
    }

    fn same(&self, other: &Self) -> bool {
        let same = |a: &Option<Arc<Value>>, b: &Option<Arc<Value>>| match (a, b) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (a, b) => a.is_none() && b.is_none(),
        };
        self.0.len() == other.0.len()
            && self.0.iter().zip(&other.0).all(|(a, b)| a.0 == b.0 && a.1 == b.1 && same(&a.2, &b.2))
    }
}

/// Returns `/openapi/v2` as JSON.
pub(super) fn v2_json(resources: &Arc<ServedResources>, table: &Table, cache: &Cache) -> Bytes {
    let merged = merged(resources, table, cache, |cached, served| {
        let CachedDocument { json, foreign, .. } = cached;
        json.get_or_insert_with(|| openapi::v2_json(served, foreign)).clone()
    });
    merged.unwrap_or_else(|| resources.openapi_v2_json())
}

/// Returns `/openapi/v2` as protobuf.
pub(super) fn v2_protobuf(resources: &Arc<ServedResources>, table: &Table, cache: &Cache) -> Bytes {
    let merged = merged(resources, table, cache, |cached, served| {
        let CachedDocument { protobuf, foreign, .. } = cached;
        protobuf.get_or_insert_with(|| openapi::v2_protobuf(served, foreign)).clone()
    });
    merged.unwrap_or_else(|| resources.openapi_v2_protobuf())
}

/// Returns the merged v2 document; none if there are no backends.
fn merged(
    resources: &Arc<ServedResources>,
    table: &Table,
    cache: &Cache,
    take: impl FnOnce(&mut CachedDocument, &[Served]) -> Bytes,
) -> Option<Bytes> {
    let sources = Sources::of(table);
    if sources.0.is_empty() {
        return None;
    }
    let served: Vec<Served> =
        resources.served().into_iter().filter(|s| !sources.has(&s.group, &s.version)).collect();
    let mut cache = cache.0.lock();
    let current = cache.take().filter(|m| Arc::ptr_eq(&m.serving, resources) && m.sources.same(&sources));
    let cached = cache.insert(current.unwrap_or_else(|| {
        let document = |(group, version, document): &(String, String, Option<Arc<Value>>)| {
            Some((format!("/apis/{group}/{version}/"), document.clone()?))
        };
        let documents: Vec<(String, Arc<Value>)> = sources.0.iter().filter_map(document).collect();
        let documents: Vec<(String, &Value)> = documents.iter().map(|(p, d)| (p.clone(), &**d)).collect();
        let foreign = Foreign::of(&served, &documents);
        CachedDocument { serving: resources.clone(), sources, foreign, json: None, protobuf: None }
    }));
    Some(take(cached, &served))
}

/// Returns the index `/openapi/v3`.
pub(super) fn v3_index(resources: &ServedResources, table: &Table) -> Bytes {
    let own = resources.openapi_v3_index();
    let mut index: Value = match table.backends().next() {
        None => return own,
        Some(_) => serde_json::from_slice(&own).unwrap_or_else(|_| json!({"paths": {}})),
    };
    let Some(paths) = index["paths"].as_object_mut() else { return own };
    for backend in table.backends() {
        let path = backend.path().trim_start_matches('/').to_owned();
        match &backend.documents().v3_url {
            Some(url) => paths.insert(path, json!({"serverRelativeURL": url})),
            None => paths.remove(&path),
        };
    }
    Bytes::from(index.to_string())
}
