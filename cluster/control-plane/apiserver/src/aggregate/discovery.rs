//! Discovery of all groups, own and aggregated, in the order of the APIServices' priorities.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::json::{Value, json};
use bytes::Bytes;
use kinds::discovery::{self, Place};
use kinds::resource_set::Group;
use parking_lot::Mutex;

use super::priorities::{CUSTOM_RESOURCE_PRIORITIES, OWN_GROUP, OWN_PRIORITIES, builtin};
use super::table::{Aggregator, Table};
use crate::nodes::resource_metrics;
use registry::served::ServedResources;

/// The last aggregated discovery document and its inputs.
#[derive(Default)]
pub(crate) struct Cache(Mutex<Option<CachedDocument>>);

struct CachedDocument {
    served: Arc<ServedResources>,
    generation: u64,
    document: Bytes,
}

/// Returns the APIGroupList of `/apis`.
pub(super) fn groups(served: &ServedResources, table: &Table) -> Value {
    discovery::groups(&all(served, table))
}

/// Returns the APIGroup of `/apis/GROUP`; none if the group does not exist.
pub(super) fn group(served: &ServedResources, table: &Table, name: &str) -> Option<Value> {
    discovery::group(&all(served, table), name)
}

/// Returns the aggregated discovery document of `/apis`.
pub(super) fn aggregated(served: Arc<ServedResources>, aggregator: &Aggregator, cache: &Cache) -> Bytes {
    let generation = aggregator.generation();
    let mut cache = cache.0.lock();
    if let Some(cached) = cache.as_ref()
        && Arc::ptr_eq(&cached.served, &served)
        && cached.generation == generation
    {
        return cached.document.clone();
    }
    let table = aggregator.table();
    let backends = table.backends().map(|b| ((b.group.as_str(), b.version.as_str()), b));
    let backends: BTreeMap<_, _> = backends.collect();
    let version = |group: &str, version: &str| {
        let Some(backend) = backends.get(&(group, version)) else {
            let is_metrics = resource_metrics::is_built_in(&served, group, version);
            return is_metrics.then(|| resource_metrics::aggregated_discovery(version));
        };
        let documents = backend.documents();
        let freshness = if documents.fresh { "Current" } else { "Stale" };
        let mut shown = json!({"version": version, "freshness": freshness});
        if !documents.resources.is_empty() {
            shown["resources"] = documents.resources.clone().into();
        }
        Some(shown)
    };
    let groups = all(&served, &table);
    let document = discovery::aggregated(&served.resource_set, &groups, version);
    let document = Bytes::from(served.runtime_config.filter_aggregated(document).to_string());
    *cache = Some(CachedDocument { served, generation, document: document.clone() });
    document
}

/// All groups except the core group.
fn all(served: &ServedResources, table: &Table) -> Vec<Group> {
    let mut places: BTreeMap<(&str, &str), (i64, i64)> = BTreeMap::new();
    for resource in served.enabled().filter(|r| !r.group.is_empty()) {
        let group = resource.group.as_str();
        let version = resource.version.as_str();
        places.entry((group, version)).or_insert_with(|| match group {
            OWN_GROUP => OWN_PRIORITIES,
            _ => match table.service(group, version) {
                Some(service) => (service.group_priority, service.version_priority),
                None => builtin(group, version).unwrap_or(CUSTOM_RESOURCE_PRIORITIES),
            },
        });
    }
    for (version, priorities) in resource_metrics::VERSIONS {
        if served.runtime_config.allows_resource_metrics(version) {
            places.entry((resource_metrics::GROUP, version)).or_insert(priorities);
        }
    }
    for backend in table.backends() {
        if let Some(service) = table.service(&backend.group, &backend.version) {
            let place = (service.group_priority, service.version_priority);
            places.insert((&service.group, &service.version), place);
        }
    }
    let place = |((group, version), (of_group, of_version)): ((&str, &str), (i64, i64))| Place {
        group: group.to_owned(),
        version: version.to_owned(),
        of_group,
        of_version,
    };
    discovery::ordered(places.into_iter().map(place).collect())
}
