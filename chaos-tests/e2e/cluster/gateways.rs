//! Ingress and Gateway API: proxies start when they are needed, serve at their address, and are removed.

use serde_json::json;

use crate::cluster::local::Cluster;
use crate::cluster::network::until_answered;

const INGRESS: &str = "apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: hello
  namespace: hello
  annotations: {nginx.ingress.kubernetes.io/proxy-buffering: 'on'}
spec:
  defaultBackend: {service: {name: hello, port: {name: http}}}
";

const GATEWAY: &str = "apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web, namespace: hello}
spec:
  gatewayClassName: trireme
  listeners: [{name: http, port: 81, protocol: HTTP}]
";

const ROUTE: &str = "apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: hello, namespace: hello}
spec:
  parentRefs: [{name: web}]
  rules: [{backendRefs: [{name: hello, port: 80}]}]
";

/// Kinds of Gateway API that this test uses: kind, plural and scope.
const KINDS: [(&str, &str, &str); 3] = [
    ("GatewayClass", "gatewayclasses", "Cluster"),
    ("Gateway", "gateways", "Namespaced"),
    ("HTTPRoute", "httproutes", "Namespaced"),
];

pub fn all(cluster: &Cluster) {
    let proxies = "get deployments,secrets -A -l trireme.io/gateway -o name";
    assert_eq!(cluster.k(proxies).trim(), "");
    cluster.apply(INGRESS);
    install_definitions(cluster);
    cluster
        .k_until("get gatewayclass trireme -o jsonpath={.status.conditions}", |shown| shown.contains("True"));
    cluster.apply(GATEWAY);
    let address = |object: &str, path: &str| {
        cluster.k_until(&format!("-n hello get {object} -o jsonpath={{{path}}}"), |shown| {
            shown.starts_with("10.")
        })
    };
    let answers = |target: String| {
        let response = until_answered(cluster, "server-1", &target);
        assert!(response.contains("hello-"), "{target}: {response}");
    };
    cluster.k_until("-n hello get gateway web -o jsonpath={.status.conditions[1].reason}", |shown| {
        shown == "Programmed"
    });
    // The proxy runs already: the route has to reach it through its volume.
    cluster.apply(ROUTE);
    answers(format!("{} 81", address("gateway web", ".status.addresses[0].value")));
    answers(format!("{} 80", address("ingress hello", ".status.loadBalancer.ingress[0].ip")));
    cluster.k_until("-n hello get httproute hello -o jsonpath={.status}", |shown| {
        shown.contains("ResolvedRefs")
    });
    cluster.k_until("-n hello get events --field-selector reason=AnnotationIgnored", |shown| {
        shown.contains("proxy-buffering")
    });
    cluster.k("-n hello delete ingress/hello gateway/web");
    cluster.k_until(proxies, |shown| shown.trim().is_empty());
    cluster.k("-n kube-system delete service trireme-ingress");
    for (_, plural, _) in KINDS {
        cluster.k(&format!("delete crd {plural}.gateway.networking.k8s.io"));
    }
    cluster.k_until("get pods -A -l trireme.io/gateway -o name", |shown| shown.trim().is_empty());
}

/// Installs definitions without schemas, in place of those of Gateway API.
fn install_definitions(cluster: &Cluster) {
    for (kind, plural, scope) in KINDS {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}});
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {
                "name": format!("{plural}.gateway.networking.k8s.io"),
                "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"},
            },
            "spec": {
                "group": "gateway.networking.k8s.io", "scope": scope, "names": {"kind": kind, "plural": plural},
                "versions": [version],
            },
        });
        cluster.apply(&definition.to_string());
    }
    for (_, plural, _) in KINDS {
        cluster.k_until(&format!("get {plural} -A"), |_| true);
    }
}
