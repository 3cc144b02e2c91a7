//! Drains of the node `n1`. An end-to-end test compares a prediction with a real drain.

use super::*;
use rules::eviction;

/// The objects of the scheduler's tests, with their kinds.
mod fixtures {
    use super::{Value, with_kind};

    pub fn node(name: &str, has: Value) -> Value {
        with_kind("Node", test_support::objects::node(name, has))
    }

    pub fn pod(name: &str, has: Value) -> Value {
        with_kind("Pod", test_support::objects::pod(name, has))
    }
}

const NOW: &str = "2026-01-01T00:00:00Z";

fn with_kind(kind: &str, mut object: Value) -> Value {
    object["kind"] = kind.into();
    object
}

fn node(name: &str, cpu: &str) -> Value {
    fixtures::node(name, json!({"cpu": cpu}))
}

/// A ready pod of the ReplicaSet `rs`, with the fields of [`fixtures::pod`].
fn pod(name: &str, node: &str, mut has: Value) -> Value {
    has["owner"] = "rs".into();
    let mut pod = fixtures::pod(name, has);
    pod["metadata"]["ownerReferences"][0]["name"] = "rs".into();
    pod["spec"]["nodeName"] = node.into();
    pod["status"] = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    pod
}

fn changed(mut object: Value, change: impl FnOnce(&mut Value)) -> Value {
    change(&mut object);
    object
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"kind": kind, "metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec})
}

fn budget(name: &str, healthy: i32, desired: i32) -> Value {
    let status = json!({"currentHealthy": healthy, "desiredHealthy": desired, "expectedPods": 3,
        "disruptionsAllowed": eviction::disruptions_allowed(3, healthy, desired)});
    changed(object("PodDisruptionBudget", name, json!({"selector": {}})), |own| own["status"] = status)
}

/// Compares a line for each pod with the beginnings in `expected`. `n2` has 2 CPUs. Admission refuses
/// the eviction of `protected` and the replacement of `banned`. It gives the replacement of a `grown` pod 2 CPUs.
#[track_caller]
fn check(objects: impl IntoIterator<Item = Value>, expected: &[&str]) {
    let base = [node("n1", "8"), node("n2", "2"), object("ReplicaSet", "rs", json!({"selector": {}}))];
    let admit = |pods: &[Evicted]| {
        let admit = |pod: &Evicted| {
            let refused = |name: &str| (&*pod.key.name == name).then(|| "refused".to_owned());
            let grown = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "2"}}}]});
            let next_pod = pod.key.name.starts_with("grown").then(|| serde_json::from_value(grown).unwrap());
            (
                pod.key.clone(),
                Admission { refusal: refused("protected"), obstacle: refused("banned"), next_pod },
            )
        };
        pods.iter().map(admit).collect()
    };
    let now = NOW.parse().unwrap();
    let predictions =
        predict_drain(Config::default(), base.into_iter().chain(objects).collect(), "n1", false, now, admit)
            .unwrap();
    let line = |(key, own): (&ObjectKey, &Prediction)| {
        let remarks = [own.remarks.join("; "), own.doubts.join("; ")].join("?");
        format!("{} {:?} {}{remarks}", key.name, own.fate, own.options.concat()).replace('"', "")
    };
    let lines: Vec<_> = predictions.iter().map(line).collect();
    let matches =
        lines.len() == expected.len() && lines.iter().zip(expected).all(|(line, own)| line.starts_with(own));
    assert!(matches, "{lines:#?}");
}

#[test]
fn each_replacement_is_deducted() {
    let pods = ["a", "b", "c"].map(|name| pod(name, "n1", json!({"cpu": "1"})));
    check(
        pods.clone(),
        &["a Moves([n2])", "b Moves([n2])", "c Pending n2: cpu 1 requested, 0 of 2 free. Lower"],
    );
    let large = pod("d", "n1", json!({"cpu": "2", "priority": 1}));
    check(pods.into_iter().chain([large]), &["a Pending", "b Pending", "c Pending", "d Moves([n2])"]);
}

#[test]
fn some_pods_are_not_moved() {
    let plain = |name: &str| pod(name, "n1", json!({}));
    let spec = |name: &str, spec: Value| pod(name, "n1", json!({"spec": spec}));
    let owned = |name: &str, kind: &str, uid: &str| {
        let owner =
            json!([{"apiVersion": "apps/v1", "kind": kind, "name": uid, "uid": uid, "controller": true}]);
        changed(plain(name), |own| own["metadata"]["ownerReferences"] = owner)
    };
    let annotated = |name: &str, key: &str| {
        changed(plain(name), |own| own["metadata"]["annotations"] = json!({key: "true"}))
    };
    let objects = [
        changed(plain("bare"), |own| own["metadata"]["ownerReferences"] = json!([])),
        owned("custom", "Database", "db"),
        owned("daemon", "DaemonSet", "ds"),
        changed(plain("done"), |own| own["status"]["phase"] = "Succeeded".into()),
        owned("fixed", "Job", "job"),
        object("Job", "job", json!({"template": {"spec": {"nodeName": "n1"}}})),
        spec("foreign", json!({"schedulerName": "other"})),
        pod("leaving", "n1", json!({"terminating": true})),
        plain("protected"),
        spec("scratch", json!({"volumes": [{"name": "v", "emptyDir": {}}]})),
        annotated("static", "kubernetes.io/config.mirror"),
        spec(
            "tolerant",
            json!({"tolerations": [{"operator": "Exists"}], "nodeSelector": {"kubernetes.io/hostname": "n1"}}),
        ),
    ];
    let expected = [
        "bare Ends --forceno controller",
        "custom Moves([n2]) only if Database db creates it again",
        "daemon Stays --ignore-daemonsets",
        "done Ends it has completed",
        "fixed Moves([n1]) its template",
        "foreign Unknown the scheduler other",
        "leaving Ends it is being deleted",
        "protected Blocks refused",
        "scratch Moves([n2]) --delete-emptydir-datathe data of the emptyDir v is lost",
        "static Stays it is a static pod",
        "tolerant Moves([n1]) it tolerates",
    ];
    check(objects, &expected);
}

#[test]
fn a_budget_recovers_only_with_replacements_that_fit() {
    let pods = |cpu: &str| ["a", "b", "c"].map(|name| pod(name, "n1", json!({"cpu": cpu})));
    let blocked = "c Blocks pdb/one needs 2 of its pods ready, and 2 would be";
    for (cpu, budgets, expected) in [
        ("100m", vec![budget("one", 3, 2)], ["a Moves", "b Moves", "c Moves"]),
        ("2", vec![budget("one", 3, 2)], ["a Moves", "b Pending", blocked]),
        ("100m", vec![budget("one", 3, 3)], ["a Blocks", "b Blocks", "c Blocks"]),
        (
            "100m",
            vec![budget("one", 3, 0), budget("two", 3, 0)],
            ["a Blocks it has more than one", "b Blocks", "c Blocks"],
        ),
    ] {
        check(pods(cpu).into_iter().chain(budgets), &expected);
    }
    let unready = changed(pod("a", "n1", json!({})), |own| own["status"]["conditions"] = json!([]));
    check([unready.clone(), budget("one", 2, 2)], &["a Moves"]);
    check([unready, budget("one", 1, 2)], &["a Blocks"]);
}

/// Returns the ReplicaSet `rs` and its Deployment, with a setting for the replacement before an eviction.
fn deployment(setting: &str, strategy: &str, replicas: i32) -> Vec<Value> {
    let mut set = object("ReplicaSet", "rs", json!({"replicas": replicas}));
    set["metadata"]["ownerReferences"] =
        json!([{"kind": "Deployment", "name": "d", "uid": "d", "controller": true}]);
    let mut deployment = object("Deployment", "d", json!({"strategy": {"type": strategy}}));
    deployment["metadata"]["annotations"] = json!({api::annotations::REPLACE_BEFORE_EVICTION: setting});
    vec![set, deployment]
}

#[test]
fn a_replacement_before_the_eviction_satisfies_the_budget() {
    for (setting, strategy, cpu, expected) in [
        ("true", "RollingUpdate", "1", "a Moves([n2]) its eviction waits"),
        ("true", "RollingUpdate", "3", "a Blocks pdb/one"),
        ("true", "Recreate", "1", "a Blocks"),
        ("false", "RollingUpdate", "1", "a Blocks"),
    ] {
        let others = vec![budget("one", 1, 1), pod("a", "n1", json!({"cpu": cpu}))];
        check([deployment(setting, strategy, 1), others].concat(), &[expected]);
    }
    let mut objects = deployment("true", "RollingUpdate", 3);
    objects.extend(["a", "b", "c"].map(|name| pod(name, "n1", json!({"cpu": "1"}))));
    objects.push(budget("one", 3, 3));
    check(objects, &["a Moves", "b Moves", "c Blocks"]);
}

#[test]
fn a_replacement_is_what_admission_makes_of_it() {
    let pods = |names: [&str; 2]| names.map(|name| pod(name, "n1", json!({})));
    check(
        pods(["banned", "second"]).into_iter().chain([budget("one", 2, 1)]),
        &["banned Fails refused", "second Blocks"],
    );
    check(pods(["grown-a", "grown-b"]), &["grown-a Moves", "grown-b Pending n2: cpu 2 requested"]);
}

#[test]
fn evictions_free_a_quota_and_replacements_use_it() {
    let quota = |resource: &str, used: &str, hard: &str| {
        let status = json!({"hard": {resource: hard}, "used": {resource: used}});
        changed(object("ResourceQuota", "q", json!({"hard": {resource: hard}})), |quota| {
            quota["status"] = status
        })
    };
    let pods = |names: [&str; 2]| names.map(|name| pod(name, "n1", json!({"cpu": "100m"}))).into_iter();
    check(pods(["a", "b"]).chain([quota("pods", "2", "2")]), &["a Moves", "b Moves"]);
    check(pods(["a", "b"]).chain([quota("pods", "2", "1")]), &["a Moves", "b Pending exceeded quota"]);
    check(pods(["a", "b"]).chain([quota("pods", "2", "1"), budget("one", 2, 1)]), &["a Pending", "b Blocks"]);
    check(
        pods(["b", "grown"]).chain([quota("cpu", "200m", "2")]),
        &["b Moves", "grown Pending exceeded quota"],
    );
    for (desired, expected) in [(1, "a Blocks pdb/one"), (0, "a Moves([n2]) its eviction waits")] {
        let others = vec![budget("one", 1, desired), pod("a", "n1", json!({})), quota("pods", "1", "1")];
        check([deployment("true", "RollingUpdate", 1), others].concat(), &[expected]);
    }
}

#[test]
fn an_eviction_counts_as_a_failure_of_a_job() {
    let rule = |action: &str| json!({"rules": [{"action": action, "onPodConditions": [{"type": "DisruptionTarget"}]}]});
    for (spec, expected) in [
        (json!({"backoffLimit": 2}), ["a Moves", "b Moves"]),
        (json!({"backoffLimit": 1}), ["a Moves", "b Ends job/job fails"]),
        (json!({"backoffLimit": 0, "podFailurePolicy": rule("Ignore")}), ["a Moves", "b Moves"]),
        (json!({"backoffLimit": 6, "podFailurePolicy": rule("FailJob")}), ["a Ends", "b Ends"]),
    ] {
        let owner = json!([{"apiVersion": "batch/v1", "kind": "Job", "name": "job", "uid": "job", "controller": true}]);
        let owned = |name| {
            changed(pod(name, "n1", json!({})), |pod| pod["metadata"]["ownerReferences"] = owner.clone())
        };
        check([owned("a"), owned("b"), object("Job", "job", spec)], &expected);
    }
}

#[test]
fn the_old_pod_counts_while_its_replacement_is_placed() {
    let blocked = "a Blocks pdb/one needs 1 of its pods ready, and 1 would be; its replacement does not fit";
    for (topology, desired, expected) in [
        ("kubernetes.io/hostname", 1, "a Moves([n2]) its eviction waits for the replacement?"),
        ("zone", 1, blocked),
        ("zone", 0, "a Moves([n2]) its eviction waits for the replacement; it is evicted before"),
    ] {
        let term = json!({"topologyKey": topology, "labelSelector": {"matchLabels": {"app": "a"}}});
        let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        let mut objects = deployment("true", "RollingUpdate", 1);
        objects
            .extend(["n1", "n2"].map(|name| json!(fixtures::node(name, json!({"labels": {"zone": "z"}})))));
        objects.push(pod("a", "n1", json!({"labels": {"app": "a"}, "spec": {"affinity": affinity}})));
        objects.push(budget("one", 1, desired));
        check(objects, &[expected]);
    }
}

#[test]
fn a_drain_under_way_gets_no_second_replacement() {
    let mut old = pod("a", "n1", json!({"cpu": "2"}));
    old["metadata"]["annotations"] = json!({api::annotations::REPLACEMENT_REQUESTED: NOW});
    let others = vec![old, pod("b", "n2", json!({"cpu": "2"})), budget("one", 2, 1)];
    check(
        [deployment("true", "RollingUpdate", 1), others].concat(),
        &["a Ends its replacement was requested"],
    );
}

#[test]
fn a_deletion_waits_for_finalizers_and_for_the_node() {
    for (finalizer, phase, deadline, expected) in [
        ("x.io/y", "Running", Some(NOW), "a Blocks its deletion waits for the finalizer x.io/y"),
        ("x.io/y", "Failed", Some(NOW), "a Blocks"),
        ("x.io/y", "Running", None, "a Moves([n2]) ?its deletion waits"),
        ("x.io/y", "Failed", None, "a Ends it has completed?its deletion waits"),
        (eviction::JOB_FINALIZER, "Running", Some(NOW), "a Ends"),
        (eviction::JOB_FINALIZER, "Running", Some("2025-01-01T00:00:00Z"), "a Blocks"),
    ] {
        let mut held = pod("a", "n1", json!({}));
        held["metadata"]["finalizers"] = json!([finalizer]);
        held["status"]["phase"] = phase.into();
        if let Some(deadline) = deadline {
            held["metadata"]["deletionTimestamp"] = deadline.into();
        }
        check([held], &[expected]);
    }
    let mut silent = node("n1", "8");
    silent["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    check([silent, pod("a", "n1", json!({}))], &["a Moves([n2]) ?its deletion waits for n1"]);
}

#[test]
fn victims_of_a_preemption_are_replaced_too() {
    let pods = [pod("a", "n1", json!({"cpu": "2", "priority": 1})), pod("victim", "n2", json!({"cpu": "1"}))];
    check(pods.clone(), &["a Moves([n2])", "victim Pending n2: cpu"]);
    check(
        pods.into_iter().chain([node("n3", "1")]),
        &["a Moves([n2])", "victim Moves([n3]) it is preempted by ns/a"],
    );
    check([pod("a", "n1", json!({})), node("n3", "2")], &["a Moves([n"]);
}

#[test]
fn a_local_volume_pins_its_pod_unless_it_is_ephemeral() {
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]});
    let mut claim =
        object("PersistentVolumeClaim", "a-v", json!({"volumeName": "pv", "storageClassName": "local"}));
    claim["metadata"]["annotations"] = json!({rules::volumes::BIND_COMPLETED: "yes"});
    claim["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "a-uid", "controller": true}]);
    let class = json!({"metadata": {"name": "local"}, "provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    let volume = object(
        "PersistentVolume",
        "pv",
        json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}),
    );
    let objects = [claim, with_kind("StorageClass", class), volume];
    for (volume, expected) in [
        (json!({"name": "v", "persistentVolumeClaim": {"claimName": "a-v"}}), "a Pending n2: "),
        (json!({"name": "v", "ephemeral": {}}), "a Moves([n2]) the data of the ephemeral volume v is lost"),
    ] {
        check(
            objects.clone().into_iter().chain([pod("a", "n1", json!({"spec": {"volumes": [volume]}}))]),
            &[expected],
        );
    }
}

#[test]
fn gangs_and_ordered_pods_wait_for_each_other() {
    let member =
        |name| pod(name, "n1", json!({"cpu": "1", "spec": {"schedulingGroup": {"podGroupName": "g"}}}));
    let gang =
        |count: i32| object("PodGroup", "g", json!({"schedulingPolicy": {"gang": {"minCount": count}}}));
    check([member("a"), member("b"), gang(2)], &["a Moves", "b Moves"]);
    check(
        [member("a"), member("b"), member("c"), gang(3)],
        &["a Pending PodGroup", "b Pending", "c Pending"],
    );
    let ordered = object(
        "StatefulSet",
        "rs",
        json!({"podManagementPolicy": "OrderedReady", "selector": {}, "template": {}}),
    );
    let pods = [pod("s-9", "n1", json!({"cpu": "3"})), pod("s-10", "n1", json!({}))];
    check(pods.into_iter().chain([ordered]), &["s-10 Pending its StatefulSet waits for s-9", "s-9 Pending"]);
}

#[test]
fn devices_are_freed_and_allocated_again() {
    let slice = |node: &str| {
        let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
        object(
            "ResourceSlice",
            node,
            json!({"driver": "d", "nodeName": node, "pool": pool, "devices": [{"name": "x"}]}),
        )
    };
    let user = |name: &str| {
        let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1}});
        let mut claim = object("ResourceClaim", name, json!({"devices": {"requests": [request]}}));
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
        claim["status"] = json!({"allocation": {"nodeSelector": {"nodeSelectorTerms": [term]}},
            "reservedFor": [{"resource": "pods", "name": name, "uid": format!("{name}-uid")}]});
        [
            claim,
            pod(name, "n1", json!({"spec": {"resourceClaims": [{"name": "c", "resourceClaimName": name}]}})),
        ]
    };
    let objects = [slice("n1"), slice("n2"), object("DeviceClass", "gpu", json!({}))];
    check(
        objects.into_iter().chain(user("a")).chain(user("b")),
        &["a Moves([n2])", "b Pending n2: cannot allocate"],
    );
}

/// The claim `ns/NAME` with a local volume of 2 bytes on `n1`.
fn local_claim(name: &str, moves: &str) -> [Value; 2] {
    let mut claim = object("PersistentVolumeClaim", name, json!({"volumeName": name}));
    claim["metadata"]["annotations"] =
        json!({rules::volumes::BIND_COMPLETED: "yes", "trireme.io/move-on-drain": moves});
    let mut volume = serde_json::from_value(json!({
        "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": "trireme.io/local-path"}},
        "spec": {"local": {"path": "/v"}, "capacity": {"storage": "2"}, "claimRef": {"namespace": "ns", "name": name, "uid": name}},
    }))
    .unwrap();
    rules::volume_transfer::set_node(
        &mut volume,
        &serde_json::from_value(fixtures::node("n1", json!({}))).unwrap(),
    );
    [claim, json!(volume)]
}

fn pod_with_claims(cpu: &str, claims: &[&str]) -> Value {
    let volumes: Vec<_> = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    pod("a", "n1", json!({"cpu": cpu, "spec": {"volumes": volumes}}))
}

#[test]
fn the_volumes_of_a_pod_move_to_one_node_with_room_for_both() {
    let agent = |name: &str, cpu: &str, space: &str| {
        changed(node(name, cpu), |own| {
            own["metadata"]["annotations"] = json!({"trireme.io/volume-space": space});
            own["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
            own["status"]["nodeInfo"] = json!(k8s_openapi::api::core::v1::NodeSystemInfo::default());
            own["status"]["nodeInfo"]["containerRuntimeVersion"] = "trireme://1".into();
        })
    };
    for (cpu, claims, second_moves, expected) in [
        ("3", &["x", "y"][..], "true", "a Moves([n4]) its eviction waits until pvc/x has moved to n4; its"),
        ("5", &["x", "y"][..], "true", "a Blocks pvc/x cannot move: node n3: not enough free storage"),
        ("3", &["x", "y"][..], "false", "a Blocks pvc/x cannot move: the pod also uses pvc/y"),
        ("5", &[][..], "false", "a Moves([n3]) its eviction waits until pvc/x has moved to n4"),
    ] {
        let others = [agent("n3", "8", "3"), agent("n4", "4", "4"), pod_with_claims(cpu, claims)];
        check(
            others.into_iter().chain(local_claim("x", "true")).chain(local_claim("y", second_moves)),
            &[expected],
        );
    }
}

#[test]
fn a_pod_waits_for_the_last_copy_and_returns_to_its_cordoned_node_after_a_failure() {
    for (phase, returns, expected) in
        [("Failed", true, true), ("Failed", false, false), ("Finishing", true, false)]
    {
        let [claim, mut volume] = local_claim("x", "true");
        let record = json!({"volume": "x", "phase": phase, "podsReturn": returns});
        volume["metadata"]["annotations"]["trireme.io/transfer"] = record.to_string().into();
        let mut simulator = Simulator::new(Config::default());
        for object in [json!(fixtures::node("n1", json!({"unschedulable": true}))), claim, volume] {
            simulator.put(object).unwrap();
        }
        let nodes = simulator.best_nodes(serde_json::from_value(pod_with_claims("1", &["x"])).unwrap());
        assert_eq!(nodes == ["n1"], expected, "{phase} {returns}");
    }
}
