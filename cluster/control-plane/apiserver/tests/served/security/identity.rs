//! Authentication and authorization: client certificates, tokens, impersonation, RBAC.

use crate::support::{Client, Cluster};
use serde_json::{Value, json};

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn bind(admin: &Client, namespace: &str, role: &str, user: &str) {
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": format!("{user}-{role}")},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user}],
    });
    admin.post(&format!("{ROLES}/namespaces/{namespace}/rolebindings"), &binding).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn rbac_roles_authorize_and_prevent_escalation() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let ada = cluster.user("ada", &[]);
    let pods = "/api/v1/namespaces/default/pods";
    let refused = ada.get(pods).await.expect(403);
    assert_eq!(
        refused["message"],
        "pods is forbidden: User \"ada\" cannot list resource \"pods\" in API group \"\" in the namespace \"default\""
    );
    bind(&admin, "default", "admin", "ada").await;
    ada.until_code(pods, 200).await;
    ada.get("/api/v1/nodes").await.expect(403);
    let role = |verbs: Value, resource: &str| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"generateName": "r-"},
            "rules": [{"apiGroups": [""], "resources": [resource], "verbs": verbs}],
        })
    };
    let roles = format!("{ROLES}/namespaces/default/roles");
    ada.post(&roles, &role(json!(["get"]), "pods")).await.expect(201);
    ada.post(&roles, &role(json!(["get"]), "nodes")).await.expect(403);
    let to_root = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", "metadata": {"name": "root"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"}],
    });
    ada.post(&format!("{ROLES}/namespaces/default/rolebindings"), &to_root).await.expect(403);
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"namespace": "default", "verb": "create", "resource": "pods"}},
    });
    let answer = ada.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
    assert_eq!(answer.expect(201)["status"]["allowed"], true);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn impersonation_requires_a_permission() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let ada = cluster.user("ada", &[]);
    let self_review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).to_string();
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let headers =
        [("content-type", "application/json"), ("impersonate-user", "bob"), ("impersonate-group", "devs")];
    let post = || http::Method::POST;
    let answer = admin.request(post(), path, &headers, &self_review).await.expect(201);
    let user = &answer["status"]["userInfo"];
    assert_eq!(user["username"], "bob");
    assert_eq!(user["groups"], json!(["devs", "system:authenticated"]));
    assert_eq!(ada.request(post(), path, &headers, &self_review).await.code, 403);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn impersonation_can_be_limited_to_some_requests() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let ada = cluster.user("ada", &[]);
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "as-bob"},
        "rules": [
            {"apiGroups": ["authentication.k8s.io"], "resources": ["users"], "resourceNames": ["bob"],
                "verbs": ["impersonate:user-info"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["impersonate-on:user-info:list"]},
            {"apiGroups": [""], "resources": ["pods"], "verbs": ["impersonate-on:user-info:get"]},
        ],
    });
    admin.post(&format!("{ROLES}/clusterroles"), &role).await.expect(201);
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "as-bob"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "as-bob"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ada"}],
    });
    admin.post(&format!("{ROLES}/clusterrolebindings"), &binding).await.expect(201);
    let bob = cluster.user("bob", &[]);
    bind(&admin, "default", "view", "bob").await;
    let pods = "/api/v1/namespaces/default/pods";
    bob.until_code(pods, 200).await;
    let get = |path: &'static str, name: &'static str| {
        let ada = ada.clone();
        async move { ada.request(http::Method::GET, path, &[("impersonate-user", name)], "").await }
    };
    get(pods, "bob").await.expect(200);
    let services = get("/api/v1/namespaces/default/services", "bob").await.expect(403);
    assert_eq!(
        services["message"],
        "services is forbidden: User \"ada\" cannot impersonate-on:user-info:list resource \"services\" in API group \"\" in the namespace \"default\""
    );
    get(pods, "eve").await.expect(403);
    let why = "/trireme/v1/namespaces/default/pods/missing/why";
    for path in [why, "/trireme/v1/namespaces/default/pods/missing/history"] {
        let refused = get(path, "bob").await.expect(403);
        assert_eq!(refused["message"], "this path is not available with constrained impersonation");
    }
    for (name, code) in [("bob", 404), ("eve", 403)] {
        admin.request(http::Method::GET, why, &[("impersonate-user", name)], "").await.expect(code);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn service_account_tokens_are_valid_while_their_bound_object_exists() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"},
        "spec": {"containers": [{"name": "c", "image": "busybox"}]},
    });
    admin.post("/api/v1/namespaces/default/pods", &pod).await.expect(201);
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
        "spec": {"expirationSeconds": 600, "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "p"}},
    });
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let token = admin.post(path, &request).await.expect(201)["status"]["token"].clone();
    let review = |audiences: Value| {
        let admin = admin.clone();
        let token = token.clone();
        async move {
            let review = json!({
                "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
                "spec": {"token": token, "audiences": audiences},
            });
            admin.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.expect(201)["status"]
                .clone()
        }
    };
    let known = review(json!([])).await;
    assert_eq!(known["authenticated"], true, "{known}");
    assert_eq!(known["user"]["username"], "system:serviceaccount:default:default");
    assert_eq!(known["user"]["extra"]["authentication.kubernetes.io/pod-name"], json!(["p"]));
    assert!(review(json!(["somebody-else"])).await["authenticated"].is_null());
    admin.delete("/api/v1/namespaces/default/pods/p?gracePeriodSeconds=0").await.expect(200);
    assert!(review(json!([])).await["authenticated"].is_null());
    let mut short = request.clone();
    short["spec"]["expirationSeconds"] = 60.into();
    admin.post(path, &short).await.expect(422);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_of_a_former_leader_are_fenced() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "boss"},
        "spec": {"holderIdentity": "s1", "leaseTransitions": 1, "leaseDurationSeconds": 2},
    });
    admin.post(leases, &lease).await.expect(201);
    let map =
        |name: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}).to_string();
    let write = |epoch: &'static str, body: String| {
        let admin = admin.clone();
        async move {
            let fence = format!("kube-system/boss/{epoch}");
            let headers = [("content-type", "application/json"), ("trireme-fence", fence.as_str())];
            let path = "/api/v1/namespaces/default/configmaps";
            admin.request(http::Method::POST, path, &headers, &body).await
        }
    };
    write("s1%2F1", map("a")).await.expect(201);
    admin
        .merge(&format!("{leases}/boss"), &json!({"spec": {"holderIdentity": "s2", "leaseTransitions": 2}}))
        .await
        .expect(200);
    let refused = write("s1%2F1", map("b")).await.expect(409);
    assert!(refused["message"].as_str().unwrap().contains("fenced"), "{refused}");
    admin.get("/api/v1/namespaces/default/configmaps/b").await.expect(404);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificates_are_credentials_with_an_id() {
    let cluster = Cluster::start().await;
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}).to_string();
    let length = review.len();
    let request = format!(
        "POST /apis/authentication.k8s.io/v1/selfsubjectreviews HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n{review}"
    );
    let answer = crate::nodes::tunnels::exchange(&cluster, &request).await;
    let expected = "\"authentication.kubernetes.io/credential-id\":[\"X509SHA256=";
    assert!(answer.contains(expected), "{answer}");
    cluster.stop().await;
}
