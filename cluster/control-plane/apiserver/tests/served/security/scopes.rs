//! Authorization and execution use the same namespace, whatever form the path has.

use http::Method;
use serde_json::{Value, json};

use crate::support::{Client, Cluster, JSON};

const NAMESPACES: &str = "/api/v1/namespaces";
const CUSTOM: &str = "/apis/example.com/v1/namespaces";

fn namespace(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
}

/// Returns the definition of a cluster-scoped custom resource with the same plural as Namespaces.
fn definition() -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "namespaces.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster",
            "names": {"plural": "namespaces", "singular": "space", "kind": "Space"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    })
}

/// Creates a user with all permissions in the namespace `mine`, a common setup for tenants.
async fn tenant(cluster: &Cluster) -> Client {
    let admin = cluster.admin();
    let tenant = cluster.user("tenant", &["system:authenticated"]);
    let group = "rbac.authorization.k8s.io";
    let binding = json!({
        "apiVersion": format!("{group}/v1"), "kind": "RoleBinding", "metadata": {"name": "tenant"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": group, "kind": "User", "name": "tenant"}],
    });
    admin.post(&format!("/apis/{group}/v1/namespaces/mine/rolebindings"), &binding).await.expect(201);
    tenant.until_code(&format!("{NAMESPACES}/mine"), 200).await;
    tenant
}

/// Returns the status code of each request (method and path).
async fn codes(client: &Client, table: &[(Method, String)]) -> Vec<(String, u16)> {
    let mut found = Vec::new();
    for (method, path) in table {
        let content = match *method {
            Method::PATCH => ("content-type", "application/merge-patch+json"),
            _ => JSON[0],
        };
        let body = match *method {
            Method::GET | Method::DELETE => String::new(),
            _ => namespace("other").to_string(),
        };
        let answer = client.request(method.clone(), path, &[content], &body).await;
        found.push((format!("{method} {path}"), answer.code.as_u16()));
    }
    found
}

/// Returns all kinds of requests for this collection, and for the object `other` in it.
fn forms(collection: &str) -> Vec<(Method, String)> {
    let object = format!("{collection}/other");
    let (root, rest) = collection.split_at(collection.find("/v1/").unwrap() + 4);
    let mut forms = vec![
        (Method::GET, collection.to_owned()),
        (Method::GET, format!("{collection}?watch=true&timeoutSeconds=1")),
        (Method::GET, format!("{root}watch/{rest}?timeoutSeconds=1")),
        (Method::GET, format!("{root}watch/{rest}/other?timeoutSeconds=1")),
        (Method::GET, format!("{collection}?fieldSelector=metadata.name%3Dother")),
        (Method::POST, collection.to_owned()),
        (Method::DELETE, collection.to_owned()),
    ];
    for sub in ["", "/status", "/finalize", "/proxy/"] {
        for method in [Method::GET, Method::PUT, Method::PATCH, Method::POST, Method::DELETE] {
            forms.push((method, format!("{object}{sub}")));
        }
    }
    forms
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_permissions_do_not_apply_elsewhere() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    for name in ["mine", "other"] {
        admin.post(NAMESPACES, &namespace(name)).await.expect(201);
    }
    admin.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition()).await.expect(201);
    let space = json!({"apiVersion": "example.com/v1", "kind": "Space", "metadata": {"name": "mine"}});
    admin.post(CUSTOM, &space).await.expect(201);
    let before = admin.get(&format!("{NAMESPACES}/other")).await.expect(200);
    let tenant = tenant(&cluster).await;
    let below = forms(&format!("{NAMESPACES}/mine/namespaces"));
    for client in [&tenant, &admin] {
        for (form, code) in codes(client, &below).await {
            assert_eq!(code, 404, "{form}");
        }
    }
    let elsewhere = [
        forms(NAMESPACES),
        forms(CUSTOM),
        forms(&format!("{NAMESPACES}/other/configmaps")),
        vec![
            (Method::GET, format!("{CUSTOM}/mine")),
            (Method::DELETE, format!("{CUSTOM}/mine")),
            (Method::GET, format!("{NAMESPACES}/mine%2F..%2Fother")),
            (Method::DELETE, format!("{NAMESPACES}//other")),
            (Method::DELETE, format!("{NAMESPACES}/mine//namespaces/other")),
            (Method::DELETE, format!("{NAMESPACES}/mine/../other")),
            (Method::DELETE, format!("{NAMESPACES}/mine/%6eamespaces/other")),
            (Method::DELETE, "/api/v1/%6eamespaces/other".to_owned()),
        ],
    ];
    for (form, code) in codes(&tenant, &elsewhere.concat()).await {
        assert!(matches!(code, 400 | 403 | 404), "{form}: {code}");
    }
    assert_eq!(admin.get(&format!("{NAMESPACES}/other")).await.expect(200), before);
    // The user has access to their own namespace.
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    tenant.merge(&format!("{NAMESPACES}/mine"), &label).await.expect(200);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn path_scope_must_match_the_resource_scope() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    for resource in kinds::ResourceSet::builtin().iter() {
        let root = match resource.group.as_str() {
            "" => format!("/api/{}", resource.version),
            group => format!("/apis/{group}/{}", resource.version),
        };
        let plural = &resource.plural;
        let table: Vec<(Method, String, u16)> = match resource.namespaced {
            false => {
                let below = format!("{root}/namespaces/default/{plural}");
                vec![
                    (Method::GET, below.clone(), 404),
                    (Method::POST, below.clone(), 404),
                    (Method::GET, format!("{below}/x"), 404),
                    (Method::DELETE, format!("{below}/x"), 404),
                ]
            }
            // Requests for all namespaces can only read.
            true => vec![
                (Method::POST, format!("{root}/{plural}"), 405),
                (Method::DELETE, format!("{root}/{plural}"), 405),
                (Method::GET, format!("{root}/{plural}/x"), 404),
                (Method::DELETE, format!("{root}/{plural}/x"), 404),
            ],
        };
        for (method, path, expected) in table {
            let answer = admin.request(method.clone(), &path, &JSON, "{}").await;
            assert_eq!(answer.code.as_u16(), expected, "{method} {path}: {}", answer.text);
        }
    }
    cluster.stop().await;
}
