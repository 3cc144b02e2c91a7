//! Weights and limits of the cgroups, in the version that this machine has.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::serving::ask;
use crate::support::disk::{WAIT, delete};
use crate::support::{Node, container_id, eventually, shell};

/// Returns the first of `files` that a hierarchy has in the node's cgroup `group`.
fn control_file(node: &Node, group: &str, files: [&str; 2]) -> Option<PathBuf> {
    let hierarchies = ["", "cpu", "hugetlb", "unified"].map(|name| Path::new("/sys/fs/cgroup").join(name));
    let dirs = hierarchies.iter().map(|root| root.join(&node.cgroup).join(group));
    dirs.flat_map(|dir| files.map(|file| dir.join(file))).find(|file| file.exists())
}

fn weight_file(node: &Node, group: &str) -> Option<PathBuf> {
    control_file(node, group, ["cpu.shares", "cpu.weight"])
}

/// Waits until a cgroup above the containers has the kubelet's weight for `milli` thousandths of a CPU.
async fn weighs(node: &Node, group: &str, milli: u64) {
    let shares = (milli * 1024 / 1000).max(2);
    let is_expected = |file: PathBuf| {
        let expected = if file.ends_with("cpu.shares") { shares } else { 1 + (shares - 2) * 9999 / 262_142 };
        fs::read_to_string(file).unwrap() == format!("{expected}\n")
    };
    eventually(&format!("{group:?} weighs {milli}m"), || weight_file(node, group).is_some_and(is_expected))
        .await;
}

fn pod(resources: Value) -> Value {
    let mut main = shell("a", WAIT);
    main["resources"] = resources;
    json!({"containers": [main]})
}

#[tokio::test(flavor = "multi_thread")]
async fn weights_follow_the_pods_and_are_repaired() {
    let mut node = Node::start_tuned("weights", None, |cfg| cfg.reserved_cpu_millis = 100).await;
    let allocatable = node.runtime.as_ref().unwrap().capacity().cpus * 1000 - 100;
    let guaranteed = json!({"cpu": "100m", "memory": "64Mi"});
    node.ready(&node.bind("g", pod(json!({"requests": guaranteed, "limits": guaranteed})))).await;
    let [first, second] =
        ["first", "second"].map(|name| node.bind(name, pod(json!({"requests": {"cpu": "250m"}}))));
    node.ready(&second).await;
    let mut resized = node.ready(&first).await;
    weighs(&node, "kubepods/burstable", 500).await;
    resized["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("500m");
    resized["metadata"]["generation"] = json!(2);
    node.api.put(&first, resized.clone());
    weighs(&node, "kubepods/burstable", 750).await;
    delete(&node, &second).await;

    let groups = [
        ("", allocatable),
        ("kubepods", allocatable),
        ("kubepods/burstable", 500),
        ("kubepods/besteffort", 0),
        ("kubepods/poduid-g", 100),
        ("kubepods/burstable/poduid-first", 500),
    ];
    let container = format!("kubepods/burstable/poduid-first/{}", container_id(&resized));
    let container = weight_file(&node, &container).unwrap();
    let files = groups.map(|(group, _)| weight_file(&node, group).unwrap());
    let change = || files.iter().chain([&container]).for_each(|file| fs::write(file, "7777").unwrap());
    for is_away in [false, true] {
        if is_away {
            node.restart_after(change).await
        } else {
            change()
        }
        for (group, milli) in groups {
            weighs(&node, group, milli).await;
        }
        let expected = if container.ends_with("cpu.shares") { "512\n" } else { "59\n" };
        eventually("the container's weight", || fs::read_to_string(&container).unwrap() == expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_get_no_huge_pages_without_a_request_and_report_their_pressure() {
    let node = Node::start("no-huge-pages").await;
    let running = node.ready(&node.bind("p", pod(json!({})))).await;
    let group = "kubepods/besteffort/poduid-p";
    for group in [group.to_owned(), format!("{group}/{}", container_id(&running))] {
        let file = control_file(&node, &group, ["hugetlb.2MB.max", "hugetlb.2MB.limit_in_bytes"]);
        assert_eq!(fs::read_to_string(file.expect("the hugetlb controller")).unwrap(), "0\n", "{group}");
    }
    let summary: Value = serde_json::from_str(&ask(&node, "GET", "/stats/summary", true).await.1).unwrap();
    let has_psi = fs::read("/proc/pressure/cpu").is_ok();
    for stats in [&summary["node"], &summary["pods"][0], &summary["pods"][0]["containers"][0]] {
        for resource in ["cpu", "memory", "io"] {
            let some = &stats[resource]["psi"]["some"];
            assert_eq!(some["total"].is_u64() && some["avg60"].is_f64(), has_psi, "{resource} in {stats}");
        }
    }
}
