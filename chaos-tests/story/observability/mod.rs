//! Monitoring with a real Prometheus, the search in logs, traces, and the console in a real browser.

mod console;
mod logs;
mod prometheus;
mod traces;

use crate::cluster::Cluster;
use crate::{hello, images, oci};

pub fn all() {
    let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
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
    let cluster = Cluster::up_with(&options.iter().map(String::as_str).collect::<Vec<_>>());
    images::import(&cluster, &oci::busybox());
    hello::apply_and_inspect(&cluster);
    prometheus::rules_pass_their_tests();
    prometheus::start(&cluster);
    logs::search(&cluster);
    traces::from_request_to_container(&cluster);
    prometheus::sees_a_healthy_cluster(&cluster);
    console::everyday_tasks(&cluster, dir.path());
    logs::outlive_their_node(&cluster);
    cluster.down_leaves_no_trace();
}
