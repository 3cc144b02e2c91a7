//! The deletion of a CustomResourceDefinition takes its objects and their dependents, whoever wrote the definition.

use serde_json::{Value, json};

use crate::support::{Client, Cluster};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/boats.example.com";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn definition(is_served: bool) -> Value {
    let version = json!({"name": "v1", "served": is_served, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    json!({"metadata": {"name": "boats.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"}, "versions": [version]}})
}

async fn create_boat(admin: &Client, namespace: &str) -> Value {
    let boat = json!({"apiVersion": "example.com/v1", "kind": "Boat", "metadata": {"name": "argo"}});
    admin.post(&format!("/apis/example.com/v1/namespaces/{namespace}/boats"), &boat).await.expect(201)
}

async fn namespaces_of_boats(admin: &Client) -> Vec<Value> {
    let list = admin.get("/apis/example.com/v1/boats").await.expect(200);
    list["items"].as_array().unwrap().iter().map(|boat| boat["metadata"]["namespace"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_definition_is_removed_after_its_objects_and_their_dependents() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let mut created = admin.post(DEFINITIONS, &definition(true)).await.expect(201);
    for (path, is_served) in [(DEFINITION, true), (DEFINITIONS, false)] {
        let uid = create_boat(&admin, "default").await["metadata"]["uid"].clone();
        let owner = json!({"apiVersion": "example.com/v1", "kind": "Boat", "name": "argo", "uid": uid});
        admin
            .post(SECRETS, &json!({"metadata": {"name": "log", "ownerReferences": [owner]}}))
            .await
            .expect(201);
        let mut replacement = definition(is_served);
        replacement["metadata"]["resourceVersion"] = created["metadata"]["resourceVersion"].clone();
        admin.put(DEFINITION, &replacement).await.expect(200);

        admin.delete(path).await.expect(200);
        admin.until_code(DEFINITION, 404).await;
        // A new leader could not collect it any more.
        admin.get(&format!("{SECRETS}/log")).await.expect(404);
        created = admin.post(DEFINITIONS, &definition(true)).await.expect(201);
        assert!(namespaces_of_boats(&admin).await.is_empty());
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_of_a_forced_deletion_return_only_in_their_own_namespace() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let create_namespace = async |name: &str| {
        admin.post("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await.expect(201);
    };
    admin.post(DEFINITIONS, &definition(true)).await.expect(201);
    for name in ["gone", "reused", "stays"] {
        create_namespace(name).await;
        create_boat(&admin, name).await;
    }
    admin.delete(DEFINITION).await.expect(200);
    admin.merge(DEFINITION, &json!({"metadata": {"finalizers": null}})).await.expect(200);
    let _controllers = cluster.start_controllers();
    for path in ["/api/v1/namespaces/gone", "/api/v1/namespaces/reused"] {
        admin.delete(path).await.expect(200);
        admin.until_code(path, 404).await;
    }
    create_namespace("reused").await;

    let response = admin.post(DEFINITIONS, &definition(true)).await;
    let warning = response.headers["warning"].to_str().unwrap();
    assert!(warning.contains("has left objects (1)"), "{warning}");
    assert_eq!(namespaces_of_boats(&admin).await, ["stays"]);
    cluster.stop().await;
}
