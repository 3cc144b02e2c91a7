//! Classes, warnings and endpoints of Ingresses.

use super::objects::{Objects, ingress};
use crate::plan::{needs, workload::name_for};
use gateway::config::Filter;
use serde_json::json;

const ROOT: (&str, &str) = ("Prefix", "/");

#[test]
fn only_ingresses_of_own_classes_are_served() {
    let class = |name: &str, controller: &str, is_default: bool| {
        format!(
            "{{kind: IngressClass, name: {name}, spec: {{controller: {controller}}},
              annotations: {{ingressclass.kubernetes.io/is-default-class: '{is_default}'}}}}"
        )
    };
    let own = "trireme.io/gateway";
    for (field, annotation, more, expected) in [
        (Some("trireme"), None, String::new(), Some("trireme-ingress")),
        (None, Some("trireme"), String::new(), Some("trireme-ingress")),
        (None, None, String::new(), Some("trireme-ingress")),
        (None, None, class("trireme", own, false), None),
        (None, None, class("nginx", "k8s.io/ingress-nginx", true), None),
        (None, Some("nginx"), String::new(), None),
        (Some("nginx"), None, class("nginx", "k8s.io/ingress-nginx", false), None),
        (Some("nginx"), None, class("nginx", own, false), Some("nginx-ingress")),
    ] {
        let annotations = Vec::from_iter(annotation.map(|class| ("kubernetes.io/ingress.class", class)));
        let mut object = ingress("i", "a.test", ROOT, "web", &annotations);
        object["spec"]["ingressClassName"] = json!(field);
        object["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
        let mut objects = Objects::new(&more);
        objects.add(object);
        let plan = objects.plan();
        assert_eq!(
            plan.workloads.first().map(|workload| workload.name.as_str()),
            expected,
            "{field:?} {more}"
        );
        assert_eq!(plan.ingress_statuses.len(), usize::from(expected.is_some()));
        assert_eq!(needs(&objects.snapshot(), &objects.lookup()), (expected.is_some(), false));
    }
}

#[test]
fn unsupported_restrictions_close_an_ingress_and_other_annotations_are_reported() {
    let closed = Some("RequestsRefused");
    let ignored = Some("AnnotationIgnored");
    for (name, value, expected) in [
        ("proxy-body-size", "8m", None),
        ("cert-manager.io/cluster-issuer", "x", None),
        ("whitelist-source-range", "10.0.0.0/8, ::1", None),
        ("auth-url", "https://$host/oauth2/auth", None),
        ("proxy-body-size", "8 megabytes", ignored),
        ("proxy-buffering", "on", ignored),
        ("limit-rate", "5", ignored),
        ("auth-url", "", None),
        ("whitelist-source-range", "", closed),
        ("auth-signin", "https://a.test", ignored),
        ("upstream-vhost", "$service_name.$namespace.svc.cluster.local", None),
        ("konghq.com/strip-path", "false", ignored),
        ("ingress.kubernetes.io/rewrite-target", "/", ignored),
        ("ingress.kubernetes.io/whitelist-source-range", "10.0.0.0/8", closed),
        ("enable-modsecurity", "false", ignored),
        ("rewrite-target", "/$unknown", closed),
        ("permanent-redirect", "https://$unknown", closed),
        ("canary", "yes", closed),
        ("backend-protocol", "FCGI", closed),
        ("whitelist-source-range", ",", closed),
        ("whitelist-source-ranges", "10.0.0.0/8", closed),
        ("auth-secret", "users", closed),
        ("ingress.pomerium.io/allowed_users", "[a]", closed),
        ("ingress.pomerium.io/allow_any_authenticated_user", "true", closed),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "internal", closed),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "websecure", None),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "web,websecure", ignored),
        ("alb.ingress.kubernetes.io/scheme", "internal", closed),
        ("alb.ingress.kubernetes.io/scheme", "internet-facing", ignored),
        ("appgw.ingress.kubernetes.io/use-private-ip", "true", closed),
        ("konghq.com/methods", "GET", closed),
        ("haproxy.org/timeout-server", "5s", ignored),
        ("ingress.kubernetes.io/backends", "{}", None),
        ("whitelist-source-range", "10.0.0.0/33", closed),
        ("auth-type", "basic", closed),
        ("auth-tls-secret", "app/ca", closed),
        ("auth-url", "http://$http_x_auth/", closed),
        ("configuration-snippet", "auth_jwt realm;", closed),
        ("server-snippets", "location / { deny all; }", ignored),
        ("secure-verify-ca-secret", "ca", ignored),
        ("proxy-ssl-verify", "on", closed),
        ("kubernetes.io/ingress.allow-http", "false", None),
        ("traefik.ingress.kubernetes.io/router.middlewares", "auth@file", closed),
        ("haproxy.org/allow-list", "10.0.0.0/8", closed),
    ] {
        let mut objects = Objects::new("").service("web", "TCP", &[]);
        objects.add(ingress("i", "a.test", ROOT, "web", &[(name, value)]));
        let plan = objects.plan();
        assert_eq!(
            Vec::from_iter(plan.warnings.iter().map(|w| w.reason)),
            Vec::from_iter(expected),
            "{name}"
        );
        assert!(plan.warnings.iter().all(|warning| warning.message.contains(name)));
        let is_refused =
            plan.workloads[0].config.rules[0].filters.iter().any(|f| matches!(f, Filter::Refuse(503)));
        assert_eq!(is_refused, expected == closed, "{name}");
    }
}

#[test]
fn conflicts_and_missing_objects_are_reported() {
    let mut objects = Objects::new("").service("web", "TCP", &[]);
    let mut first = ingress("first", "a.test", ROOT, "web", &[]);
    first["spec"]["tls"] = json!([{"secretName": "none"}]);
    objects.add(first);
    objects.add(ingress("again", "a.test", ROOT, "web", &[]));
    objects.add(ingress("lost", "b.test", ROOT, "none", &[]));
    objects.add(ingress("alone", "c.test", ROOT, "web", &[("canary", "true")]));
    let warnings =
        objects.plan().warnings.into_iter().map(|w| format!("{} {}", w.object.name.unwrap(), w.reason));
    let expected =
        ["first InvalidCertificate", "again PathIgnored", "lost BackendNotFound", "alone PathIgnored"];
    assert_eq!(Vec::from_iter(warnings), expected);
}

#[test]
fn terminating_endpoints_serve_only_while_none_is_ready() {
    let terminating = "{addresses: [10.0.0.1], conditions: {ready: false, serving: true, terminating: true}}";
    for (other, expected) in [
        ("{addresses: [10.0.0.2]}", "10.0.0.2:8080"),
        ("{addresses: [10.0.0.2], conditions: {ready: false}}", "10.0.0.1:8080"),
        ("{addresses: ['fd00::2']}, {addresses: [10.0.0.2]}", "10.0.0.2:8080"),
        ("{addresses: ['fd00::2']}", "[fd00::2]:8080"),
    ] {
        let mut objects = Objects::new(&format!(
            "{{kind: Service, name: web, spec: {{ipFamilies: [IPv4], ports: [{{name: http, port: 80}}]}}}}\n\
             {{kind: EndpointSlice, name: web, labels: {{kubernetes.io/service-name: web}}, addressType: IPv4,
               ports: [{{name: admin, port: 9}}, {{name: http, port: 8080}}], endpoints: [{terminating}, {other}]}}"
        ));
        objects.add(ingress("i", "a.test", ROOT, "web", &[]));
        assert_eq!(
            json!(objects.plan().workloads[0].config.upstreams[0].endpoints),
            json!([expected]),
            "{other}"
        );
    }
}

#[test]
fn the_proxy_of_a_class_without_ingresses_is_removed_but_keeps_its_address() {
    let plan = Objects::new(
        "{kind: Deployment, name: trireme-ingress, namespace: kube-system, labels: {trireme.io/gateway: trireme-ingress}}",
    )
    .plan();
    assert_eq!(Vec::from_iter(plan.removals.iter().map(|removal| removal.with_service)), [false]);
    let foreign = Objects::new("{kind: Deployment, name: trireme-ingress, namespace: kube-system}").plan();
    assert!(foreign.removals.is_empty() && foreign.workloads.is_empty());
}

#[test]
fn names_of_proxies_are_valid_for_services() {
    for owner in ["web", "1st", "a.b", &"x".repeat(253)] {
        assert!(api::formats::names::label_1035(&name_for(owner, "trireme")).is_empty(), "{owner}");
    }
    assert_ne!(name_for("a.b-c", "trireme"), name_for("a-b.c", "trireme"));
}

#[test]
fn a_backend_may_name_the_target_port() {
    let service = "{kind: Service, name: web, spec: {ports: [
        {port: 80, targetPort: 81}, {port: 81, targetPort: 8080}, {port: 82, targetPort: admin}]}}";
    for (port, expected) in [
        (json!({"number": 81}), "app/web:81"),
        (json!({"number": 8080}), "app/web:81"),
        (json!({"name": "admin"}), "app/web:82"),
    ] {
        let mut object = ingress("i", "a.test", ROOT, "web", &[]);
        object["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"] = port;
        let plan = Objects::new(service).and([object]).plan();
        assert_eq!(plan.workloads[0].config.upstreams[0].name, expected);
    }
}
