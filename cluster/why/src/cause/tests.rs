//! Answers about fencing and rollouts, from an API with fixed objects.

use rules::fencing_conditions::{FENCED, REQUESTED};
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
            "nodeInfo": {"containerRuntimeVersion": "trireme://0.4.0"},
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

/// Returns the answer for the object `shop/a`. `objects` has the responses by path.
fn describe(kind: &str, objects: Value) -> String {
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let body = kube::client::Body::from(objects[request.uri().path()].to_string().into_bytes());
        std::future::ready(Ok::<_, std::convert::Infallible>(http::Response::new(body)))
    });
    super::describe(&|| Ok(client::in_process(service.clone())), kind, "shop", "a").unwrap()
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
    json!({"type": FENCED, "status": "True", "message": terms.to_string()})
}

fn negative(kind: &str, reason: &str) -> Value {
    json!({"type": kind, "status": "False", "reason": reason})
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
fn only_fencing_that_is_requested_and_missing_is_a_problem() {
    for (conditions, expected) in [
        (vec![], "Nothing holds it up"),
        (vec![requested(), declared()], "Nothing holds it up"),
        (vec![negative(REQUESTED, "NotRequested"), negative(FENCED, "NotRequested")], "Nothing holds it up"),
        (vec![requested()], "has not declared"),
        (vec![requested(), negative(FENCED, "WitnessesUnreachable")], "Open port 10250"),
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
        &[requested(), negative(FENCED, "AgentStopped")],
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
        ("pod", "False", false, FAILED_AT, "is starting on a. Also, node/a has PodNetworkProblem"),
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
