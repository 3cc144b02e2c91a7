//! A marker in every free text, Secret and variable of a cluster appears neither in its support bundle nor in a report.
//!
//! The API server decides which fields are free text: those in which it accepts any sentence.

use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use test_support::wait;

use super::original::{Original, Server};
use crate::cluster::support::local::text;

/// It has the form of a name, so that only the choice of fields can keep it out.
const MARKER: &str = "hunter2marker";
const CORE: &str = "/api/v1/namespaces/default";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

pub fn is_not_shared() {
    let server = Server::start();
    let original = &server.original;
    let count = plant_in_templates(original);
    plant_in_other_objects(original);
    wait::until("all pods have a node", || {
        original.list(&format!("{CORE}/pods")).iter().filter(|pod| pod["spec"]["nodeName"] == "n1").count()
            > count
    });
    check_bundle(original);
    check_reports(original, count);
}

fn deployment(name: &str) -> Value {
    let get = json!({"port": 80, "path": "/a", "host": "a", "httpHeaders": [{"name": "A", "value": "a"}]});
    let container = json!({
        "name": "main", "image": "web", "command": ["a"], "args": ["a"], "workingDir": "/a", "terminationMessagePath": "/a",
        "env": [{"name": "A", "value": "a"}], "envFrom": [{"prefix": "A", "secretRef": {"name": "a", "optional": true}}],
        "livenessProbe": {"httpGet": get}, "startupProbe": {"grpc": {"port": 80, "service": "a"}},
        "lifecycle": {"preStop": {"exec": {"command": ["a"]}}}, "volumeMounts": [{"name": "a", "mountPath": "/a", "subPath": "a"}],
        "securityContext": {"seLinuxOptions": {"user": "a"}, "windowsOptions": {"gmsaCredentialSpec": "a"}},
    });
    let spec = json!({
        "containers": [container], "dnsConfig": {"options": [{"name": "a", "value": "a"}]},
        "volumes": [
            {"name": "a", "hostPath": {"path": "/a"}}, {"name": "b", "gitRepo": {"repository": "a"}},
            {"name": "c", "flexVolume": {"driver": "a", "options": {"a": "a"}}},
            {"name": "d", "projected": {"sources": [{"serviceAccountToken": {"audience": "a", "path": "a"}}]}},
        ],
    });
    let template = json!({"metadata": {"labels": {"app": name}, "annotations": {"a": "a"}}, "spec": spec});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "strategy": {"type": "Recreate"}, "template": template},
    })
}

/// Returns the JSON pointers of all strings.
fn strings(value: &Value, pointer: &str) -> Vec<String> {
    let below = |(key, value): (String, &Value)| strings(value, &format!("{pointer}/{key}"));
    match value {
        Value::String(_) => vec![pointer.to_owned()],
        Value::Array(items) => {
            items.iter().enumerate().map(|(at, item)| (at.to_string(), item)).flat_map(below).collect()
        }
        Value::Object(members) => {
            members.iter().map(|(key, value)| (key.clone(), value)).flat_map(below).collect()
        }
        _ => Vec::new(),
    }
}

fn with(object: &Value, pointer: &str, text: &str) -> Value {
    let mut object = object.clone();
    *object.pointer_mut(pointer).expect("the field") = text.into();
    object
}

/// Returns the fields of a request that take any text, each with its marker. A name or image is shown, but a sentence in its place is not.
fn free_fields(original: &Original, (method, path): (&str, &str), object: &Value) -> Vec<(String, String)> {
    let sentence = format!("{MARKER} (any text)");
    let accepts = |body: &Value| original.api.send(method, &format!("{path}?dryRun=All"), body);
    wait::until(path, || accepts(object));
    let marked = |pointer: String| {
        let is_name = [
            "/name",
            "/image",
            "/imageID",
            "/containerID",
            "/uid",
            "/kind",
            "/apiVersion",
            "/holderIdentity",
        ]
        .iter()
        .any(|end| pointer.ends_with(end));
        (pointer, if is_name { sentence.clone() } else { MARKER.to_owned() })
    };
    let is_free = |pointer: &String| accepts(&with(object, pointer, &sentence)).is_ok();
    strings(object, "").into_iter().filter(is_free).map(marked).collect()
}

/// A report names only a few fields of a workload, so each field gets a Deployment. Returns their number.
fn plant_in_templates(original: &Original) -> usize {
    let mut fields = free_fields(original, ("POST", DEPLOYMENTS), &deployment("web"));
    assert!(fields.len() > 20, "{fields:?}");
    fields.push(("/spec/template/metadata/labels/token".to_owned(), MARKER.to_owned()));
    let mut plain = Vec::new();
    for (index, (pointer, marker)) in fields.iter().enumerate() {
        let mut object = deployment(&format!("web-{index}"));
        object["spec"]["template"]["metadata"]["labels"]["token"] = "a".into();
        original.api.create(DEPLOYMENTS, &with(&object, pointer, marker)).unwrap();
        plain.push(object);
    }
    let list = json!({"apiVersion": "v1", "kind": "List", "items": plain});
    std::fs::write(original.home.path().join("plain.json"), list.to_string()).unwrap();
    fields.len()
}

fn plant_in_other_objects(original: &Original) {
    let metadata = json!({"name": "other", "annotations": {"a": "a"}, "labels": {"a": MARKER}});
    let condition = json!({"type": "A", "status": "True", "reason": "A", "message": "a"});
    let ended = json!({"terminated": {"exitCode": 3, "reason": "A", "message": "a"}});
    let container = json!({"name": "main", "image": "a", "imageID": "a", "ready": false, "restartCount": 1,
        "state": {"waiting": {"reason": "A", "message": "a"}}, "lastState": ended});
    let about = json!({"kind": "Pod", "namespace": "default", "name": "other", "fieldPath": "a"});
    let message = format!("exec: \"mysql -p{MARKER}\": executable file not found in $PATH");
    let pod = json!({"nodeName": "n1", "containers": [{"name": "main", "image": "a"}]});
    let requests = [
        ("secrets", json!({"stringData": {"a": "a"}})),
        ("configmaps", json!({"data": {"a": "a"}})),
        ("services", json!({"spec": {"ports": [{"port": 80}], "selector": {"a": MARKER}}})),
        ("pods", json!({"spec": pod})),
        (
            "pods/other/status",
            json!({"status": {"reason": "A", "message": "a", "conditions": [condition], "containerStatuses": [container]}}),
        ),
        (
            "events",
            json!({"involvedObject": about, "reason": "A", "message": "a", "action": "a", "source": {"component": "a", "host": "a"}}),
        ),
    ];
    for (path, mut object) in requests {
        object["metadata"] = metadata.clone();
        let request = (if path.ends_with("status") { "PATCH" } else { "POST" }, &*format!("{CORE}/{path}"));
        let fields = free_fields(original, request, &object);
        let marked = fields.iter().fold(object, |object, (pointer, marker)| with(&object, pointer, marker));
        original.api.send(request.0, request.1, &marked).unwrap();
    }
    let event = json!({"metadata": {"name": "failed"}, "involvedObject": about, "reason": "Failed", "message": message});
    original.api.create(&format!("{CORE}/events"), &event).unwrap();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["DELETE"], "resources": ["configmaps"]});
    let validation = json!({"expression": "false", "messageExpression": "string(oldObject.data.a)"});
    let policy = |kind: &str, spec: Value| json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "keep-settings"}, "spec": spec});
    original.create(
        "default",
        &[
            policy(
                "ValidatingAdmissionPolicy",
                json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]}),
            ),
            policy(
                "ValidatingAdmissionPolicyBinding",
                json!({"policyName": "keep-settings", "validationActions": ["Deny"]}),
            ),
        ],
    );
}

#[track_caller]
fn assert_shows_only(output: &str, expected: &[&str]) {
    let leaks = Vec::from_iter(output.lines().filter(|line| line.contains(MARKER)));
    assert!(leaks.is_empty(), "{leaks:#?}");
    for part in expected {
        assert!(output.contains(part), "{part:?} is not in\n{output:.20000}");
    }
}

fn check_bundle(original: &Original) {
    let home = original.home.path();
    let line = format!(
        "2027-01-02T03:04:05+00:00 m1 trireme[7]: 2027-01-02T03:04:05.1Z  WARN backup completed name=b error={MARKER}"
    );
    std::fs::write(home.join("journalctl"), format!("#!/bin/sh\necho '{line}'; echo {MARKER}")).unwrap();
    std::fs::set_permissions(home.join("journalctl"), PermissionsExt::from_mode(0o755)).unwrap();
    let settings =
        format!("# {MARKER}\ntoken: {MARKER}\noidcClientId: {MARKER}\n{MARKER}: 1\nbackupRetention: 33\n");
    std::fs::write(home.join("server.yaml"), settings).unwrap();
    let bundle = original.sh(&format!(
        "AWS_SECRET_ACCESS_KEY={MARKER} trireme admin support bundle.tar.gz --server-config server.yaml && tar -xOzf bundle.tar.gz"
    ));
    assert_shows_only(
        &bundle,
        &[
            r#""name": "web-0""#,
            r#""exitCode": 3"#,
            r#""reason": "Failed""#,
            "executable file not found",
            "Scaled up replica set web-0-",
            "WARN backup completed name=b error=[hidden]",
            r#""backupRetention": 33"#,
            "apiserver_request_total{",
            "RBAC index: Running",
        ],
    );
}

fn check_reports(original: &Original, count: usize) {
    let script = format!(
        "kubectl replace --validate=false -f plain.json
        kubectl delete configmap other
        kubectl create configmap '{MARKER} (any text)'
        kubectl create service clusterip wrong --tcp=80 --clusterip={MARKER}
        kubectl create deployment login --image=https://jane:{MARKER}@registry.example/web"
    );
    for format in ["json", "markdown", "text"] {
        let mut command = original.command("trireme");
        let script = format!("exec >/dev/null 2>&1\n{script}");
        let output =
            command.args(["rehearse", "--output", format, "--", "sh", "-c", &script]).output().unwrap();
        let report = text(&output).replace('\\', "");
        assert_shows_only(
            &report,
            &["keep-settings", "spec.clusterIPs[0]: Invalid value", "invalid image name", " changed"],
        );
        assert!(format != "json" || report.matches("restarts 1 pod").count() == count, "{report}");
    }
}
