//! Answers about fencing, rollouts, routes and crashes, from an API with fixed objects.

use api::well_known::FENCED_CONDITION;
use rules::fencing::conditions::REQUESTED;
use serde_json::{Value, json};

const FAILED_AT: &str = "2026-03-04T06:00:00Z";

/// Returns the answer in a cluster with one node, StatefulSet and pod, which are all named `a`.
fn answer(kind: &str, node_ready: &str, conditions: &[Value], events: &[Value]) -> String {
    let is_ready = node_ready == "True";
    let mut conditions = conditions.to_vec();
    conditions.push(json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }}));
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "a", "uid": "s", "controller": true});
    let pod = json!({
        "metadata": {"name": "a", "namespace": "shop", "uid": "p", "ownerReferences": [owner]},
        "spec": {"nodeName": "a", "containers": []},
        "status": {"phase": "Running", "conditions": conditions},
    });
    let objects = json!({
        "/api/v1/namespaces/shop/pods/a": pod,
        "/api/v1/namespaces/shop/pods": {"items": [pod]},
        "/api/v1/pods": {"items": [pod]},
        "/api/v1/namespaces/shop/events": {"items": events},
        "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {
            "nodeInfo": {"containerRuntimeVersion": concat!("trireme://", env!("CARGO_PKG_VERSION"))},
            "conditions": [{"type": "Ready", "status": node_ready, "lastTransitionTime": FAILED_AT}],
        }},
        "/apis/apps/v1/namespaces/shop/statefulsets/a": {
            "metadata": {"name": "a", "namespace": "shop", "uid": "s"},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "a"}}},
            "status": {"readyReplicas": u8::from(is_ready)},
        },
    });
    describe(kind, objects)
}

/// Returns the answer for the object `shop/a`. `objects` has the responses by path: JSON, a text or a status code.
fn describe(kind: &str, mut objects: Value) -> String {
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    objects["/api/v1/nodes"] = json!({"items": [ready, objects["/api/v1/nodes/a"]]});
    objects["/api/v1/services"] = 403.into();
    objects["/api/v1"] = json!({});
    objects["/api/v1/namespaces/shop/serviceaccounts/default"] = json!({});
    let respond = move |request: &http::request::Parts| objects[request.uri.path()].clone();
    let answer = super::block_on(async {
        crate::explain(super::api(respond), [kind, "shop", "a"].map(str::to_owned)).await
    });
    answer.unwrap().to_string()
}

fn check(node_ready: &str, conditions: &[Value], events: &[Value], expected: &str) {
    for kind in ["pod", "statefulset", "node"] {
        let found = answer(kind, node_ready, conditions, events);
        assert!(found.contains(expected), "{kind}: {found}");
    }
}

fn requested() -> Value {
    json!({"type": REQUESTED, "status": "True"})
}

fn declared() -> Value {
    let witness = json!({"node": "b", "address": "192.0.2.2:10250"});
    let terms = json!({"stopAfterSeconds": 305, "killAfterSeconds": 336, "witnesses": [witness]});
    json!({"type": FENCED_CONDITION, "status": "True", "message": terms.to_string()})
}

fn negative(kind: &str, reason: &str) -> Value {
    json!({"type": kind, "status": "False", "reason": reason})
}

#[test]
fn only_own_exits_put_a_running_container_in_doubt() {
    for (reason, expected) in [("Error", "It runs again"), ("ContainerStatusUnknown", "is running and ready")]
    {
        let ended = json!({"exitCode": 137, "reason": reason, "finishedAt": jiff::Timestamp::now()});
        let ready = json!([{"type": "Ready", "status": "True"}]);
        let container = json!({"name": "c", "restartCount": 2, "lastState": {"terminated": ended}});
        let objects = json!({
            "/api/v1/namespaces/shop/pods/a": {
                "metadata": {"name": "a", "namespace": "shop"}, "spec": {"nodeName": "a", "containers": []},
                "status": {"phase": "Running", "conditions": ready, "containerStatuses": [container]},
            },
            "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {"conditions": ready}},
        });
        let found = describe("pod", objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_volume_that_prevents_a_restart_is_named() {
    let now = jiff::Timestamp::now();
    for (finished, expected) in [(-60, "cannot start again: no disk"), (60, "exited with code 137")] {
        let ended = json!({"exitCode": 137, "finishedAt": now + jiff::SignedDuration::from_secs(finished)});
        let pod = json!({
            "metadata": {"name": "a", "namespace": "shop", "uid": "p"}, "spec": {"nodeName": "a", "containers": [{"name": "c"}]},
            "status": {"phase": "Running", "containerStatuses": [{"name": "c", "state": {"terminated": ended}}]},
        });
        let event = json!({"type": "Warning", "reason": "FailedMount", "message": "no disk", "lastTimestamp": now, "involvedObject": {"uid": "p"}});
        let objects = json!({
            "/api/v1/namespaces/shop/pods/a": pod,
            "/api/v1/namespaces/shop/events": {"items": [event]},
            "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}},
        });
        let found = describe("pod", objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn an_unfinished_rollout_and_a_waiting_roll_are_named() {
    let strategy = |strategy: Value| json!({"updateStrategy": strategy});
    for (kind, mut spec, [ready, updated], digest, expected) in [
        ("deployment", json!({}), [2, 2], "0a", "2 of 2 pods are ready\nNothing holds it up"),
        ("deployment", json!({}), [3, 1], "0a", "in progress, with 1 new and 2 old pods\nWait"),
        ("deployment", json!({}), [3, 3], "0a", "is scaling down from 3 to 2 pods"),
        (
            "deployment",
            json!({"minReadySeconds": 15}),
            [3, 1],
            "waiting-7",
            "15 s. The roll for Secret/db waits",
        ),
        ("deployment", json!({}), [2, 2], "waiting-7", "the roll for Secret/db waits"),
        ("statefulset", strategy(json!({"type": "OnDelete"})), [2, 0], "0a", "Delete the old pods"),
        (
            "statefulset",
            strategy(json!({"rollingUpdate": {"partition": 1}})),
            [2, 1],
            "0a",
            "Lower the partition",
        ),
    ] {
        spec["replicas"] = 2.into();
        spec["selector"] = json!({"matchLabels": {"app": "a"}});
        let annotations =
            json!({"trireme.io/configuration-digests": json!({"Secret/db": digest}).to_string()});
        let path = format!("/apis/apps/v1/namespaces/shop/{kind}s/a");
        let workload = json!({
            "metadata": {"name": "a", "namespace": "shop", "annotations": annotations}, "spec": spec,
            "status": {"replicas": ready, "readyReplicas": ready, "updatedReplicas": updated},
        });
        let found = describe(kind, json!({path: workload}));
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_terminating_pod_is_named_by_all_that_waits_for_it() {
    const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/shop/deployments/a";
    let deleted = |finalizers: Value| json!({"name": "a", "namespace": "shop", "deletionTimestamp": FAILED_AT, "finalizers": finalizers});
    let pods =
        json!({"items": [{"metadata": deleted(json!([])), "spec": {"nodeName": "a", "containers": []}}]});
    let selector = json!({"matchLabels": {"app": "a"}});
    let remaining = json!({"type": "NamespaceContentRemaining", "status": "True",
        "message": "Some resources are remaining: pods. has 1 resource instances"});
    let recreated = json!({"replicas": 1, "selector": selector, "strategy": {"type": "Recreate"}});
    for (kind, path, object) in [
        (
            "namespace",
            "/api/v1/namespaces/a",
            json!({"metadata": deleted(json!([])), "status": {"conditions": [remaining]}}),
        ),
        (
            "deployment",
            DEPLOYMENT,
            json!({"metadata": deleted(json!(["foregroundDeletion"])), "spec": {"selector": selector}}),
        ),
        (
            "deployment",
            DEPLOYMENT,
            json!({"metadata": {"name": "a", "namespace": "shop"}, "spec": recreated}),
        ),
    ] {
        let node = json!({"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
        let mut objects = json!({path: object, "/api/v1/nodes/a": node,
            "/api/v1/namespaces/a/pods": pods, "/api/v1/namespaces/shop/pods": pods});
        objects["/api/v1/namespaces/a/pods"]["items"][0]["metadata"]["namespace"] = "a".into();
        let found = describe(kind, objects.clone());
        assert!(found.contains("may still run there") && found.contains("out-of-service"), "{found}");
        if object["metadata"]["deletionTimestamp"].is_string() {
            objects["/api/v1/nodes/a"]["status"]["conditions"][0]["status"] = json!("True");
            let found = describe(kind, objects);
            assert!(
                found.contains("its containers may take until") && !found.contains("finalizer"),
                "{found}"
            );
        }
    }
}

#[test]
fn sizes_of_local_volumes_are_explained() {
    const CLAIM: &str = "/api/v1/namespaces/shop/persistentvolumeclaims/a";
    let metadata = json!({"name": "a", "namespace": "shop", "uid": "u"});
    let spec =
        json!({"storageClassName": "c", "volumeName": "v", "resources": {"requests": {"storage": "9Ti"}}});
    for (kind, reason, expected) in [
        ("trireme.io/Usage", "Measured", "with TEXT"),
        ("trireme.io/Usage", "OverSize", "request more"),
        ("ControllerResizeError", "", "cannot grow: TEXT"),
    ] {
        let conditions = json!([{"type": kind, "status": "True", "reason": reason, "message": "TEXT"}]);
        let claim = json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound", "conditions": conditions}});
        let found = describe("pvc", json!({CLAIM: claim, "/api/v1/persistentvolumes/v": {}}));
        assert!(found.contains(expected), "{found}");
    }
    for (message, expected) in
        [(rules::volume_space::NO_SPACE, "=advisory"), (rules::volume_space::NO_QUOTAS, "prjquota")]
    {
        let conditions = json!([{"type": "PodScheduled", "status": "False", "message": message}]);
        let objects = json!({
            CLAIM: {"metadata": metadata, "spec": spec},
            "/api/v1/namespaces/shop/events": {"items": []},
            "/api/v1/namespaces/shop/pods/a": {"metadata": metadata, "status": {"conditions": conditions},
                "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "a"}}]}},
            "/apis/storage.k8s.io/v1/storageclasses/c": {"metadata": {"name": "c"},
                "provisioner": "trireme.io/local-path", "volumeBindingMode": "WaitForFirstConsumer"},
        });
        let found = describe("pod", objects);
        assert!(found.contains("pvc/a requests 9Ti") && found.contains(expected), "{found}");
    }
}

#[test]
fn only_fencing_that_is_requested_and_missing_is_a_problem() {
    for (conditions, expected) in [
        (vec![], "Nothing holds it up"),
        (vec![requested(), declared()], "Nothing holds it up"),
        (
            vec![negative(REQUESTED, "NotRequested"), negative(FENCED_CONDITION, "NotRequested")],
            "Nothing holds it up",
        ),
        (vec![requested()], "has not declared"),
        (vec![requested(), negative(FENCED_CONDITION, "WitnessesUnreachable")], "Open port 10250"),
        (vec![negative(REQUESTED, "InvalidAnnotation")], "remove the annotation"),
    ] {
        check("True", &conditions, &[], expected);
    }
}

#[test]
fn a_fenced_pod_on_an_unreachable_node_has_a_time_or_an_obstacle() {
    let fenced = [requested(), declared()];
    let event =
        |at: &str| json!({"reason": "FailoverBlocked", "message": "b does not respond", "lastTimestamp": at});
    let schedule = "replaced after 342 s, with the consent of 1 of its witnesses (b)";
    check("Unknown", &fenced, &[event("2026-03-04T05:50:00Z")], schedule);
    check("Unknown", &fenced, &[event("2026-03-04T06:06:00Z")], "blocked. b does not respond");
}

#[test]
fn an_unfenced_pod_on_an_unreachable_node_needs_an_administrator() {
    check(
        "Unknown",
        &[requested(), negative(FENCED_CONDITION, "AgentStopped")],
        &[],
        "not fenced: the node's agent was stopped",
    );
    let found = answer("statefulset", "Unknown", &[], &[]);
    assert!(found.contains("trireme.io/fencing=true") && found.contains("out-of-service"), "{found}");
}

#[test]
fn a_failed_trial_is_named_for_the_node_and_its_pods() {
    let problem = "node/a: has PodNetworkProblem: no DNS\nOn the machine of a: open it";
    for (kind, ready, is_on_host, reported, expected) in [
        ("node", "True", false, FAILED_AT, problem),
        ("pod", "True", false, FAILED_AT, problem),
        ("pod", "False", false, FAILED_AT, "has PodNetworkProblem: no DNS. Also, pod/a is starting on a"),
        ("pod", "True", true, FAILED_AT, "Nothing holds it up"),
        ("pod", "True", false, "2026-03-04T07:00:00Z", "Nothing holds it up"),
    ] {
        let objects = json!({
            "/api/v1/namespaces/shop/events": {"items": []},
            "/api/v1/namespaces/shop/pods/a": {
                "metadata": {"name": "a", "namespace": "shop"},
                "spec": {"nodeName": "a", "hostNetwork": is_on_host, "containers": []},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]},
            },
            "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {"conditions": [
                {"type": "PodNetworkProblem", "status": "True", "lastHeartbeatTime": FAILED_AT,
                    "message": "no DNS. Remedy: open it"},
                {"type": "Ready", "status": "True", "lastHeartbeatTime": reported},
            ]}},
        });
        let found = describe(kind, objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_crash_has_its_last_lines_if_the_user_may_read_them() {
    for (log, expected) in [
        (json!("\x1b[1;31mpanic\x1b[0m\n  at\x07main\n"), "--previous\n  | panic\n  |   at main"),
        (json!("a\u{202e}b\n"), "--previous\n  | a b"),
        (json!("é".repeat(400)), "é..."),
        (json!(""), "Its log is empty\n"),
        (json!(403), "code 3 (restarts: 2). Its log is not shown: you may not get pods/log\n"),
    ] {
        let status = json!({"name": "c", "restartCount": 2, "lastState": {"terminated": {"exitCode": 3}},
            "state": {"waiting": {"reason": "CrashLoopBackOff"}}});
        let objects = json!({
            "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}},
            "/api/v1/namespaces/shop/pods/a/log": log,
            "/api/v1/namespaces/shop/pods/a": {
                "metadata": {"name": "a", "namespace": "shop"},
                "spec": {"nodeName": "a", "containers": []},
                "status": {"phase": "Failed", "containerStatuses": [status]},
            },
        });
        let found = describe("pod", objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn the_advice_for_a_failed_pull_depends_on_whether_the_registry_answered() {
    for (message, expected) in [
        ("registry docker.io is unreachable: timed out", "the node's network, proxy and CAs"),
        ("not found", "imagePullSecrets"),
    ] {
        let status =
            json!({"name": "c", "state": {"waiting": {"reason": "ErrImagePull", "message": message}}});
        let objects = json!({
            "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}},
            "/api/v1/namespaces/shop/pods/a": {
                "metadata": {"name": "a", "namespace": "shop"},
                "spec": {"nodeName": "a", "containers": []},
                "status": {"phase": "Pending", "containerStatuses": [status]},
            },
        });
        let found = describe("pod", objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_crash_on_a_node_with_one_user_has_the_remedy_of_its_own_event() {
    for (container, expected) in [("c", "\nInstall uidmap. Read its log"), ("other", "\nRead its log")] {
        let status = json!({"name": "c", "restartCount": 0, "state": {"terminated": {"exitCode": 1}}});
        let event = json!({"metadata": {"name": "e"}, "reason": "CannotSwitchUser", "message": "Install uidmap",
            "involvedObject": {"fieldPath": format!("spec.containers{{{container}}}")}});
        let objects = json!({
            "/api/v1/nodes/a": {"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}},
            "/api/v1/namespaces/shop/events": {"items": [event]},
            "/api/v1/namespaces/shop/pods/a/log": "",
            "/api/v1/namespaces/shop/pods/a": {
                "metadata": {"name": "a", "namespace": "shop"},
                "spec": {"nodeName": "a", "containers": []},
                "status": {"phase": "Failed", "containerStatuses": [status]},
            },
        });
        let found = describe("pod", objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_route_is_followed_to_its_service_and_its_class_or_gateway() {
    let address = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    let none = json!({});
    for (kind, service, port, status, expected) in [
        ("svc", "a", 80, &none, "has 1 ready endpoint\n"),
        ("ing", "a", 80, &none, "ingressclass/nginx: does not exist"),
        ("ingress", "a", 81, &address, "service/a: has no port 81"),
        ("httproute", "absent", 80, &none, "service/absent: does not exist"),
        ("httproute", "a", 80, &none, "httproute/a > gateway/a: waits for the controller of the class other"),
    ] {
        let metadata = json!({"name": "a", "namespace": "shop"});
        let backend = json!({"service": {"name": service, "port": {"number": port}}});
        let rule = json!({"backendRefs": [{"name": service, "port": port}]});
        let objects = json!({
            "/api/v1/namespaces/shop/services/a": {"metadata": metadata, "spec": {"ports": [{"port": 80}]}},
            "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices": {"items": [{"endpoints": [{}]}]},
            "/apis/gateway.networking.k8s.io/v1/gatewayclasses/other": {},
            "/apis/networking.k8s.io/v1/namespaces/shop/ingresses/a":
                {"metadata": metadata, "spec": {"ingressClassName": "nginx", "defaultBackend": backend}, "status": status},
            "/apis/gateway.networking.k8s.io/v1/namespaces/shop/httproutes/a":
                {"metadata": metadata, "spec": {"parentRefs": [{"name": "a"}], "rules": [rule]}},
            "/apis/gateway.networking.k8s.io/v1/namespaces/shop/gateways/a":
                {"metadata": metadata, "spec": {"gatewayClassName": "other"}},
        });
        let found = describe(kind, objects);
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn a_pod_is_followed_to_the_lost_node_or_the_transfer_of_its_volume() {
    let node = |ready: &str| json!({"status": {"conditions": [{"type": "Ready", "status": ready}]}});
    for (node, phase, expected) in [
        (json!(404), "Done", "restore the volume: trireme volume restore --node n1"),
        (node("Unknown"), "Failed", "n1, which is unreachable\nIf the disk"),
        (node("True"), "Done", "n1, which does not have its data\nIf the disk"),
        (node("True"), "Finishing", "pvc/a: waits for its move to n2: copying\nWait"),
    ] {
        let transfer = json!({"volume": "pvc-v", "phase": phase, "toNode": "n2", "message": "copying"});
        let annotations = json!({"pv.kubernetes.io/provisioned-by": "trireme.io/local-path",
            "trireme.io/node": "n1", "trireme.io/transfer": transfer.to_string()});
        let metadata = json!({"name": "a", "namespace": "shop"});
        let objects = json!({
            "/api/v1/namespaces/shop/pods/a":
                {"metadata": metadata, "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "a"}}]}},
            "/api/v1/namespaces/shop/persistentvolumeclaims/a":
                {"metadata": metadata, "spec": {"volumeName": "pvc-v"}, "status": {"phase": "Bound"}},
            "/api/v1/persistentvolumes/pvc-v":
                {"metadata": {"name": "pvc-v", "annotations": annotations}, "spec": {"local": {"path": "/v"}}},
            "/trireme/v1/persistentvolumes/pvc-v/data": {"state": "missing"},
            "/api/v1/nodes/n1": node,
        });
        for kind in ["pod", "pvc"] {
            let found = describe(kind, objects.clone());
            assert!(found.contains(expected), "{kind}: {found}");
        }
    }
}
