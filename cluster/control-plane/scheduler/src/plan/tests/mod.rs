mod incremental;

use crate::{
    config::{Config, Profile},
    decision::Decision,
    state::{ClusterState, selector::equal_labels},
    testing::{filter_message, node, plan, plan_with, pod},
};
use serde_json::{Value, json};

fn cluster(nodes: &[(&str, Value)]) -> ClusterState {
    let mut cluster = ClusterState::default();
    for (name, has) in nodes {
        cluster.put_node(node(name, has.clone()));
    }
    cluster
        .workloads
        .set_controller("rs".to_owned(), Some(equal_labels([(&"app".to_owned(), &"rs".to_owned())])));
    cluster
}

fn decide(cluster: &ClusterState, has: Value) -> String {
    match plan(cluster, &pod("p", has)) {
        Decision::Bind(node) | Decision::BindVolumes { node, .. } => node,
        Decision::Unschedulable(failure) => filter_message(&failure.message),
        other => panic!("{other:?}"),
    }
}

#[test]
fn messages_count_the_nodes_per_reason() {
    let taint = json!([{ "key": "k", "value": "v", "effect": "NoSchedule" }]);
    let three = cluster(&[
        ("n1", json!({ "taints": taint })),
        ("n2", json!({ "cpu": "1" })),
        ("n3", json!({ "unschedulable": true })),
    ]);
    assert_eq!(
        decide(&three, json!({ "cpu": "2" })),
        "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), 1 node(s) were unschedulable."
    );
    assert_eq!(decide(&ClusterState::default(), json!({})), "no nodes available to schedule pods");
    let full = cluster(&[("n1", json!({ "pods": "0", "cpu": "0" }))]);
    assert_eq!(
        decide(&full, json!({ "cpu": "1", "spec": { "nodeSelector": { "a": "b" } } })),
        "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector."
    );
    assert_eq!(
        decide(&full, json!({ "cpu": "1" })),
        "0/1 nodes are available: 1 Insufficient cpu, 1 Too many pods."
    );
}

#[test]
fn taints_selectors_and_node_names_filter_nodes() {
    let taint = json!([{ "key": "k", "value": "v", "effect": "NoSchedule" }]);
    let two = cluster(&[("n1", json!({ "taints": taint, "labels": { "zone": "a" } })), ("n2", json!({}))]);
    let tolerant = json!([{ "key": "k", "operator": "Exists" }]);
    let in_zone = json!({ "nodeSelector": { "zone": "a" }, "tolerations": tolerant });
    assert_eq!(decide(&two, json!({})), "n2");
    assert_eq!(decide(&two, json!({ "spec": in_zone })), "n1");
    assert_eq!(decide(&two, json!({ "spec": { "nodeName": "n2" } })), "n2");
    let cordoned = cluster(&[("n1", json!({ "unschedulable": true }))]);
    let daemon = json!([{ "key": "node.kubernetes.io/unschedulable", "operator": "Exists" }]);
    assert_eq!(decide(&cordoned, json!({ "spec": { "tolerations": daemon } })), "n1");
}

#[test]
fn host_ports_conflict_on_the_same_address() {
    let mut two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    let ports = |ip: &str| json!({ "ports": [{ "containerPort": 80, "hostPort": 8080, "hostIP": ip }] });
    two.put_pod("n1", pod("a", ports("")));
    assert_eq!(decide(&two, ports("10.0.0.1")), "n2");
    two.put_pod("n2", pod("b", ports("10.0.0.1")));
    assert_eq!(
        decide(&two, ports("10.0.0.1")),
        "0/2 nodes are available: 2 node(s) didn't have free ports for the requested pod ports."
    );
    assert_eq!(decide(&two, ports("10.0.0.2")), "n2");
}

#[test]
fn pods_of_one_controller_are_spread() {
    let mut three = cluster(&[("n1", json!({})), ("n2", json!({})), ("n3", json!({}))]);
    let mut used = Vec::new();
    for n in 0..3 {
        let next = pod(&format!("p{n}"), json!({ "owner": "rs", "labels": { "app": "rs" }, "cpu": "100m" }));
        let Decision::Bind(node) = plan(&three, &next) else { panic!("the pod fits") };
        three.put_pod(&node, next);
        used.push(node);
    }
    used.sort();
    assert_eq!(used, ["n1", "n2", "n3"]);
}

#[test]
fn free_resources_and_local_images_raise_the_score() {
    let mut two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    two.put_pod("n1", pod("a", json!({ "cpu": "2" })));
    assert_eq!(decide(&two, json!({ "cpu": "100m" })), "n2");
    let image = json!([{ "names": ["i:latest"], "sizeBytes": 900 << 20 }]);
    let two = cluster(&[("n1", json!({ "images": image })), ("n2", json!({}))]);
    assert_eq!(decide(&two, json!({ "cpu": "100m" })), "n1");
}

#[test]
fn soft_taints_and_preferred_node_affinity_change_the_score() {
    let soft = json!([{ "key": "k", "effect": "PreferNoSchedule" }]);
    let two = cluster(&[("n1", json!({ "taints": soft })), ("n2", json!({}))]);
    assert_eq!(decide(&two, json!({})), "n2");
    let two = cluster(&[("n1", json!({ "labels": { "disk": "ssd" } })), ("n2", json!({}))]);
    let ssd = json!({ "matchExpressions": [{ "key": "disk", "operator": "In", "values": ["ssd"] }] });
    let preferred = json!([{ "weight": 10, "preference": ssd }]);
    let affinity =
        json!({ "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": preferred } });
    assert_eq!(decide(&two, json!({ "spec": { "affinity": affinity } })), "n1");
}

fn term(app: &str) -> Value {
    json!([{ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": { "app": app } } }])
}

#[test]
fn pod_affinity_and_anti_affinity() {
    let mut two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    let affine = |kind: &str, app: &str| {
        json!({ "labels": { "app": "web" }, "spec": { "affinity": {
            kind: { "requiredDuringSchedulingIgnoredDuringExecution": term(app) } } } })
    };
    assert_eq!(
        decide(&two, affine("podAffinity", "db")),
        "0/2 nodes are available: 2 node(s) didn't match pod affinity rules."
    );
    two.put_pod("n2", pod("db", json!({ "labels": { "app": "db" } })));
    assert_eq!(decide(&two, affine("podAffinity", "db")), "n2");
    assert_eq!(decide(&two, affine("podAntiAffinity", "db")), "n1");
    // The first pod of a group with affinity to itself may run anywhere.
    assert!(decide(&two, affine("podAffinity", "web")).starts_with('n'));
    // Anti-affinity of existing pods excludes the new one.
    two.put_pod("n1", pod("anti-affine", affine("podAntiAffinity", "web")));
    assert_eq!(decide(&two, json!({ "labels": { "app": "web" } })), "n2");
}

#[test]
fn preferences_of_existing_pods_count() {
    let two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    let weighted = json!([{ "weight": 100, "podAffinityTerm": term("web")[0] }]);
    for (kind, mode, terms, expected) in [
        ("podAffinity", "preferredDuringSchedulingIgnoredDuringExecution", &weighted, ["n1", "n2"]),
        ("podAntiAffinity", "preferredDuringSchedulingIgnoredDuringExecution", &weighted, ["n2", "n1"]),
        ("podAffinity", "requiredDuringSchedulingIgnoredDuringExecution", &term("web"), ["n1", "n2"]),
    ] {
        for (node, expected) in ["n1", "n2"].into_iter().zip(expected) {
            let mut two = two.clone();
            two.put_pod(
                node,
                pod("a", json!({ "cpu": "0", "spec": { "affinity": { kind: { mode: terms } } } })),
            );
            assert_eq!(decide(&two, json!({ "labels": { "app": "web" } })), expected, "{kind} {mode}");
        }
    }
}

#[test]
fn required_spread_constraints() {
    let mut two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    let constraint = json!([{ "maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": { "matchLabels": { "app": "web" } } }]);
    let web = json!({ "labels": { "app": "web" }, "spec": { "topologySpreadConstraints": constraint } });
    two.put_pod("n1", pod("a", json!({ "labels": { "app": "web" } })));
    two.put_pod("n2", pod("big", json!({ "cpu": "3900m" })));
    assert_eq!(decide(&two, web.clone()), "n2");
    let mut with_cpu = web;
    with_cpu["cpu"] = json!("500m");
    assert_eq!(
        decide(&two, with_cpu),
        "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) didn't match pod topology spread constraints."
    );
}

#[test]
fn pods_of_one_controller_are_spread_over_zones() {
    let zone = |name: &str| json!({ "labels": { "topology.kubernetes.io/zone": name } });
    let nodes =
        [("n1", zone("a")), ("n2", zone("a")), ("n3", zone("b")), ("n4", zone("b")), ("n5", zone("c"))];
    let mut five = cluster(&nodes);
    let mut zones = Vec::new();
    for number in 0..5 {
        let next =
            pod(&format!("p{number}"), json!({ "owner": "rs", "labels": { "app": "rs" }, "cpu": "100m" }));
        let Decision::Bind(node) = plan(&five, &next) else { panic!("no node for p{number}") };
        five.put_pod(&node, next);
        zones.push(nodes.iter().find(|(name, _)| *name == node).unwrap().1["labels"].to_string());
    }
    let distinct = |zones: &[String]| zones.iter().collect::<std::collections::HashSet<_>>().len();
    assert_eq!((distinct(&zones[..3]), distinct(&zones[3..])), (3, 2), "{zones:?}");
    assert!(five.nodes.infos.iter().all(|info| info.pods.len() == 1), "one pod on each node");
}

/// Decision for a pod of the app `web` with these topology spread constraints, as `KEY:MODE`.
fn decide_spread(cluster: &ClusterState, constraints: &[&str]) -> String {
    let constraint = |text: &&str| {
        let (key, mode) = text.split_once(':').unwrap();
        json!({ "maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": mode,
            "labelSelector": { "matchLabels": { "app": "web" } } })
    };
    let constraints: Vec<_> = constraints.iter().map(constraint).collect();
    decide(
        cluster,
        json!({ "labels": { "app": "web" }, "spec": { "topologySpreadConstraints": constraints } }),
    )
}

#[test]
fn several_required_spread_constraints_count_nodes_with_all_topology_labels() {
    let labels = |zone: &str| json!({ "labels": { "zone": zone } });
    let mut cluster = cluster(&[("n1", labels("a")), ("n2", labels("b")), ("n3", json!({}))]);
    for node in ["n1", "n2"] {
        cluster.put_pod(node, pod(node, json!({ "labels": { "app": "web" } })));
    }
    // n3 has no zone: that it has no pod does not matter.
    let both = ["zone:DoNotSchedule", "kubernetes.io/hostname:DoNotSchedule"];
    assert!(["n1", "n2"].contains(&decide_spread(&cluster, &both).as_str()));
    assert_eq!(decide_spread(&cluster, &both[1..]), "n3");
    assert_eq!(
        decide_spread(&cluster, &["rack:DoNotSchedule"]),
        "0/3 nodes are available: 3 node(s) didn't match pod topology spread constraints (missing required label)."
    );
}

#[test]
fn soft_spread_constraints_avoid_nodes_without_the_topology_label() {
    let mut two = cluster(&[("n1", json!({ "labels": { "zone": "a" } })), ("n2", json!({}))]);
    two.put_pod("n1", pod("a", json!({ "labels": { "app": "web" } })));
    assert_eq!(decide_spread(&two, &["zone:ScheduleAnyway"]), "n1");
    assert_eq!(decide_spread(&two, &["kubernetes.io/hostname:ScheduleAnyway"]), "n2");
}

#[test]
fn a_required_anti_affinity_waits_for_terminating_pods() {
    let mut one = cluster(&[("n1", json!({}))]);
    one.put_pod("n1", pod("old", json!({ "labels": { "app": "web" }, "terminating": true })));
    let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": term("web") });
    assert_eq!(
        decide(&one, json!({ "spec": { "affinity": { "podAntiAffinity": required } } })),
        "0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules."
    );
}

#[test]
fn one_pod_must_match_all_required_affinity_terms() {
    let mut two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    let terms = |keys: &[&str]| {
        let term = |key: &&str| {
            json!({ "topologyKey": "kubernetes.io/hostname",
            "labelSelector": { "matchExpressions": [{ "key": key, "operator": "Exists" }] } })
        };
        let terms: Vec<_> = keys.iter().map(term).collect();
        json!({ "spec": { "affinity": { "podAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } } })
    };
    two.put_pod("n1", pod("a", json!({ "labels": { "a": "" } })));
    two.put_pod("n1", pod("b", json!({ "labels": { "b": "" } })));
    assert_eq!(decide(&two, terms(&["a"])), "n1");
    assert!(decide(&two, terms(&["a", "b"])).contains("didn't match pod affinity rules"));
    two.put_pod("n2", pod("ab", json!({ "labels": { "a": "", "b": "" } })));
    assert_eq!(decide(&two, terms(&["a", "b"])), "n2");
}

#[test]
fn the_first_pod_of_a_group_needs_a_node_with_the_topology_label() {
    let term = json!([{ "topologyKey": "rack", "labelSelector": { "matchLabels": { "app": "web" } } }]);
    let affinity = json!({ "podAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": term } });
    let web = json!({ "labels": { "app": "web" }, "spec": { "affinity": affinity } });
    let without = cluster(&[("n1", json!({}))]);
    assert_eq!(
        decide(&without, web.clone()),
        "0/1 nodes are available: 1 node(s) didn't match pod affinity rules."
    );
    let with = cluster(&[("n1", json!({})), ("n2", json!({ "labels": { "rack": "r" } }))]);
    assert_eq!(decide(&with, web), "n2");
}

#[test]
fn an_image_counts_in_proportion_to_the_nodes_that_have_it() {
    let with_image = json!({ "images": [{ "names": ["i:latest"], "sizeBytes": 1000 << 20 }] });
    let busy = || pod("busy", json!({ "cpu": "3", "owner": "o" }));
    for (nodes_with_image, expected) in [(1, "n3"), (2, "n1")] {
        let has = |number| if number <= nodes_with_image { with_image.clone() } else { json!({}) };
        let mut three = cluster(&[("n1", has(1)), ("n2", has(2)), ("n3", has(3))]);
        three.put_pod("n1", busy());
        three.put_pod("n2", pod("full", json!({ "cpu": "4" })));
        assert_eq!(decide(&three, json!({ "cpu": "1m" })), expected, "{nodes_with_image}");
    }
}

#[test]
fn pods_with_resource_claims_are_not_scheduled_without_their_devices() {
    let claims = json!([{ "name": "gpu", "resourceClaimName": "gpu" }]);
    assert_eq!(
        decide(&cluster(&[("n1", json!({}))]), json!({ "spec": { "resourceClaims": claims } })),
        "0/1 nodes are available: could not find ResourceClaim \"ns/gpu\"."
    );
}

#[test]
fn advice_names_the_shortfall_of_each_node_and_its_remedy() {
    let taint = json!([{ "key": "gpu", "value": "secret", "effect": "NoSchedule" }]);
    let mut five = cluster(&[
        ("n1", json!({ "taints": taint })),
        ("n2", json!({ "taints": taint })),
        ("n3", json!({})),
        ("n4", json!({ "cpu": "1" })),
        ("n5", json!({ "unschedulable": true })),
    ]);
    five.put_pod("n3", pod("a", json!({ "cpu": "3500m" })));
    let Decision::Unschedulable(failure) = plan(&five, &pod("p", json!({ "cpu": "2" }))) else {
        panic!("the pod fits")
    };
    assert_eq!(
        failure.advice,
        "n1, n2: taint gpu:NoSchedule. Add a toleration, or remove the cause of the taint. \
         n3: cpu 2 requested, 500m of 4 free. Lower the request, remove other pods, or add a node. \
         n4: cpu 2 requested, 1 of 1 free. Lower the request, or add a larger node. n5: cordoned. Run kubectl uncordon."
    );
}

#[test]
fn advice_for_pressure_names_no_toleration() {
    let tainted = |key: &str| json!({ "taints": [{ "key": key, "effect": "NoSchedule" }] });
    let two = cluster(&[("n1", tainted("gpu")), ("n2", tainted("node.kubernetes.io/disk-pressure"))]);
    let Decision::Unschedulable(failure) = plan(&two, &pod("p", json!({}))) else { panic!("the pod fits") };
    assert!(
        failure.advice.ends_with("NoSchedule. Free disk space on the node's machine."),
        "{}",
        failure.advice
    );
}

#[test]
fn disks_that_pods_name_are_shared_only_for_reading() {
    let with_disk = |read_only: bool| {
        let disk = json!({ "targetPortal": "127.0.0.1", "iqn": "iqn.2026-01.com.example:a", "lun": 0, "readOnly": read_only });
        json!({ "spec": { "volumes": [{ "name": "v", "iscsi": disk }] } })
    };
    let mut one = cluster(&[("n1", json!({}))]);
    one.put_pod("n1", pod("a", with_disk(true)));
    assert_eq!(decide(&one, with_disk(true)), "n1");
    assert_eq!(decide(&one, with_disk(false)), "0/1 nodes are available: 1 node(s) had no available disk.");
}

#[test]
fn profiles_share_no_cached_scores() {
    let config = "{apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration, profiles: [
        {pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}]}]}";
    let packer = Config::parse(config).unwrap().profiles.remove(0);
    let mut two = cluster(&[("n1", json!({})), ("n2", json!({}))]);
    two.put_pod("n1", pod("a", json!({ "cpu": "2" })));
    for (profile, expected) in [(&Profile::default(), "n2"), (&*packer, "n1"), (&Profile::default(), "n2")] {
        let decision =
            plan_with(&two, profile, &pod("p", json!({ "cpu": "100m" })), jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(decision, Decision::Bind(expected.to_owned()));
    }
}
