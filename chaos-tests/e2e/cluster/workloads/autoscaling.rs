//! `kubectl top`, and an autoscaler under real load.

use serde_json::json;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::Cluster;

/// Starts a pod that uses its whole CPU limit, ten times its request, and an autoscaler for it.
fn start_load(cluster: &Cluster) {
    cluster.k("create namespace autoscaling");
    let container = json!({"name": "spin", "image": BUSYBOX, "command": ["sh", "-c", "while :; do :; done"],
        "resources": {"requests": {"cpu": "5m"}, "limits": {"cpu": "50m"}}});
    let labels = json!({"app": "busy"});
    let template = json!({"metadata": {"labels": labels},
        "spec": {"containers": [container], "terminationGracePeriodSeconds": 1}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "busy"},
        "spec": {"selector": {"matchLabels": labels}, "template": template}});
    cluster.k_with_input("-n autoscaling create -f -", &deployment.to_string());
    cluster.k("-n autoscaling rollout status deployment/busy --timeout=120s");
    // The default target is 80 % of the requested CPU.
    cluster.k("-n autoscaling autoscale deployment busy --max=2");
}

pub fn under_load(cluster: &Cluster) {
    start_load(cluster);
    cluster.k_until("top nodes --no-headers", |nodes| {
        nodes.lines().filter(|node| node.contains("Mi") && !node.contains("unknown")).count() == 2
    });
    cluster.k_until("-n autoscaling top pod --containers --no-headers", |pods| {
        let words: Vec<&str> = pods.split_whitespace().collect();
        matches!(words[..], [_, "spin", cpu, ..] if cpu != "0m")
    });
    cluster.k_until("-n autoscaling get deployment busy -o jsonpath={.spec.replicas}", |replicas| {
        replicas == "2"
    });
    cluster.k("delete namespace autoscaling --timeout=120s");
}
