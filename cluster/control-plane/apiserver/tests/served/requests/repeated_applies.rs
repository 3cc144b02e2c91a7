//! A repeated apply skips work, but has the same result.

use http::Method;
use serde_json::{Value, json};

use crate::support::{ApiResponse, Client, Cluster};

const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/web";

fn deployment(replicas: u32) -> Value {
    let labels = json!({"app": "web"});
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "a:1"}]}});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}})
}

async fn apply(client: &Client, query: &str, object: &Value) -> ApiResponse {
    let headers = [("content-type", "application/apply-patch+yaml")];
    client.request(Method::PATCH, &format!("{DEPLOYMENT}?{query}"), &headers, &object.to_string()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn other_requests_objects_and_admission_are_noticed() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let object = deployment(1);
    let repeat = async |object: &Value| {
        let first = apply(&admin, "fieldManager=a&force=true", object).await.body;
        for _ in 0..3 {
            assert_eq!(apply(&admin, "fieldManager=a&force=true", object).await.expect(200), first);
        }
        first
    };
    repeat(&object).await;
    assert_eq!(repeat(&deployment(2)).await["spec"]["replicas"], 2);
    assert_eq!(repeat(&object).await["spec"]["replicas"], 1);
    admin.merge(DEPLOYMENT, &json!({"spec": {"replicas": 3}})).await.expect(200);
    assert_eq!(repeat(&object).await["spec"]["replicas"], 1);
    let shared = apply(&admin, "fieldManager=b&force=true", &object).await.expect(200);
    assert_eq!(shared["metadata"]["managedFields"].as_array().unwrap().len(), 2);

    repeat(&object).await;
    let restricted = json!({"metadata": {"labels": {"pod-security.kubernetes.io/warn": "restricted"}}});
    admin.merge("/api/v1/namespaces/default", &restricted).await.expect(200);
    assert!(apply(&admin, "fieldManager=a&force=true", &object).await.headers.contains_key("warning"));
    admin.merge("/api/v1/namespaces/default", &json!({"metadata": {"labels": null}})).await.expect(200);

    let mut deprecated = object.clone();
    deprecated["spec"]["template"]["spec"]["nodeSelector"] = json!({"beta.kubernetes.io/os": "linux"});
    let mut warnings = Vec::new();
    for _ in 0..4 {
        warnings.push(apply(&admin, "fieldManager=a", &deprecated).await.headers.get("warning").cloned());
    }
    assert!(warnings[0].is_some() && warnings[1] == warnings[3], "{warnings:?}");
    cluster.stop().await;
}
