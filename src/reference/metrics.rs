//! `docs/reference/metrics.md`: all metrics, from their definitions in the sources.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::definitions::{Metric, metrics_of};
use super::page::{header, row};

const INTRODUCTION: &str = "# Metrics

All metrics of servers, nodes and gateways. Metrics that Kubernetes, etcd or cAdvisor have, too, have the same names and labels.
A metric appears with its first sample. [Paths and permissions](../operate/monitoring.md#paths)
";

/// Headings of the page, and the source files whose metrics are below them. The first match applies.
const SECTIONS: [(&str, &str); 7] = [
    ("Gateways: `/metrics` on port 10254 of their pods", "cluster/additions/gateway/"),
    ("Probes: `/metrics/probes` of nodes", "cluster/node/agent/src/server/info.rs"),
    ("Containers: `/metrics/cadvisor` of nodes", "cluster/node/agent/src/server/stats/cadvisor.rs"),
    ("Resources: `/metrics/resource` of nodes", "cluster/node/agent/src/server/stats/resource.rs"),
    ("Nodes: `/metrics`", "cluster/node/agent/"),
    ("Nodes: `/metrics`", "cluster/node/network/"),
    ("Servers: `/metrics`", "cluster/"),
];

pub fn page(root: &Path) -> String {
    let mut sections: BTreeMap<&str, BTreeMap<String, Metric>> = BTreeMap::new();
    for path in sources(&root.join("cluster")) {
        let text = std::fs::read_to_string(&path).unwrap();
        let name = path.strip_prefix(root).unwrap().to_string_lossy();
        let (heading, _) = SECTIONS.iter().find(|(_, start)| name.starts_with(start)).unwrap();
        let metrics = metrics_of(&text).unwrap_or_else(|reason| panic!("{name}: {reason}"));
        sections.entry(heading).or_default().extend(metrics);
    }
    let mut page = INTRODUCTION.to_owned();
    for (heading, metrics) in sections.iter().rev().filter(|(_, metrics)| !metrics.is_empty()) {
        page += &format!("\n## {heading}\n\n{}", header(&["metric", "type", "labels", "meaning"]));
        for (name, metric) in metrics {
            page += &row(&[&format!("`{name}`"), &metric.kind, &metric.labels.join(", "), &metric.help]);
        }
    }
    page += "\n## Objects: `/metrics/state` of servers\n\nThe labels are those of kube-state-metrics.\n\n";
    page += &header(&["metric", "type", "meaning"]);
    for family in observe::state::KINDS.iter().flat_map(|kind| kind.families) {
        page += &row(&[&format!("`{}`", family.name), family.metric_type(), family.help]);
    }
    page
}

/// Returns the source files without tests and examples.
fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if path.is_dir() && !["tests", "examples", "benches", "target"].contains(&&*name) {
            found.extend(sources(&path));
        } else if name.ends_with(".rs") && !name.ends_with("tests.rs") {
            found.push(path);
        }
    }
    found.sort();
    found
}
