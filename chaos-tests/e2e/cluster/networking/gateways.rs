//! Ingress and Gateway API: proxies start when they are needed, serve at their address, and are removed.

use serde_json::json;

use test_support::wait;

use crate::cluster::networking::network::{fetch, until_answered};
use crate::cluster::networking::published;
use crate::cluster::support::local::{Cluster, text};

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
    published::answers(cluster, "Gateway", "web");
    published::answers(cluster, "Ingress", "hello");
    cluster.k_until("-n hello get httproute hello -o jsonpath={.status}", |shown| {
        shown.contains("ResolvedRefs")
    });
    cluster.k_until("-n hello get events --field-selector reason=AnnotationIgnored", |shown| {
        shown.contains("proxy-buffering")
    });
    endpoints_need_no_table(cluster, &address("ingress hello", ".status.loadBalancer.ingress[0].ip"));
    annotations_are_checked(cluster);
    cluster.k("-n hello delete ingress/hello gateway/web");
    cluster.k_until(proxies, |shown| shown.trim().is_empty());
    cluster.k("-n kube-system delete service trireme-ingress");
    for (_, plural, _) in KINDS {
        cluster.k(&format!("delete crd {plural}.gateway.networking.k8s.io"));
    }
    cluster.k_until("get pods -A -l trireme.io/gateway -o name", |shown| shown.trim().is_empty());
}

/// Changes only an EndpointSlice.
fn endpoints_need_no_table(cluster: &Cluster, address: &str) {
    let service = |name: &str| json!({"service": {"name": name, "port": {"name": "http"}}});
    let set_backend = |name| {
        let patch = json!({"spec": {"defaultBackend": service(name)}});
        cluster.k(&format!("-n hello patch ingress hello --type merge -p {patch}"));
    };
    let set_endpoints = |endpoints| {
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": "manual", "namespace": "hello", "labels": {"kubernetes.io/service-name": "manual"}},
            "ports": [{"name": "http", "port": 8080}], "endpoints": endpoints,
        });
        cluster.apply(&slice.to_string());
    };
    let target = format!("{address} 80");
    let until_unavailable = || {
        wait::until("503", || wait::check(fetch(cluster, "server-1", &target), |text| text.contains(" 503 ")))
    };
    let manual = json!({"metadata": {"name": "manual", "namespace": "hello"}, "apiVersion": "v1", "kind": "Service",
        "spec": {"ports": [{"name": "http", "port": 80}]}});
    cluster.apply(&manual.to_string());
    set_backend("manual");
    until_unavailable();
    let pod = cluster.k("-n hello get endpointslices -l kubernetes.io/service-name=hello -o jsonpath={.items[0].endpoints[0].addresses[0]}");
    set_endpoints(json!([{"addresses": [pod.trim()]}]));
    until_answered(cluster, "server-1", &target);
    cluster
        .k_until("-n kube-system get secrets -o name", |shown| shown.contains("trireme-ingress.endpoints"));
    set_endpoints(json!([]));
    until_unavailable();
    cluster.k("-n hello delete service/manual endpointslice/manual --ignore-not-found");
}

fn annotations_are_checked(cluster: &Cluster) {
    let check = |arguments: &[&str]| {
        let output = crate::cluster::support::local::program()
            .args(["check", "ingress"])
            .args(arguments)
            .output()
            .unwrap();
        (output.status.success(), text(&output))
    };
    let (is_served, shown) = check(&["--kubeconfig", cluster.kubeconfig().to_str().unwrap()]);
    assert!(is_served && shown.contains("ignored nginx.ingress.kubernetes.io/proxy-buffering"), "{shown}");
    let file = cluster.scratch("ingress.yaml");
    std::fs::write(&file, INGRESS.replace("proxy-buffering", "enable-modsecurity")).unwrap();
    let (is_served, shown) = check(&["-f", file.to_str().unwrap()]);
    assert!(
        !is_served && shown.contains("closes  nginx.ingress.kubernetes.io/enable-modsecurity"),
        "{shown}"
    );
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
