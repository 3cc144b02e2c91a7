//! Encryption at rest: data in the store, data in responses, and the behaviour without the right key.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use store::{Consistency, Op, Precondition, Put, Store, Txn};
use test_support::wait;
use tokio_util::sync::DropGuard;

use crate::support::{Client, Cluster, controllers, loopback, open_store, ready};
use apiserver::{Apiserver, Config};
use pki::Pki;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const STATUS: &str = "/trireme/v1/encryption";

/// Server whose directory remains when it stops.
struct Server {
    api: Apiserver,
    store: Store,
    _controllers: DropGuard,
}

impl Server {
    async fn start(dir: &Path, change: impl FnOnce(&mut Config)) -> Server {
        let pki = Pki::create(&dir.join("pki")).unwrap();
        let store = open_store(&pki, &dir.join("store"), prometheus::Registry::new()).await;
        // Fails after a restart, when this member is initialized already.
        let _ = store.init_cluster().await;
        Self::start_with_store(dir, store, change).await
    }

    async fn start_with_store(dir: &Path, store: Store, change: impl FnOnce(&mut Config)) -> Server {
        let pki = Pki::create(&dir.join("pki")).unwrap();
        let mut config = Config::new("s1", loopback(), "10.0.0.1:6443", dir.to_owned(), pki.clone());
        change(&mut config);
        let api = crate::support::start(config, store.clone()).await.unwrap();
        let _controllers = controllers::start(&api, &pki);
        Server { api, store, _controllers }
    }

    fn admin(&self) -> Client {
        Client { service: self.api.in_process("kubernetes-admin", &["system:masters"]) }
    }

    async fn stop(self) {
        self.api.shutdown().await;
        self.store.shutdown().await;
    }

    /// Returns the raw content of the store.
    async fn raw_store_content(&self) -> Vec<u8> {
        let view = self.store.view(Consistency::Local).await.unwrap();
        let mut all = Vec::new();
        for object in view.range("/", None) {
            all.extend_from_slice(object.key.as_bytes());
            all.extend_from_slice(&object.value.bytes());
            all.extend_from_slice(format!("{:?} {:?}", object.labels, object.fields).as_bytes());
        }
        all
    }
}

pub fn secret(name: &str, value: &str, label: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "example.com/planted-type",
        "metadata": {"name": name, "labels": {"planted": label}},
        "data": {"key": STANDARD.encode(value)},
    })
}

fn contains(bytes: &[u8], wanted: &str) -> bool {
    contains_plain_or_base64(&String::from_utf8_lossy(bytes), wanted)
}

fn contains_plain_or_base64(text: &str, wanted: &str) -> bool {
    // The Base64 form of a text depends on its offset: one of three alignments matches.
    let shown = |skip| {
        let whole = STANDARD.encode([&vec![b'x'; skip], wanted.as_bytes()].concat());
        whole[4..whole.len() - 4].to_owned()
    };
    text.contains(wanted) || (0..3).any(|skip| text.contains(&shown(skip)))
}

fn collect_files(dir: &Path, found: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { collect_files(&path, found) } else { found.push(path) }
    }
}

/// Returns the files below `dir` that contain one of the words.
pub fn files_containing(dir: &Path, words: &[&str]) -> Vec<String> {
    let mut files = Vec::new();
    collect_files(dir, &mut files);
    assert!(files.len() > 3, "{files:?}");
    let has = |path: &&std::path::PathBuf| {
        // Removes the zeros of preallocated space in log files.
        let bytes: Vec<u8> = std::fs::read(path).unwrap().into_iter().filter(|b| *b != 0).collect();
        let text = String::from_utf8_lossy(&bytes);
        words.iter().any(|word| contains_plain_or_base64(&text, word))
    };
    files.iter().filter(has).map(|p| p.display().to_string()).collect()
}

pub const SECRET_VALUES: [&str; 7] = [
    "planted-first-value-0451",
    "planted-second-value-0452",
    "planted-deleted-value-0453",
    "planted-label-0454",
    "planted-type",
    "planted0bootstrap0secret",
    "planted-account-token-0456",
];

pub async fn create_secrets(admin: &Client) {
    admin.post(SECRETS, &secret("kept", SECRET_VALUES[0], SECRET_VALUES[3])).await.expect(201);
    admin
        .put(&format!("{SECRETS}/kept"), &secret("kept", SECRET_VALUES[1], SECRET_VALUES[3]))
        .await
        .expect(200);
    admin.post(SECRETS, &secret("gone", SECRET_VALUES[2], SECRET_VALUES[3])).await.expect(201);
    admin.delete(&format!("{SECRETS}/gone")).await.expect(200);
    let bootstrap = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"},
        "stringData": {
            "token-id": "abcdef", "token-secret": SECRET_VALUES[5], "usage-bootstrap-authentication": "true",
        },
    });
    admin.post("/api/v1/namespaces/kube-system/secrets", &bootstrap).await.expect(201);
    let account = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "default-token", "annotations": {"kubernetes.io/service-account.name": "default"}},
        "data": {"token": STANDARD.encode(SECRET_VALUES[6])},
    });
    admin.post(SECRETS, &account).await.expect(201);
}

pub async fn check_secrets(admin: &Client) {
    let kept = admin.get(&format!("{SECRETS}/kept")).await.expect(200);
    assert_eq!(kept["data"]["key"], STANDARD.encode(SECRET_VALUES[1]), "{kept}");
    assert!(kept["metadata"]["resourceVersion"].as_str().is_some_and(|v| v.parse::<u64>().is_ok()));
    for selector in
        ["labelSelector=planted%3Dplanted-label-0454", "fieldSelector=type%3Dexample.com/planted-type"]
    {
        let list = admin.get(&format!("{SECRETS}?{selector}")).await.expect(200);
        assert_eq!(list["items"].as_array().map(Vec::len), Some(1), "{selector}: {list}");
        for field in ["metadata", "type", "data"] {
            assert_eq!(list["items"][0][field], kept[field]);
        }
    }
    let none = admin.get(&format!("{SECRETS}?labelSelector=planted%3Dother")).await.expect(200);
    assert_eq!(none["items"], json!([]));
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = admin.request(Method::GET, &format!("{SECRETS}/kept"), &table, "").await.expect(200);
    assert_eq!(table["rows"][0]["cells"][1], "example.com/planted-type", "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_not_stored_in_plaintext() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), |_| {}).await;
    ready(&server.api).await;
    let admin = server.admin();
    create_secrets(&admin).await;
    check_secrets(&admin).await;
    // Checks the test itself: a ConfigMap is not encrypted, so its content must be found.
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": "visible-0457"}});
    admin.post("/api/v1/namespaces/default/configmaps", &map).await.expect(201);
    let raw = server.raw_store_content().await;
    assert!(contains(&raw, "visible-0457"));
    for word in SECRET_VALUES {
        assert!(!contains(&raw, word), "{word}");
    }
    let (head, snapshot) = admin.bytes(Method::GET, "/trireme/v1/snapshot", &[], Bytes::new()).await;
    assert_eq!(head.status, StatusCode::OK);
    std::fs::write(dir.path().join("backup"), &snapshot).unwrap();
    server.stop().await;
    assert!(!files_containing(dir.path(), &["visible-0457"]).is_empty());
    assert_eq!(files_containing(dir.path(), &SECRET_VALUES), Vec::<String>::new());

    let server = Server::start(dir.path(), |_| {}).await;
    ready(&server.api).await;
    check_secrets(&server.admin()).await;
    server.stop().await;
    assert_eq!(files_containing(dir.path(), &SECRET_VALUES), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_return_decrypted_secrets() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.post(SECRETS, &secret("a", "one", "x")).await.expect(201);
    let from = admin.get(SECRETS).await.expect(200)["metadata"]["resourceVersion"].clone();
    let from = from.as_str().unwrap().to_owned();
    admin.put(&format!("{SECRETS}/a"), &secret("a", "two", "x")).await.expect(200);
    admin.put(&format!("{SECRETS}/a"), &secret("a", "three", "y")).await.expect(200);
    admin.delete(&format!("{SECRETS}/a")).await.expect(200);
    let path = format!("{SECRETS}?watch=1&resourceVersion={from}");
    let status = |events: &[Value]| -> Vec<(String, String)> {
        let value = |e: &Value| {
            let bytes = STANDARD.decode(e["object"]["data"]["key"].as_str().unwrap()).unwrap();
            (e["type"].as_str().unwrap().to_owned(), String::from_utf8(bytes).unwrap())
        };
        events.iter().map(value).collect()
    };
    let pairs = |list: &[(&str, &str)]| -> Vec<(String, String)> {
        list.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect()
    };
    let all = admin.watch(&path, |e| e.len() == 3).await;
    assert_eq!(status(&all), pairs(&[("MODIFIED", "two"), ("MODIFIED", "three"), ("DELETED", "three")]));
    let revisions: Vec<u64> = all
        .iter()
        .map(|e| e["object"]["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap())
        .collect();
    assert!(revisions.is_sorted() && revisions[0] > from.parse().unwrap(), "{revisions:?}");
    // An object that no longer matches the selector is sent in its last matching state, with the revision of the
    // change.
    let selected = admin.watch(&format!("{path}&labelSelector=planted%3Dx"), |e| e.len() == 2).await;
    assert_eq!(status(&selected), pairs(&[("MODIFIED", "two"), ("DELETED", "two")]));
    assert_eq!(selected[1]["object"]["metadata"]["resourceVersion"], revisions[1].to_string());
    let by_type = format!("{path}&fieldSelector=type%3Dexample.com/planted-type");
    assert_eq!(status(&admin.watch(&by_type, |e| e.len() == 3).await), status(&all));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ciphertext_moved_to_another_key_is_rejected() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    admin.post(SECRETS, &secret("mine", "one", "x")).await.expect(201);
    let view = cluster.store.view(Consistency::Local).await.unwrap();
    let sealed = view.get("/core/secrets/default/mine").unwrap().value.bytes();
    let put = |key: &str, value: Bytes| {
        let put = Put { key: key.to_owned(), value, ..Put::default() };
        cluster.store.propose(Txn { preconditions: Vec::new(), ops: vec![Op::Put(put)] })
    };
    put("/core/secrets/default/yours", sealed.clone()).await.unwrap();
    let mut changed = sealed.to_vec();
    *changed.last_mut().unwrap() ^= 1;
    put("/core/secrets/default/changed", changed.into()).await.unwrap();
    for (method, path) in [
        (Method::GET, format!("{SECRETS}/yours")),
        (Method::GET, format!("{SECRETS}/changed")),
        (Method::DELETE, format!("{SECRETS}/yours")),
        (Method::DELETE, SECRETS.to_owned()),
        (Method::GET, format!("{SECRETS}?labelSelector=planted%3Dx")),
        (Method::GET, SECRETS.to_owned()),
    ] {
        let refused = admin.request(method.clone(), &path, &[], "").await;
        assert_eq!(refused.code, 500, "{method} {path}: {}", refused.text);
        assert!(refused.text.contains("cannot be decrypted"), "{method} {path}: {}", refused.text);
    }
    let view = cluster.store.view(Consistency::Local).await.unwrap();
    assert_eq!(view.get("/core/secrets/default/yours").unwrap().value.bytes(), sealed, "it is still there");
    delete_unreadable(&cluster).await;
    cluster.stop().await;
}

/// Unreadable objects can be deleted explicitly, with a separate permission.
async fn delete_unreadable(cluster: &Cluster) {
    let admin = cluster.admin();
    let unsafely = "ignoreStoreReadErrorWithClusterBreakingPotential=true";
    let yours = format!("{SECRETS}/yours?{unsafely}");
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "deleter"},
        "rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["delete"]}],
    });
    admin.post("/apis/rbac.authorization.k8s.io/v1/clusterroles", &role).await.expect(201);
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "deleter"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "deleter"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "alice"}],
    });
    admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await.expect(201);
    let alice = cluster.user("alice", &["system:authenticated"]);
    wait::until_async("the role", || async {
        alice.delete(&format!("{SECRETS}/mine?dryRun=All")).await.code == 200
    })
    .await;
    let refused = alice.delete(&yours).await.expect(403);
    assert!(refused.to_string().contains("unsafe-delete-ignore-read-errors"), "{refused}");
    let refused = admin.delete(&format!("{SECRETS}/mine?{unsafely}")).await.expect(422);
    assert!(refused.to_string().contains("exclusively used to delete corrupt object"), "{refused}");
    let refused = admin.delete(&format!("{yours}&propagationPolicy=Background")).await.expect(422);
    assert!(refused.to_string().contains("cannot be set together with .propagationPolicy"), "{refused}");
    admin.delete(&yours).await.expect(200);
    admin.delete(&format!("{SECRETS}/changed?{unsafely}")).await.expect(200);
    let list = admin.get(SECRETS).await.expect(200);
    assert_eq!(list["items"].as_array().map(Vec::len), Some(1), "{list}");
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_without_their_key_are_unreadable_but_kept() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), |_| {}).await;
    ready(&server.api).await;
    server.admin().post(SECRETS, &secret("kept", "one", "x")).await.expect(201);
    server.admin().post(&format!("{STATUS}/rotate"), &json!({})).await.expect(200);
    wait_for_reencryption(&server.admin()).await;
    server.stop().await;
    let file = dir.path().join("pki/encryption-keys.json");
    let right = std::fs::read_to_string(&file).unwrap();
    std::fs::remove_file(&file).unwrap();

    let server = Server::start(dir.path(), |_| {}).await;
    let admin = server.admin();
    let path = format!("{SECRETS}/kept");
    wait::until_async("the refusal", || async {
        admin.get(&path).await.text.contains("is not on this server")
    })
    .await;
    assert_eq!(admin.get(&path).await.code, 500);
    assert_eq!(admin.delete(&path).await.code, 500);
    let refused = admin.post(SECRETS, &secret("new", "two", "x")).await;
    assert!(
        refused.code == 503 && refused.text.contains("cannot be used on this server"),
        "{}",
        refused.text
    );
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "works"}});
    admin.post("/api/v1/namespaces/default/configmaps", &map).await.expect(201);
    let status = admin.get(STATUS).await.expect(200);
    assert!(status["keys"].as_array().unwrap().iter().any(|k| k["problem"].is_string()), "{status}");
    server.stop().await;

    let damaged = right.replacen("\"key\": \"", "\"key\": \"AAAA", 1);
    std::fs::write(&file, damaged).unwrap();
    let pki = Pki::create(&dir.path().join("pki")).unwrap();
    let store = open_store(&pki, &dir.path().join("store"), prometheus::Registry::new()).await;
    let config = Config::new("s1", loopback(), "10.0.0.1:6443", dir.path().to_owned(), pki);
    let refused =
        crate::support::start(config, store.clone()).await.err().expect("a damaged file is refused");
    assert!(refused.to_string().contains("encryption-keys.json is damaged"), "{refused}");

    std::fs::write(&file, right).unwrap();
    let server = Server::start_with_store(dir.path(), store, |_| {}).await;
    ready(&server.api).await;
    server.admin().get(&path).await.expect(200);
    server.stop().await;
}

/// Returns the active data key when no re-encryption is pending.
pub async fn wait_for_reencryption(admin: &Client) -> Value {
    let is_done = |status: &Value| {
        status["keys"].as_array().is_some_and(|keys| keys.iter().all(|key| key["state"] != "waiting"))
            && status["inTheClear"] == 0
            && status["toBeRewritten"] == 0
            && status["problem"].is_null()
    };
    wait::until_async("all objects are encrypted", async || {
        wait::check(admin.get(STATUS).await.body, is_done)
    })
    .await
}

pub fn active_key(status: &Value, provider: &str) -> Value {
    let mut keys = status["keys"].as_array().unwrap().iter();
    keys.find(|k| k["state"] == "active" && k["provider"] == provider).cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn key_rotation_reencrypts_all_secrets_and_old_keys_can_be_pruned() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), |_| {}).await;
    ready(&server.api).await;
    let admin = server.admin();
    for n in 0..40 {
        admin.post(SECRETS, &secret(&format!("s{n}"), "one", "x")).await.expect(201);
    }
    let before = active_key(&wait_for_reencryption(&admin).await, "cluster");
    assert!(before["objects"].as_u64() >= Some(40), "{before}");
    let earlier = admin.get(SECRETS).await.expect(200)["metadata"]["resourceVersion"].clone();
    admin.post(&format!("{STATUS}/rotate"), &json!({})).await.expect(200);
    let status = wait_for_reencryption(&admin).await;
    let after = active_key(&status, "cluster");
    assert_ne!(after["kek"], before["kek"]);
    assert!(after["objects"].as_u64() >= Some(40), "{status}");
    let old = status["keys"].as_array().unwrap().iter().find(|k| k["id"] == before["id"]).unwrap();
    assert_eq!((&old["state"], &old["objects"]), (&json!("old"), &json!(0)), "{status}");
    let status = admin.post(&format!("{STATUS}/prune"), &json!({})).await.expect(200);
    assert_eq!(status["keys"].as_array().unwrap().len(), 1, "{status}");
    let file = dir.path().join("pki/encryption-keys.json");
    let old_kek = before["kek"].as_str().unwrap().to_owned();
    wait::until_async("the file without the old key", || async {
        !std::fs::read_to_string(&file).unwrap().contains(&old_kek)
    })
    .await;
    server.stop().await;

    let server = Server::start(dir.path(), |_| {}).await;
    ready(&server.api).await;
    let list = server.admin().get(SECRETS).await.expect(200);
    assert_eq!(list["items"].as_array().unwrap().len(), 40);
    let path = format!("{SECRETS}?resourceVersion={}", earlier.as_str().unwrap());
    server.admin().get(&format!("{path}&resourceVersionMatch=Exact")).await.expect(410);
    // The selector needs the labels of the versions that the pruned key has encrypted.
    let events =
        server.admin().watch(&format!("{path}&watch=1&labelSelector=planted"), |e| !e.is_empty()).await;
    assert_eq!(events[0]["object"]["code"], 410, "{events:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unencrypted_secrets_are_encrypted_in_the_background() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::create(&dir.path().join("pki")).unwrap();
    let store = open_store(&pki, &dir.path().join("store"), prometheus::Registry::new()).await;
    store.init_cluster().await.unwrap();
    let head = r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"old","namespace":"default","uid":"u","resourceVersion":""#;
    let tail =
        format!(r#""}},"data":{{"key":"{}"}},"type":"Opaque"}}"#, STANDARD.encode("planted-older-0458"));
    let put = Put {
        key: "/core/secrets/default/old".into(),
        value: format!("{head}{tail}").into(),
        splice_at: Some(head.len() as u32),
        labels: vec![("planted".into(), "planted-label-0459".into())],
        fields: vec![("metadata.name".into(), "old".into()), ("type".into(), "Opaque".into())],
        ttl: None,
    };
    let key = put.key.clone();
    store
        .propose(Txn {
            preconditions: vec![Precondition::Absent { key: key.clone() }],
            ops: vec![Op::Put(put)],
        })
        .await
        .unwrap();
    let server = Server::start_with_store(dir.path(), store, |_| {}).await;
    ready(&server.api).await;
    let status = wait_for_reencryption(&server.admin()).await;
    assert!(active_key(&status, "cluster")["objects"].as_u64() >= Some(1), "{status}");
    let raw = server.raw_store_content().await;
    assert!(!contains(&raw, "planted-older-0458") && !contains(&raw, "planted-label-0459"));
    let path = format!("{SECRETS}?labelSelector=planted%3Dplanted-label-0459");
    let list = server.admin().get(&path).await.expect(200);
    assert_eq!(list["items"][0]["data"]["key"], STANDARD.encode("planted-older-0458"), "{list}");
    server.stop().await;
}
