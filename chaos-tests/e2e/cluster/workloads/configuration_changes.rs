//! An example of `docs/workloads/rollouts.md`: a changed ConfigMap rolls its Deployment once, without drift.

use crate::cluster::support::examples;
use crate::cluster::support::local::Cluster;

pub fn roll_once(cluster: &Cluster) {
    let example = examples::block("workloads/rollouts", "yaml", 1);
    let deployment = "-n configured deploy/web";
    let pods = "-n configured get pods -o name";
    cluster.k("create namespace configured");
    cluster.k_with_input("-n configured apply -f -", &example);
    cluster.k(&format!("rollout status {deployment} --timeout=120s"));
    cluster.k_until(&format!("get {deployment} -o yaml"), |shown| shown.contains("ConfigMap/settings"));
    let old = cluster.k(pods);

    let changed = example.replace("COLOR: red", "COLOR: blue");
    cluster.k_with_input("-n configured apply -f -", &changed);
    cluster.k_until(pods, |shown| shown.lines().count() == 1 && shown != old);
    cluster.k_until("-n configured get events", |shown| shown.contains("ConfigMap/settings changed"));

    let template = cluster.field(deployment, ".spec.template");
    let again = cluster.k_with_input("-n configured apply -f -", &changed);
    assert!(again.lines().all(|line| line.ends_with("unchanged")), "{again}");
    // kubectl sends the resource version that it has read, and the status may still change.
    test_support::wait::until("kubectl replace succeeds", || {
        let output = cluster.try_k_with_input("-n configured replace -f -", &changed);
        test_support::wait::check(output, |output| output.status.success())
    });
    assert_eq!(cluster.field(deployment, ".spec.template"), template);
    assert_eq!(cluster.k("-n configured get replicasets -o name").lines().count(), 2);
    cluster.k("delete namespace configured --timeout=120s");
}
