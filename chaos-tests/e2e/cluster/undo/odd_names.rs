//! Names stay text: in the requests of controllers, nodes and commands, in the files of nodes, in logs and on the terminal.

use client::url_encode;
use serde_json::{Value, json};
use test_support::wait;

use super::lab::{Lab, assert_contains};
use super::manifests::object;
use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::text;

/// Without encoding, a request for the second name reaches the first.
const NAMES: [&str; 6] = [
    "plain",
    "plain?x=",
    "two words#a&b=c,d+e",
    r#"back\slash "double" 'single' $(x)"#,
    "x\nINFO forged line",
    "\x1b[2Jé名",
];
const RBAC: &str = "rbac.authorization.k8s.io/v1";
const CORE: &str = "/api/v1/namespaces/odd";
const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/odd/roles";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/odd/rolebindings";
const CLUSTER_ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
const CLUSTER_BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const BUDGETS: &str = "/apis/policy/v1/namespaces/odd/poddisruptionbudgets";
const EVENTS: &str = "/api/v1/namespaces/odd/events";
const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/odd/horizontalpodautoscalers";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// A certificate signing request for the user `odd`.
const REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlISk1IQUNBUUF3RGpFTU1Bb0dBMVVFQXd3RGIyUmtNRmt3RXdZ\
    SEtvWkl6ajBDQVFZSUtvWkl6ajBEQVFjRApRZ0FFSCtyZ1EwL1lVUldPMWNQSitpb091bXFuOU9DdzVlSHNrR2N4VUR5RVpRbWpj\
    NWQrN3Z3MDNVKzZ4OFUzCjFWS1NlZHBmTWtrbTVrZmZGOFJEQ1VkS3ZLQUFNQW9HQ0NxR1NNNDlCQU1DQTBrQU1FWUNJUURsZmNq\
    aVdoR1AKM0lQaEt1dnNIMWxVVUV3UzVpYXlqdGsrQ0t0Ykt2T1lnUUloQUtkRVN2UWRSVUMxY0NHYlZ3NlJ2NW9mdEYwTgpMd1dV\
    cFhOQWxxc3ZQaDJ0Ci0tLS0tRU5EIENFUlRJRklDQVRFIFJFUVVFU1QtLS0tLQo=";

pub fn run(lab: &Lab) {
    lab.deploy("odd", "ann", &[object("v1", "ConfigMap", "settings", json!({"data": {"a": "b"}}))]);
    let owner =
        create(lab, CLUSTER_ROLES, object(RBAC, "ClusterRole", "odd owner?", json!({})), &Value::Null);
    for (number, name) in NAMES.into_iter().enumerate() {
        create_named(lab, name, &owner);
        create_references(lab, name, number);
    }
    controllers_write_status(lab);
    a_node_reads_references(lab);
    commands_find_the_objects(lab);

    let foreground = json!({"propagationPolicy": "Foreground"});
    lab.admin.send("DELETE", &path(CLUSTER_ROLES, "odd owner?"), &foreground, &[]);
    until(lab, &path(CLUSTER_ROLES, "odd owner?"), Value::is_null);
    for (number, name) in NAMES.into_iter().enumerate() {
        for collection in [CLUSTER_ROLES, CLUSTER_BINDINGS, REQUESTS, BUDGETS, BINDINGS, ROLES] {
            until(lab, &path(collection, name), Value::is_null);
        }
        until(lab, &format!("{CORE}/configmaps/child-{number}"), Value::is_null);
        lab.admin.create(ROLES, &object(RBAC, "Role", name, json!({})));
    }
    lab.delete_namespace("odd");
    assert_contains(&trireme(lab, &["undo", "namespace/odd", "--dry-run"]), &[NAMES[2], NAMES[3]]);
    for host in ["server-1", "node-1", "node-2"] {
        let log = std::fs::read_to_string(lab.cluster.host_dir("log").join(format!("{host}.log")));
        assert_is_text(&log.expect("a log"));
    }
}

/// Creates an object of each kind whose names are only path segments. Those of APIServices and IPAddresses have a format.
fn create_named(lab: &Lab, name: &str, owner: &Value) {
    let binding = |kind: &str| json!({"roleRef": {"kind": kind, "name": name}});
    let selector = json!({"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
    let aggregated = json!({"aggregationRule": {"clusterRoleSelectors": [selector]}});
    let budget = json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "none"}}}});
    let signer = "kubernetes.io/kube-apiserver-client";
    let request = json!({"spec": {"request": REQUEST, "signerName": signer, "usages": ["client auth"]}});
    let event =
        json!({"involvedObject": {"kind": "Role", "namespace": "odd", "name": name}, "message": name});
    for (collection, version, kind, fields) in [
        (ROLES, RBAC, "Role", json!({})),
        (BINDINGS, RBAC, "RoleBinding", binding("Role")),
        (CLUSTER_ROLES, RBAC, "ClusterRole", aggregated),
        (CLUSTER_BINDINGS, RBAC, "ClusterRoleBinding", binding("ClusterRole")),
        (BUDGETS, "policy/v1", "PodDisruptionBudget", budget),
        (REQUESTS, "certificates.k8s.io/v1", "CertificateSigningRequest", request),
        (EVENTS, "v1", "Event", event),
    ] {
        create(lab, collection, object(version, kind, name, fields), owner);
    }
    let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    lab.admin.patch(&format!("{}/approval", path(REQUESTS, name)), &approval);
}

/// Creates a dependant of the role, a dependant of an absent owner, and an autoscaler of an absent target.
fn create_references(lab: &Lab, name: &str, number: usize) {
    let absent = object("v1", "ConfigMap", &format!("{name}/../.."), json!({"metadata": {"uid": "absent"}}));
    for (prefix, owner) in [("child", lab.admin.get(&path(ROLES, name))), ("orphan", absent)] {
        let dependant = object("v1", "ConfigMap", &format!("{prefix}-{number}"), json!({}));
        create(lab, &format!("{CORE}/configmaps"), dependant, &owner);
    }
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name});
    let spec = json!({"spec": {"scaleTargetRef": target, "maxReplicas": 2}});
    lab.admin.create(
        AUTOSCALERS,
        &object("autoscaling/v2", "HorizontalPodAutoscaler", &format!("a-{number}"), spec),
    );
}

fn controllers_write_status(lab: &Lab) {
    for (number, name) in NAMES.into_iter().enumerate() {
        until(lab, &path(BUDGETS, name), |budget| budget["status"]["observedGeneration"] == 1);
        until(lab, &path(CLUSTER_ROLES, name), |role| role["rules"][0].is_object());
        until(lab, &path(REQUESTS, name), |request| request["status"]["certificate"].is_string());
        until(lab, &format!("{CORE}/configmaps/orphan-{number}"), Value::is_null);
        // An error about another name would show that the name was cut, or encoded twice.
        let end =
            name.rsplit(|c: char| !c.is_alphanumeric() && !" =+$()".contains(c)).next().expect("a part");
        until(lab, &format!("{AUTOSCALERS}/a-{number}"), |autoscaler| {
            let message = autoscaler["status"]["conditions"][0]["message"].as_str().unwrap_or_default();
            message.ends_with(&format!("{end}\" not found"))
        });
        assert!(lab.admin.get(&format!("{CORE}/configmaps/child-{number}")).is_object(), "{name:?}");
    }
}

/// The names in volumes are not validated. They must neither select other objects nor lead to other files of the node.
fn a_node_reads_references(lab: &Lab) {
    let pod = |name: &str, mut volumes: Vec<Value>| {
        let mut mounts = Vec::new();
        for (number, volume) in volumes.iter_mut().enumerate() {
            volume["name"] = format!("v{number}").into();
            mounts.push(json!({"name": volume["name"], "mountPath": format!("/v/{number}")}));
        }
        let container =
            json!({"name": "c", "image": BUSYBOX, "command": ["sleep", "3600"], "volumeMounts": mounts});
        let spec = json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 0});
        lab.admin.create(&format!("{CORE}/pods"), &object("v1", "Pod", name, json!({"spec": spec})));
    };
    let optional = |name: &str| json!({"configMap": {"name": name, "optional": true}});
    pod("escape", ["settings", "settings,metadata.name!=/../../escaped"].map(optional).into());
    pod("reader", NAMES.into_iter().chain(["settings,metadata.name!=x", "settings"]).map(optional).collect());
    pod("waiting", vec![json!({"persistentVolumeClaim": {"claimName": NAMES[4]}})]);
    until(lab, &format!("{CORE}/pods/reader"), |pod| pod["status"]["phase"] == "Running");
    assert_eq!(lab.cluster.k("-n odd exec reader -- sh -c 'echo /v/*/a'").trim(), "/v/7/a");
    assert_contains(&trireme(lab, &["why", "pod/waiting"]), &["INFO forged line"]);
    let files = std::process::Command::new("find")
        .arg(lab.cluster.host_dir(""))
        .args(["-name", "escaped.*"])
        .output();
    assert_eq!(String::from_utf8_lossy(&files.expect("find runs").stdout), "");
}

fn commands_find_the_objects(lab: &Lab) {
    for name in NAMES {
        lab.admin.delete(&path(BINDINGS, name));
        assert_contains(&trireme(lab, &["history", "rolebinding", name]), &["deleted by"]);
        trireme(lab, &["history"]);
        assert_contains(&trireme(lab, &["undo", "rolebinding", name, "--yes"]), &["Restored:"]);
        assert_eq!(lab.admin.get(&path(BINDINGS, name))["roleRef"]["name"], name);
        assert_contains(
            &trireme(lab, &["history", "rolebinding", name, "--purge", "--yes"]),
            &["entries from the history"],
        );
    }
    // The plan names the absent owner.
    assert_contains(&trireme(lab, &["undo", "configmap/orphan-4", "--dry-run"]), &["INFO forged line"]);
}

/// Creates an object that `owner` owns, unless that is null.
fn create(lab: &Lab, collection: &str, mut object: Value, owner: &Value) -> Value {
    if !owner.is_null() {
        let [name, uid] = ["name", "uid"].map(|field| &owner["metadata"][field]);
        object["metadata"]["ownerReferences"] = json!([
            {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name, "uid": uid, "blockOwnerDeletion": true}
        ]);
    }
    lab.admin.send("POST", collection, &object, &[])
}

fn path(collection: &str, name: &str) -> String {
    format!("{collection}/{}", url_encode(name))
}

fn until(lab: &Lab, path: &str, is_expected: impl Fn(&Value) -> bool) {
    wait::until(&format!("{path} is as expected"), || wait::check(lab.admin.get(path), &is_expected));
}

/// Runs a command in the namespace, and returns its checked output.
fn trireme(lab: &Lab, words: &[&str]) -> String {
    let output = lab.admin.command(words[0]).args(&words[1..]).args(["-n", "odd"]).output();
    let shown = text(&output.expect("the program runs"));
    assert_is_text(&shown);
    shown
}

#[track_caller]
fn assert_is_text(shown: &str) {
    let forged = shown.lines().find(|line| line.starts_with("INFO forged") || line.contains('\x1b'));
    assert_eq!(forged, None);
}
