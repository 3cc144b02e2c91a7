//! Devices that claims get, one pod after the other.

use crate::{
    config::Profile,
    decision::Decision,
    state::{ClusterState, pod_info::PodInfo},
    testing::{node, object, plan, plan_with, pod, pod_requesting},
};
use client::ObjectKey;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::resource::v1::ResourceClaim;
use rules::resource_claims::allocated_devices;
use serde_json::{Value, json};
use std::sync::Arc;

const NONE: &str = "cannot allocate all claims";

fn publish(cluster: &mut ClusterState, node: &str, generation: i64, slices: i64, devices: Value) {
    let counters = json!([{ "name": "card", "counters": { "memory": { "value": "8" } } }]);
    let pool = json!({ "name": node, "generation": generation, "resourceSliceCount": slices });
    let spec = json!({ "driver": "gpu.io", "nodeName": node, "pool": pool, "devices": devices, "sharedCounters": counters });
    cluster.devices.set_slice(&format!("{node}-{generation}"), Some(object(json!({ "spec": spec }))));
}

/// Two nodes; `n1` has the devices.
fn cluster(devices: Value) -> ClusterState {
    let mut cluster = ClusterState::default();
    ["n1", "n2"].into_iter().for_each(|name| _ = cluster.put_node(node(name, json!({}))));
    cluster.devices.classes.insert("gpu".to_owned(), object(json!({ "spec": {} })));
    publish(&mut cluster, "n1", 1, 1, devices);
    cluster
}

/// A claim with these exact requests.
fn exactly(requests: Value) -> Value {
    let request = |(index, mut request): (usize, Value)| {
        request["deviceClassName"] = json!("gpu");
        json!({ "name": format!("r{index}"), "exactly": request })
    };
    json!({ "requests": requests.as_array().unwrap().iter().cloned().enumerate().map(request).collect::<Value>() })
}

fn store(cluster: &mut ClusterState, claim: ResourceClaim) {
    cluster.devices.set_claim(&ObjectKey::from_object(&claim), Some(Arc::new(claim)));
}

fn schedule(cluster: &mut ClusterState, name: &str, claim: &str, minutes: i64) -> Decision {
    let pod =
        pod(name, json!({ "spec": { "resourceClaims": [{ "name": "c", "resourceClaimName": claim }] } }));
    plan_with(cluster, &Profile::default(), &pod, Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minutes))
}

/// Creates a claim and its pod, both with this name. Returns the allocated devices, or the reason why there are none.
fn allocate(cluster: &mut ClusterState, name: &str, devices: &Value) -> String {
    let claim = json!({ "metadata": { "namespace": "ns", "name": name }, "spec": { "devices": devices } });
    store(cluster, serde_json::from_value(claim).unwrap());
    match schedule(cluster, name, name, 0) {
        Decision::WriteClaims { claims, .. } => {
            store(cluster, claims[0].clone());
            allocated_devices(&claims[0]).iter().map(|device| device.device.as_str()).collect()
        }
        Decision::Unschedulable(failure) if failure.message.contains(&format!("2 {NONE}")) => NONE.to_owned(),
        other => format!("{other:?}"),
    }
}

fn check(devices: &Value, steps: &[(&Value, &str)]) {
    let mut cluster = cluster(devices.clone());
    for (index, (claim, expected)) in steps.iter().enumerate() {
        assert_eq!(allocate(&mut cluster, &format!("p{index}"), claim), *expected, "step {index}: {claim}");
    }
}

fn on_bus(name: &str, bus: i64) -> Value {
    json!({ "name": name, "attributes": { "bus": { "int": bus } } })
}

fn select(condition: &str) -> Value {
    json!([{ "cel": { "expression": format!("device.attributes['gpu.io'].{condition}") } }])
}

#[test]
fn counts_selectors_and_constraints() {
    let devices = json!([on_bus("a", 1), on_bus("b", 2), on_bus("c", 2)]);
    let one = exactly(json!([{}]));
    let two = exactly(json!([{ "count": 2 }]));
    let all = exactly(json!([{ "allocationMode": "All" }]));
    let admin = exactly(json!([{ "allocationMode": "All", "adminAccess": true }]));
    check(&devices, &[(&two, "ab"), (&two, NONE), (&all, NONE), (&admin, "abc"), (&one, "c"), (&one, NONE)]);
    check(&devices, &[(&all, "abc"), (&one, NONE)]);
    check(&devices, &[(&exactly(json!([{}, { "selectors": select("bus == 1") }])), "ba")]);
    let constrained =
        |kind: &str| json!({ "requests": two["requests"], "constraints": [{ kind: "gpu.io/bus" }] });
    check(&devices, &[(&constrained("matchAttribute"), "bc")]);
    check(&devices, &[(&one, "a"), (&constrained("distinctAttribute"), NONE)]);
    let error = allocate(&mut cluster(devices), "p", &exactly(json!([{ "selectors": select("size == 1") }])));
    assert!(error.contains("claim ns/p: selector #0: CEL runtime error: no such key: size"), "{error}");
}

#[test]
fn taints_partitions_and_shares() {
    let one = exactly(json!([{}]));
    let tainted = json!([{ "name": "a", "taints": [{ "key": "k", "effect": "NoSchedule" }] }]);
    check(&tainted, &[(&one, NONE), (&exactly(json!([{ "tolerations": [{ "key": "k" }] }])), "a")]);
    let partition = |name: &str, memory: &str| json!({ "name": name, "consumesCounters": [{ "counterSet": "card", "counters": { "memory": { "value": memory } } }] });
    check(
        &json!([partition("a", "4"), partition("b", "8"), partition("c", "4")]),
        &[(&one, "a"), (&one, "c"), (&one, NONE)],
    );
    let policy = json!({ "default": "2", "validRange": { "min": "2", "step": "2", "max": "6" } });
    let capacity = json!({ "memory": { "value": "8", "requestPolicy": policy } });
    let share = |amount: &str| exactly(json!([{ "capacity": { "requests": { "gpu.io/memory": amount } } }]));
    let shared = json!([{ "name": "a", "allowMultipleAllocations": true, "capacity": capacity }]);
    check(
        &shared,
        &[(&share("7"), NONE), (&share("5"), "a"), (&share("3"), NONE), (&one, "a"), (&one, NONE)],
    );
}

#[test]
fn the_node_with_the_preferred_subrequest_is_selected() {
    let mut cluster = cluster(json!([on_bus("a", 1)]));
    publish(&mut cluster, "n2", 1, 1, json!([on_bus("b", 2)]));
    cluster.put_pod("n2", pod("busy", json!({ "cpu": "2" })));
    let best = json!({ "name": "best", "deviceClassName": "gpu", "selectors": select("bus == 2") });
    let claim = json!({ "requests": [{ "name": "r", "firstAvailable": [best, { "name": "any", "deviceClassName": "gpu" }] }] });
    assert_eq!(["p", "q"].map(|name| allocate(&mut cluster, name, &claim)), ["b", "a"]);
}

#[test]
fn only_the_newest_generation_of_a_complete_pool_counts() {
    let mut cluster = cluster(json!([{ "name": "old" }]));
    for (slices, expected) in [(2, NONE), (1, "new")] {
        publish(&mut cluster, "n1", 2, slices, json!([{ "name": "new" }]));
        assert_eq!(allocate(&mut cluster, "p", &exactly(json!([{}]))), expected);
    }
}

#[test]
fn a_search_with_too_many_combinations_ends() {
    let devices = (0..30).map(|index| json!({ "name": format!("d{index}") })).collect();
    let message = allocate(&mut cluster(devices), "p", &exactly(json!([{ "count": 16 }, { "count": 16 }])));
    assert!(message.contains("1 timed out trying to allocate devices"), "{message}");
}

#[test]
fn a_claim_is_deallocated_only_for_its_only_pod() {
    let mut cluster = cluster(json!([{ "name": "a" }]));
    allocate(&mut cluster, "p", &exactly(json!([{}])));
    assert_eq!(schedule(&mut cluster, "p", "p", 0), Decision::Bind("n1".to_owned()));
    cluster.remove_node("n1");
    assert!(matches!(schedule(&mut cluster, "other", "p", 0), Decision::Unschedulable(_)));
    assert!(matches!(schedule(&mut cluster, "p", "p", 0), Decision::WriteClaims { node: None, .. }));
}

#[test]
fn a_pod_waits_for_binding_conditions() {
    let mut cluster = cluster(
        json!([{ "name": "a", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"] }]),
    );
    allocate(&mut cluster, "p", &exactly(json!([{}])));
    let mut claim = json!(cluster.devices.claim(&ObjectKey::new("ns", "p")));
    claim["status"]["allocation"]["allocationTimestamp"] = json!(Timestamp::UNIX_EPOCH);
    let deallocates = "WriteClaims { node: None";
    for (condition, minutes, expected) in [
        ("Other", 9, "WaitForClaims"),
        ("Other", 11, deallocates),
        ("Broken", 0, deallocates),
        ("Attached", 11, "Bind"),
    ] {
        let conditions =
            json!([{ "type": condition, "status": "True", "lastTransitionTime": Timestamp::UNIX_EPOCH }]);
        claim["status"]["devices"] =
            json!([{ "driver": "gpu.io", "pool": "n1", "device": "a", "conditions": conditions }]);
        store(&mut cluster, serde_json::from_value(claim.clone()).unwrap());
        let decision = format!("{:?}", schedule(&mut cluster, "p", "p", minutes));
        assert!(decision.starts_with(expected), "{condition}: {decision}");
    }
}

#[test]
fn pods_that_share_an_unusable_claim_release_it_one_after_the_other() {
    let mut cluster = cluster(json!([{ "name": "a" }]));
    allocate(&mut cluster, "p", &exactly(json!([{}])));
    let write = |cluster: &mut ClusterState, pod| {
        let Decision::WriteClaims { claims, .. } = schedule(cluster, pod, "p", 0) else {
            panic!("no write for {pod}")
        };
        store(cluster, claims[0].clone());
        allocated_devices(&claims[0]).len()
    };
    write(&mut cluster, "q");
    publish(
        &mut cluster,
        "n1",
        1,
        1,
        json!([{ "name": "a", "taints": [{ "key": "k", "effect": "NoExecute" }] }]),
    );
    assert!(format!("{:?}", schedule(&mut cluster, "r", "p", 0)).contains("NoExecute taint"));
    cluster.remove_node("n1");
    assert_eq!(["p", "q"].map(|pod| write(&mut cluster, pod)), [1, 0]);
}

#[test]
fn expensive_selectors_are_limited() {
    let numbers = format!("{:?}", (0..200).collect::<Vec<_>>());
    let selector =
        json!({ "cel": { "expression": format!("{numbers}.all(a, {numbers}.all(b, a + b >= 0))") } });
    let devices = (0..128).map(|index| json!({ "name": format!("d{index}") })).collect();
    let message = allocate(&mut cluster(devices), "p", &exactly(json!([{ "selectors": [selector] }])));
    assert!(message.contains("timed out trying to allocate devices"), "{message}");
}

const GPU: &str = "example.com/gpu";

/// A [`cluster`] with two devices, whose class has an extended resource.
fn with_extended_resource() -> ClusterState {
    let mut cluster = cluster(json!([{ "name": "a" }, { "name": "b" }]));
    cluster
        .devices
        .classes
        .insert("gpu".to_owned(), object(json!({ "spec": { "extendedResourceName": GPU } })));
    cluster
}

fn set_node_status(cluster: &mut ClusterState, name: &str, field: &str, key: &str, value: &str) {
    let mut changed = json!(*node(name, json!({})));
    changed["status"][field][key] = json!(value);
    cluster.put_node(object(changed));
}

/// Decides for a pod, and stores the claim that is written. Returns the node with the devices, or the failure.
fn step(cluster: &mut ClusterState, pod: &PodInfo) -> String {
    match plan(cluster, pod) {
        Decision::WriteClaims { node: Some(node), claims } => {
            store(cluster, claims[0].clone());
            let devices: String =
                allocated_devices(&claims[0]).iter().map(|own| own.device.as_str()).collect();
            format!("claim {devices} on {node}")
        }
        Decision::WriteClaims { node: None, claims } => {
            assert!(allocated_devices(&claims[0]).is_empty());
            cluster.devices.set_claim(&ObjectKey::from_object(&claims[0]), None);
            "delete".to_owned()
        }
        Decision::Bind(node) => format!("bind {node}"),
        Decision::Unschedulable(failure) => failure.message,
        other => format!("{other:?}"),
    }
}

#[test]
fn extended_resources_come_from_the_node_if_it_has_any_and_else_from_a_class() {
    let implicit = "deviceclass.resource.kubernetes.io/gpu";
    // Requests, allocatable amount on the node with the devices.
    for (requests, allocatable, expected) in [
        (json!({ GPU: "2" }), "0", "claim ab on n1"),
        (json!({ GPU: "3" }), "0", "2 cannot allocate all claims"),
        (json!({ GPU: "1", implicit: "1" }), "0", "claim ab on n1"),
        (json!({ GPU: "1" }), "1", "bind n1"),
        (json!({ GPU: "2" }), "1", "1 Insufficient example.com/gpu, 1 cannot allocate all claims"),
        (json!({ GPU: "1", implicit: "1" }), "1", "claim a on n1"),
        (json!({ GPU: "0" }), "0", "bind n"),
        (json!({ GPU: "1", "example.com/other": "1" }), "0", "2 Insufficient example.com/other."),
        (json!({ "deviceclass.resource.kubernetes.io/other": "1" }), "0", "2 Insufficient deviceclass."),
    ] {
        let mut cluster = with_extended_resource();
        set_node_status(&mut cluster, "n1", "allocatable", GPU, allocatable);
        let result = step(&mut cluster, &pod_requesting("p", requests.clone()));
        assert!(result.contains(expected), "{requests} {allocatable}: {result}");
    }
}

#[test]
fn the_claim_for_extended_resources_is_deleted_when_it_fits_no_node() {
    type Change = fn(&mut ClusterState);
    let table: [(Change, &str); 4] = [
        (|cluster| cluster.remove_node("n1"), "1 cannot allocate all claims"),
        (|cluster| cluster.devices.classes.clear(), "2 Insufficient example.com/gpu"),
        (|cluster| set_node_status(cluster, "n1", "allocatable", GPU, "1"), "bind n1"),
        (|cluster| set_node_status(cluster, "n1", "allocatable", "pods", "0"), "1 Too many pods"),
    ];
    for (change, expected) in table {
        let mut cluster = with_extended_resource();
        let pod = pod_requesting("p", json!({ GPU: "1" }));
        assert_eq!([(); 2].map(|()| step(&mut cluster, &pod)), ["claim a on n1", "bind n1"]);
        change(&mut cluster);
        assert_eq!(step(&mut cluster, &pod), "delete", "{expected}");
        let result = step(&mut cluster, &pod);
        assert!(result.contains(expected), "{result}");
    }
}

#[test]
fn a_foreign_claim_with_the_name_of_the_pods_own_is_not_used() {
    let mut cluster = with_extended_resource();
    let pod = pod_requesting("p", json!({ GPU: "1" }));
    allocate(&mut cluster, "p-extended-resources-puid", &exactly(json!([{}])));
    let result = step(&mut cluster, &pod);
    assert!(result.contains("was not created for pod ns/p"), "{result}");
}

#[test]
fn the_newest_class_provides_a_resource() {
    let mut cluster = ClusterState::default();
    for (name, year, expected) in [("b", 2025, "b"), ("d", 2026, "d"), ("c", 2026, "c"), ("a", 2024, "c")] {
        let metadata = json!({ "creationTimestamp": format!("{year}-01-01T00:00:00Z") });
        let class = object(json!({ "metadata": metadata, "spec": { "extendedResourceName": GPU } }));
        cluster.devices.classes.insert(name.to_owned(), class);
        assert_eq!(cluster.devices.class_of(GPU), Some(expected));
    }
}
