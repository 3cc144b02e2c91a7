//! `trireme logs`: all nodes, deleted pods, permissions, and the archive.

use std::process::Command;

use serde_json::json;
use test_support::wait;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::kubectl::Follow;
use crate::cluster::support::local::{Cluster, program, text};

fn logs(cluster: &Cluster, arguments: &str) -> Command {
    let mut command = program();
    command.args(["logs", "--kubeconfig"]).arg(cluster.kubeconfig()).args(arguments.split(' '));
    command
}

/// Repeats a search until it finds these texts, and returns its warnings.
fn finds(cluster: &Cluster, arguments: &str, expected: &[&str]) -> String {
    wait::until(&format!("logs {arguments} finds {expected:?}"), || {
        let output = logs(cluster, arguments).output().expect("the program runs");
        let shown = String::from_utf8_lossy(&output.stdout);
        let found: Vec<&str> = shown.lines().filter_map(|line| line.splitn(3, ' ').nth(2)).collect();
        match output.status.success() && found == expected {
            true => Ok(String::from_utf8_lossy(&output.stderr).into_owned()),
            false => Err(text(&output)),
        }
    })
}

/// Runs a pod that writes two lines, and waits for its end.
fn write(cluster: &Cluster, name: &str, node: &str) {
    let container = json!({"name": "c", "image": BUSYBOX, "command": ["sh", "-c", format!("echo hello from {name}; echo order of {name} failed")]});
    let spec = json!({"containers": [container], "nodeName": node, "restartPolicy": "Never"});
    let metadata = json!({"name": name, "labels": {"app": name}});
    cluster
        .k_create("-n shop", &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    cluster.k_until(&format!("-n shop get pod {name} -o jsonpath={{.status.phase}}"), |phase| {
        phase == "Succeeded"
    });
}

/// Creates the namespace `shop` with two pods that have written logs. One of them is deleted.
pub fn prepare(cluster: &Cluster) {
    cluster.k("create namespace shop");
    cluster.k_until("-n shop get serviceaccount default", |_| true);
    write(cluster, "cart", "node-1");
    write(cluster, "till", "node-2");
    cluster.k("-n shop delete pod cart");
}

pub fn search(cluster: &Cluster) {
    assert_eq!(
        finds(cluster, "order.of.[a-z]+.failed", &["order of cart failed", "order of till failed"]),
        ""
    );
    finds(cluster, "-l app=cart", &["hello from cart", "order of cart failed"]);
    finds(cluster, "-n shop --limit=1 --since=1h", &["order of till failed"]);
    finds(cluster, "-n hello order.of", &[]);
    finds(cluster, "pod/cart order", &["order of cart failed"]);
    for object in ["deploy/hello", "-n hello svc/hello"] {
        finds(cluster, &format!("{object} --limit=1 listening"), &["hello: listening on port 8080"]);
    }
    finds(cluster, "deploy/hello order.of|readyz", &[]);
    assert!(finds(cluster, "deploy/absent", &[]).contains("deployment/absent was not found"));

    let followed = Follow::start(logs(cluster, "-n shop --follow hello"));
    followed.wait_for(|line| line.ends_with("shop/till/c hello from till"));
    write(cluster, "late", "node-2");
    followed.wait_for(|line| line.ends_with("shop/late/c hello from late"));

    cluster.k("-n shop create rolebinding clerk --clusterrole=view --user=clerk");
    cluster.k_until("get --as=clerk --raw /trireme/v1/namespaces/shop/logs", |lines| {
        lines.contains("hello from cart")
    });
    for path in ["logs", "logs?namespace=shop", "namespaces/hello/logs"] {
        let refused = cluster.k_fails(&format!("get --as=clerk --raw /trireme/v1/{path}"));
        assert!(refused.contains("pods/log"), "{refused}");
    }
    let other = cluster.k("get --as=clerk --raw /trireme/v1/namespaces/shop/logs?namespace=monitoring");
    assert!(!other.contains("monitoring"), "{other}");
    let refused = text(&logs(cluster, "(unclosed").output().expect("the program runs"));
    assert!(refused.contains("unclosed group"), "{refused}");
}

pub fn outlive_their_node(cluster: &Cluster) {
    let signals = cluster.scratch("signals");
    std::fs::create_dir(&signals).expect("a directory");
    let script = "echo before; until [ -e /signals/go ]; do sleep 0.1; done; echo without an agent; touch /signals/done";
    let container = json!({"name": "c", "image": BUSYBOX, "command": ["sh", "-c", script], "volumeMounts": [{"name": "v", "mountPath": "/signals"}]});
    let spec = json!({"containers": [container], "nodeName": "node-2", "restartPolicy": "Never", "volumes": [{"name": "v", "hostPath": {"path": signals}}]});
    cluster.k_create(
        "-n shop",
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "last"}, "spec": spec}),
    );
    finds(cluster, "-n shop --pod=last", &["before"]);
    cluster.kill("node-2");
    std::fs::write(signals.join("go"), "").expect("a file");
    // The archive leaves out the newest lines for a moment: the line must be older at the agent's start.
    let is_old = |done: std::fs::Metadata| {
        done.modified().is_ok_and(|time| time.elapsed().is_ok_and(|age| age.as_secs() >= 1))
    };
    wait::until("the pod has written its line", || std::fs::metadata(signals.join("done")).is_ok_and(is_old));
    let output = cluster.run_up();
    assert!(output.status.success(), "{}", text(&output));
    let written = jiff::Timestamp::now().as_second();
    cluster.k_until("get --raw /api/v1/nodes/node-2/proxy/metrics", |metrics| {
        let archived =
            metrics.lines().find_map(|line| line.strip_prefix("trireme_log_archive_timestamp_seconds "));
        archived.expect("the metric").parse::<i64>().expect("a number") > written
    });
    cluster.kill("node-2");
    let warnings = finds(cluster, "-n shop --pod=last", &["before", "without an agent"]);
    assert!(warnings.contains("node-2"), "{warnings}");
}
