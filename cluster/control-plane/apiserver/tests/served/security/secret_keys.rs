//! Keys of encryption at rest: several servers, the EncryptionConfiguration, a KMS plugin.

use std::path::Path;

use apiserver::{Apiserver, Config};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pki::Pki;
use serde_json::{Value, json};
use store::{Consistency, Store};
use test_support::wait;
use tokio_util::sync::DropGuard;

use crate::security::secrets::{
    SECRET_VALUES, active_key, check_secrets, create_secrets, files_containing, secret, wait_for_reencryption,
};
use crate::support::kms::Kms;
use crate::support::{Client, Cluster, controllers, free_address, open_member, ready};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const STATUS: &str = "/trireme/v1/encryption";

/// One of several servers, each with its own store and directory.
struct Member {
    api: Apiserver,
    store: Store,
    _controllers: DropGuard,
}

impl Member {
    async fn open(dir: &Path, id: u64) -> (Store, String) {
        let pki = Pki::create(&dir.join("pki")).unwrap();
        open_member(id, &pki, &dir.join("store")).await
    }

    /// Uses `DIR.yaml` as its encryption configuration, if that exists.
    async fn serve(dir: &Path, id: u64, store: Store) -> Member {
        let pki = Pki::create(&dir.join("pki")).unwrap();
        let listen = free_address();
        let mut config =
            Config::new(&format!("s{id}"), listen, &listen.to_string(), dir.to_owned(), pki.clone());
        config.encryption_config = Some(dir.with_extension("yaml")).filter(|file| file.exists());
        let api = crate::support::start(config, store.clone()).await.unwrap();
        let _controllers = controllers::start(&api, &pki);
        Member { api, store, _controllers }
    }

    fn admin(&self) -> Client {
        Client { service: self.api.in_process("kubernetes-admin", &["system:masters"]) }
    }

    async fn stop(self) {
        self.api.shutdown().await;
        self.store.shutdown().await;
    }
}

/// Copies the certificate keys, as joining does.
fn copy_pki(from: &Path, to: &Path) {
    std::fs::create_dir_all(to.join("pki")).unwrap();
    for entry in std::fs::read_dir(from.join("pki")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if name != "encryption-keys.json" {
            std::fs::copy(&path, to.join("pki").join(name)).unwrap();
        }
    }
}

async fn start_three_members(dir: &Path) -> Vec<Member> {
    let folder = |id: u64| dir.join(format!("s{id}"));
    let (store, _) = Member::open(&folder(1), 1).await;
    store.init_cluster().await.unwrap();
    let first = Member::serve(&folder(1), 1, store).await;
    ready(&first.api).await;
    // The key is rotated before the other servers join, so they have to request it.
    first.admin().post(&format!("{STATUS}/rotate"), &json!({})).await.expect(200);
    wait_for_reencryption(&first.admin()).await;
    let mut members = vec![first];
    for id in [2, 3] {
        copy_pki(&folder(1), &folder(id));
        let (store, peer) = Member::open(&folder(id), id).await;
        // The members share one runtime, so on a busy machine they can lose their leader for a moment.
        wait::until_async("the member is added", || members[0].store.add_member(id, peer.clone())).await;
        members.push(Member::serve(&folder(id), id, store).await);
    }
    for member in &members {
        ready(&member.api).await;
    }
    members
}

#[tokio::test(flavor = "multi_thread")]
async fn all_servers_have_the_encryption_keys_and_store_no_plaintext() {
    let dir = tempfile::tempdir().unwrap();
    let members = start_three_members(dir.path()).await;
    create_secrets(&members[1].admin()).await;
    for member in &members {
        check_secrets(&member.admin()).await;
    }
    let before = active_key(&wait_for_reencryption(&members[0].admin()).await, "cluster");
    members[2].admin().post(&format!("{STATUS}/rotate"), &json!({})).await.expect(200);
    let after = active_key(&wait_for_reencryption(&members[0].admin()).await, "cluster");
    assert_ne!(before["kek"], after["kek"]);
    assert_eq!(after["missingOn"], json!([]));
    let kek = after["kek"].as_str().unwrap();
    for (n, member) in members.iter().enumerate() {
        let file = dir.path().join(format!("s{}/pki/encryption-keys.json", n + 1));
        assert!(std::fs::read_to_string(file).unwrap().contains(kek));
        check_secrets(&member.admin()).await;
        let raw = member.store.view(Consistency::Local).await.unwrap();
        let sealed = raw.get("/core/secrets/default/kept").unwrap();
        assert!(sealed.value.bytes().starts_with(b"\0tE\x01") && sealed.label("planted").is_none());
    }
    for member in members {
        member.stop().await;
    }
    assert_eq!(files_containing(dir.path(), &SECRET_VALUES), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn encryption_keys_are_only_sent_to_servers() {
    let cluster = Cluster::start().await;
    let status = wait_for_reencryption(&cluster.admin()).await;
    let body = json!({"ids": [active_key(&status, "cluster")["kek"]]});
    for groups in [&["system:authenticated"][..], &["system:nodes", "system:authenticated"]] {
        let user = cluster.user("system:node:n1", groups);
        user.post(&format!("{STATUS}/keys"), &body).await.expect(403);
        user.post(&format!("{STATUS}/rotate"), &json!({})).await.expect(403);
        user.get(STATUS).await.expect(403);
    }
    let handed = cluster.admin().post(&format!("{STATUS}/keys"), &body).await.expect(200);
    assert_eq!(handed.as_array().map(Vec::len), Some(1));
    cluster.stop().await;
}

fn configuration(resources: &str, providers: &str) -> String {
    format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
         - resources: {resources}\n  providers: {providers}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_start_with_all_resources_encrypted_and_different_first_keys() {
    let dir = tempfile::tempdir().unwrap();
    for (id, order) in [(1, [1, 2]), (2, [1, 2]), (3, [2, 1])] {
        let keys = order.map(|n: u8| json!({"name": format!("k{n}"), "secret": STANDARD.encode([n; 32])}));
        let providers = json!([{"aesgcm": {"keys": keys}}]).to_string();
        std::fs::write(dir.path().join(format!("s{id}.yaml")), configuration("['*.*']", &providers)).unwrap();
    }
    let members = start_three_members(dir.path()).await;
    for (n, member) in members.iter().enumerate() {
        wait::until_async("the first server reads a Secret that this one wrote", async || {
            member.admin().post(SECRETS, &secret(&format!("s{n}"), "one", "x")).await;
            members[0].admin().get(&format!("{SECRETS}/s{n}")).await.code == 200
        })
        .await;
    }
    wait_for_encryption_status(&members[0].admin(), "both keys are active", |status| {
        status["keys"].is_array()
            && ["aesgcm:k1", "aesgcm:k2"].iter().all(|name| active_key(status, name).is_object())
    })
    .await;
    for member in members {
        member.stop().await;
    }
}

/// Returns whether an object is encrypted in the store.
async fn is_encrypted(cluster: &Cluster, key: &str) -> bool {
    let view = cluster.store.view(Consistency::Local).await.unwrap();
    view.get(key).unwrap().value.bytes().starts_with(b"\0tE\x01")
}

async fn wait_until_encrypted(cluster: &Cluster, key: &str, sealed: bool) {
    wait::until_async(&format!("{key} is encrypted: {sealed}"), async || {
        is_encrypted(cluster, key).await == sealed
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encryption_configuration_is_applied_and_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("encryption.yaml");
    let key = |byte: u8| {
        let provider = ["aescbc", "secretbox"][usize::from(byte) - 1];
        let secret = STANDARD.encode([byte; 32]);
        format!("{{{provider}: {{keys: [{{name: k{byte}, secret: {secret}}}]}}}}")
    };
    std::fs::write(&file, configuration("[configmaps]", &format!("[{}]", key(1)))).unwrap();
    let path = file.clone();
    let cluster = Cluster::start_with(|config| config.encryption_config = Some(path)).await;
    let admin = cluster.admin();
    // A server that is ready takes writes, also without controllers.
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": "b"}});
    let made = admin.post("/api/v1/namespaces/default/configmaps", &map).await.expect(201);
    assert_eq!(made["data"], json!({"a": "b"}));
    admin.post(SECRETS, &secret("s", "one", "x")).await.expect(201);
    assert!(is_encrypted(&cluster, "/core/configmaps/default/m").await);
    assert!(
        is_encrypted(&cluster, "/core/secrets/default/s").await,
        "Secrets are, unless a rule says otherwise"
    );

    let _controllers = cluster.start_controllers();

    // An invalid configuration changes nothing.
    std::fs::write(&file, configuration("[configmaps]", "[{aescbc: {keys: []}}]")).unwrap();
    let failed =
        || async { admin.get("/metrics").await.text.contains("automatic_reloads_total{status=\"failure\"}") };
    wait::until_async("the refusal is counted", failed).await;
    assert!(is_encrypted(&cluster, "/core/configmaps/default/m").await);

    // With another key first, all objects are re-encrypted. With identity first, all are decrypted.
    std::fs::write(&file, configuration("[configmaps]", &format!("[{}, {}]", key(2), key(1)))).unwrap();
    let is_used = |status: &Value| active_key(status, "secretbox:k2")["objects"].as_u64() > Some(0);
    wait::until_async("the new key is used", async || {
        wait::check(wait_for_reencryption(&admin).await, is_used)
    })
    .await;
    std::fs::write(&file, configuration("[configmaps]", &format!("[{{identity: {{}}}}, {}]", key(2))))
        .unwrap();
    wait_until_encrypted(&cluster, "/core/configmaps/default/m", false).await;
    let read = admin.get("/api/v1/namespaces/default/configmaps/m").await.expect(200);
    assert_eq!(read["data"], json!({"a": "b"}));

    // Only the key of the provider that has left the file is pruned.
    let status = wait_for_reencryption(&admin).await;
    for (provider, removed) in [("cluster", false), ("aescbc:k1", true), ("secretbox:k2", false)] {
        assert_eq!(active_key(&status, provider)["removed"], removed, "{status}");
    }
    admin.post(&format!("{STATUS}/prune"), &json!({})).await.expect(200);
    let status = admin.get(STATUS).await.expect(200);
    let providers: Vec<_> = status["keys"].as_array().unwrap().iter().map(|key| &key["provider"]).collect();
    assert_eq!(providers, ["cluster", "secretbox:k2"]);
    cluster.stop().await;
}

/// Waits until the status satisfies `holds`.
async fn wait_for_encryption_status(admin: &Client, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait::until_async(what, async || wait::check(admin.get(STATUS).await.body, &holds)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn kms_plugin_wraps_data_keys() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("kms.sock");
    let file = dir.path().join("encryption.yaml");
    let plugin =
        format!("[{{kms: {{apiVersion: v2, name: vault, endpoint: 'unix://{}'}}}}]", socket.display());
    std::fs::write(&file, configuration("[secrets]", &plugin)).unwrap();
    let kms = Kms::start(&socket, "key-1");
    let path = file.clone();
    let cluster = Cluster::start_with(|config| config.encryption_config = Some(path)).await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let status = wait_for_encryption_status(&admin, "a key", |status| {
        active_key(status, "kms:vault")["kek"] == "key-1"
    })
    .await;
    assert_eq!(status["plugins"][0]["keyId"], "key-1", "{status}");
    for n in 0..20 {
        admin.post(SECRETS, &secret(&format!("s{n}"), "one", "x")).await.expect(201);
    }
    let encrypted = kms.behaviour.lock().calls.iter().filter(|c| *c == "Encrypt").count();
    assert_eq!(encrypted, 1, "called once for the data key, not for each object");

    // The plugin uses another key: a new data key is created, and all objects are re-encrypted.
    kms.behaviour.lock().key_id = "key-2".into();
    let renewed = |status: &Value| {
        let active = active_key(status, "kms:vault");
        active["kek"] == "key-2" && active["objects"].as_u64() >= Some(20) && status["toBeRewritten"] == 0
    };
    wait_for_encryption_status(&admin, "the new key", renewed).await;

    // The plugin is unavailable: decrypted data keys remain usable, and the status shows the error.
    kms.stop(&socket);
    wait_for_encryption_status(&admin, "the failure", |status| status["plugins"][0]["problem"].is_string())
        .await;
    let health = admin.get("/healthz/kms-providers").await;
    assert!(health.code == 500 && health.text.contains("KMS plugin vault"), "{}", health.text);
    admin.get("/readyz").await.expect(200);
    assert_eq!(admin.get(SECRETS).await.expect(200)["items"].as_array().map(Vec::len), Some(20));
    admin.put(&format!("{SECRETS}/s1"), &secret("s1", "two", "x")).await.expect(200);
    cluster.stop().await;
}
