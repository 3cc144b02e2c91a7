//! Warnings about fields that are stored but have no effect, and invalid addresses of Services.

use serde_json::{Value, json};

use crate::support::{ApiResponse, Cluster};

const NETWORKING: &str = "/apis/networking.k8s.io/v1";
const SERVICES: &str = "/api/v1/namespaces/default/services";

fn has_warning(answer: &ApiResponse) -> bool {
    assert!(answer.code.is_success(), "{}", answer.text);
    answer.headers.contains_key("warning")
}

fn object(version: &str, kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn service(name: &str, spec: &Value) -> Value {
    let mut service = object("v1", "Service", name, spec);
    service["spec"]["ports"] = json!([{"port": 80}]);
    service
}

fn ingress(name: &str, class: Option<&str>) -> Value {
    let mut ingress = object(
        "networking.k8s.io/v1",
        "Ingress",
        name,
        &json!({
            "defaultBackend": {"service": {"name": "s", "port": {"number": 80}}},
        }),
    );
    if let Some(class) = class {
        ingress["spec"]["ingressClassName"] = class.into();
    }
    ingress
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_of_the_corefile_cause_warnings() {
    let cluster = Cluster::start().await;
    let path = "/api/v1/namespaces/kube-system/configmaps?dryRun=All";
    for (name, directive, warns) in
        [("coredns", "log", false), ("coredns", "acl", true), ("other", "acl", false)]
    {
        let map =
            json!({"metadata": {"name": name}, "data": {"Corefile": format!(". {{\n {directive}\n}}")}});
        let answer = cluster.admin().post(path, &map).await;
        assert_eq!(has_warning(&answer), warns, "{name} {directive}");
        assert!(!warns || answer.headers["warning"].to_str().unwrap().contains("Corefile line 2"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_without_a_controller_cause_warnings() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let policies = format!("{NETWORKING}/namespaces/default/networkpolicies");
    let policy = object("networking.k8s.io/v1", "NetworkPolicy", "deny", &json!({"podSelector": {}}));
    assert!(!has_warning(&admin.post(&policies, &policy).await), "nodes enforce it");
    let scaler = object(
        "autoscaling/v2",
        "HorizontalPodAutoscaler",
        "h",
        &json!({
            "maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
        }),
    );
    let scalers = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    assert!(!has_warning(&admin.post(scalers, &scaler).await));

    let ingresses = format!("{NETWORKING}/namespaces/default/ingresses");
    assert!(!has_warning(&admin.post(&ingresses, &ingress("default", None)).await));
    let no_default = json!({"metadata": {"annotations": null}});
    admin.merge(&format!("{NETWORKING}/ingressclasses/trireme"), &no_default).await.expect(200);
    assert!(has_warning(&admin.post(&ingresses, &ingress("none", None)).await));
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert!(!has_warning(&admin.merge(&format!("{ingresses}/none"), &label).await), "only once");
    assert!(has_warning(&admin.post(&ingresses, &ingress("early", Some("nginx"))).await));
    let class = object(
        "networking.k8s.io/v1",
        "IngressClass",
        "nginx",
        &json!({"controller": "k8s.io/ingress-nginx"}),
    );
    admin.post(&format!("{NETWORKING}/ingressclasses"), &class).await.expect(201);
    assert!(!has_warning(&admin.post(&ingresses, &ingress("served", Some("nginx"))).await));
    assert!(!has_warning(&admin.post(&ingresses, &ingress("any", None)).await));
    assert!(has_warning(&admin.post(&ingresses, &ingress("typo", Some("ngnix"))).await));

    let balanced = json!({"type": "LoadBalancer"});
    assert!(!has_warning(&admin.post(SERVICES, &service("plain", &json!({}))).await));
    assert!(has_warning(&admin.merge(&format!("{SERVICES}/plain"), &json!({"spec": balanced})).await));
    let classed = json!({"type": "LoadBalancer", "loadBalancerClass": "example.com/lb"});
    assert!(!has_warning(&admin.post(SERVICES, &service("classed", &classed)).await));
    // An external controller assigns addresses.
    let given = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}});
    admin.merge(&format!("{SERVICES}/plain/status"), &given).await.expect(200);
    assert!(!has_warning(&admin.post(SERVICES, &service("next", &balanced)).await));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn external_ips_must_not_be_cluster_ips() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let api = admin.get(&format!("{SERVICES}/kubernetes")).await.expect(200);
    let taken = api["spec"]["clusterIP"].as_str().unwrap();
    let refused = admin.post(SERVICES, &service("thief", &json!({"externalIPs": [taken]}))).await.expect(422);
    let cause = &refused["details"]["causes"][0];
    assert_eq!(cause["field"], "spec.externalIPs[0]");
    assert!(
        cause["message"].as_str().unwrap().contains("must not be in the range of cluster IPs ("),
        "{cause}"
    );
    admin.post(SERVICES, &service("fair", &json!({"externalIPs": ["192.0.2.1"]}))).await.expect(201);
    let path = format!("{SERVICES}/fair");
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": taken}]}}});
    admin.merge(&format!("{path}/status"), &status).await.expect(422);
    admin.merge(&path, &json!({"spec": {"externalIPs": [taken]}})).await.expect(422);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_negative_grace_period_is_stored_as_one_second() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let spec = json!({"containers": [{"name": "c", "image": "i"}], "terminationGracePeriodSeconds": -5});
    admin.post("/api/v1/namespaces/default/pods", &object("v1", "Pod", "p", &spec)).await.expect(201);
    let stored = admin.get("/api/v1/namespaces/default/pods/p").await.expect(200);
    assert_eq!(stored["spec"]["terminationGracePeriodSeconds"], 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ignored_fields_cause_warnings() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let security = json!({"windowsOptions": {"runAsUserName": "u"}});
    let pod = |name: &str, security: &Value| {
        let spec = json!({"containers": [{"name": "c", "image": "i"}], "securityContext": security});
        object("v1", "Pod", name, &spec)
    };
    let pods = "/api/v1/namespaces/default/pods";
    let response = admin.post(pods, &pod("a", &security)).await;
    let expected = "299 - \"spec.securityContext.windowsOptions: no effect: all nodes run Linux\"";
    assert_eq!(response.headers["warning"], expected);
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert!(!has_warning(&admin.merge(&format!("{pods}/a"), &label).await), "only once");
    assert!(!has_warning(&admin.post(pods, &pod("b", &json!({}))).await));
    for (key, value, expected) in [
        ("trireme.io/backups", "true", "did you mean the annotation trireme.io/backup?"),
        ("trireme.io/wait-for-proxies", "never", "Invalid value: \"never\": must be true or false"),
    ] {
        let patch = json!({"metadata": {"annotations": {key: value}}});
        let refusal = admin.merge(&format!("{pods}/b"), &patch).await.expect(422);
        assert!(refusal["message"].as_str().unwrap().ends_with(expected), "{refusal}");
        // Undo can bring back what an earlier release has accepted, and that blocks no later change.
        admin.merge(&format!("{pods}/b?fieldManager=trireme-undo"), &patch).await.expect(200);
        admin.merge(&format!("{pods}/b"), &json!({"metadata": {"labels": {"c": value}}})).await.expect(200);
    }
}

#[tokio::test]
async fn a_webhook_for_reviews_causes_a_warning() {
    let cluster = Cluster::start().await;
    for (group, resource, warns) in [
        ("authorization.k8s.io", "subjectaccessreviews", true),
        ("*", "tokenreviews", true),
        ("example.com", "tokenreviews", false),
        ("*", "*", false),
    ] {
        let rule =
            json!({"operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": [resource]});
        let webhook = json!({"name": "a.example.com", "clientConfig": {"url": "https://127.0.0.1/"},
            "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule]});
        for kind in ["mutating", "validating"] {
            let path =
                format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations?dryRun=All");
            let configuration = json!({"metadata": {"name": "a"}, "webhooks": [webhook]});
            let answer = cluster.admin().post(&path, &configuration).await;
            assert_eq!(has_warning(&answer), warns, "{kind} {group} {resource}");
            answer.expect(201);
        }
    }
    cluster.stop().await;
}
