//! Discovery of the resources that the API serves, including custom ones.

use crate::common::builtin::BUILTIN;
use client::{Api, Cache};
use kube::{
    Client, Resource,
    core::{ApiResource, DynamicResourceScope, GroupVersionKind, ObjectMeta},
    discovery::{ApiCapabilities, ApiGroup, Discovery, Scope},
};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeMap, time::Duration};

/// Delay before discovery, as the API needs some time to serve a newly defined custom resource.
pub(crate) const DISCOVERY_DELAY: Duration = Duration::from_millis(200);

/// Object of any kind, of which only the metadata is read.
///
/// Unlike `PartialObjectMeta`, it skips all other fields without decoding them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Meta {
    #[serde(default)]
    pub metadata: ObjectMeta,
}

impl client::FromJson for Meta {
    fn from_json(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(text)
    }
}

impl Resource for Meta {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        resource.kind.as_str().into()
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        resource.group.as_str().into()
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        resource.version.as_str().into()
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        resource.plural.as_str().into()
    }

    fn metadata_api() -> bool {
        true
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// Starts caches of the objects that add resources to the API.
pub(crate) fn definitions(client: &Client) -> [Cache<Meta>; 2] {
    [("apiextensions.k8s.io", "CustomResourceDefinition"), ("apiregistration.k8s.io", "APIService")].map(
        |(group, kind)| {
            Cache::start(Api::all_with(
                client.clone(),
                &ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind)),
            ))
        },
    )
}

/// Resource whose objects can be listed and deleted.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Discovered {
    pub resource: ApiResource,
    pub namespaced: bool,
    pub watchable: bool,
    pub deletes_collections: bool,
}

impl Discovered {
    /// Returns false for custom resources and aggregated APIs, which may depend on other servers.
    pub fn is_built_in(&self) -> bool {
        BUILTIN.preferred(&self.resource.group, &self.resource.plural).is_some()
    }

    /// Returns the name with the group, for example `pods` or `deployments.apps`.
    pub fn name(&self) -> String {
        match self.resource.group.as_str() {
            "" => self.resource.plural.clone(),
            group => format!("{}.{group}", self.resource.plural),
        }
    }
}

/// Returns all resources with the verbs list and delete, each in the best version that has them.
pub(crate) async fn discover(client: &Client) -> Result<Vec<Discovered>, kube::Error> {
    let discovery = Discovery::new(client.clone()).run_aggregated().await?;
    let all = discovery.groups().flat_map(best_first);
    Ok(deduplicate(all.filter_map(|(resource, can)| deletable(resource, &can))))
}

/// Returns the resources of a group: first in the preferred version, then in the others, stable versions first.
/// Some resources do not exist in the preferred version.
fn best_first(group: &ApiGroup) -> Vec<(ApiResource, ApiCapabilities)> {
    let preferred = group.preferred_version_or_latest();
    let others = group.versions().filter(|version| *version != preferred);
    std::iter::once(preferred).chain(others).flat_map(|version| group.versioned_resources(version)).collect()
}

/// Returns the first occurrence of each resource, ordered by name.
fn deduplicate(all: impl Iterator<Item = Discovered>) -> Vec<Discovered> {
    let mut found = BTreeMap::new();
    for resource in all {
        found.entry(resource.name()).or_insert(resource);
    }
    found.into_values().collect()
}

fn deletable(resource: ApiResource, can: &ApiCapabilities) -> Option<Discovered> {
    let supports = |verb| can.supports_operation(verb);
    (supports("list") && supports("delete")).then(|| Discovered {
        resource,
        namespaced: can.scope == Scope::Namespaced,
        watchable: supports("watch"),
        deletes_collections: supports("deletecollection"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::GroupVersionKind;

    #[test]
    fn every_resource_is_found_once_in_its_best_version() {
        let served = [("v1", "HTTPRoute"), ("v1beta1", "HTTPRoute"), ("v1alpha2", "TCPRoute")];
        let all = served.into_iter().map(|(version, kind)| Discovered {
            resource: ApiResource::from_gvk(&GroupVersionKind::gvk("gateway", version, kind)),
            namespaced: true,
            watchable: true,
            deletes_collections: true,
        });
        let found: Vec<_> = deduplicate(all)
            .iter()
            .map(|found| format!("{} {}", found.name(), found.resource.version))
            .collect();
        assert_eq!(found, ["httproutes.gateway v1", "tcproutes.gateway v1alpha2"]);
    }
}
