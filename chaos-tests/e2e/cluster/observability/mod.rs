//! Monitoring with a real Prometheus, the search in logs, traces, and the console in a real browser.

mod console;
mod logs;
mod prometheus;
mod reference;
mod traces;

use libtest_mimic::Trial;
use tempfile::TempDir;

use super::support::local::Cluster;
use crate::steps::{self, Group};

pub fn tests() -> Vec<Trial> {
    let group = Group::new("observability", start);
    vec![
        steps::test("observability::alert_rules", prometheus::rules_pass_their_tests),
        group.step("log_search", |(cluster, _)| logs::search(cluster)),
        group.step("traces", |(cluster, _)| traces::from_request_to_container(cluster)),
        group.step("prometheus", |(cluster, _)| prometheus::sees_a_healthy_cluster(cluster)),
        group.step("metrics_page", |(cluster, _)| reference::served_metrics_are_documented(cluster)),
        group.step("tasks", |(cluster, _)| reference::the_support_bundle_has_the_tasks(cluster)),
        group.step("console", |(cluster, dir)| console::everyday_tasks(cluster, dir.path())),
        group.step("console_operations", |(cluster, dir)| console::operations(cluster, dir.path())),
        group.end("log_archive", |(cluster, _dir)| {
            logs::outlive_their_node(&cluster);
            cluster.down_leaves_no_trace();
        }),
    ]
}

fn start() -> (Cluster, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let archive = format!("--log-archive={}", dir.path().join("archive").display());
    std::fs::create_dir(dir.path().join("archive")).expect("a directory");
    let common = [archive, format!("--tracing-endpoint=http://{}", traces::RECEIVER)];
    let mut options = Vec::from_iter(common.iter().map(|option| format!("--agent-arg={option}")));
    options.extend(
        console::server_options(dir.path())
            .iter()
            .chain(&common)
            .map(|option| format!("--server-arg={option}")),
    );
    let cluster = super::start(&options.iter().map(String::as_str).collect::<Vec<_>>());
    prometheus::start(&cluster);
    logs::prepare(&cluster);
    (cluster, dir)
}
