//! `ResourceSet`: all resources that a server serves, as an immutable value.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::definitions;
use api::json::{Value, text};
use api::resource::{Resource, VersionOrder, version_order};

/// Built-in groups in discovery order, by Kubernetes' group priorities. Custom groups follow, by name.
const GROUP_ORDER: [&str; 23] = [
    "",
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "resource.k8s.io",
    "internal.apiserver.k8s.io",
    "storagemigration.k8s.io",
];

/// Cheap to clone. A change (of a CRD) creates a new resource set.
#[derive(Clone, Default)]
pub struct ResourceSet {
    all: Vec<Arc<Resource>>,
    by_plural: Arc<Index>,
    by_kind: Arc<Index>,
}

/// Resources of all groups and versions, by one of their names.
type Index = HashMap<String, Vec<Arc<Resource>>>;

fn index_by(all: &[Arc<Resource>], name: fn(&Resource) -> &String) -> Arc<Index> {
    let mut index = Index::new();
    all.iter().for_each(|resource| index.entry(name(resource).clone()).or_default().push(resource.clone()));
    Arc::new(index)
}

/// Returns the last match, if definitions conflict.
fn look_up<'i>(index: &'i Index, group: &str, version: &str, name: &str) -> Option<&'i Arc<Resource>> {
    index.get(name)?.iter().rfind(|resource| resource.group == group && resource.version == version)
}

/// A group with its versions, the preferred one first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub versions: Vec<String>,
}

impl ResourceSet {
    /// Returns the built-in resources.
    pub fn builtin() -> ResourceSet {
        Self::of(definitions::TABLE.iter().map(|definition| Arc::new(definition.resource())).collect())
    }

    /// Built-in resources take precedence over custom ones with the same group and plural.
    fn of(mut all: Vec<Arc<Resource>>) -> ResourceSet {
        all.sort_by_cached_key(|r| order(r));
        let builtin: HashSet<(&str, &str)> =
            all.iter().filter(|r| r.custom.is_none()).map(|r| (&*r.group, &*r.plural)).collect();
        let hidden = |r: &Resource| r.custom.is_some() && builtin.contains(&(&*r.group, &*r.plural));
        let all: Vec<_> = all.iter().filter(|r| !hidden(r)).cloned().collect();
        ResourceSet { by_plural: index_by(&all, |r| &r.plural), by_kind: index_by(&all, |r| &r.kind), all }
    }

    /// Finds a resource by request path: group (empty for core), version, plural.
    pub fn get(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        look_up(&self.by_plural, group, version, plural)
    }

    /// Finds a resource by the group and version of `apiVersion`, and kind.
    pub fn by_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Resource>> {
        look_up(&self.by_kind, group, version, kind)
    }

    /// Returns all resources in discovery order: by group, version (preferred first), plural.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Resource>> {
        self.all.iter()
    }

    /// Returns the preferred served version of a resource.
    pub fn preferred(&self, group: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.all.iter().find(|r| r.group == group && r.plural == plural)
    }

    /// Returns the resource on whose version the pipeline's stages after decoding work: the storage version for
    /// built-in kinds, the requested version for custom resources, which are converted on write and read.
    pub fn storage_of(&self, resource: &Resource) -> Option<&Arc<Resource>> {
        let s = &resource.storage;
        if resource.custom.is_some() {
            return self.get(&resource.group, &resource.version, &resource.plural);
        }
        self.get(&s.group, &s.version, &s.plural)
    }

    /// Returns the named groups (without core) in discovery order.
    pub fn groups(&self) -> Vec<Group> {
        let mut groups: Vec<Group> = Vec::new();
        for r in self.all.iter().filter(|r| !r.group.is_empty()) {
            match groups.last_mut() {
                Some(group) if group.name == r.group => {
                    if !group.versions.contains(&r.version) {
                        group.versions.push(r.version.clone());
                    }
                }
                _ => groups.push(Group { name: r.group.clone(), versions: vec![r.version.clone()] }),
            }
        }
        groups
    }

    /// Returns a resource set with the served versions of an Established CustomResourceDefinition, which replace its
    /// previous ones.
    pub fn with_crd(&self, crd: &Value) -> ResourceSet {
        let name = text(crd, "metadata.name");
        let known = self.all.iter().filter_map(|r| r.custom.as_ref()).find(|c| c.definition == name);
        if known.is_some_and(|custom| definitions::has_same_resources(&custom.family, crd)) {
            return self.clone();
        }
        let mut all = self.others(name);
        all.extend(definitions::custom_resources(crd).into_iter().map(Arc::new));
        Self::of(all)
    }

    /// Returns whether this is the same resource set, unchanged.
    pub fn is_same(&self, other: &ResourceSet) -> bool {
        Arc::ptr_eq(&self.by_plural, &other.by_plural)
    }

    /// Returns a resource set without the resources of the definition `PLURAL.GROUP`.
    pub fn without_crd(&self, name: &str) -> ResourceSet {
        let others = self.others(name);
        if others.len() == self.all.len() { self.clone() } else { Self::of(others) }
    }

    fn others(&self, definition: &str) -> Vec<Arc<Resource>> {
        let is_of_definition = |r: &Resource| r.custom.as_ref().is_some_and(|c| c.definition == definition);
        self.all.iter().filter(|r| !is_of_definition(r)).cloned().collect()
    }
}

type Order = (usize, String, VersionOrder, String);

fn order(r: &Resource) -> Order {
    let rank = GROUP_ORDER.iter().position(|g| *g == r.group);
    let rank = rank.unwrap_or(GROUP_ORDER.len());
    (rank, r.group.clone(), version_order(&r.version), r.plural.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_builtin_kinds_are_registered() {
        let resource_set = ResourceSet::builtin();
        assert_eq!(resource_set.iter().count(), 74);
        assert_eq!(resource_set.groups().len(), 21);
        let pods = resource_set.get("", "v1", "pods").unwrap();
        assert_eq!(pods.key("a", "b"), "/core/pods/a/b");
        assert!(pods.subresource("eviction").is_some());
        let v1 = resource_set.get("autoscaling", "v1", "horizontalpodautoscalers").unwrap();
        assert!(v1.converts());
        assert_eq!(resource_set.storage_of(v1).unwrap().version, "v2");
    }

    #[test]
    fn definitions_do_not_replace_builtin_resources() {
        let crd = api::json::json!({
            "metadata": {"name": "roles.rbac.authorization.k8s.io"},
            "spec": {
                "group": "rbac.authorization.k8s.io", "scope": "Namespaced",
                "names": {"plural": "roles", "kind": "Role"},
                "versions": [{"name": "v1", "served": true, "storage": true}, {"name": "v2", "served": true}],
            },
        });
        let resource_set = ResourceSet::builtin().with_crd(&crd);
        let role = resource_set.get("rbac.authorization.k8s.io", "v1", "roles").unwrap();
        assert!(role.custom.is_none());
        assert!(resource_set.get("rbac.authorization.k8s.io", "v2", "roles").is_none());
        assert_eq!(resource_set.iter().count(), ResourceSet::builtin().iter().count());
    }
}
