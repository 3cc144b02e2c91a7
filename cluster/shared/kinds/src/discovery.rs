//! Discovery documents.

use crate::resource_set::{Group, ResourceSet};
use api::json::{Map, Value, json};
use api::resource::{Resource, Subresource, api_version, version_order};

/// `/api`: `APIVersions`.
pub fn core_versions(server_address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": ["v1"],
        "serverAddressByClientCIDRs": [
            {"clientCIDR": "0.0.0.0/0", "serverAddress": server_address}
        ],
    })
}

/// A group-version with its priorities (Kubernetes' `groupPriorityMinimum` and `versionPriority`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub group: String,
    pub version: String,
    pub of_group: i64,
    pub of_version: i64,
}

/// Sorts groups as Kubernetes does: by the highest priority of their versions, then by the name of that version's
/// APIService. Versions are sorted by their priority, then by maturity.
pub fn ordered(mut places: Vec<Place>) -> Vec<Group> {
    let name = |place: &Place| format!("{}.{}", place.version, place.group);
    places.sort_by_cached_key(|place| (-place.of_group, name(place)));
    let mut groups: Vec<(String, Vec<Place>)> = Vec::new();
    for place in places {
        match groups.iter_mut().find(|(name, _)| *name == place.group) {
            Some((_, versions)) => versions.push(place),
            None => groups.push((place.group.clone(), vec![place])),
        }
    }
    let group = |(name, mut versions): (String, Vec<Place>)| {
        versions.sort_by_cached_key(|place| (-place.of_version, version_order(&place.version)));
        Group { name, versions: versions.into_iter().map(|place| place.version).collect() }
    };
    groups.into_iter().map(group).collect()
}

/// `/apis`: `APIGroupList`.
pub fn groups(groups: &[Group]) -> Value {
    let groups: Vec<Value> = groups.iter().map(group_value).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// `/apis/GROUP`: `APIGroup`; `None` for an unknown group.
pub fn group(groups: &[Group], group: &str) -> Option<Value> {
    let found = groups.iter().find(|g| g.name == group)?;
    let mut value = group_value(found);
    value["kind"] = "APIGroup".into();
    value["apiVersion"] = "v1".into();
    Some(value)
}

fn group_value(group: &Group) -> Value {
    let version = |v: &String| json!({"groupVersion": api_version(&group.name, v), "version": v});
    let versions: Vec<Value> = group.versions.iter().map(version).collect();
    json!({"name": group.name, "versions": versions, "preferredVersion": versions[0]})
}

/// `/api/v1` and `/apis/GROUP/VERSION`: `APIResourceList`; `None` for an unknown group-version.
pub fn resources(resource_set: &ResourceSet, group: &str, version: &str) -> Option<Value> {
    let mut list = Vec::new();
    for r in resource_set.iter().filter(|r| r.group == group && r.version == version) {
        list.push(resource_value(r));
        let mut subresources: Vec<&Subresource> = r.subresources.iter().collect();
        subresources.sort_by(|a, b| a.name.cmp(&b.name));
        list.extend(subresources.into_iter().map(|s| subresource_value(r, s)));
    }
    (!list.is_empty()).then(|| {
        json!({
            "kind": "APIResourceList",
            "apiVersion": "v1",
            "groupVersion": api_version(group, version),
            "resources": list,
        })
    })
}

fn resource_value(r: &Resource) -> Value {
    let mut value = Map::new();
    value.insert("name".into(), r.plural.clone().into());
    value.insert("singularName".into(), r.singular.clone().into());
    value.insert("namespaced".into(), r.namespaced.into());
    value.insert("kind".into(), r.kind.clone().into());
    value.insert("verbs".into(), r.verbs.clone().into());
    if !r.short_names.is_empty() {
        value.insert("shortNames".into(), r.short_names.clone().into());
    }
    if !r.categories.is_empty() {
        value.insert("categories".into(), r.categories.clone().into());
    }
    if !r.storage_version_hash.is_empty() {
        value.insert("storageVersionHash".into(), r.storage_version_hash.clone().into());
    }
    value.into()
}

fn subresource_value(r: &Resource, s: &Subresource) -> Value {
    let mut value = json!({
        "name": format!("{}/{}", r.plural, s.name),
        "singularName": "",
        "namespaced": r.namespaced,
        "kind": s.kind,
        "verbs": s.verbs,
    });
    if let Some((group, version)) = &s.group_version {
        value["group"] = group.clone().into();
        value["version"] = version.clone().into();
    }
    value
}

/// `/api` as `apidiscovery.k8s.io/v2` APIGroupDiscoveryList.
pub fn aggregated_core(resource_set: &ResourceSet) -> Value {
    let core = Group { name: String::new(), versions: vec!["v1".into()] };
    aggregated(resource_set, &[core], |_, _| None)
}

/// `/apis` as `apidiscovery.k8s.io/v2` APIGroupDiscoveryList. `elsewhere` returns the `APIVersionDiscovery` of a
/// group-version from another API server; it takes precedence over the resource set.
pub fn aggregated(
    resource_set: &ResourceSet,
    groups: &[Group],
    elsewhere: impl Fn(&str, &str) -> Option<Value>,
) -> Value {
    let items: Vec<Value> = groups.iter().map(|g| aggregated_group(resource_set, g, &elsewhere)).collect();
    json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {},
        "items": items,
    })
}

fn aggregated_group(
    resource_set: &ResourceSet,
    group: &Group,
    elsewhere: &impl Fn(&str, &str) -> Option<Value>,
) -> Value {
    let versions = group.versions.iter().map(|version| {
        if let Some(known) = elsewhere(&group.name, version) {
            return known;
        }
        let served = resource_set.iter().filter(|r| r.group == group.name && r.version == *version);
        let resources: Vec<Value> = served.map(|r| aggregated_resource(r)).collect();
        json!({"version": version, "resources": resources, "freshness": "Current"})
    });
    let versions: Vec<Value> = versions.collect();
    let metadata = match group.name.as_str() {
        "" => json!({"creationTimestamp": null}),
        name => json!({"name": name, "creationTimestamp": null}),
    };
    json!({"metadata": metadata, "versions": versions})
}

fn kind_value(group: &str, version: &str, kind: &str) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

fn aggregated_resource(r: &Resource) -> Value {
    let mut value = json!({
        "resource": r.plural,
        "responseKind": kind_value(&r.group, &r.version, &r.kind),
        "scope": if r.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": r.singular,
        "verbs": r.verbs,
    });
    if !r.short_names.is_empty() {
        value["shortNames"] = r.short_names.clone().into();
    }
    if !r.categories.is_empty() {
        value["categories"] = r.categories.clone().into();
    }
    let mut subresources: Vec<&Subresource> = r.subresources.iter().collect();
    subresources.sort_by(|a, b| a.name.cmp(&b.name));
    if !subresources.is_empty() {
        let values = subresources.into_iter().map(|s| {
            let (group, version) = match &s.group_version {
                Some((group, version)) => (group.as_str(), version.as_str()),
                None => (r.group.as_str(), r.version.as_str()),
            };
            json!({
                "subresource": s.name,
                "responseKind": kind_value(group, version, &s.kind),
                "verbs": s.verbs,
            })
        });
        value["subresources"] = values.collect();
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_documents() {
        let resource_set = ResourceSet::builtin();
        let core = resources(&resource_set, "", "v1").unwrap();
        let names: Vec<&str> =
            core["resources"].as_array().unwrap().iter().map(|r| r["name"].as_str().unwrap()).collect();
        assert_eq!(&names[..3], ["bindings", "componentstatuses", "configmaps"]);
        assert!(names.contains(&"serviceaccounts/token"));
        assert!(resources(&resource_set, "nope", "v1").is_none());
        let named = resource_set.groups();
        let autoscaling = group(&named, "autoscaling").unwrap();
        assert_eq!(autoscaling["preferredVersion"]["groupVersion"], "autoscaling/v2");
        let all = aggregated(&resource_set, &named, |_, _| None);
        assert_eq!(all["items"][1]["metadata"]["name"], "apps");
        let scale = &all["items"][1]["versions"][0]["resources"][2]["subresources"][0];
        assert_eq!(scale["responseKind"]["group"], "autoscaling");
        let batch = |group: &str, version: &str| {
            (group == "batch").then(|| json!({"version": version, "freshness": "Stale"}))
        };
        let all = aggregated(&resource_set, &named, batch);
        let found = all["items"].as_array().unwrap().iter().find(|g| g["metadata"]["name"] == "batch");
        assert_eq!(found.unwrap()["versions"], json!([{"version": "v1", "freshness": "Stale"}]));
    }

    #[test]
    fn groups_and_versions_are_sorted_by_priority() {
        let place = |group: &str, version: &str, of_group, of_version| Place {
            group: group.into(),
            version: version.into(),
            of_group,
            of_version,
        };
        let places = vec![
            place("b", "v1", 1000, 100),
            place("a", "v1alpha1", 1000, 100),
            place("a", "v1", 1000, 100),
            place("a", "v2beta1", 1000, 200),
            place("c", "v1", 10, 1),
            place("c", "v2", 2000, 1),
        ];
        let shown: Vec<(String, Vec<String>)> =
            ordered(places).into_iter().map(|g| (g.name, g.versions)).collect();
        let of = |name: &str, versions: &[&str]| {
            (name.to_string(), versions.iter().map(|v| v.to_string()).collect::<Vec<_>>())
        };
        // The group of v1.a sorts before that of v1.b.
        let expected = [of("c", &["v2", "v1"]), of("a", &["v2beta1", "v1", "v1alpha1"]), of("b", &["v1"])];
        assert_eq!(shown, expected);
    }
}
