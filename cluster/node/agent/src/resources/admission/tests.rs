//! Tests of admission decisions and of the selection of preemption victims.

use serde_json::{Value, json};

use super::*;

fn pod(uid: &str, mut spec: Value) -> Pod {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c", "resources": spec["r"].clone()}]);
    }
    let object = json!({"metadata": {"name": uid, "uid": uid}, "spec": spec});
    serde_json::from_value(object).unwrap()
}

fn cpu(amount: &str) -> Value {
    json!({"requests": {"cpu": amount}})
}

fn guaranteed(amount: &str) -> Value {
    let list = json!({"cpu": amount, "memory": "1"});
    json!({"requests": list, "limits": list})
}

fn node() -> Node {
    serde_json::from_value(json!({"metadata": {"name": "n1", "labels": {"zone": "a"}},
        "spec": {"taints": [{"key": "broken", "effect": "NoExecute"}, {"key": "soft", "effect": "NoSchedule"}]}}))
    .unwrap()
}

fn ask(pod: &Pod, pods: &[Pod], pressures: Pressures) -> Decision {
    let amounts = [("cpu", 1000), ("memory", 1 << 30), ("pods", 3), ("example.com/gpu", 1)];
    let allocatable = amounts.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    let pods: Vec<Arc<AdmittedPod>> = pods.iter().map(|p| Arc::new(AdmittedPod::new(p))).collect();
    let node = node();
    decide(
        pod,
        NodeState {
            node: Some(&node),
            allocatable: &allocatable,
            pods: &pods,
            pressures,
            security: Ok(()),
            shutting_down: false,
        },
    )
}

fn tolerant(mut spec: Value) -> Value {
    spec["tolerations"] = json!([{"key": "broken", "operator": "Exists"}]);
    spec
}

#[test]
fn rejections_have_the_kubelets_reasons_and_messages() {
    let half = pod("half", json!({"r": cpu("500m"), "containers": Value::Null}));
    let with_port = |ip: &str| json!({"containers": [{"name": "c", "ports": [{"containerPort": 1, "hostPort": 80, "hostIP": ip}]}]});
    let port = pod("port", with_port("10.0.0.1"));
    let cases = [
        (json!({"r": cpu("500m")}), None),
        (
            json!({"r": cpu("501m")}),
            Some((
                "OutOfcpu",
                "Node didn't have enough resource: cpu, requested: 501, used: 500, capacity: 1000",
            )),
        ),
        (
            json!({"r": {"requests": {"memory": "2Gi"}}}),
            Some((
                "OutOfmemory",
                "Node didn't have enough resource: memory, requested: 2147483648, used: 0, capacity: 1073741824",
            )),
        ),
        (
            json!({"r": {"requests": {"example.com/gpu": "2"}}}),
            Some((
                "OutOfexample.com/gpu",
                "Node didn't have enough resource: example.com/gpu, requested: 2, used: 0, capacity: 1",
            )),
        ),
        (json!({"r": {"requests": {"example.com/elsewhere": "2"}}}), None),
        (
            json!({"nodeSelector": {"zone": "b"}}),
            Some((
                "NodeAffinity",
                "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector",
            )),
        ),
        (
            with_port(""),
            Some((
                "NodePorts",
                "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
            )),
        ),
        (with_port("10.0.0.2"), None),
        (
            json!({"os": {"name": "windows"}}),
            Some(("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS")),
        ),
    ];
    for (spec, expected) in cases {
        let expected = match expected {
            None => Decision::Admit,
            Some((reason, message)) => Decision::Reject(reject(reason, message)),
        };
        let decision =
            ask(&pod("new", tolerant(spec.clone())), &[half.clone(), port.clone()], Pressures::default());
        assert_eq!(decision, expected, "{spec}");
    }
}

#[test]
fn pods_are_rejected_for_taints_and_for_the_number_of_pods() {
    let Decision::Reject(rejection) = ask(&pod("new", json!({})), &[], Pressures::default()) else {
        panic!()
    };
    assert_eq!(rejection.reason, "TaintToleration");
    assert!(depends_on_node_object(&rejection));
    let full = ["a", "b", "c"].map(|uid| pod(uid, json!({})));
    let Decision::Reject(rejection) = ask(&pod("new", tolerant(json!({}))), &full, Pressures::default())
    else {
        panic!()
    };
    assert_eq!(
        (rejection.reason.as_str(), rejection.message.as_str()),
        ("OutOfpods", "Node didn't have enough resource: pods, requested: 1, used: 3, capacity: 3")
    );
}

#[test]
fn admission_under_pressure() {
    let memory = Pressures { memory: true, ..Pressures::default() };
    let disk = Pressures { disk: true, ..memory };
    let patient = json!([{"key": "broken", "operator": "Exists"},
        {"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}]);
    let cases = [
        (json!({}), memory, false),
        (json!({"r": cpu("1m")}), memory, true),
        (json!({"tolerations": patient}), memory, true),
        (json!({"r": cpu("1m")}), disk, false),
        (json!({"priority": spec::CRITICAL_PRIORITY}), disk, true),
    ];
    for (spec, pressures, taken) in cases {
        let spec = if spec["tolerations"].is_null() { tolerant(spec.clone()) } else { spec.clone() };
        let decision = ask(&pod("new", spec.clone()), &[], pressures);
        assert_eq!(decision == Decision::Admit, taken, "{spec} {decision:?}");
        if let Decision::Reject(rejection) = decision {
            let names = pressures.names().join(" ");
            assert_eq!(rejection, reject("Evicted", format!("The node had condition: [{names}]. ")));
        }
    }
}

#[test]
fn critical_pods_preempt_as_few_pods_as_possible() {
    let critical = |r: Value| pod("new", tolerant(json!({"r": r, "priority": spec::CRITICAL_PRIORITY})));
    let pods = [
        pod("small", json!({"r": cpu("200m")})),
        pod("large", json!({"r": cpu("400m")})),
        pod("sure", json!({"r": guaranteed("400m")})),
    ];
    let victims = |list: &[&str]| Decision::AdmitAfterPreemption {
        victims: list.iter().map(|s| s.to_string()).collect(),
        shortage: "pods".to_owned(),
    };
    // The node has no room for a fourth pod: preempts the smallest one of the lowest class, or one that frees enough at
    // once.
    let cases = [("0", vec!["small"]), ("300m", vec!["large"]), ("600m", vec!["large", "small"])];
    for (amount, expected) in cases {
        assert_eq!(ask(&critical(cpu(amount)), &pods, Pressures::default()), victims(&expected), "{amount}");
    }
    let all = ask(&critical(cpu("900m")), &pods, Pressures::default());
    assert_eq!(all, victims(&["large", "small", "sure"]));
    let Decision::Reject(rejection) = ask(&critical(cpu("1100m")), &pods, Pressures::default()) else {
        panic!()
    };
    assert_eq!(rejection.reason, "UnexpectedAdmissionError");
    assert!(rejection.message.ends_with("[(res: cpu, q: 100), ]"), "{}", rejection.message);
    // Preemption does not help if the pod may not run on this node.
    let mut elsewhere = critical(cpu("600m"));
    elsewhere.spec.as_mut().unwrap().node_selector = Some([("zone".to_owned(), "b".to_owned())].into());
    let Decision::Reject(rejection) = ask(&elsewhere, &pods, Pressures::default()) else { panic!() };
    assert_eq!(rejection.reason, "NodeAffinity");
}
