//! The names under which policies and webhooks see the built-in controllers.

use serde_json::{Value, json};

use crate::support::hooks::{Hooks, allow, deny, rule, wait_for_server_config_maps};
use crate::support::{Client, Cluster, until};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MANAGER: &str = "system:kube-controller-manager";
const REPLICA_SETS: &str = "system:serviceaccount:kube-system:replicaset-controller";

async fn create(admin: &Client, plural: &str, kind: &str, name: &str, mut object: Value) {
    object["apiVersion"] = "admissionregistration.k8s.io/v1".into();
    object["kind"] = kind.into();
    object["metadata"] = json!({"name": name});
    admin.post(&format!("{GROUP}/{plural}"), &object).await.expect(201);
}

async fn enforce(admin: &Client, name: &str, operation: &str, expression: &str) {
    let spec = json!({"matchConstraints": {"resourceRules": [rule(operation)]}, "validations": [{"expression": expression}]});
    create(admin, "validatingadmissionpolicies", "ValidatingAdmissionPolicy", name, json!({"spec": spec}))
        .await;
    let binding = json!({"spec": {"policyName": name, "validationActions": ["Deny"]}});
    create(admin, "validatingadmissionpolicybindings", "ValidatingAdmissionPolicyBinding", name, binding)
        .await;
}

/// Creates a ReplicaSet, and waits until its status or its pod has the text.
async fn replicate(admin: &Client, expected: &str) {
    let labels = json!({"app": "web"});
    let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web"}, "spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}},
    }});
    let path = "/apis/apps/v1/namespaces/default/replicasets";
    admin.post(path, &set).await.expect(201);
    until(|| admin.get(path), |sets| sets.body["items"][0]["status"].to_string().contains(expected)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_sees_the_account_of_a_controller_unless_it_names_the_controller_manager() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let _controllers = cluster.start_controllers();
    let is_user = |name: &str| format!("request.userInfo.username == '{name}'");
    enforce(&admin, "account", "CREATE v1 pods", &is_user(REPLICA_SETS)).await;
    enforce(
        &admin,
        "group",
        "CREATE v1 pods",
        "'system:serviceaccounts:kube-system' in request.userInfo.groups",
    )
    .await;
    enforce(&admin, "manager", "CREATE v1 pods", &is_user(MANAGER)).await;
    replicate(&admin, r#""replicas":1"#).await;

    enforce(&admin, "nobody", "DELETE v1 secrets", &is_user("nobody")).await;
    enforce(
        &admin,
        "namespaces",
        "DELETE v1 configmaps",
        &is_user("system:serviceaccount:kube-system:namespace-controller"),
    )
    .await;
    admin.post("/api/v1/namespaces", &json!({"metadata": {"name": "shop"}})).await.expect(201);
    for resource in ["secrets", "configmaps"] {
        admin
            .post(&format!("/api/v1/namespaces/shop/{resource}"), &json!({"metadata": {"name": "a"}}))
            .await
            .expect(201);
    }
    admin.delete("/api/v1/namespaces/shop").await.expect(200);
    admin.until_code("/api/v1/namespaces/shop/configmaps/a", 404).await;
    let stuck = until(|| admin.get("/api/v1/namespaces/shop"), |found| found.text.contains("'nobody'")).await;
    assert!(!stuck.text.contains("Status {"), "{}", stuck.text);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_may_admit_a_controller_under_either_name() {
    for (admitted, callers, status) in [
        (REPLICA_SETS, &[REPLICA_SETS][..], r#""replicas":1"#),
        (MANAGER, &[REPLICA_SETS, MANAGER], r#""replicas":1"#),
        ("nobody", &[REPLICA_SETS, MANAGER], "refuses system:serviceaccount:"),
    ] {
        let cluster = Cluster::start().await;
        let admin = cluster.admin();
        let _controllers = cluster.start_controllers();
        let hooks = Hooks::start(&cluster.pki, move |_, request| {
            match request["userInfo"]["username"].as_str().unwrap() {
                name if name == admitted => allow(),
                name => deny(&format!("refuses {name}")),
            }
        })
        .await;
        wait_for_server_config_maps(&admin).await;
        let configuration = json!({"webhooks": [hooks.webhook("pods", &[rule("CREATE v1 pods")])]});
        create(
            &admin,
            "validatingwebhookconfigurations",
            "ValidatingWebhookConfiguration",
            "pods",
            configuration,
        )
        .await;
        replicate(&admin, status).await;
        let reviews = hooks.reviews("/pods");
        let seen = reviews.iter().take(2).map(|review| review["userInfo"]["username"].as_str().unwrap());
        assert_eq!(Vec::from_iter(seen), callers);
        cluster.stop().await;
    }
}

#[tokio::test]
async fn other_users_cannot_take_the_name_of_a_controller() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    enforce(
        &admin,
        "account",
        "CREATE v1 secrets",
        &format!("request.userInfo.username == '{REPLICA_SETS}'"),
    )
    .await;
    let headers =
        [("content-type", "application/json"), (api::user::CONTROLLER_HEADER, "replicaset-controller")];
    let secret = json!({"metadata": {"name": "a"}}).to_string();
    for (user, code) in [("jane", 422), (MANAGER, 201)] {
        let client = cluster.user(user, &["system:masters"]);
        client
            .request(http::Method::POST, "/api/v1/namespaces/default/secrets", &headers, &secret)
            .await
            .expect(code);
    }
    cluster.stop().await;
}
