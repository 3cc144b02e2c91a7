//! An admission webhook in a pod, with a certificate of `openssl req -x509` that is its own CA.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use test_support::openssl::Request;

use crate::cluster::images::BUSYBOX;
use crate::cluster::support::local::Cluster;
use crate::cluster::support::tools;

/// Runs the webhook on `node`, and checks that the servers call it only with its own certificate as `caBundle`.
pub fn is_called_on(cluster: &Cluster, node: &str) {
    let name = format!("hook-{node}");
    let extensions = format!("basicConstraints=critical,CA:TRUE\nsubjectAltName=DNS:hook.{name}.svc");
    let [own, other] =
        [(); 2].map(|()| Request::new("/CN=hook", &extensions).issue(None, &cluster.scratch("")));
    let identity = cluster.scratch(&format!("{name}.pem"));
    std::fs::write(&identity, format!("{}{}", own.certificate, own.key)).expect("a file");
    cluster.k(&format!("create namespace {name}"));
    cluster.k_until(&format!("-n {name} get serviceaccount default"), |_| true);
    // A node has a root directory of its own, but shows the programs of the host.
    let paths = ["/usr", "/lib", "/lib64", identity.to_str().expect("a path")];
    let mount =
        |(at, path)| json!({"name": format!("v{at}"), "mountPath": format!("/host{path}"), "readOnly": true});
    let volume = |(at, path)| json!({"name": format!("v{at}"), "hostPath": {"path": path}});
    let container = json!({
        "name": "main", "image": BUSYBOX, "volumeMounts": Vec::from_iter(paths.iter().enumerate().map(mount)),
        "command": ["busybox", "chroot", "/host", tools::python_with_client(), "-c", include_str!("webhook.py"), identity],
    });
    let spec = json!({
        "nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container],
        "volumes": Vec::from_iter(paths.iter().enumerate().map(volume)),
    });
    let metadata = json!({"name": "hook", "namespace": name, "labels": {"app": "hook"}});
    cluster.k_create("", &json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    cluster.k(&format!("-n {name} expose pod hook --port=443 --target-port=8443"));
    for (ca, expected) in [(own, "denied the request"), (other, "certificate signed by unknown authority")] {
        let webhook = json!({
            "name": "deny.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]}],
            "clientConfig": {"caBundle": STANDARD.encode(ca.certificate), "service": {"namespace": name, "name": "hook"}},
        });
        let configuration = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": name}, "webhooks": [webhook],
        });
        cluster.apply(&configuration.to_string());
        cluster.until_refused(&format!("-n {name} create secret generic one --dry-run=server"), expected);
    }
    cluster.k(&format!("delete validatingwebhookconfiguration/{name} namespace/{name} --wait=false"));
}
