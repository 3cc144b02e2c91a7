use super::*;
use crate::{
    decision::Decision,
    testing::{filter_message, node, plan, pod, put_storage},
};
use api::annotations::VOLUME_SIZE;
use rules::volume_space::VOLUME_SPACE;
use rules::volumes::{BIND_COMPLETED, LOCAL_PROVISIONER, NO_PROVISIONER, annotate, claim_ref};
use serde_json::{Value, json};

const REASON_NO_MATCH: &str = "node(s) didn't find available persistent volumes to bind";
const REASON_NODE_AFFINITY: &str = "node(s) didn't match PersistentVolume's node affinity";
const REASON_CAPACITY: &str = "node(s) did not have enough free storage";
const REASON_VOLUME_MISSING: &str =
    "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

fn object<K: serde::de::DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).expect("a valid object")
}

/// Two nodes, and the storage classes `dynamic` (provisioned by a driver) and `static` (created by administrators).
fn cluster() -> ClusterState {
    let mut cluster = ClusterState::default();
    cluster.put_node(node("n1", json!({ "labels": { "zone": "a" } })));
    cluster.put_node(node("n2", json!({ "labels": { "zone": "b" } })));
    for (name, provisioner) in [("dynamic", "example.com/disk"), ("static", NO_PROVISIONER)] {
        let class = json!({ "metadata": { "name": name }, "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer" });
        put_storage(&mut cluster, "class", class);
    }
    cluster
}

fn add_claim(cluster: &mut ClusterState, annotations: Value, spec: Value) {
    let metadata = json!({ "name": "c", "namespace": "ns", "uid": "c-uid", "annotations": annotations });
    put_storage(cluster, "claim", json!({ "metadata": metadata, "spec": spec }));
}

fn add_volume(cluster: &mut ClusterState, name: &str, zone: &str) {
    let affinity = json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [
        { "key": "zone", "operator": "In", "values": [zone] }] }] } });
    let volume = json!({ "metadata": { "name": name }, "spec": { "storageClassName": "static",
        "capacity": { "storage": "1Gi" }, "nodeAffinity": affinity }, "status": { "phase": "Available" } });
    put_storage(cluster, "volume", volume);
}

fn pod_with_claim(name: &str) -> Arc<PodInfo> {
    let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }]);
    pod(name, json!({ "spec": { "volumes": volumes } }))
}

fn decide(cluster: &ClusterState) -> String {
    match plan(cluster, &pod_with_claim("p")) {
        Decision::Bind(node) => format!("bind {node}"),
        Decision::BindVolumes { node, steps } => {
            let steps: Vec<String> = steps
                .iter()
                .map(|step| match step {
                    VolumeStep::Bind(volume) => {
                        format!("bind {}", volume.metadata.name.as_deref().unwrap())
                    }
                    VolumeStep::Provision(claim) => {
                        format!(
                            "provision on {}",
                            claim.metadata.annotations.as_ref().unwrap()[SELECTED_NODE]
                        )
                    }
                })
                .collect();
            format!("volumes on {node}: {}", steps.join(", "))
        }
        Decision::Unschedulable(failure) => filter_message(&failure.message),
        other => panic!("{other:?}"),
    }
}

#[test]
fn bound_volumes_restrict_the_nodes() {
    let mut cluster = cluster();
    assert_eq!(decide(&cluster), "0/2 nodes are available: persistentvolumeclaim \"c\" not found.");
    let bound = json!({ BIND_COMPLETED: "yes" });
    add_claim(&mut cluster, bound, json!({ "volumeName": "v" }));
    assert_eq!(decide(&cluster), format!("0/2 nodes are available: 2 {REASON_VOLUME_MISSING}."));
    add_volume(&mut cluster, "v", "b");
    assert_eq!(decide(&cluster), "bind n2");
    add_volume(&mut cluster, "v", "c");
    assert_eq!(decide(&cluster), format!("0/2 nodes are available: 2 {REASON_NODE_AFFINITY}."));
    add_claim(&mut cluster, json!({}), json!({ "storageClassName": "none" }));
    assert_eq!(
        decide(&cluster),
        "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims."
    );
}

#[test]
fn static_volumes_are_bound_on_the_selected_node() {
    let mut cluster = cluster();
    add_claim(&mut cluster, json!({}), json!({ "storageClassName": "static" }));
    assert_eq!(decide(&cluster), format!("0/2 nodes are available: 2 {REASON_NO_MATCH}."));
    add_volume(&mut cluster, "v", "b");
    assert_eq!(decide(&cluster), "volumes on n2: bind v");
    let Decision::BindVolumes { steps, .. } = plan(&cluster, &pod_with_claim("p")) else {
        panic!("no volume step")
    };
    cluster.storage.assume(&steps[0], &mut cluster.nodes);
    assert_eq!(claim_ref(cluster.storage.volume("v").unwrap()).unwrap().name.as_deref(), Some("c"));
    assert_eq!(decide(&cluster), "volumes on n2: ", "executed steps are not repeated");
}

#[test]
fn dynamic_volumes_are_provisioned_on_the_selected_node() {
    let mut cluster = cluster();
    add_claim(&mut cluster, json!({}), json!({ "storageClassName": "dynamic" }));
    let first = decide(&cluster);
    let expected = ["n1", "n2"].map(|node| format!("volumes on {node}: provision on {node}"));
    assert!(expected.contains(&first), "{first}");
    add_claim(&mut cluster, json!({ SELECTED_NODE: "n2" }), json!({ "storageClassName": "dynamic" }));
    assert_eq!(decide(&cluster), "volumes on n2: ");
    let in_a = json!([{ "matchLabelExpressions": [{ "key": "zone", "values": ["a"] }] }]);
    let mut class = json!(cluster.storage.class("dynamic"));
    class["allowedTopologies"] = in_a;
    put_storage(&mut cluster, "class", class);
    add_claim(&mut cluster, json!({}), json!({ "storageClassName": "dynamic" }));
    assert_eq!(decide(&cluster), "volumes on n1: provision on n1");
}

#[test]
fn provisioning_failures_are_reported_and_cleared_by_the_next_attempt() {
    let claim = |annotations: Value, volume: &str| -> PersistentVolumeClaim {
        let metadata = json!({ "name": "c", "annotations": annotations });
        object(json!({ "metadata": metadata, "spec": { "volumeName": volume } }))
    };
    let selected = claim(json!({ SELECTED_NODE: "n1" }), "");
    let reset = "selectedNode annotation reset for PVC \"c\"";
    for (old, new, expected) in [
        (Some(&selected), claim(json!({ PROVISIONING_FAILURE: "full" }), ""), Some("full")),
        (None, claim(json!({ PROVISIONING_FAILURE: "full" }), ""), Some("full")),
        (Some(&selected), claim(json!({}), ""), Some(reset)),
        (None, claim(json!({}), ""), None),
        (Some(&selected), claim(json!({ SELECTED_NODE: "n2" }), ""), None),
        (Some(&selected), claim(json!({}), "v"), None),
    ] {
        assert_eq!(provisioning_failure(old, &new).as_deref(), expected);
    }
    let mut cluster = cluster();
    add_claim(
        &mut cluster,
        json!({ PROVISIONING_FAILURE: "full" }),
        json!({ "storageClassName": "dynamic" }),
    );
    let Decision::BindVolumes { steps, .. } = plan(&cluster, &pod_with_claim("p")) else {
        panic!("no volume step")
    };
    let [VolumeStep::Provision(claim)] = steps.as_slice() else { panic!("{steps:?}") };
    assert!(!claim.metadata.annotations.as_ref().unwrap().contains_key(PROVISIONING_FAILURE));
}

#[test]
fn read_write_once_pod_claims_are_used_by_one_pod() {
    let mut cluster = cluster();
    let spec = json!({ "volumeName": "v", "accessModes": ["ReadWriteOncePod"] });
    add_claim(&mut cluster, json!({ BIND_COMPLETED: "yes" }), spec);
    add_volume(&mut cluster, "v", "a");
    assert_eq!(decide(&cluster), "bind n1");
    cluster.put_pod("n1", pod_with_claim("other"));
    assert_eq!(decide(&cluster), format!("0/2 nodes are available: 2 {}.", Reason::ClaimInUse.texts()[0]));
}

#[test]
fn published_capacity_restricts_provisioning() {
    let mut cluster = cluster();
    let spec = json!({ "storageClassName": "dynamic", "resources": { "requests": { "storage": "2Gi" } } });
    add_claim(&mut cluster, json!({}), spec);
    let publish = |cluster: &mut ClusterState, zone: &str, capacity: Value| {
        let mut published = json!({ "metadata": { "name": zone }, "storageClassName": "dynamic",
            "nodeTopology": { "matchLabels": { "zone": zone } } });
        published.as_object_mut().unwrap().extend(capacity.as_object().unwrap().clone());
        cluster.storage.capacities.insert(ObjectKey::new("", zone), Arc::new(object(published)));
    };
    publish(&mut cluster, "a", json!({ "capacity": "1Gi" }));
    publish(&mut cluster, "b", json!({ "capacity": "9Gi" }));
    let track = |cluster: &mut ClusterState, tracked: bool| {
        let driver =
            json!({ "metadata": { "name": "example.com/disk" }, "spec": { "storageCapacity": tracked } });
        cluster.storage.drivers.insert("example.com/disk".into(), Arc::new(object(driver)));
    };
    track(&mut cluster, false);
    assert_eq!(decide(&cluster), "volumes on n1: provision on n1");
    track(&mut cluster, true);
    assert_eq!(decide(&cluster), "volumes on n2: provision on n2");
    for (free, emptiest) in [("3Gi", "n2"), ("20Gi", "n1")] {
        publish(&mut cluster, "a", json!({ "capacity": free }));
        assert_eq!(decide(&cluster), format!("volumes on {emptiest}: provision on {emptiest}"));
    }

    publish(&mut cluster, "a", json!({ "capacity": "1Gi" }));
    publish(&mut cluster, "b", json!({ "capacity": "9Gi", "maximumVolumeSize": "1Gi" }));
    assert_eq!(decide(&cluster), format!("0/2 nodes are available: 2 {REASON_CAPACITY}."));
    cluster.storage.capacities.clear();
    assert_eq!(decide(&cluster), format!("0/2 nodes are available: 2 {REASON_CAPACITY}."));
}

#[test]
fn each_node_gets_its_smallest_local_volume() {
    let mut cluster = cluster();
    add_claim(&mut cluster, json!({}), json!({ "storageClassName": "static" }));
    for (name, host, size) in [("large", "n2", "9Gi"), ("small", "n2", "2Gi"), ("elsewhere", "n9", "1Gi")] {
        let term = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": [host] }] });
        let spec = json!({ "storageClassName": "static", "capacity": { "storage": size },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } });
        let volume =
            json!({ "metadata": { "name": name }, "spec": spec, "status": { "phase": "Available" } });
        put_storage(&mut cluster, "volume", volume);
    }
    assert_eq!(decide(&cluster), "volumes on n2: bind small");
}

#[test]
fn the_smallest_volume_is_selected_even_with_more_access_modes() {
    let mut cluster = cluster();
    add_claim(&mut cluster, json!({}), json!({ "storageClassName": "static" }));
    for (name, size, modes) in [
        ("large", "100Gi", json!(["ReadWriteOnce"])),
        ("small", "1Gi", json!(["ReadWriteOnce", "ReadWriteMany"])),
    ] {
        let spec =
            json!({ "storageClassName": "static", "capacity": { "storage": size }, "accessModes": modes });
        let volume =
            json!({ "metadata": { "name": name }, "spec": spec, "status": { "phase": "Available" } });
        put_storage(&mut cluster, "volume", volume);
    }
    assert!(decide(&cluster).ends_with("bind small"));
}

#[test]
fn the_space_of_a_node_is_promised_once() {
    let mut cluster = ClusterState::default();
    let mut small = Node::clone(&node("n1", json!({})));
    cluster.put_node(Arc::new(small.clone()));
    annotate(&mut small.metadata, VOLUME_SPACE, "10");
    assert!(cluster.put_node(Arc::new(small)), "new space wakes pods");
    let class = |policy: &str| {
        json!({ "metadata": { "name": "local", "annotations": { VOLUME_SIZE: policy } },
            "provisioner": LOCAL_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer" })
    };
    put_storage(&mut cluster, "class", class("reserved"));
    for name in ["b", "c"] {
        let claim = json!({ "metadata": { "name": name, "namespace": "ns", "uid": name },
            "spec": { "storageClassName": "local", "resources": { "requests": { "storage": "6" } } } });
        put_storage(&mut cluster, "claim", claim);
    }
    let volume = |name: &str| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } });
    let both = pod("both", json!({ "spec": { "volumes": [volume("b"), volume("c")] } }));
    assert!(matches!(plan(&cluster, &both), Decision::Unschedulable(_)));
    let first = pod("first", json!({ "spec": { "volumes": [volume("b")] } }));
    let Decision::BindVolumes { steps, .. } = plan(&cluster, &first) else { panic!("one claim fits") };
    let revert = cluster.storage.assume(&steps[0], &mut cluster.nodes).unwrap();
    for (policy, expected) in
        [("advisory", "provision on n1"), ("enforced", "no project quotas"), ("reserved", REASON_CAPACITY)]
    {
        put_storage(&mut cluster, "class", class(policy));
        assert!(decide(&cluster).contains(expected), "{policy}: {}", decide(&cluster));
    }
    cluster.storage.assume(&revert, &mut cluster.nodes);
    assert_eq!(decide(&cluster), "volumes on n1: provision on n1");
}
