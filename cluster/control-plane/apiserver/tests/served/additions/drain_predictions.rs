//! Dry runs of evictions, and the predictions of `trireme why --if-drained` that use them.

use crate::support::{Client, Cluster, until};
use api::annotations::DELETE_PROTECTION;
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
const RBAC: &str = "rbac.authorization.k8s.io/v1";

/// Creates a cluster-scoped object with the name `drain`.
async fn create(admin: &Client, version: &str, kind: &str, mut object: Value) {
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    object["metadata"] = json!({"name": "drain"});
    let plural = format!("{}s", kind.to_lowercase()).replace("ys", "ies");
    admin.post(&format!("/apis/{version}/{plural}"), &object).await.expect(201);
}

async fn create_pod(admin: &Client, name: &str) -> Value {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]}});
    admin.post(PODS, &pod).await.expect(201)
}

async fn create_account(admin: &Client) {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    let created = admin.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    assert!(created.code == 201 || created.code == 409, "{}", created.text);
}

fn evictions() -> Value {
    json!({"resourceRules": [{"apiGroups": [""], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["pods/eviction"]}]})
}

async fn require(admin: &Client, expression: &str) {
    let spec = json!({"matchConstraints": evictions(), "validations": [{"expression": expression, "message": "not today"}]});
    create(admin, ADMISSION, "ValidatingAdmissionPolicy", json!({"spec": spec})).await;
    let binding = json!({"spec": {"policyName": "drain", "validationActions": ["Deny"]}});
    create(admin, ADMISSION, "ValidatingAdmissionPolicyBinding", binding).await;
}

async fn until_dry_run(admin: &Client, pod: &str, code: u16) {
    let path = format!("{PODS}/{pod}/eviction");
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}, "deleteOptions": {"dryRun": ["All"]}});
    until(|| admin.post(&path, &eviction), |answer| answer.code == code).await;
}

async fn predict(cluster: &Cluster, group: &str) -> String {
    let client = client::in_process(cluster.api.in_process("ada", &[group]));
    let describe = move || why::drain::describe(&|| Ok(client.clone()), "n1", None, false);
    tokio::task::spawn_blocking(describe).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prediction_asks_admission_or_says_that_it_could_not() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}});
    admin.post("/api/v1/nodes", &node).await.expect(201);
    create_account(&admin).await;
    create_pod(&admin, "plain").await;
    create_pod(&admin, "ruled").await;
    let pod = create_pod(&admin, "owner").await;
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "owner", "uid": pod["metadata"]["uid"]});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "annotations": {DELETE_PROTECTION: "true"}, "ownerReferences": [owner]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    admin.post("/api/v1/namespaces/default/persistentvolumeclaims", &claim).await.expect(201);
    let before = admin.get(PODS).await.expect(200);
    require(&admin, "request.name != 'ruled'").await;
    until_dry_run(&admin, "ruled", 422).await;

    let answer = predict(&cluster, "system:masters").await;
    for part in
        ["would not finish", "owner  blocks", "the protected", "plain  ends", "ruled  blocks", "not today"]
    {
        assert!(answer.contains(part), "{part}: {answer}");
    }
    assert_eq!(admin.get(PODS).await.expect(200)["items"], before["items"]);

    let role = json!({"rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["list"]}]});
    create(&admin, RBAC, "ClusterRole", role).await;
    let reference =
        |kind: &str| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": kind, "name": "drain"});
    let binding = json!({"roleRef": reference("ClusterRole"), "subjects": [reference("Group")]});
    create(&admin, RBAC, "ClusterRoleBinding", binding).await;
    cluster.user("ada", &["drain"]).until_code(PODS, 200).await;
    let answer = predict(&cluster, "drain").await;
    for part in ["the check is incomplete", "3 would end", "missing permission: create pods/eviction"] {
        assert!(answer.contains(part), "{part}: {answer}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_cannot_turn_a_dry_run_into_an_eviction() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    create_account(&admin).await;
    let pod = create_pod(&admin, "a").await;
    // With this policy, a success proves that the mutation was applied.
    require(&admin, "!has(object.deleteOptions)").await;
    until_dry_run(&admin, "a", 422).await;
    let patch = json!({"expression": "[JSONPatch{op: 'remove', path: '/deleteOptions'}]"});
    let spec = json!({"matchConstraints": evictions(), "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": patch}]});
    create(&admin, ADMISSION, "MutatingAdmissionPolicy", json!({"spec": spec})).await;
    create(&admin, ADMISSION, "MutatingAdmissionPolicyBinding", json!({"spec": {"policyName": "drain"}}))
        .await;
    until_dry_run(&admin, "a", 201).await;
    assert_eq!(admin.get(&format!("{PODS}/a")).await.expect(200), pod);
    cluster.stop().await;
}
