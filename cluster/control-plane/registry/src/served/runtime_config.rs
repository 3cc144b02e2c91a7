//! `--runtime-config`: built-in API versions and resources that clients cannot use.
//!
//! The server's own tasks and controllers still reach them: they wait for their caches, and stored objects keep their effect.

use std::collections::{BTreeMap, BTreeSet};

use api::Resource;
use api::formats::settings::switch;
use api::json::Value;
use kinds::ResourceSet;

/// Keys of the built-in resource metrics. Only these keys affect them: in Kubernetes another server provides them.
const RESOURCE_METRICS: [&str; 2] = ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"];
const SETS: [&str; 4] = ["api/all", "api/ga", "api/beta", "api/alpha"];

/// Disabled parts of the built-in API. The default disables nothing.
#[derive(Clone, Debug, Default)]
pub struct RuntimeConfig {
    /// Group, version and plural.
    disabled: Vec<[String; 3]>,
    disabled_metrics: Vec<&'static str>,
}

impl RuntimeConfig {
    /// Parses entries such as `api/alpha=false`, `batch/v1=false` or `batch/v1/cronjobs=false`. The most specific one applies.
    ///
    /// # Errors
    /// An entry is malformed, names an unknown group or resource, or enables a version that does not exist.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        if entries.is_empty() {
            return Ok(Self::default());
        }
        let builtin = ResourceSet::builtin();
        let mut switches = BTreeMap::new();
        for entry in entries.iter().filter(|entry| !entry.is_empty()) {
            let (key, is_enabled) = parse_entry(&builtin, entry).map_err(|why| format!("{entry}: {why}"))?;
            switches.insert(key, is_enabled);
        }
        let is_disabled = |resource: &&std::sync::Arc<Resource>| {
            keys_of(resource).iter().find_map(|key| switches.get(key)) == Some(&false)
        };
        let name = |r: &std::sync::Arc<Resource>| [r.group.clone(), r.version.clone(), r.plural.clone()];
        let config = Self {
            disabled: builtin.iter().filter(is_disabled).map(name).collect(),
            disabled_metrics: RESOURCE_METRICS
                .into_iter()
                .filter(|key| switches.get(*key) == Some(&false))
                .collect(),
        };
        match config.disables("", "v1", "namespaces") {
            true => Err("the core API cannot be disabled: add v1=true".to_owned()),
            false => Ok(config),
        }
    }

    /// Returns whether clients can use the resource.
    pub fn allows(&self, resource: &Resource) -> bool {
        !self.disables(&resource.group, &resource.version, &resource.plural)
    }

    /// Returns whether a version of `metrics.k8s.io` is built in.
    pub fn allows_resource_metrics(&self, version: &str) -> bool {
        !self.disabled_metrics.iter().any(|key| key.rsplit('/').next() == Some(version))
    }

    /// Removes the disabled resources from an APIResourceList. Returns `None` if none is left.
    pub fn filter_resource_list(&self, group: &str, version: &str, mut list: Value) -> Option<Value> {
        self.retain(group, version, &mut list, "name");
        Some(list).filter(|list| list["resources"].get(0).is_some())
    }

    /// Removes the disabled resources from an APIGroupDiscoveryList.
    pub fn filter_aggregated(&self, mut list: Value) -> Value {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for item in list["items"].as_array_mut().into_iter().flatten() {
            let group = text(&item["metadata"]["name"]);
            for version in item.get_mut("versions").and_then(Value::as_array_mut).into_iter().flatten() {
                self.retain(&group, &text(&version["version"]), version, "resource");
            }
        }
        list
    }

    /// Keeps the enabled `resources` of a document. `field` has their plural, which a subresource may follow.
    fn retain(&self, group: &str, version: &str, document: &mut Value, field: &str) {
        let Some(resources) = document.get_mut("resources").and_then(Value::as_array_mut) else { return };
        resources.retain(|resource| {
            let plural = resource[field].as_str().and_then(|name| name.split('/').next());
            !self.disables(group, version, plural.unwrap_or_default())
        });
    }

    fn disables(&self, group: &str, version: &str, plural: &str) -> bool {
        self.disabled.iter().any(|name| *name == [group, version, plural])
    }
}

/// Returns the keys that affect a resource, the most specific one first. The core group is empty: `/v1`.
fn keys_of(resource: &Resource) -> [String; 4] {
    let Resource { group, version, plural, .. } = resource;
    let level = ["alpha", "beta"].into_iter().find(|level| version.contains(level)).unwrap_or("ga");
    [
        format!("{group}/{version}/{plural}"),
        format!("{group}/{version}"),
        format!("api/{level}"),
        "api/all".into(),
    ]
}

/// Returns the key as [`keys_of`] writes it, and the value.
fn parse_entry(builtin: &ResourceSet, entry: &str) -> Result<(String, bool), String> {
    let (key, value) = entry.split_once('=').unwrap_or((entry, ""));
    let is_enabled =
        value.trim().is_empty() || switch(value).map_err(|error| format!("the value {}", error.reason))?;
    let key = key.trim();
    let core = key.strip_prefix("api/").unwrap_or(key);
    let key = if core == "v1" || core.starts_with("v1/") { format!("/{core}") } else { key.to_owned() };
    let exists = |key: &str| builtin.iter().any(|resource| keys_of(resource).iter().any(|own| own == key));
    if SETS.contains(&key.as_str()) || RESOURCE_METRICS.contains(&key.as_str()) || exists(&key) {
        return Ok((key, is_enabled));
    }
    let mut parts = key.split('/');
    let group = parts.next().unwrap_or_default();
    let version = parts.next().unwrap_or_default();
    let versions: BTreeSet<_> =
        builtin.iter().filter(|r| r.group == group).map(|r| r.version.as_str()).collect();
    if versions.is_empty() || version.is_empty() {
        Err(format!(
            "expected GROUP/VERSION or GROUP/VERSION/RESOURCE of a built-in group, or {}",
            SETS.join(", ")
        ))
    } else if versions.contains(version) {
        Err("this version has no such resource; write its plural in lower case".to_owned())
    } else if is_enabled {
        Err(format!(
            "Trireme does not serve this version; the group has {}",
            Vec::from_iter(versions).join(", ")
        ))
    } else {
        Ok((key, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<RuntimeConfig, String> {
        RuntimeConfig::parse(&Vec::from_iter(text.split(',').map(str::to_owned)))
    }

    #[test]
    fn the_most_specific_entry_applies() {
        let config =
            parse("batch/v1/jobs,batch/v1=false,api/all=false,api/ga=true,v1/podtemplates=false").unwrap();
        let disabled: Vec<_> = config.disabled.iter().map(|[.., plural]| plural.as_str()).collect();
        assert_eq!(disabled, ["podtemplates", "cronjobs", "podgroups", "workloads"]);
        assert!(config.allows_resource_metrics("v1beta1"));
        assert!(parse("api/all=true,batch/v1beta1=false").unwrap().disabled.is_empty());
    }

    #[test]
    fn errors_name_the_entry() {
        for (text, expected) in [
            ("batch/v1=never", "batch/v1=never: the value"),
            ("batch/v2=true", "batch/v2=true: Trireme does not serve this version; the group has v1"),
            ("batch/v1/job=false", "no such resource"),
            ("bach/v1=false", "built-in group"),
            ("api/all=false", "add v1=true"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
