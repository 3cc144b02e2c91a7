//! Objects that the benchmarks create, all in one namespace.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use http::Method;

use crate::connection::client::{ApiClient, JSON};
use crate::connection::target::Target;
use crate::values::random;

pub const NAMESPACE: &str = "trireme-benches";
/// Number of clients that create objects before a benchmark.
const FILL_CLIENTS: usize = 32;
/// Approximate size of a ConfigMap's metadata: names, timestamps and managed fields.
const METADATA_BYTES: usize = 400;

pub fn config_maps() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/configmaps")
}

pub fn pods() -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods")
}

/// A ConfigMap of about 1 KiB. `note` identifies the write in responses and events.
pub fn config_map(name: &str, group: &str, note: &str) -> Bytes {
    seeded_config_map(name, group, note, name.bytes().map(u64::from).sum::<u64>() + name.len() as u64)
}

/// Like [`config_map`]. Each seed gives another text.
pub fn seeded_config_map(name: &str, group: &str, note: &str, seed: u64) -> Bytes {
    let text = random(seed, 1024 - METADATA_BYTES);
    format!(
        r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}","labels":{{"bench":"{group}"}}}},"data":{{"note":"<{note}>","text":"{}"}}}}"#,
        String::from_utf8_lossy(&text)
    )
    .into()
}

/// A pod of about 2 KiB that is never scheduled.
pub fn pod(n: usize) -> Bytes {
    let text = random(n as u64, 700);
    format!(
        r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"p-{n}","annotations":{{"text":"{}"}}}},"spec":{{"schedulingGates":[{{"name":"bench/never"}}],"automountServiceAccountToken":false,"containers":[{{"name":"c","image":"none"}}]}}}}"#,
        String::from_utf8_lossy(&text)
    )
    .into()
}

pub async fn make_namespace(target: &Target) -> Result<()> {
    let body = format!(r#"{{"apiVersion":"v1","kind":"Namespace","metadata":{{"name":"{NAMESPACE}"}}}}"#);
    let mut client = ApiClient::connect(&target.with_accept(JSON), 0).await?;
    // The namespace of an earlier run may still be terminating.
    let path = format!("/api/v1/namespaces/{NAMESPACE}");
    while is_terminating(&client.request(Method::GET, &path, Bytes::new()).await?.1) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    client.expect(Method::POST, "/api/v1/namespaces", body.into(), &[409]).await?;
    // Pods need the default service account, which a cluster without controllers does not create.
    let account = r#"{"apiVersion":"v1","kind":"ServiceAccount","metadata":{"name":"default"}}"#;
    let path = format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts");
    client.expect(Method::POST, &path, Bytes::from_static(account.as_bytes()), &[409]).await?;
    Ok(())
}

fn is_terminating(namespace: &[u8]) -> bool {
    let parsed: serde_json::Value = serde_json::from_slice(namespace).unwrap_or_default();
    parsed["metadata"]["deletionTimestamp"].is_string()
}

/// Creates objects concurrently. Keeps existing ones.
pub async fn fill(target: &Target, path: String, count: usize, make: fn(usize) -> Bytes) -> Result<()> {
    fill_with(FILL_CLIENTS, target, path, count, make).await
}

/// Like [`fill`], with this number of clients.
pub async fn fill_with(
    clients: usize,
    target: &Target,
    path: String,
    count: usize,
    make: fn(usize) -> Bytes,
) -> Result<()> {
    let clients = (0..clients).map(|first| {
        let target = target.clone();
        let path = path.clone();
        tokio::spawn(async move {
            let mut client = ApiClient::connect(&target, first).await?;
            for n in (first..count).step_by(clients) {
                client.expect(Method::POST, &path, make(n), &[409]).await?;
            }
            Ok::<_, anyhow::Error>(())
        })
    });
    for client in futures::future::join_all(clients).await {
        client??;
    }
    Ok(())
}

/// Deletes the namespace and all its objects.
pub async fn delete_namespace(target: &Target) -> Result<()> {
    let mut client = ApiClient::connect(target, 0).await?;
    let path = format!("/api/v1/namespaces/{NAMESPACE}");
    client.expect(Method::DELETE, &path, Bytes::new(), &[404]).await?;
    Ok(())
}
