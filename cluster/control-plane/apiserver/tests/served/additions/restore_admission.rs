//! Admission for `trireme undo`: assumed namespaces, the precondition on a namespace's UID, and reserved claims.

use api::annotations::{RESERVED_CLAIMS, SWAP_LEASE};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use test_support::wait;

use crate::support::hooks::{HookResponse, Hooks, deny, rule};
use crate::support::{ApiResponse, Client, Cluster, until};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const NAMESPACES: &str = "/api/v1/namespaces";
const SHOP: &str = "/api/v1/namespaces/shop";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases";

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn claim(name: &str) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    object("v1", "PersistentVolumeClaim", name, spec)
}

fn pod() -> Value {
    object("v1", "Pod", "web", json!({"containers": [{"name": "main", "image": "i"}]}))
}

fn lease(claims: &str, age_seconds: i64, duration_seconds: i32) -> Value {
    let renewed = api::meta::micro_time(Timestamp::now() - SignedDuration::from_secs(age_seconds));
    let spec = json!({"renewTime": renewed, "leaseDurationSeconds": duration_seconds});
    let mut lease = object("coordination.k8s.io/v1", "Lease", SWAP_LEASE, spec);
    lease["metadata"]["annotations"][RESERVED_CLAIMS] = claims.into();
    lease
}

/// Returns the UID of the new namespace.
async fn create_shop(admin: &Client) -> String {
    let created = admin.post(NAMESPACES, &object("v1", "Namespace", "shop", json!({}))).await.expect(201);
    created["metadata"]["uid"].as_str().unwrap().to_owned()
}

async fn register(admin: &Client, webhook: Value) {
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"generateName": "hook-"}, "webhooks": [webhook],
    });
    admin.post(&format!("{ADMISSION}/validatingwebhookconfigurations"), &configuration).await.expect(201);
}

/// Creates a claim, and runs `change` between its admission and its commit. So the request is decided on an outdated view,
/// as on a follower that lags.
async fn create_during(cluster: &Cluster, name: &str, query: &str, change: impl Future) -> ApiResponse {
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| HookResponse::Delayed).await;
    let mut webhook = hooks.webhook("delay", &[rule("CREATE v1 persistentvolumeclaims")]);
    webhook["timeoutSeconds"] = 30.into();
    register(&admin, webhook).await;
    let meanwhile = async {
        let attempt = async || wait::check(hooks.paths().len(), |calls| *calls > 0);
        wait::until_async("the webhook is called", attempt).await;
        change.await;
        hooks.release();
    };
    let (path, claim) = (format!("{CLAIMS}?{query}"), claim(name));
    futures::future::join(admin.post(&path, &claim), meanwhile).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_runs_are_admitted_in_an_assumed_namespace() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| deny("by the webhook")).await;
    let mut webhook = hooks.webhook("deny", &[rule("CREATE v1 pods")]);
    webhook["namespaceSelector"] =
        json!({"matchLabels": {"check": "webhook", "kubernetes.io/metadata.name": "shop"}});
    register(&admin, webhook).await;
    let policy = json!({
        "matchConstraints": {
            "resourceRules": [rule("CREATE v1 pods")], "namespaceSelector": {"matchLabels": {"check": "policy"}},
        },
        "validations": [{"expression": "namespaceObject.metadata.annotations.team == 'a'", "message": "by the policy"}],
    });
    let binding = json!({"policyName": "team", "validationActions": ["Deny"]});
    for (plural, kind, spec) in [
        ("validatingadmissionpolicies", "ValidatingAdmissionPolicy", policy),
        ("validatingadmissionpolicybindings", "ValidatingAdmissionPolicyBinding", binding),
    ] {
        let body = object("admissionregistration.k8s.io/v1", kind, "team", spec);
        admin.post(&format!("{ADMISSION}/{plural}"), &body).await.expect(201);
    }
    let path = |metadata: &Value| {
        let encoded: String = form_urlencoded::byte_serialize(metadata.to_string().as_bytes()).collect();
        format!("{SHOP}/pods?dryRun=All&assumedNamespace={encoded}")
    };
    let restricted = json!({"labels": {"pod-security.kubernetes.io/enforce": "restricted"}});
    for (metadata, code, text) in [
        (json!({"labels": null}), 201, "kube-api-access"),
        (restricted.clone(), 403, "PodSecurity"),
        (json!({"labels": {"check": "webhook"}}), 400, "by the webhook"),
        (json!({"labels": {"check": "policy"}, "annotations": {"team": "a"}}), 201, "web"),
        (json!({"labels": {"check": "policy"}, "annotations": {"team": "b"}}), 422, "by the policy"),
        (json!({"labels": {"a": 1}}), 400, "invalid assumedNamespace"),
        (json!({"labels": {"a b": "c"}}), 422, "metadata.labels"),
    ] {
        let response = admin.post(&path(&metadata), &pod()).await;
        assert!(response.text.contains(text), "{metadata}: {}", response.text);
        response.expect(code);
    }
    let plain = path(&json!({}));
    admin.post(&plain.replace("dryRun=All&", ""), &pod()).await.expect(400);
    cluster.user("jane", &["system:authenticated"]).post(&plain, &pod()).await.expect(403);
    admin.post(&format!("{SHOP}/pods?dryRun=All"), &pod()).await.expect(404);

    // An existing namespace keeps its own labels.
    create_shop(&admin).await;
    admin.merge(SHOP, &json!({"metadata": restricted})).await.expect(200);
    admin.post(&plain, &pod()).await.expect(403);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_uid_holds_at_the_commit() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    admin.post(&format!("{CLAIMS}?namespaceUID=none"), &claim("data")).await.expect(409);
    let query = format!("namespaceUID={}", create_shop(&admin).await);
    let mut uid = String::new();
    let replace = async {
        admin.delete(SHOP).await.expect(200);
        admin.until_code(SHOP, 404).await;
        uid = create_shop(&admin).await;
    };
    let refusal = create_during(&cluster, "data", &query, replace).await.expect(409);
    assert_eq!(refusal["details"]["causes"][0]["reason"], "NamespaceUIDMismatch");

    let label = async { admin.merge(SHOP, &json!({"metadata": {"labels": {"a": "b"}}})).await.expect(200) };
    create_during(&cluster, "data", &format!("namespaceUID={uid}"), label).await.expect(201);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reservations_expire_and_hold_at_the_commit() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    create_shop(&admin).await;
    let path = format!("{LEASES}/{SWAP_LEASE}");
    for (claims, age, duration, code) in [
        ("logs data", 0, 300, 403),
        ("data", -60, 300, 403),
        ("data-0", 0, 300, 201),
        ("data", 31, 30, 201),
        ("data", 601, i32::MAX, 201),
        ("data", -86_400, 300, 201),
    ] {
        admin.post(LEASES, &lease(claims, age, duration)).await.expect(201);
        let response = admin.post(&format!("{CLAIMS}?dryRun=All"), &claim("data")).await;
        assert_eq!(response.code.as_u16(), code, "{claims} {age} {duration}: {}", response.text);
        admin.delete(&path).await.expect(200);
    }
    let reserve = async { admin.post(LEASES, &lease("data", 0, 300)).await.expect(201) };
    create_during(&cluster, "data", "", reserve).await.expect(403);
    let extend = async { admin.merge(&path, &lease("data logs", 0, 300)).await.expect(200) };
    create_during(&cluster, "logs", "", extend).await.expect(403);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stateful_set_waits_for_its_reserved_claim() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    create_shop(&admin).await;
    admin.post(LEASES, &lease("data-db-0", 0, 600)).await.expect(201);
    let spec = json!({
        "selector": {"matchLabels": {"a": "b"}}, "serviceName": "db", "volumeClaimTemplates": [claim("data")],
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": pod()["spec"]},
    });
    let set = object("apps/v1", "StatefulSet", "db", spec);
    admin.post("/apis/apps/v1/namespaces/shop/statefulsets", &set).await.expect(201);
    let (events, member) = (format!("{SHOP}/events"), format!("{SHOP}/pods/db-0"));
    until(|| admin.get(&events), |response| response.text.contains("reserved by the Lease")).await;
    admin.get(&member).await.expect(404);
    admin.post(&format!("{CLAIMS}?fieldManager=trireme-restore-1"), &claim("data-db-0")).await.expect(201);
    admin.until_code(&member, 200).await;
    cluster.stop().await;
}
