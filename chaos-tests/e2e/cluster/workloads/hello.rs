//! The example application: apply, rollout, get, describe, logs, events.

use std::time::Instant;

use crate::cluster::support::local::Cluster;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/examples/hello.yaml");

pub fn deploy(cluster: &Cluster) {
    let nodes = cluster.k("get nodes -o wide");
    assert!(nodes.contains("node-1") && nodes.contains("node-2") && !nodes.contains("NotReady"), "{nodes}");
    // A node is Ready before its taint `not-ready` is removed.
    cluster.k_until("get nodes -o jsonpath={.items[*].spec.taints}", |taints| !taints.contains("not-ready"));
    let begun = Instant::now();
    cluster.k(&format!("apply -f {EXAMPLE}"));
    cluster.k("-n hello rollout status deploy/hello --timeout=120s");
    println!("    apply to all pods Ready: {:.2} s", begun.elapsed().as_secs_f64());
    cluster.k("-n hello wait --for=condition=Available deploy/hello --timeout=120s");
}

pub fn inspect(cluster: &Cluster) {
    let again = cluster.k(&format!("apply -f {EXAMPLE}"));
    let changed = again.lines().filter(|line| !line.ends_with("unchanged")).count();
    // The server does not store `stringData`, so that kubectl sends it again each time.
    assert!(changed == 1 && again.contains("secret/hello configured"), "{again}");
    let wide = cluster.k("get nodes,deploy,rs,pods,svc,endpointslices -A -o wide");
    for expected in [
        "deployment.apps/hello",
        "3/3",
        "replicaset.apps/hello-",
        "service/hello",
        "service/kubernetes",
        "endpointslice.discovery.k8s.io/hello-",
        "Running",
    ] {
        assert!(wide.contains(expected), "no {expected} in\n{wide}");
    }
    let spread = cluster.k("-n hello get pods -l app=hello -o jsonpath={.items[*].spec.nodeName}");
    assert!(spread.contains("node-1") && spread.contains("node-2"), "not spread: {spread}");
    describe(cluster);
}

fn describe(cluster: &Cluster) {
    let pod = first_pod(cluster);
    // Events are written in the background.
    let shown = cluster.k_until(&format!("-n hello describe pod {pod}"), |shown| {
        let events = shown.split_once("Events:").unwrap_or_default().1;
        ["Scheduled", "Pulled", "Started"].iter().all(|reason| events.contains(reason))
    });
    for expected in ["Status:", "Running", "containerd://", "greeting", "ContainersReady"] {
        assert!(shown.contains(expected), "no {expected} in\n{shown}");
    }
    let log = cluster.k_follow(&format!("-n hello logs -f {pod}"));
    log.wait_for(|line| line.contains("8080"));
    cluster.k_until("-n hello get events", |events| {
        events.contains("ScalingReplicaSet") && events.contains("SuccessfulCreate")
    });
}

/// Name of the application's first pod.
pub fn first_pod(cluster: &Cluster) -> String {
    cluster.k("-n hello get pods -l app=hello -o jsonpath={.items[0].metadata.name}")
}
