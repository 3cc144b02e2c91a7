//! Base64 values as written by clients, and as returned to others.

use api::protobuf::{PROTOBUF, to_json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use store::{Op, Put, Txn};

use crate::support::{Client, Cluster, controllers, open_store, ready, serve};
use pki::Pki;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const YAML: [(&str, &str); 1] = [("content-type", "application/yaml")];

/// Returns the items of a list, requested as protobuf.
async fn listed(client: &Client, path: &str) -> Vec<Value> {
    let accept = [("accept", PROTOBUF)];
    let (head, body) = client.bytes(Method::GET, path, &accept, Bytes::new()).await;
    assert_eq!(head.status, 200, "{path}: {}", String::from_utf8_lossy(&body));
    let list: Value = serde_json::from_slice(&to_json(&body).unwrap()).unwrap();
    list["items"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn line_breaks_in_base64_are_removed() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let folded =
        "apiVersion: v1\nkind: Secret\nmetadata: {name: folded}\ndata:\n  key: |\n    YWJj\n    ZA==\n";
    let made = admin.request(Method::POST, SECRETS, &YAML, folded).await.expect(201);
    assert_eq!(made["data"], json!({"key": "YWJjZA=="}));
    let items = listed(&admin, SECRETS).await;
    assert!(items.iter().any(|item| item["data"]["key"] == "YWJjZA=="), "{items:?}");
    let patch = json!({"data": {"key": "YWJj\r\nZA==\n"}});
    let path = format!("{SECRETS}/folded");
    let patched = admin.merge(&path, &patch).await.expect(200);
    assert_eq!(patched["metadata"]["resourceVersion"], made["metadata"]["resourceVersion"], "no change");
    let applied = folded.replace("YWJj", "eHl6");
    let headers = [("content-type", "application/apply-patch+yaml")];
    let path = format!("{path}?fieldManager=m&force=true");
    let applied = admin.request(Method::PATCH, &path, &headers, &applied).await.expect(200);
    assert_eq!(applied["data"]["key"], "eHl6ZA==");

    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "binaryData": {"k": "YW\nJj"}});
    assert_eq!(admin.post(MAPS, &map).await.expect(201)["binaryData"]["k"], "YWJj");
    let mut wrong = map.clone();
    wrong["binaryData"]["k"] = "YW Jj".into();
    let refused = admin.post(MAPS, &wrong).await.expect(400);
    let why =
        "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: illegal base64 data at input byte 2";
    assert_eq!(refused["message"], why);
    cluster.stop().await;
}

/// Object as stored by another release.
fn stored(plural: &str, name: &str, kind: &str, rest: &str) -> Op {
    let head = format!(
        r#"{{"kind":"{kind}","apiVersion":"v1","metadata":{{"name":"{name}","namespace":"default","uid":"{name}","resourceVersion":""#
    );
    Op::Put(Put {
        key: format!("/core/{plural}/default/{name}"),
        value: format!(r#"{head}"}},{rest}}}"#).into(),
        splice_at: Some(head.len() as u32),
        fields: vec![("metadata.name".into(), name.into())],
        ..Put::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_stored_values_do_not_fail_lists() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::create(&dir.path().join("pki")).unwrap();
    let store = open_store(&pki, &dir.path().join("store"), prometheus::Registry::new()).await;
    store.init_cluster().await.unwrap();
    let ops = vec![
        stored("secrets", "a", "Secret", r#""data":{"k":"YWJj\nZA==\n"},"immutable":true,"type":"Opaque""#),
        stored("secrets", "b", "Secret", r#""data":{"k":"no base64","l":"YQ=="},"type":"Opaque""#),
        stored("configmaps", "c", "ConfigMap", r#""binaryData":{"k":"YW\nJj"}"#),
    ];
    store.propose(Txn { preconditions: Vec::new(), ops }).await.unwrap();
    let api = serve("s1", "10.0.0.1:6443", dir.path(), &pki, prometheus::Registry::new(), &store).await;
    ready(&api).await;
    let _controllers = controllers::start(&api, &pki);
    let admin = Client { service: api.in_process("kubernetes-admin", &["system:masters"]) };
    let items = listed(&admin, SECRETS).await;
    let data: Vec<&Value> = items.iter().map(|item| &item["data"]).collect();
    assert_eq!(data, [&json!({"k": "YWJjZA=="}), &json!({"k": "", "l": "YQ=="})]);
    for (path, expected) in [
        (format!("{SECRETS}/a"), json!({"data": {"k": STANDARD.encode("abcd")}})),
        (format!("{MAPS}/c"), json!({"binaryData": {"k": STANDARD.encode("abc")}})),
    ] {
        let (field, value) = expected.as_object().unwrap().iter().next().unwrap();
        crate::support::until(|| admin.get(&path), |stored| stored.body[field] == *value).await;
    }
    api.shutdown().await;
    store.shutdown().await;
}
