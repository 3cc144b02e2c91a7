//! The page of metrics equals what servers and nodes serve, and the support bundle has their tasks.

use std::process::Command;

use crate::cluster::admin::{admin, succeeded};
use crate::cluster::support::local::Cluster;

const PAGE: &str = include_str!("../../../../docs/reference/metrics.md");

pub fn served_metrics_are_documented(cluster: &Cluster) {
    let of_nodes = ["", "/resource", "/cadvisor", "/probes"]
        .map(|path| format!("/api/v1/nodes/node-1/proxy/metrics{path}"));
    let mut wrong = Vec::new();
    let mut compared = 0;
    for path in ["/metrics", "/metrics/state"].into_iter().chain(of_nodes.iter().map(String::as_str)) {
        let served = cluster.k(&format!("get --raw {path}"));
        for family in served.split("# HELP ").skip(1) {
            let mut lines = family.lines();
            let (name, help) = lines.next().and_then(|line| line.split_once(' ')).expect("a help text");
            let kind = lines.next().and_then(|line| line.rsplit(' ').next()).expect("a type");
            let sample = lines.next().unwrap_or_default();
            let labels = sample.split_once('{').map_or("", |(_, labels)| labels).rsplit("=\"");
            let labels = labels.skip(1).filter_map(|before| before.rsplit(',').next());
            // The labels of objects are those of kube-state-metrics.
            let labels = Vec::from_iter(labels.filter(|label| *label != "le" && path != "/metrics/state"));
            let is_its_row = |row: &str| {
                row.starts_with(&format!("| `{name}` | {kind} |"))
                    && row.contains(&help.replace('<', "&lt;"))
                    && labels.iter().all(|label| row.contains(label))
            };
            compared += 1;
            if !PAGE.lines().any(is_its_row) {
                wrong.push(format!("| `{name}` | {kind} | {} | {help} |", labels.join(", ")));
            }
        }
    }
    assert!(compared > 150, "only {compared} metrics were served");
    assert!(wrong.is_empty(), "docs/reference/metrics.md lacks these rows:\n{}", wrong.join("\n"));
}

pub fn the_support_bundle_has_the_tasks(cluster: &Cluster) {
    let file = cluster.scratch("support.tar.gz");
    succeeded(&admin(cluster, &["support", file.to_str().expect("a path")]));
    let tasks =
        test_support::run(Command::new("tar").arg("-xOzf").arg(file).args(["--wildcards", "*-tasks.txt"]));
    for expected in
        ["store: compaction: Running", "RBAC index: Running", "# node-2\n", "pod manager: Running"]
    {
        assert!(tasks.contains(expected), "{expected} is not in\n{tasks}");
    }
}
