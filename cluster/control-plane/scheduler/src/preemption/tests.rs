//! Victims of preemption, on two nodes with 4 CPUs each.

use super::*;
use crate::testing::{node, object, plan, pod};
use client::ObjectKey;
use kube::ResourceExt;
use serde_json::{Value, json};

/// Pods as `NAME:PRIORITY:CPUS`; those after `|` are on the second node. Each has its name as the label `app`.
fn cluster(pods: &str) -> ClusterState {
    let mut cluster = ClusterState::default();
    for (name, pods) in ["n1", "n2"].into_iter().zip(pods.split('|')) {
        cluster.put_node(node(name, json!({})));
        for fields in pods.split_whitespace().map(|pod| pod.split(':').collect::<Vec<_>>()) {
            let priority: i32 = fields[1].parse().unwrap();
            cluster.put_pod(
                name,
                pod(
                    fields[0],
                    json!({ "priority": priority, "cpu": fields[2], "labels": { "app": fields[0] } }),
                ),
            );
        }
    }
    cluster
}

fn preemptor(spec: Value) -> Arc<PodInfo> {
    pod("p", json!({ "priority": 10, "cpu": "2", "spec": spec }))
}

fn outcome(cluster: &ClusterState, pod: &PodInfo) -> String {
    match plan(cluster, pod) {
        Decision::Preempt { node, victims, .. } => {
            format!("{node}:{}", victims.iter().map(|pod| pod.pod.name_any()).collect::<String>())
        }
        Decision::Unschedulable(failure) => failure.message.rsplit(": ").next().unwrap().to_owned(),
        other => format!("{other:?}"),
    }
}

#[test]
fn the_fewest_and_least_important_pods_are_preempted() {
    for (pods, expected) in [
        ("a:1:2 b:2:2 | c:3:4", "n1:a"),
        ("a:1:1 b:5:3 | c:2:1 d:2:1 e:9:2", "n2:cd"),
        ("a:1:1 b:2:3 | c:10:4", "n1:b"),
        ("a:-5:1 b:-5:1 x:10:2 | c:-5:4", "n2:c"),
        ("a:1:4 | b:1:2", "Bind(\"n2\")"),
        ("a:10:4 | b:1:1 c:11:3", "1 Insufficient cpu, 1 No preemption victims found for incoming pod."),
    ] {
        assert_eq!(outcome(&cluster(pods), &preemptor(json!({}))), expected, "{pods}");
    }
}

#[test]
fn no_pod_is_preempted_in_vain() {
    let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": { "app": "b" } } });
    let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    let not_helpful = "1 Preemption is not helpful for scheduling.";
    for (spec, expected) in [
        (json!({ "preemptionPolicy": "Never" }), "not eligible due to preemptionPolicy=Never."),
        (json!({ "nodeSelector": { "a": "b" } }), not_helpful),
        (json!({ "resourceClaims": [{ "name": "c", "resourceClaimName": "missing" }] }), not_helpful),
        (json!({ "affinity": { "podAffinity": required } }), "1 node(s) didn't match pod affinity rules."),
        (json!({ "affinity": { "podAntiAffinity": required } }), "n1:b"),
    ] {
        assert_eq!(outcome(&cluster("a:1:2 b:2:2"), &preemptor(spec.clone())), expected, "{spec}");
    }
}

#[test]
fn an_extra_replica_preempts_no_pod() {
    let mut extra = k8s_openapi::api::core::v1::Pod::clone(&preemptor(json!({})).pod);
    extra.annotations_mut().insert(api::annotations::EXTRA_REPLICA_FOR.to_owned(), "old".to_owned());
    assert_eq!(outcome(&cluster("a:1:2 b:2:2"), &PodInfo::new(Arc::new(extra))), super::EXTRA_REPLICA);
}

#[test]
fn a_disruption_budget_is_violated_only_without_an_alternative() {
    for (pods, allowed, expected) in [
        ("a:1:2 b:2:2", 0, "n1:b"),
        ("a:1:2 b:2:2", 1, "n1:a"),
        ("a:1:4 | b:9:4", 0, "n2:b"),
        ("a:1:4", 0, "n1:a"),
    ] {
        let budget = json!({ "spec": { "selector": { "matchLabels": { "app": "a" } } }, "status": { "disruptionsAllowed": allowed } });
        let mut cluster = cluster(pods);
        cluster.workloads.set_budget(&ObjectKey::new("ns", "a"), Some(&object(budget)), &cluster.pods);
        assert_eq!(outcome(&cluster, &preemptor(json!({}))), expected, "{pods} {allowed}");
    }
}

#[test]
fn a_nominated_pod_waits_for_its_victims_and_keeps_their_room() {
    let mut cluster = cluster("a:1:2 b:10:2 | c:0:4");
    let nominated = preemptor(json!({}));
    cluster.nominate("n1", nominated.clone());
    cluster.preempted.insert("a-uid".to_owned());
    assert_eq!(outcome(&cluster, &nominated), "n1:");
    cluster.remove_pod("a-uid");
    let other = |priority: i32| pod("other", json!({ "priority": priority, "cpu": "2" }));
    assert_eq!(outcome(&cluster, &other(10)), "n2:c");
    assert_eq!(outcome(&cluster, &other(11)), "Bind(\"n1\")");
    cluster.remove_pod("c-uid");
    assert_eq!(outcome(&cluster, &nominated), "Bind(\"n1\")");
}

#[test]
fn equal_pods_share_results_only_while_nothing_changes() {
    let mut cluster = cluster("a:1:4 | b:2:4");
    let first = preemptor(json!({}));
    assert_eq!(outcome(&cluster, &first), "n1:a");
    cluster.put_pod("n1", pod("a", json!({ "priority": 3, "cpu": "4", "labels": { "app": "a" } })));
    assert_eq!(outcome(&cluster, &first), "n2:b");
    let budget = json!({ "spec": { "selector": { "matchLabels": { "app": "b" } } }, "status": { "disruptionsAllowed": 0 } });
    cluster.workloads.set_budget(&ObjectKey::new("ns", "b"), Some(&object(budget)), &cluster.pods);
    assert_eq!(outcome(&cluster, &first), "n1:a");
    cluster.nominate("n1", pod("ahead", json!({ "priority": 20, "cpu": "3" })));
    assert_eq!(outcome(&cluster, &first), "n2:b");
    cluster.remove_nomination("ahead-uid");
    assert_eq!(outcome(&cluster, &first), "n1:a");
    assert_eq!(outcome(&cluster, &pod("lower", json!({ "priority": 3, "cpu": "2" }))), "n2:b");
}
