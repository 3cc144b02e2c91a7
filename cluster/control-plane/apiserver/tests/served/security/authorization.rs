//! Authorizers, and their reasons in access reviews and error messages.

use crate::support::https::HttpsServer;
use crate::support::{Client, Cluster};
use pki::Pki;
use serde_json::{Value, json};
use test_support::wait;

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1";

/// Repeats the review until the server's RBAC index includes a change.
async fn wait_for_review_status(
    client: &Client,
    kind: &str,
    spec: &Value,
    seen: impl Fn(&Value) -> bool,
) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": kind, "spec": spec});
    let status =
        async || client.post(&format!("{REVIEWS}/{plural}"), &review).await.expect(201)["status"].take();
    wait::until_async(&spec.to_string(), async || wait::check(status().await, &seen)).await
}

fn pods(selectors: &Value) -> Value {
    let mut attributes = json!({"verb": "list", "resource": "pods", "namespace": "default"});
    for (name, selector) in selectors.as_object().into_iter().flatten() {
        attributes[name] = selector.clone();
    }
    json!({"user": "ada", "resourceAttributes": attributes})
}

#[tokio::test(flavor = "multi_thread")]
async fn access_reviews_name_the_binding() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "readers"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
        "subjects": [
            {"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"},
            {"kind": "ServiceAccount", "name": "cart", "namespace": "shop"},
        ],
    });
    admin.post(&format!("{ROLES}/namespaces/default/rolebindings"), &binding).await.expect(201);
    let allowed = |status: &Value| status["allowed"] == true;
    let status = wait_for_review_status(&admin, "SubjectAccessReview", &pods(&json!({})), allowed).await;
    let reason = "RBAC: allowed by RoleBinding \"readers/default\" of ClusterRole \"view\" to User \"ada\"";
    assert_eq!(status, json!({"allowed": true, "reason": reason}));

    let mut cart = pods(&json!({}));
    cart["user"] = "system:serviceaccount:shop:cart".into();
    let status = wait_for_review_status(&admin, "SubjectAccessReview", &cart, allowed).await;
    let reason = "RBAC: allowed by RoleBinding \"readers/default\" of ClusterRole \"view\" to ServiceAccount \"cart/shop\"";
    assert_eq!(status["reason"], reason);

    let selectors = json!({
        "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "Near", "values": ["n1"]}]},
        "labelSelector": {"rawSelector": "a=b"},
    });
    let status = wait_for_review_status(&admin, "SubjectAccessReview", &pods(&selectors), allowed).await;
    let ignored = "spec.resourceAttributes.fieldSelector ignored due to parse error";
    assert_eq!(status["evaluationError"], ignored);

    let version = json!({"nonResourceAttributes": {"verb": "get", "path": "/version"}});
    let status =
        wait_for_review_status(&cluster.user("eve", &[]), "SelfSubjectAccessReview", &version, allowed).await;
    // Two bindings allow the request.
    let reasons = ["system:public-info-viewer", "system:discovery"].map(|name| {
        format!("RBAC: allowed by ClusterRoleBinding {name:?} of ClusterRole {name:?} to Group \"system:authenticated\"")
    });
    assert!(reasons.iter().any(|reason| status["reason"] == **reason), "{status}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_access_reviews_are_rejected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let post = |kind: &'static str, path: &'static str, mut body: Value| {
        let admin = admin.clone();
        async move {
            body["apiVersion"] = "authorization.k8s.io/v1".into();
            body["kind"] = kind.into();
            admin.post(&format!("{REVIEWS}/{path}"), &body).await.expect(422)["message"].to_string()
        }
    };
    let both = json!({"spec": {"user": "u", "resourceAttributes": {"verb": "get"},
        "nonResourceAttributes": {"verb": "get", "path": "/"}}});
    let message = post("SubjectAccessReview", "subjectaccessreviews", both).await;
    assert!(message.contains("cannot be specified in combination with resourceAttributes"), "{message}");
    let elsewhere = json!({"spec": {"user": "u", "resourceAttributes": {"verb": "get", "namespace": "b"}}});
    let message =
        post("LocalSubjectAccessReview", "namespaces/default/localsubjectaccessreviews", elsewhere).await;
    assert!(
        message.contains("spec.resourceAttributes.namespace: Invalid value: \\\"b\\\": must match"),
        "{message}"
    );
    let rules =
        json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": {}});
    let refused = admin.post(&format!("{REVIEWS}/selfsubjectrulesreviews"), &rules).await.expect(400);
    assert_eq!(refused["message"], "no namespace on request");
    cluster.stop().await;
}

fn authorization_file(kubeconfig: &std::path::Path, policy: &str, condition: &str) -> String {
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": [
            {"type": "Node", "name": "node"},
            {"type": "Webhook", "name": "hook", "webhook": {
                "timeout": "3s", "subjectAccessReviewVersion": "v1", "failurePolicy": policy,
                "matchConditionSubjectAccessReviewVersion": "v1",
                "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig},
                "matchConditions": [{"expression": condition}],
            }},
            {"type": "RBAC", "name": "rbac"},
        ],
    })
    .to_string()
}

/// Allows ada, denies eve and has no opinion about others.
fn webhook_decision(_: &str, review: &Value) -> (u16, Value) {
    let status = match review["spec"]["user"].as_str().unwrap_or_default() {
        "ada" => json!({"allowed": true, "reason": "she is the author"}),
        "eve" => json!({"allowed": false, "denied": true, "reason": "not her"}),
        _ => json!({"allowed": false, "reason": "I know nothing"}),
    };
    (200, json!({"status": status}))
}

#[tokio::test(flavor = "multi_thread")]
async fn authorization_webhooks_run_in_configured_order() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::create(&dir.path().join("keys")).unwrap();
    let hook = HttpsServer::start(&pki, webhook_decision).await;
    let kubeconfig = dir.path().join("hook.kubeconfig");
    let file = dir.path().join("authz.yaml");
    std::fs::write(&kubeconfig, hook.kubeconfig(&pki, "/authorize")).unwrap();
    // The webhook is not called for the cluster's own users.
    let people = "!request.user.startsWith('system:')";
    std::fs::write(&file, authorization_file(&kubeconfig, "NoOpinion", people)).unwrap();
    let config = file.clone();
    let cluster = Cluster::start_with(|c| c.authorization_config = Some(config)).await;
    let user = |name: &str| cluster.user(name, &[]);
    let pods = "/api/v1/namespaces/default/pods?labelSelector=a%3Db";
    user("ada").get(pods).await.expect(200);
    user("ada").get(pods).await.expect(200);
    assert_eq!(hook.count(), 1, "a yes is kept");
    let (path, review) = hook.requests.lock().unwrap()[0].clone();
    assert_eq!(path, "/authorize");
    assert_eq!(
        review["spec"],
        json!({"user": "ada", "groups": ["system:authenticated"], "resourceAttributes": {
            "namespace": "default", "verb": "list", "version": "v1", "resource": "pods",
            "labelSelector": {"requirements": [{"key": "a", "operator": "In", "values": ["b"]}]},
        }})
    );
    let list = "cannot list resource \"pods\" in API group \"\" in the namespace \"default\"";
    let refused = user("eve").get(pods).await.expect(403);
    assert_eq!(refused["message"], format!("pods is forbidden: User \"eve\" {list}: not her"));
    let refused = user("tom").get(pods).await.expect(403);
    assert_eq!(refused["message"], format!("pods is forbidden: User \"tom\" {list}: I know nothing"));
    // A denial applies even if a role allows the request, and a review shows it.
    user("tom").get("/version").await.expect(200);
    user("eve").get("/version").await.expect(403);
    let version = json!({"user": "eve", "nonResourceAttributes": {"verb": "get", "path": "/version"}});
    let status = wait_for_review_status(&cluster.admin(), "SubjectAccessReview", &version, |_| true).await;
    assert_eq!(status, json!({"allowed": false, "denied": true, "reason": "not her"}));
    let before = hook.count();
    cluster.user("system:kube-scheduler", &[]).get("/api/v1/nodes").await.expect(200);
    assert_eq!(hook.count(), before, "the condition kept it from the webhook");
    let rules = json!({"namespace": "default"});
    let status = wait_for_review_status(&user("tom"), "SelfSubjectRulesReview", &rules, |_| true).await;
    assert_eq!(status["incomplete"], true);
    assert_eq!(status["evaluationError"], "webhook authorizer does not support user rule resolution");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_authorization_webhooks_follow_the_failure_policy() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::create(&dir.path().join("keys")).unwrap();
    let hook = HttpsServer::start(&pki, |_, _| (403, json!({}))).await;
    let kubeconfig = dir.path().join("hook.kubeconfig");
    let file = dir.path().join("authz.yaml");
    std::fs::write(&kubeconfig, hook.kubeconfig(&pki, "/authorize")).unwrap();
    let people = "!request.user.startsWith('system:')";
    std::fs::write(&file, authorization_file(&kubeconfig, "NoOpinion", people)).unwrap();
    let config = file.clone();
    let cluster = Cluster::start_with(|c| c.authorization_config = Some(config)).await;
    let tom = cluster.user("tom", &[]);
    let admin = cluster.admin();
    tom.get("/version").await.expect(200);
    let broken = tom.get("/api/v1/nodes").await.expect(500);
    assert!(broken["message"].as_str().unwrap().contains("answered with status 403"), "{broken}");
    let version = json!({
        "user": "tom", "groups": ["system:authenticated"],
        "nonResourceAttributes": {"verb": "get", "path": "/version"},
    });
    let allowed = |status: &Value| status["allowed"] == true;
    wait_for_review_status(&admin, "SubjectAccessReview", &version, allowed).await;

    // After the reload, a failed call of the webhook counts as a denial. A file that removes an authorizer is
    // ignored.
    let replace = |text: String| {
        std::fs::write(dir.path().join("next"), text).unwrap();
        std::fs::rename(dir.path().join("next"), &file).unwrap();
    };
    replace(authorization_file(&kubeconfig, "Deny", people));
    let status =
        wait_for_review_status(&admin, "SubjectAccessReview", &version, |s| s["allowed"] == false).await;
    assert_eq!(status["denied"], true);
    assert!(status["evaluationError"].as_str().unwrap().contains("answered with status 403"), "{status}");
    tom.get("/version").await.expect(500);
    let without = authorization_file(&kubeconfig, "NoOpinion", people)
        .replace(",{\"name\":\"rbac\",\"type\":\"RBAC\"}", "");
    assert!(!without.contains("RBAC"));
    replace(without);
    replace(authorization_file(&kubeconfig, "NoOpinion", "request.user == 'nobody'"));
    wait_for_review_status(&admin, "SubjectAccessReview", &version, allowed).await;
    tom.get("/api/v1/nodes").await.expect(403);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_role_for_heapster_reads_pods_but_no_secrets() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let binding = json!({"metadata": {"name": "heapster"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:heapster"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"}]});
    admin.post(&format!("{ROLES}/clusterrolebindings"), &binding).await.expect(201);
    let ada = cluster.user("ada", &["system:authenticated"]);
    for path in ["/api/v1/events", "/api/v1/namespaces", "/api/v1/nodes", "/api/v1/pods"] {
        crate::support::until(|| ada.get(path), |response| response.code == 200).await;
    }
    ada.get("/api/v1/secrets").await.expect(403);
    ada.delete("/api/v1/namespaces/default/pods/p").await.expect(403);
    cluster.stop().await;
}
