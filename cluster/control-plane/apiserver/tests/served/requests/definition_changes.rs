//! Custom resources that were stored under an earlier form of their definition, or are written while it changes.

use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use store::{Op, Put, Txn};
use test_support::wait;

use crate::support::hooks::{HookResponse, Hooks};
use crate::support::{ApiResponse, Client, Cluster};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const BOATS: &str = "/apis/example.com/v2/namespaces/default/boats";
const KEYS: &str = "/example.com/boats/default";

/// Returns v1 and v2, whose specs have these selectable strings.
fn versions(storage: &str, fields: &[&str]) -> Value {
    let properties: Value = fields.iter().map(|name| (*name, json!({"type": "string"}))).collect();
    let selectable: Value = fields.iter().map(|name| json!({"jsonPath": format!(".spec.{name}")})).collect();
    let schema =
        json!({"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}});
    let version = |name: &str| {
        json!({"name": name, "served": true, "storage": name == storage, "selectableFields": selectable,
            "schema": {"openAPIV3Schema": schema}})
    };
    ["v1", "v2"].map(version).into()
}

async fn define(admin: &Client, versions: Value) {
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"},
        "versions": versions});
    admin
        .post(DEFINITIONS, &json!({"metadata": {"name": "boats.example.com"}, "spec": spec}))
        .await
        .expect(201);
}

async fn redefine(admin: &Client, versions: Value) {
    let patch = json!({"spec": {"versions": versions}});
    admin.merge(&format!("{DEFINITIONS}/boats.example.com"), &patch).await.expect(200);
}

/// Writes without conversion, as encryption, an import and servers of release 0.3 do.
async fn store_directly(cluster: &Cluster, version: &str, spec: &Value) {
    let head =
        format!(r#"{{"kind":"Boat","apiVersion":"example.com/{version}","metadata":{{"resourceVersion":""#);
    let put = Put {
        key: format!("{KEYS}/argo"),
        value: format!(r#"{head}","name":"argo","namespace":"default"}},"spec":{spec}}}"#).into(),
        splice_at: Some(head.len() as u32),
        ..Put::default()
    };
    cluster.store.propose(Txn { preconditions: Vec::new(), ops: vec![Op::Put(put)] }).await.unwrap();
}

async fn stored(cluster: &Cluster) -> Value {
    let view = cluster.store.view(store::Consistency::Linearizable).await.unwrap();
    let object = view.get(&format!("{KEYS}/argo")).unwrap();
    serde_json::from_slice(&object.value.bytes()).unwrap()
}

async fn first_event(admin: &Client, path: &str) -> Value {
    admin.watch(path, |events| !events.is_empty()).await[0]["object"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_are_newer_than_their_definition_are_converted_pruned_and_selected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v2", &["a"])).await;
    let pruned = json!({"a": "x"});
    let unpruned = json!({"a": "x", "b": "y"});
    for (version, spec) in [("v2", &pruned), ("v1", &pruned), ("v2", &unpruned)] {
        let before = admin.get(BOATS).await.expect(200);
        let revision = before["metadata"]["resourceVersion"].as_str().unwrap();
        store_directly(&cluster, version, spec).await;
        let mut served = vec![admin.get(&format!("{BOATS}/argo")).await.expect(200)];
        for selector in ["", "spec.a%3Dx"] {
            let list = format!("{BOATS}?fieldSelector={selector}");
            served.push(admin.get(&list).await.expect(200)["items"][0].clone());
            served.push(first_event(&admin, &format!("{list}&watch=1")).await);
            served.push(first_event(&admin, &format!("{list}&watch=1&resourceVersion={revision}")).await);
        }
        for object in &served {
            assert_eq!(object["apiVersion"], "example.com/v2", "{served:?}");
            assert_eq!(object["spec"], pruned, "{served:?}");
        }
        let others = admin.get(&format!("{BOATS}?fieldSelector=spec.a%3Dz")).await.expect(200);
        assert_eq!(others["items"], json!([]));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_with_a_finalizer_does_not_bring_back_dropped_fields() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v2", &["a", "b"])).await;
    let boat =
        json!({"metadata": {"name": "argo", "finalizers": ["example.com/f"]}, "spec": {"a": "x", "b": "y"}});
    admin.post(BOATS, &boat).await.expect(201);
    redefine(&admin, versions("v2", &["a"])).await;
    let path = format!("{BOATS}/argo");
    admin.delete(&path).await.expect(200);
    assert_eq!(admin.get(&path).await.expect(200)["spec"], json!({"a": "x"}));
    assert_eq!(stored(&cluster).await["spec"], json!({"a": "x"}));
    cluster.stop().await;
}

async fn create(admin: &Client) -> ApiResponse {
    admin.post(BOATS, &json!({"metadata": {"name": "argo"}, "spec": {"a": "x", "b": "y"}})).await
}

/// Sends a write, which a webhook delays until `change` has finished.
async fn write_during(
    cluster: &Cluster,
    write: impl Future<Output = ApiResponse>,
    change: impl Future<Output = ()>,
) -> ApiResponse {
    const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    let admin = cluster.admin();
    let hooks = Hooks::start(&cluster.pki, |_, _| HookResponse::Delayed).await;
    let rule = json!({"apiGroups": ["example.com"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE", "DELETE"], "resources": ["boats"]});
    let webhook = hooks.webhook("delay", &[rule]);
    admin.post(WEBHOOKS, &json!({"metadata": {"name": "delay"}, "webhooks": [webhook]})).await.expect(201);
    let changing = async {
        wait::until_async("the webhook is called", async || !hooks.paths().is_empty()).await;
        change.await;
        hooks.release();
    };
    let (response, ()) = tokio::join!(write, changing);
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_is_repeated_with_the_changed_definition() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v1", &["a"])).await;
    write_during(&cluster, create(&admin), redefine(&admin, versions("v2", &["b"]))).await.expect(201);
    let boat = stored(&cluster).await;
    assert_eq!(boat["apiVersion"], "example.com/v2");
    assert_eq!(boat["spec"], json!({"b": "y"}));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_object_is_created_after_the_deletion_of_its_definition_began() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v2", &["a"])).await;
    let deletion = async {
        admin.delete(&format!("{DEFINITIONS}/boats.example.com")).await.expect(200);
    };
    write_during(&cluster, create(&admin), deletion).await.expect(405);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_does_not_prune_by_an_outdated_schema() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v1", &["a"])).await;
    let request = http::Request::get(format!("{BOATS}?watch=1&timeoutSeconds=30"));
    let unread = admin.send(request.body(Full::default()).unwrap()).await;
    redefine(&admin, versions("v1", &["a", "b"])).await;
    admin.post(BOATS, &json!({"metadata": {"name": "argo"}, "spec": {"b": "y"}})).await.expect(201);
    assert_eq!(unread.into_body().collect().await.unwrap().to_bytes(), "");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_patch_migrates_to_the_newest_storage_version() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v1", &["a"])).await;
    create(&admin).await.expect(201);
    let patch = async { admin.merge(&format!("{BOATS}/argo"), &json!({})).await };
    write_during(&cluster, patch, redefine(&admin, versions("v2", &["a"]))).await.expect(200);
    assert_eq!(stored(&cluster).await["apiVersion"], "example.com/v2");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_fields_follow_the_object_and_its_definition() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let count = async |selector: &str| {
        let list = admin.get(&format!("{BOATS}?fieldSelector={selector}")).await.expect(200);
        list["items"].as_array().unwrap().len()
    };
    let mut only_a = versions("v2", &["a", "b"]);
    for version in only_a.as_array_mut().unwrap() {
        version["selectableFields"] = json!([{"jsonPath": ".spec.a"}]);
    }
    define(&admin, only_a).await;
    create(&admin).await.expect(201);
    assert_eq!(count("spec.a%3Dz").await, 0);
    admin.merge(&format!("{BOATS}/argo"), &json!({"spec": {"a": "z"}})).await.expect(200);
    assert_eq!(count("spec.a%3Dz").await, 1);
    redefine(&admin, versions("v2", &["a", "b"])).await;
    assert_eq!(count("spec.b%3Dy").await, 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deletion_of_a_collection_is_not_repeated() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    define(&admin, versions("v2", &["a"])).await;
    admin
        .post(BOATS, &json!({"metadata": {"name": "argo", "finalizers": ["example.com/f"]}}))
        .await
        .expect(201);
    let deletion = async { admin.delete(BOATS).await };
    write_during(&cluster, deletion, redefine(&admin, versions("v2", &["b"]))).await.expect(503);
    cluster.stop().await;
}
