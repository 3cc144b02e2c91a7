//! An operator's mistakes, and the restores that undo them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use test_support::wait;

use crate::cluster::admin::{admin, data_path, succeeded};
use crate::cluster::support::local::{Cluster, text};

use super::pods::Pods;
use super::workload::{self, Workload};
use super::{NODES, SERVERS, hold};

/// The second machine is refused, and the node does not notice.
pub fn second_machine(cluster: &Cluster, _: &Workload) {
    let before = Pods::list(cluster);
    let created = admin(cluster, &["token", "create", "--role", "node"]);
    succeeded(&created);
    let printed = String::from_utf8_lossy(&created.stdout);
    let token = printed.split_whitespace().next().expect("a token");
    let data = cluster.scratch("second").display().to_string();
    let cgroup = format!("{}-second", cluster.id());
    let agent = [env!("CARGO_BIN_EXE_trireme"), "agent", "--name=node-2", "--join=https://10.200.0.11:6443"];
    let options =
        ["--node-ip=10.200.0.13", "--token", token, "--data-dir", &data, "--cgroup-parent", &cgroup];
    let refused = cluster.on("server-3", &[&["timeout", "60"], &agent[..], &options[..]].concat());
    runtime::Runtime::purge(&Path::new(&data).join("runtime"), &cgroup).expect("the cgroups are removed");
    let message = "node name \"node-2\" is in use by the machine at 10.200.0.102";
    assert!(!refused.status.success() && text(&refused).contains(message), "{}", text(&refused));
    assert_eq!(cluster.field("node/node-2", ".status.addresses[0].address"), "10.200.0.102");
    Pods::list(cluster).changes_since(&before).allow_restarts(&[]);
}

/// Running agents follow a restore, and that of an older backup after a newer one.
pub fn restore(cluster: &Cluster, workload: &Workload) {
    let save = |name: &str| {
        let file = cluster.scratch(name).display().to_string();
        succeeded(&admin(cluster, &["snapshot", "save", &file]));
        file
    };
    let uid = || cluster.field("pod/db-0 -n outage", ".metadata.uid");
    let original = uid();
    let older = save("older.snap");
    cluster.k(
        r#"-n outage patch service web --type=merge -p '{"spec":{"ports":[{"port":80,"targetPort":9}]}}'"#,
    );
    cluster.k("-n outage delete pod db-0");
    let requests = workload.requests(&NODES);
    wait::until("the changes have reached the nodes", || {
        let failed = workload.requests(&NODES).failed_since(&requests);
        workload.identity("db-0") != original && NODES.iter().all(|node| failed.on(&[node]) > 0)
    });

    restore_from(cluster, &older);
    workload.wait_until_ready(cluster);
    wait::until("the restored pod runs", || workload.identity("db-0") == original);
    workload.wait_until_ready(cluster);

    restore_from(cluster, &save("newer.snap"));
    restore_from(cluster, &older);
    cluster.apply(workload::POD_ON_NODE_4);
    cluster.k("-n outage wait --for=condition=Ready pod/late --timeout=120s");
    cluster.k("-n outage delete pod late --timeout=120s");
    assert_eq!(uid(), original);
}

/// Replaces the data of all servers with a snapshot.
fn restore_from(cluster: &Cluster, snapshot: &str) {
    let keys = cluster.scratch("keys").display().to_string();
    let copied = Command::new("cp").args(["-aT", &data_path(cluster, "server-1/pki"), &keys]).output();
    succeeded(&copied.expect("cp runs"));
    SERVERS.iter().for_each(|server| cluster.kill(server));
    SERVERS.iter().for_each(|server| std::fs::remove_dir_all(data_path(cluster, server)).expect("removed"));
    let first = data_path(cluster, SERVERS[0]);
    succeeded(&admin(cluster, &["snapshot", "restore", snapshot, "--data-dir", &first, "--pki", &keys]));
    succeeded(&cluster.run_up());
}

/// Its pods leave their Services at once, and the node stays away until its agent restarts.
pub fn node_deleted(cluster: &Cluster, workload: &Workload) {
    let pods = Pods::list(cluster);
    let node =
        NODES[1..].iter().find(|node| !pods.names("web", node).is_empty()).expect("a node with a web pod");
    cluster.k(&format!("delete node {node}"));
    let nodes = "-n outage get endpointslices -o jsonpath={.items[*].endpoints[*].nodeName}";
    cluster.k_until(nodes, |shown| !shown.contains(node));
    assert!(!Pods::list(cluster).names("web", node).is_empty(), "before its pods are deleted");
    wait::until("the agent has noticed", || cluster.logs().contains("the Node was deleted"));
    hold(Duration::from_secs(2), workload);
    assert!(cluster.k_fails(&format!("get node {node}")).contains("not found"));
    cluster.kill(node);
    succeeded(&cluster.run_up());
}
