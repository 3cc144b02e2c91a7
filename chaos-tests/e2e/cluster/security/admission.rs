//! Admission: Pod Security, limits and quotas, admission policies, and a webhook that never responds.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::Instant;

use serde_json::{Value, json};

use crate::cluster::support::local::Cluster;
use crate::cluster::support::tools;

const GROUP: &str = "admissionregistration.k8s.io/v1";

pub fn all(cluster: &Cluster) {
    cluster.k("create namespace guarded");
    pod_security(cluster);
    limits_and_quotas(cluster);
    validating_policy(cluster);
    mutating_policy(cluster);
    unresponsive_webhook(cluster);
    cluster.k("delete namespace guarded --wait=false");
}

fn pod_security(cluster: &Cluster) {
    let run = "run open -n guarded --image=trireme/hello --dry-run=server";
    cluster.k("label namespace guarded pod-security.kubernetes.io/warn=restricted");
    cluster.k_until(run, |shown| shown.contains("Warning: would violate PodSecurity \"restricted:latest\""));
    cluster.k("label namespace guarded pod-security.kubernetes.io/enforce=baseline");
    cluster.k("label namespace guarded pod-security.kubernetes.io/enforce=restricted --overwrite");
    let refused = cluster.until_refused(run, "violates PodSecurity \"restricted:latest\"");
    assert!(refused.contains("allowPrivilegeEscalation"), "{refused}");
    cluster.k("label namespace guarded pod-security.kubernetes.io/enforce- pod-security.kubernetes.io/warn-");
}

fn limits_and_quotas(cluster: &Cluster) {
    cluster.k_create(
        "-n guarded",
        &json!({
            "apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "usual"},
            "spec": {"limits": [{"type": "Container", "default": {"cpu": "200m"}, "max": {"cpu": "1"}}]},
        }),
    );
    let limit = "{.spec.containers[0].resources.limits.cpu}";
    let run = format!("run small -n guarded --image=trireme/hello --dry-run=server -o jsonpath={limit}");
    cluster.k_until(&run, |shown| shown.contains("200m"));
    // The quota is reached: every namespace has the ConfigMap kube-root-ca.crt.
    cluster.k("create quota few -n guarded --hard=count/configmaps=1");
    let refused =
        cluster.until_refused("create configmap more -n guarded --dry-run=server", "exceeded quota: few");
    assert!(refused.contains("used: count/configmaps=1, limited: count/configmaps=1"), "{refused}");
    cluster.k("delete quota/few limitrange/usual -n guarded");
}

/// Match constraints of the policies: the ConfigMaps of the namespace.
fn match_constraints() -> Value {
    json!({
        "resourceRules": [{
            "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["configmaps"],
        }],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "guarded"}},
    })
}

/// The limit is a parameter of the policy, which can be changed independently.
fn validating_policy(cluster: &Cluster) {
    cluster.k("create configmap limits -n guarded --from-literal=longest=10");
    cluster.k_create(
        "",
        &json!({
            "apiVersion": GROUP, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "short-names"},
            "spec": {
                "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "matchConstraints": match_constraints(),
                "validations": [{
                    "expression": "size(object.metadata.name) <= int(params.data.longest)",
                    "messageExpression": "'longer than ' + params.data.longest + ': ' + object.metadata.name",
                }],
            },
        }),
    );
    cluster.k_create(
        "",
        &json!({
            "apiVersion": GROUP, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "short-names"},
            "spec": {
                "policyName": "short-names", "validationActions": ["Deny"],
                "paramRef": {"name": "limits", "namespace": "guarded", "parameterNotFoundAction": "Deny"},
            },
        }),
    );
    let long = "create configmap rather-long-name -n guarded --dry-run=server";
    cluster.until_refused(long, "longer than 10: rather-long-name");
    cluster.k("patch configmap limits -n guarded --type=merge -p {\"data\":{\"longest\":\"20\"}}");
    cluster.k_until(long, |_| true);
    cluster.k("delete validatingadmissionpolicybinding/short-names validatingadmissionpolicy/short-names");
}

fn mutating_policy(cluster: &Cluster) {
    let label = "Object{metadata: Object.metadata{labels: {\"owner\": params.data.longest}}}";
    cluster.k_create(
        "",
        &json!({
            "apiVersion": GROUP, "kind": "MutatingAdmissionPolicy", "metadata": {"name": "marks"},
            "spec": {
                "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}, "matchConstraints": match_constraints(),
                "reinvocationPolicy": "Never",
                "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": label}}],
            },
        }),
    );
    cluster.k_create(
        "",
        &json!({
            "apiVersion": GROUP, "kind": "MutatingAdmissionPolicyBinding", "metadata": {"name": "marks"},
            "spec": {
                "policyName": "marks",
                "paramRef": {"name": "limits", "namespace": "guarded", "parameterNotFoundAction": "Deny"},
            },
        }),
    );
    let make = "create configmap marked -n guarded --dry-run=server -o jsonpath={.metadata.labels.owner}";
    cluster.k_until(make, |shown| shown.contains("20"));
    cluster.k("delete mutatingadmissionpolicybinding/marks mutatingadmissionpolicy/marks");
}

/// A server on node-1 that accepts connections and never responds. Killed when dropped.
struct UnresponsiveServer(Child);

impl UnresponsiveServer {
    fn start(cluster: &Cluster) -> UnresponsiveServer {
        let python = tools::python_with_client().display().to_string();
        let script = "import socket, time\ns = socket.create_server(('', 9443))\nprint('listens', flush=True)\n\
                      time.sleep(600)";
        let mut command = cluster.command(&["local", "shell", "node-1", "--", &python, "-c", script]);
        let mut process = command.stdout(Stdio::piped()).spawn().expect("python runs");
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().expect("a pipe"));
        output.read_line(&mut line).expect("python writes a line");
        assert_eq!(line, "listens\n");
        UnresponsiveServer(process)
    }
}

impl Drop for UnresponsiveServer {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A webhook for all resources never responds: matching requests are rejected, but system components keep working.
fn unresponsive_webhook(cluster: &Cluster) {
    let _server = UnresponsiveServer::start(cluster);
    cluster.k_create(
        "",
        &json!({
            "apiVersion": GROUP, "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "silent"},
            "webhooks": [{
                "name": "silent.example.com", "clientConfig": {"url": "https://10.200.0.101:9443/"},
                "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 1,
                "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}],
            }],
        }),
    );
    cluster.until_refused(
        "create configmap refused -n guarded",
        "failed calling webhook \"silent.example.com\"",
    );
    let begun = Instant::now();
    cluster.k("create configmap taken -n kube-system");
    cluster.k("delete configmap taken -n kube-system");
    println!(
        "    two writes to kube-system with an unresponsive webhook: {:.2} s",
        begun.elapsed().as_secs_f64()
    );
    let nodes = cluster.k("get nodes");
    assert!(!nodes.contains("NotReady"), "{nodes}");
    cluster.k("delete validatingwebhookconfiguration silent");
    cluster.k_until("create configmap taken -n guarded --dry-run=server", |_| true);
}
