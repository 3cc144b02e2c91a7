//! Drains of the node with an application's only replica, under load.

use std::time::Instant;

use serde_json::json;

use crate::cluster::support::examples;
use crate::cluster::support::load::Application;
use crate::cluster::support::local::Cluster;

/// Drains one node, unless `TRIREME_DRAINS` has another number.
pub fn fail_no_request(cluster: &Cluster) {
    let drains =
        std::env::var("TRIREME_DRAINS").map_or(1, |count| count.parse().expect("TRIREME_DRAINS is a number"));
    let application = Application::deploy(cluster, "drains");
    let example = examples::block("workloads/rollouts", "sh", 0);
    cluster.k(&format!("-n drains {}", example.trim().strip_prefix("kubectl ").expect("a command")));
    // An ordinary eviction would never be allowed.
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}});
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"}, "spec": spec});
    cluster.k_create("-n drains", &budget);
    let load = application.load();
    let begun = Instant::now();
    for _ in 0..drains {
        let nodes = "-n drains get pods -o jsonpath={.items[*].spec.nodeName}";
        let node = cluster.k(nodes);
        let uncordon = Uncordon(cluster, &node);
        // The selector spares the pods of other steps.
        cluster.k(&format!("drain {node} --pod-selector app=web --timeout=120s"));
        let other = cluster.k(nodes);
        assert!(other != node && !other.contains(' '), "pods on {other} after a drain of {node}");
        drop(uncordon);
    }
    let (seconds, (requests, failures)) = (begun.elapsed().as_secs_f64(), load.stop());
    println!("    {drains} drains in {seconds:.1} s, {requests} requests, {} failed", failures.len());
    assert!(failures.is_empty(), "{failures:#?}");
    application.remove();
}

/// Uncordons a node when dropped, also after a failure.
pub(crate) struct Uncordon<'a>(pub &'a Cluster, pub &'a str);

impl Drop for Uncordon<'_> {
    fn drop(&mut self) {
        let output = self.0.try_k(&format!("uncordon {}", self.1));
        assert!(output.status.success() || std::thread::panicking(), "{output:?}");
    }
}
