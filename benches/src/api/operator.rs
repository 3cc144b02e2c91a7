//! Requests of an operator: it applies a custom resource and its children, reads and patches them, and reports events.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::account::account;
use super::objects::NAMESPACE;
use crate::connection::client::{APPLY, ApiClient, JSON, PROTOBUF, TABLE};
use crate::connection::target::Target;
use crate::control_plane::{POLL_INTERVAL, START_TIMEOUT};
use crate::values::random;

const GROUP: &str = "benches.trireme.example";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// Number of reconciliations of one custom resource. After the last it is deleted, and the garbage collector removes its children.
const GENERATIONS: usize = 4;

/// Returns the path of a collection in the namespace.
fn collection(api: &str, resource: &str) -> String {
    format!("/{api}/namespaces/{NAMESPACE}/{resource}")
}

fn applications() -> String {
    collection(&format!("apis/{GROUP}/v1"), "applications")
}

/// Defines the custom resource. Returns the target with the credentials of the operator.
pub async fn prepare(target: &Target) -> Result<Target> {
    let mut admin = ApiClient::connect(target, 0).await?;
    admin.expect(Method::POST, DEFINITIONS, definition().to_string().into(), &[409]).await?;
    let operator = account(target, "operator", "cluster-admin").await?;
    let began = Instant::now();
    for n in 0..target.servers.len() {
        let mut client = ApiClient::connect(&operator.with_accept(JSON), n).await?;
        while !client.request(Method::GET, &applications(), Bytes::new()).await?.0.is_success() {
            ensure!(began.elapsed() < START_TIMEOUT, "{} is not served", applications());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(operator)
}

/// Deletes the definition of the custom resource, which is not in the namespace.
pub async fn clean_up(target: &Target) -> Result<()> {
    delete_definition(target, &format!("applications.{GROUP}")).await
}

/// Deletes a CustomResourceDefinition, and waits until it is gone.
pub async fn delete_definition(target: &Target, name: &str) -> Result<()> {
    let path = format!("{DEFINITIONS}/{name}");
    let mut admin = ApiClient::connect(target, 0).await?;
    let began = Instant::now();
    admin.expect(Method::DELETE, &path, Bytes::new(), &[]).await?;
    while admin.request(Method::GET, &path, Bytes::new()).await?.0 != 404 {
        ensure!(began.elapsed() < START_TIMEOUT, "{path} is not removed");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Creates a custom resource, reconciles each of its generations, and deletes it.
pub async fn manage(client: &mut ApiClient, name: &str) -> Result<()> {
    let path = format!("{}/{name}", applications());
    for generation in 0..GENERATIONS {
        let applied = apply(client, &applications(), &application(name, generation), JSON).await?;
        let applied: Value = serde_json::from_slice(&applied)?;
        reconcile(client, name, generation, applied["metadata"]["uid"].as_str().context("no uid")?).await?;
        let status = json!({"status": {"observedGeneration": generation + 1, "phase": "Progressing"}});
        let types = ["application/merge-patch+json", JSON];
        send(client, Method::PATCH, &format!("{path}/status"), types, status.to_string().into()).await?;
    }
    send(client, Method::DELETE, &path, [JSON, JSON], Bytes::new()).await.map(drop)
}

async fn reconcile(client: &mut ApiClient, name: &str, generation: usize, uid: &str) -> Result<()> {
    let owner = json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Application", "name": name, "uid": uid});
    let metadata =
        json!({"name": name, "labels": {"app.kubernetes.io/name": name}, "ownerReferences": [owner]});
    let deployments = collection("apis/apps/v1", "deployments");
    let secrets = collection("api/v1", "secrets");
    let text = String::from_utf8_lossy(&random(generation as u64, 600)).into_owned();
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"key": text}});
    apply(client, &secrets, &secret, PROTOBUF).await?;
    apply(client, &collection("api/v1", "services"), &service(name, &metadata), PROTOBUF).await?;
    apply(client, &deployments, &deployment(name, &metadata, generation), PROTOBUF).await?;

    let path = format!("{deployments}/{name}");
    let annotation = json!({"metadata": {"annotations": {"generation": generation.to_string()}}});
    let label =
        json!([{"op": "add", "path": "/metadata/labels/generation", "value": generation.to_string()}]);
    for (content_type, patch) in
        [("application/strategic-merge-patch+json", annotation), ("application/json-patch+json", label)]
    {
        send(client, Method::PATCH, &path, [content_type, PROTOBUF], patch.to_string().into()).await?;
    }
    // An update as client-go sends it. The controller of Deployments may write in between.
    let read = send(client, Method::GET, &path, [JSON, PROTOBUF], Bytes::new()).await?;
    client.expect_as(Method::PUT, &path, [PROTOBUF, PROTOBUF], read, &[409]).await?;

    let selected = format!("{}?labelSelector=app.kubernetes.io/name%3D{name}", collection("api/v1", "pods"));
    let accept = if generation == 0 { TABLE } else { PROTOBUF };
    send(client, Method::GET, &selected, [JSON, accept], Bytes::new()).await?;
    let mut involved = owner;
    involved["namespace"] = NAMESPACE.into();
    let event = json!({"apiVersion": "v1", "kind": "Event", "metadata": {"generateName": format!("{name}.x")},
        "involvedObject": involved, "type": "Normal", "reason": "Reconciled", "message": "Applied the children"});
    send(client, Method::POST, &collection("api/v1", "events"), [JSON, PROTOBUF], event.to_string().into())
        .await
        .map(drop)
}

async fn apply(
    client: &mut ApiClient,
    collection: &str,
    object: &Value,
    accept: &'static str,
) -> Result<Bytes> {
    let name = object["metadata"]["name"].as_str().context("an object without a name")?;
    let path = format!("{collection}/{name}?fieldManager=operator&force=true");
    send(client, Method::PATCH, &path, [APPLY, accept], object.to_string().into()).await
}

async fn send(
    client: &mut ApiClient,
    method: Method,
    path: &str,
    types: [&'static str; 2],
    body: Bytes,
) -> Result<Bytes> {
    client.expect_as(method, path, types, body, &[]).await
}

fn definition() -> Value {
    let text = json!({"type": "string", "maxLength": 200});
    let integer = json!({"type": "integer"});
    let port = json!({"type": "object", "required": ["name"], "properties": {"name": text, "port": integer}});
    let spec = json!({"type": "object", "required": ["image"],
        "x-kubernetes-validations": [{"rule": "self.replicas <= self.maxReplicas"}, {"rule": "self.image.contains(':')"}],
        "properties": {
            "image": {"type": "string", "maxLength": 200, "pattern": "^[a-z0-9./:-]+$"},
            "replicas": {"type": "integer", "minimum": 0, "default": 1},
            "maxReplicas": {"type": "integer", "default": 10},
            "settings": {"type": "object", "additionalProperties": text},
            "ports": {"type": "array", "items": port, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
        }
    });
    let status = json!({"type": "object", "properties": {"observedGeneration": integer, "phase": text}});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("applications.{GROUP}")},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": {"kind": "Application", "plural": "applications"},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": schema}}]}
    })
}

fn image(generation: usize) -> String {
    format!("example.com/app:{generation}")
}

fn application(name: &str, generation: usize) -> Value {
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Application", "metadata": {"name": name},
        "spec": {"image": image(generation), "settings": {"logLevel": "info", "region": "north"},
            "ports": [{"name": "http", "port": 8080}, {"name": "metrics", "port": 9090}]}
    })
}

/// It is headless, so that the number of Services is not limited by their range of addresses.
fn service(name: &str, metadata: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"clusterIP": "None",
        "selector": {"app.kubernetes.io/name": name}, "ports": [{"name": "http", "port": 80, "targetPort": "http"}]}})
}

/// Its pods are never scheduled.
fn deployment(name: &str, metadata: &Value, generation: usize) -> Value {
    let labels = json!({"app.kubernetes.io/name": name});
    let container = json!({"name": "main", "image": image(generation), "args": ["--listen=:8080"],
        "env": [{"name": "LOG_LEVEL", "value": "info"}, {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "ports": [{"name": "http", "containerPort": 8080}],
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": "http"}},
        "securityContext": {"allowPrivilegeEscalation": false, "runAsNonRoot": true},
        "volumeMounts": [{"name": "key", "mountPath": "/key", "readOnly": true}]});
    let pod = json!({"schedulingGates": [{"name": "bench/never"}], "containers": [container],
        "volumes": [{"name": "key", "secret": {"secretName": name}}]});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}})
}
