//! Regression tests for privilege escalations.

use apiserver::{AuditConfig, AuditMode, LogConfig};
use http::Method;
use serde_json::{Value, json};
use test_support::wait;

use crate::support::hooks::{HookResponse, Hooks, rule};
use crate::support::{Client, Cluster, JSON};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const APPLY: &[(&str, &str)] = &[("content-type", "application/apply-patch+yaml")];

/// Creates a user with these cluster-wide rules, and waits until the server applies them. The first rule names a
/// resource.
async fn user_with_rules(cluster: &Cluster, user: &str, rules: &Value) -> Client {
    let admin = cluster.admin();
    let client = cluster.user(user, &["system:authenticated"]);
    let group = "rbac.authorization.k8s.io";
    let role = json!({
        "apiVersion": format!("{group}/v1"), "kind": "ClusterRole", "metadata": {"name": user}, "rules": rules,
    });
    admin.post(&format!("{RBAC}/clusterroles"), &role).await.expect(201);
    let binding = json!({
        "apiVersion": format!("{group}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": user},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": user},
        "subjects": [{"apiGroup": group, "kind": "User", "name": user}],
    });
    admin.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.expect(201);
    let rule = &rules[0];
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {
        "resourceAttributes": {
            "verb": rule["verbs"][0], "group": rule["apiGroups"][0], "resource": rule["resources"][0],
            "name": rule["resourceNames"][0].as_str().unwrap_or_default(), "namespace": "default",
        },
    }});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    crate::support::until(|| client.post(path, &review), |review| review.body["status"]["allowed"] == true)
        .await;
    client
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_permission_for_one_object_excludes_others() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    for name in ["mine", "other"] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        admin.post(SECRETS, &secret).await.expect(201);
    }
    let rules = json!([{
        "verbs": ["get", "watch"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["mine"],
    }]);
    let user = user_with_rules(&cluster, "one-secret", &rules).await;
    let got = user.get(&format!("{SECRETS}/mine?watch=true")).await.expect(200);
    assert_eq!((&got["kind"], &got["metadata"]["name"]), (&json!("Secret"), &json!("mine")), "no watch");
    for path in [
        "/api/v1/watch/namespaces/default/secrets/mine?resourceVersion=0".to_owned(),
        format!("{SECRETS}?watch=true&fieldSelector=metadata.name%3Dmine&resourceVersion=0"),
    ] {
        let begun = tokio::sync::Notify::new();
        let seen = user.watch(&path, |events| {
            if events.len() == 1 {
                begun.notify_one();
            }
            events.len() > 1
        });
        let change = async {
            begun.notified().await;
            for (name, value) in [("other", "1"), ("mine", path.as_str())] {
                let patch = json!({"stringData": {"k": value}});
                admin.merge(&format!("{SECRETS}/{name}"), &patch).await.expect(200);
            }
        };
        let (events, ()) = tokio::join!(seen, change);
        assert!(
            events.iter().all(|event| event["object"]["metadata"]["name"] == "mine"),
            "{path}: {events:?}"
        );
    }
    user.get(&format!("{SECRETS}?watch=true")).await.expect(403);
    user.get(&format!("{SECRETS}/other?watch=true")).await.expect(403);
    user.get(&format!("{SECRETS}?watch=true&fieldSelector=metadata.name%3Dother")).await.expect(403);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn update_and_patch_permissions_do_not_allow_create() {
    let cluster = Cluster::start().await;
    let rules = json!([{
        "verbs": ["patch", "update", "get"], "apiGroups": ["", "coordination.k8s.io"],
        "resources": ["configmaps", "leases"],
    }]);
    let user = user_with_rules(&cluster, "changes", &rules).await;
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "new"}}).to_string();
    let path = format!("{MAPS}/new?fieldManager=m");
    let refused = user.request(Method::PATCH, &path, APPLY, &map).await.expect(403);
    let message = refused["message"].as_str().unwrap();
    assert!(message.contains("cannot create resource \"configmaps\""), "{message}");
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "new"}, "spec": {}});
    user.put(&format!("{LEASES}/new"), &lease).await.expect(403);
    // Existing objects can be changed with these permissions.
    let admin = cluster.admin();
    admin.request(Method::PATCH, &path, APPLY, &map).await.expect(201);
    user.request(Method::PATCH, &path, APPLY, &map).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn aggregation_labels_cannot_escalate_permissions() {
    let cluster = Cluster::start().await;
    let rules = json!([{
        "verbs": ["patch", "get"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["clusterroles"],
    }]);
    let user = user_with_rules(&cluster, "labels-roles", &rules).await;
    let label = json!({"metadata": {"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}});
    let refused = user.merge(&format!("{RBAC}/clusterroles/cluster-admin"), &label).await.expect(403);
    let message = refused["message"].as_str().unwrap();
    assert!(message.contains("attempting to grant RBAC permissions not currently held"), "{message}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subresources_reject_objects_of_other_kinds() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let labels = json!({"app": "a"});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"replicas": 0, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]},
        }},
    });
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    admin.post(deployments, &deployment).await.expect(201);
    let bodies = [
        json!([]),
        json!("text"),
        json!(7),
        json!({"metadata": "x"}),
        json!({"metadata": []}),
        json!({"kind": "Pod"}),
        json!({"metadata": {"annotations": {"a": 1}}}),
    ];
    for path in [
        "/api/v1/namespaces/default/pods/p/eviction",
        "/api/v1/namespaces/default/pods/p/binding",
        "/api/v1/namespaces/default/bindings",
        "/api/v1/namespaces/default/serviceaccounts/default/token",
    ] {
        for body in &bodies {
            let answer = admin.post(path, body).await;
            assert_eq!(answer.code, 400, "{path} {body}: {}", answer.text);
        }
    }
    let scale = format!("{deployments}/d/scale");
    for replicas in [json!("3"), json!(3_000_000_000_u64), json!([])] {
        let spec = json!({"spec": {"replicas": replicas}});
        admin.put(&scale, &spec).await.expect(400);
        admin.merge(&scale, &spec).await.expect(400);
        let whole = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": replicas}});
        let path = format!("{scale}?fieldManager=m");
        admin.request(Method::PATCH, &path, APPLY, &whole.to_string()).await.expect(400);
    }
    admin.merge(&scale, &json!({"spec": {"replicas": 3}})).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn too_deeply_nested_objects_are_rejected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "deep"}, "data": {"k": "v"}});
    admin.post(MAPS, &map).await.expect(201);
    let deep = format!("{}{{}}{}", "{\"f:a\":".repeat(115), "}".repeat(115));
    let patch =
        format!("[{{\"op\":\"add\",\"path\":\"/metadata/managedFields/0/fieldsV1/f:a\",\"value\":{deep}}}]");
    let headers = [("content-type", "application/json-patch+json")];
    let refused = admin.request(Method::PATCH, &format!("{MAPS}/deep"), &headers, &patch).await.expect(400);
    assert!(refused["message"].as_str().unwrap().contains("levels deep"), "{refused}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_paths_are_rejected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
    admin.post(MAPS, &map).await.expect(201);
    // Without a namespace this would delete the objects of all namespaces.
    admin.delete("/api/v1/configmaps").await.expect(405);
    admin.get(&format!("{MAPS}/a%2Fb")).await.expect(400);
    admin.get(&format!("{MAPS}/a")).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_disconnected_clients_are_audited() {
    let folder = tempfile::tempdir().unwrap();
    let policy = folder.path().join("policy.yaml");
    let text = "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules: [{level: Request}]\n";
    std::fs::write(&policy, text).unwrap();
    let path = folder.path().join("audit.log");
    let mut log = LogConfig::new(&path);
    log.mode = AuditMode::BlockingStrict;
    let audit = AuditConfig { policy_file: policy, log: Some(log), webhook: None };
    let cluster = Cluster::start_with(|config| config.audit = Some(audit)).await;
    let admin = cluster.admin();
    // The webhook responds only after its client has disconnected.
    let hooks = Hooks::start(&cluster.pki, |_, _| HookResponse::Delayed).await;
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "slow"}, "webhooks": [hooks.webhook("slow", &[rule("CREATE v1 configmaps")])],
    });
    let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    admin.post(configurations, &configuration).await.expect(201);
    let client = cluster.admin();
    let leaving = tokio::spawn(async move {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "left"}}).to_string();
        client.request(Method::POST, MAPS, &[JSON[0], ("audit-id", "left-1")], &map).await
    });
    // The webhook is also called for the server's own requests.
    let is_called = |reviews: &Vec<Value>| reviews.iter().any(|request| request["name"] == "left");
    wait::until_async("the webhook is called", async || wait::check(hooks.reviews("/slow"), is_called)).await;
    leaving.abort();
    let event = wait::until_async("the request is audited", async || {
        let text = std::fs::read_to_string(&path).unwrap();
        let mut events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        events.find(|event| event["auditID"] == "left-1").ok_or_else(|| text.clone())
    })
    .await;
    assert_eq!(
        (&event["stage"], &event["responseStatus"]["code"]),
        (&json!("ResponseComplete"), &json!(504))
    );
    assert_eq!(event["requestObject"]["metadata"]["name"], "left");
    hooks.release();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parts_of_a_claims_status_need_their_own_permissions() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let status = format!("{CLAIMS}/c/status");
    let rule = |resource: &str, verb: &str, names: &[&str]| json!({"apiGroups": ["resource.k8s.io"], "resources": [resource], "verbs": [verb], "resourceNames": names});
    for (user, rule_of_part) in [
        ("allocator", rule("resourceclaims/binding", "patch", &[])),
        ("driver", rule("resourceclaims/driver", "arbitrary-node:patch", &["a.example.com"])),
    ] {
        let role = json!({"metadata": {"name": user}, "rules": [rule("resourceclaims/status", "patch", &[]), rule_of_part]});
        admin.post(&format!("{RBAC}/clusterroles"), &role).await.expect(201);
        let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user}});
        admin.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.expect(201);
    }
    let requests = json!([{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2}}]);
    admin
        .post(CLAIMS, &json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": requests}}}))
        .await
        .expect(201);
    let result = |driver: &str| json!({"request": "r", "driver": driver, "pool": "p", "device": "d"});
    let allocation =
        json!({"allocation": {"devices": {"results": [result("a.example.com"), result("b.example.com")]}}});
    let devices = |driver: &str| json!({"devices": [{"driver": driver, "pool": "p", "device": "d"}]});
    for (user, change, needed) in [
        ("driver", &allocation, Some("requires resource=\"resourceclaims/binding\", verb=\"patch\"")),
        ("allocator", &allocation, None),
        ("allocator", &devices("a.example.com"), Some("verb=\"[arbitrary-node:patch]\"")),
        ("driver", &devices("b.example.com"), Some("requires resource=\"resourceclaims/driver\"")),
        ("driver", &devices("a.example.com"), None),
        ("allocator", &json!({"allocation": null, "devices": null}), None),
    ] {
        let client = cluster.user(user, &[]);
        let patch = json!({"status": change});
        let response =
            crate::support::until(|| client.merge(&status, &patch), |response| response.code != 403).await;
        let body = response.expect(if needed.is_some() { 422 } else { 200 });
        assert!(needed.is_none_or(|text| body["message"].as_str().unwrap().contains(text)), "{body}");
    }
    cluster.stop().await;
}
