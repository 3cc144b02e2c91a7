//! The objects of the soak test.

use serde_json::{Value, json};

use crate::cluster::images::BUSYBOX;

/// Returns an object with the members of `content`.
pub fn object(api_version: &str, kind: &str, name: &str, mut content: Value) -> Value {
    (content["apiVersion"], content["kind"]) = (api_version.into(), kind.into());
    content["metadata"]["name"] = name.into();
    content
}

/// Returns the path of an object's collection. `namespace` is empty for kinds without one.
pub fn collection(namespace: &str, object: &Value) -> String {
    let version = object["apiVersion"].as_str().expect("a version");
    let kind = object["kind"].as_str().expect("a kind").to_lowercase();
    let plural = match kind.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if kind.ends_with('s') => format!("{kind}es"),
        None => format!("{kind}s"),
    };
    let root = if version == "v1" { "api" } else { "apis" };
    let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    format!("/{root}/{version}{scope}/{plural}")
}

pub fn path(namespace: &str, object: &Value) -> String {
    format!("{}/{}", collection(namespace, object), object["metadata"]["name"].as_str().expect("a name"))
}

/// Returns a web server with two replicas, its configuration, Service, Ingress and NetworkPolicy.
pub fn application(name: &str, host: &str) -> Vec<Value> {
    let selector = json!({"matchLabels": {"app": name}});
    let container = json!({"name": "web", "image": "trireme/hello", "envFrom": [{"secretRef": {"name": name}}],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 8080}, "periodSeconds": 1},
        "resources": {"limits": {"memory": "64Mi"}}, "volumeMounts": [{"name": "config", "mountPath": "/etc/hello"}]});
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [{"name": "config", "configMap": {"name": name}}]});
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let route = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}});
    let network = "networking.k8s.io/v1";
    vec![
        object("v1", "ConfigMap", name, json!({"data": {"greeting": host}})),
        object("v1", "Secret", name, json!({"stringData": {"PASSWORD": host}})),
        object(
            "v1",
            "Service",
            name,
            json!({"spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]}}),
        ),
        object(
            network,
            "Ingress",
            name,
            json!({"spec": {"rules": [{"host": host, "http": {"paths": [route]}}]}}),
        ),
        object(
            network,
            "NetworkPolicy",
            name,
            json!({"spec": {"podSelector": selector, "ingress": [{"ports": [{"port": 8080}]}]}}),
        ),
        object(
            "apps/v1",
            "Deployment",
            name,
            json!({"spec": {"replicas": 2, "revisionHistoryLimit": 3, "selector": selector, "template": template}}),
        ),
    ]
}

/// Returns a claim, and the pod of the same name that writes a file and its log.
pub fn writer(name: &str) -> Vec<Value> {
    let script = "head -c 100000 /dev/urandom >/data/file; while :; do echo alive; sleep 1; done";
    let container = json!({"name": "main", "image": BUSYBOX, "command": ["sh", "-c", script], "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}});
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
    vec![
        object("v1", "PersistentVolumeClaim", name, json!({"spec": claim})),
        object(
            "v1",
            "Pod",
            name,
            json!({"spec": {"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": [volume]}}),
        ),
    ]
}

/// Returns a Job whose timers outlast the test.
pub fn job(name: &str, image: &str, script: &str) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": image, "command": ["sh", "-c", script]}]});
    let spec = json!({"backoffLimit": 0, "activeDeadlineSeconds": 86_400, "ttlSecondsAfterFinished": 7 * 86_400, "template": {"spec": pod}});
    object("batch/v1", "Job", name, json!({"spec": spec}))
}

/// Returns the definition of the kind `Widget` in a group.
pub fn definition(group: &str) -> Value {
    let spec = json!({"type": "object", "properties": {"size": {"type": "integer"}}, "x-kubernetes-validations": [{"rule": "self.size >= 0"}]});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
    let spec = json!({"group": group, "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]});
    object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &format!("widgets.{group}"),
        json!({"spec": spec}),
    )
}

/// Returns what an operator installs beside its definition: a policy, a webhook that does not answer, and a share of the API.
pub fn operator(name: &str, group: &str) -> Vec<Value> {
    let rule = json!({"apiGroups": [group], "apiVersions": ["*"], "resources": ["widgets"], "operations": ["CREATE"]});
    let webhook = json!({"name": group, "rules": [rule], "failurePolicy": "Ignore", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "timeoutSeconds": 1, "clientConfig": {"service": {"namespace": "shop", "name": name}}});
    let requests = json!({"verbs": ["*"], "apiGroups": [group], "resources": ["*"], "namespaces": ["*"]});
    let flows = json!({"subjects": [{"kind": "Group", "group": {"name": "system:authenticated"}}], "resourceRules": [requests]});
    let (admission, fairness) = ("admissionregistration.k8s.io/v1", "flowcontrol.apiserver.k8s.io/v1");
    vec![
        object(
            admission,
            "ValidatingAdmissionPolicy",
            name,
            json!({"spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "object.spec.size < 100"}]}}),
        ),
        object(
            admission,
            "ValidatingAdmissionPolicyBinding",
            name,
            json!({"spec": {"policyName": name, "validationActions": ["Deny"]}}),
        ),
        object(admission, "ValidatingWebhookConfiguration", name, json!({"webhooks": [webhook]})),
        object(
            fairness,
            "PriorityLevelConfiguration",
            name,
            json!({"spec": {"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}}}),
        ),
        object(
            fairness,
            "FlowSchema",
            name,
            json!({"spec": {"priorityLevelConfiguration": {"name": name}, "rules": [flows]}}),
        ),
    ]
}
