//! Gangs on two nodes with 4 CPUs each.

use super::*;
use crate::testing::{node, object, plan, pod, put_device, put_storage};
use serde_json::{Value, json};

fn cluster() -> ClusterState {
    let mut cluster = ClusterState::default();
    ["n1", "n2"].into_iter().for_each(|name| _ = cluster.put_node(node(name, json!({}))));
    cluster
}

/// Decides for pods named `a`, `b` and so on. Returns each name with its kind of decision, or the failure.
fn attempt(cluster: &mut ClusterState, needed: usize, pods: &[Value]) -> String {
    let pods: Vec<_> =
        pods.iter().zip('a'..).map(|(has, name)| pod(&name.to_string(), has.clone())).collect();
    let state = |cluster: &ClusterState| {
        (
            cluster.nodes.infos.iter().map(|info| info.pods.clone()).collect::<Vec<_>>(),
            cluster.storage.volume("v").cloned(),
            cluster.devices.claim(&ObjectKey::new("ns", "shared")).cloned(),
            cluster.devices.excluded_nodes.len(),
        )
    };
    let before = state(cluster);
    let mut attempt = GangAttempt::new(ObjectKey::new("ns", "g"), needed, &pods);
    while let Some(pod) = attempt.next_pod(cluster) {
        let decision = plan(cluster, &pod);
        attempt.record(cluster, pod, decision);
    }
    let result = attempt.finish(cluster);
    assert_eq!(state(cluster), before);
    let describe = |(pod, decision): &(Arc<PodInfo>, Decision)| {
        let name = pod.pod.name_any();
        if let Decision::WriteClaims { node: Some(node), claims } = decision {
            return format!("{name}:{node}:{}", rules::resource_claims::consumers(&claims[0]).len());
        }
        format!("{name}:{}", format!("{decision:?}").split([' ', '(']).next().unwrap())
    };
    result.map_or_else(
        |failure| failure.message,
        |decisions| decisions.iter().map(describe).collect::<Vec<_>>().join(" "),
    )
}

#[test]
fn the_needed_pods_are_bound_or_none() {
    let [small, large, huge] = ["1", "3", "9"].map(|cpu| json!({ "cpu": cpu }));
    let three = [large.clone(), large.clone(), large.clone()];
    assert_eq!(attempt(&mut cluster(), 2, &three), "a:Bind b:Bind");
    assert_eq!(attempt(&mut cluster(), 2, &[huge, large, small]), "b:Bind c:Bind");
    let message = attempt(&mut cluster(), 3, &three);
    assert!(
        message.starts_with(
            "PodGroup \"g\" needs 3 pods at once: pod c: 0/2 nodes are available: 2 Insufficient cpu."
        ),
        "{message}"
    );
    assert_eq!(
        attempt(&mut cluster(), 4, &three),
        "PodGroup \"g\" needs 4 pods at once: waiting for more pods to be created"
    );
}

#[test]
fn a_gang_preempts_only_if_it_then_fits() {
    let mut cluster = cluster();
    cluster.put_pod("n1", pod("victim", json!({ "cpu": "4" })));
    let pods = vec![json!({ "cpu": "3", "priority": 1 }); 3];
    assert_eq!(attempt(&mut cluster, 2, &pods), "a:WaitForGang b:Preempt");
    assert!(attempt(&mut cluster, 3, &pods).contains("needs 3 pods at once: pod c"));
}

#[test]
fn no_pod_is_bound_before_all_have_their_volumes() {
    let mut cluster = cluster();
    let class = json!({ "metadata": { "name": "s" }, "provisioner": "", "volumeBindingMode": "WaitForFirstConsumer" });
    put_storage(&mut cluster, "class", class);
    let spec = json!({ "storageClassName": "s" });
    put_storage(
        &mut cluster,
        "volume",
        json!({ "metadata": { "name": "v" }, "spec": spec, "status": { "phase": "Available" } }),
    );
    let [first, second] = ["c1", "c2"].map(|name| {
        put_storage(
            &mut cluster,
            "claim",
            json!({ "metadata": { "namespace": "ns", "name": name, "uid": name }, "spec": spec }),
        );
        json!({ "spec": { "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": name } }] } })
    });
    assert_eq!(attempt(&mut cluster, 2, &[json!({}), first.clone()]), "a:WaitForGang b:BindVolumes");
    assert!(
        attempt(&mut cluster, 2, &[first, second]).contains("didn't find available persistent volumes"),
        "one volume for two"
    );
}

#[test]
fn the_victims_of_an_earlier_attempt_make_room_for_all_pods() {
    let mut cluster = cluster();
    cluster.put_pod("n1", pod("v", json!({ "cpu": "4" })));
    cluster.put_pod("n2", pod("w", json!({ "cpu": "4" })));
    let member = json!({ "cpu": "2", "priority": 1 });
    cluster.preempted.insert("v-uid".to_owned());
    cluster.nominate("n1", pod("a", member.clone()));
    assert_eq!(attempt(&mut cluster, 2, &[member.clone(), member]), "a:Preempt b:WaitForGang");
}

#[test]
fn members_count_until_they_terminate_and_do_not_preempt_each_other() {
    let mut cluster = cluster();
    let member = |priority| json!({ "cpu": "4", "priority": priority, "spec": { "schedulingGroup": { "podGroupName": "g" } } });
    cluster.put_pod("n1", pod("low", member(0)));
    assert!(attempt(&mut cluster, 2, &[member(1), member(1)]).contains("needs 2 pods at once: pod b"));
    assert_eq!(cluster.group_size(&ObjectKey::new("ns", "g")), 1);
    let mut terminating = member(0);
    terminating["terminating"] = json!(true);
    cluster.put_pod("n1", pod("low", terminating));
    assert_eq!(cluster.group_size(&ObjectKey::new("ns", "g")), 0);
}

#[test]
fn a_shared_claim_is_allocated_on_a_node_that_fits_all_its_pods() {
    let mut cluster = ClusterState::default();
    cluster.devices.classes.insert("gpu".to_owned(), object(json!({ "spec": {} })));
    let requests = json!([{ "name": "r", "exactly": { "deviceClassName": "gpu" } }]);
    let claim = json!({ "metadata": { "namespace": "ns", "name": "shared" }, "spec": { "devices": { "requests": requests } } });
    cluster.devices.set_claim(&ObjectKey::new("ns", "shared"), Some(object(claim)));
    // The first pod prefers any other node to `fits`. There are more small nodes than restarts.
    let avoided = json!([{ "key": "k", "effect": "PreferNoSchedule" }]);
    let zone = json!({ "zone": "a" });
    let small = (0..2 * MAX_RESTARTS).map(|index| (format!("small{index}"), json!({ "labels": zone })));
    let large = [
        ("elsewhere", json!({ "cpu": "6" })),
        ("fits", json!({ "cpu": "6", "labels": zone, "taints": avoided })),
    ];
    for (name, has) in small.chain(large.map(|(name, has)| (name.to_owned(), has))) {
        cluster.put_node(node(&name, has));
        put_device(&mut cluster, &name);
    }
    let claims = json!([{ "name": "c", "resourceClaimName": "shared" }]);
    let first = json!({ "cpu": "3", "spec": { "resourceClaims": claims } });
    let second = json!({ "cpu": "3", "spec": { "resourceClaims": claims, "nodeSelector": zone } });
    assert_eq!(attempt(&mut cluster, 2, &[first.clone(), second.clone()]), "a:fits:2 b:WaitForGang");
    let message = attempt(&mut cluster, 3, &[first.clone(), second, first]);
    assert!(
        message.contains("needs 3 pods at once") && message.contains("resourceclaim not available"),
        "{message}"
    );
}
