//! Documents of `metrics.k8s.io`: discovery, objects and tables.

use api::formats::quantity::{Format, Quantity};
use api::json::{Value, json};
use api::meta::time;
use api::resource::api_version;
use api::responses::table::{IncludeObject, partial_metadata};
use jiff::Timestamp;
use registry::served::ServedResources;

use super::usage::Usage;

pub(crate) const GROUP: &str = "metrics.k8s.io";
/// Versions, with the priorities of group and version. They are as low as metrics-server's, so that `pods` and `nodes` mean the
/// core group. `v1beta1` is preferred, so that a metrics-server without `v1` is.
pub(crate) const VERSIONS: [(&str, (i64, i64)); 2] = [("v1beta1", (100, 100)), ("v1", (100, 99))];

/// Plural, kind, and whether it is namespaced.
const RESOURCES: [(&str, &str, bool); 2] = [("nodes", "NodeMetrics", false), ("pods", "PodMetrics", true)];
const VERBS: [&str; 2] = ["get", "list"];

/// Returns whether this is a group-version of resource metrics, which is enabled and not taken by a custom resource.
pub(crate) fn is_built_in(served: &ServedResources, group: &str, version: &str) -> bool {
    group == GROUP
        && VERSIONS.iter().any(|(known, _)| *known == version)
        && served.runtime_config.allows_resource_metrics(version)
        && !served.resource_set.iter().any(|r| r.group == group && r.version == version)
}

/// Returns the APIResourceList.
pub(crate) fn resource_list(version: &str) -> Value {
    let resources = RESOURCES.map(|(name, kind, namespaced)| {
        json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": VERBS})
    });
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(GROUP, version), "resources": resources})
}

/// Returns the APIVersionDiscovery.
pub(crate) fn aggregated_discovery(version: &str) -> Value {
    let resources = RESOURCES.map(|(name, kind, namespaced)| {
        json!({
            "resource": name, "responseKind": {"group": GROUP, "version": version, "kind": kind},
            "scope": if namespaced { "Namespaced" } else { "Cluster" }, "singularResource": "", "verbs": VERBS,
        })
    });
    json!({"version": version, "resources": resources, "freshness": "Current"})
}

/// NodeMetrics or PodMetrics in one version.
#[derive(Clone, Copy)]
pub(super) struct Kind<'a> {
    pub name: &'a str,
    pub version: &'a str,
}

impl Kind<'_> {
    fn api_version(self) -> String {
        api_version(GROUP, self.version)
    }
}

/// Usage of one node or pod.
pub(super) struct Item {
    /// Name, namespace and labels.
    pub metadata: Value,
    /// Containers of a pod; a node has one entry without a name.
    pub parts: Vec<(String, Usage)>,
}

impl Item {
    /// Returns the NodeMetrics or PodMetrics.
    pub(super) fn object(&self, kind: Kind<'_>) -> Value {
        let total = self.total();
        let mut object = json!({
            "kind": kind.name, "apiVersion": kind.api_version(), "metadata": self.metadata,
            "timestamp": time(Timestamp::from_millisecond(total.at_ms).unwrap_or_default()), "window": window(&total),
        });
        object["metadata"]["creationTimestamp"] = time(Timestamp::now()).into();
        match kind.name {
            "NodeMetrics" => object["usage"] = amounts(&total),
            _ => {
                let containers =
                    self.parts.iter().map(|(name, usage)| json!({"name": name, "usage": amounts(usage)}));
                object["containers"] = containers.collect();
            }
        }
        object
    }

    /// Returns the sum of the parts, with the longest window.
    fn total(&self) -> Usage {
        let none = Usage { nano_cores: 0, memory_bytes: 0, at_ms: 0, window_ms: 0 };
        self.parts.iter().fold(none, |sum, (_, part)| Usage {
            nano_cores: sum.nano_cores.saturating_add(part.nano_cores),
            memory_bytes: sum.memory_bytes.saturating_add(part.memory_bytes),
            at_ms: sum.at_ms.max(part.at_ms),
            window_ms: sum.window_ms.max(part.window_ms),
        })
    }
}

pub(super) fn list(kind: Kind<'_>, items: &[Item]) -> Value {
    let items: Vec<Value> = items.iter().map(|item| item.object(kind)).collect();
    json!({"kind": format!("{}List", kind.name), "apiVersion": kind.api_version(), "metadata": {}, "items": items})
}

pub(super) fn metadata_list(kind: Kind<'_>, items: &[Item]) -> Value {
    let items: Vec<Value> = items.iter().map(|item| partial_metadata(&item.object(kind))).collect();
    json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": {}, "items": items})
}

pub(super) fn table(kind: Kind<'_>, items: &[Item], include: IncludeObject) -> Value {
    let columns = [("Name", "name"), ("cpu", "quantity"), ("memory", "quantity"), ("Window", "duration")].map(
        |(name, format)| json!({"name": name, "type": "string", "format": format, "description": "", "priority": 0}),
    );
    let row = |item: &Item| {
        let object = match include {
            IncludeObject::None => Value::Null,
            IncludeObject::Metadata => partial_metadata(&item.object(kind)),
            IncludeObject::Object => item.object(kind),
        };
        let total = item.total();
        let amounts = amounts(&total);
        json!({"cells": [item.metadata["name"], amounts["cpu"], amounts["memory"], window(&total)], "object": object})
    };
    let rows: Vec<Value> = items.iter().map(row).collect();
    json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": {}, "columnDefinitions": columns, "rows": rows})
}

fn amounts(usage: &Usage) -> Value {
    let cpu = Quantity::parse(&format!("{}n", usage.nano_cores)).unwrap_or_default();
    let memory = Quantity::from_units(usage.memory_bytes.try_into().unwrap_or(i64::MAX), Format::Binary);
    json!({"cpu": cpu.to_string(), "memory": memory.to_string()})
}

fn window(usage: &Usage) -> String {
    format!("{}s", usage.window_ms as f64 / 1000.0)
}
