//! A server that lacks the key of objects on which its decisions depend.

use std::path::Path;

use apiserver::{Apiserver, Config};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pki::Pki;
use serde_json::{Value, json};
use store::Store;

use crate::support::{ApiResponse, Client, loopback, open_store, ready, until};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const BOATS: &str = "/apis/example.com/v1/namespaces/default/boats";
const POD: &str = "/api/v1/namespaces/default/pods?dryRun=All";
const CLAIM: &str = "/api/v1/namespaces/default/persistentvolumeclaims?dryRun=All";
const CHECK: &str = "/readyz/stored-configuration";

/// The resources that the keys 0, 1 and 2 encrypt.
const ENCRYPTED: [&[&str]; 3] = [
    &["*.admissionregistration.k8s.io"],
    &["limitranges"],
    &["customresourcedefinitions.apiextensions.k8s.io", "storageclasses.storage.k8s.io"],
];

/// Writes the encryption configuration, with another key in place of the `missing` one.
fn configure(dir: &Path, missing: Option<u8>) {
    let rule = |(resources, n): (&[&str], u8)| {
        let n = if missing == Some(n) { n + 10 } else { n };
        let key = json!({"name": format!("k{n}"), "secret": STANDARD.encode([n; 32])});
        json!({"resources": resources, "providers": [{"aesgcm": {"keys": [key]}}]})
    };
    let rules = Vec::from_iter(ENCRYPTED.into_iter().zip(0..).map(rule));
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": rules});
    std::fs::write(dir.join("encryption.yaml"), file.to_string()).unwrap();
}

async fn start(dir: &Path, store: &Store, missing: Option<u8>) -> (Apiserver, Client) {
    configure(dir, missing);
    let pki = Pki::load(&dir.join("pki")).unwrap();
    let mut config = Config::new("s1", loopback(), "10.0.0.1:6443", dir.to_owned(), pki);
    config.encryption_config = Some(dir.join("encryption.yaml"));
    let api = crate::support::start(config, store.clone()).await.unwrap();
    ready(&api).await;
    let admin = Client { service: api.in_process("kubernetes-admin", &["system:masters"]) };
    (api, admin)
}

fn named(name: &str, spec: &Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Creates a policy with a parameter that refuses the ConfigMap `forbidden`, a definition and a default class.
async fn create_objects(admin: &Client) {
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({
        "failurePolicy": "Ignore", "paramKind": {"apiVersion": "v1", "kind": "LimitRange"},
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.metadata.name != params.metadata.name"}],
    });
    let param = json!({"name": "forbidden", "namespace": "kube-public", "parameterNotFoundAction": "Deny"});
    let binding = json!({"policyName": "p", "validationActions": ["Deny"], "paramRef": param});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "boats", "kind": "Boat"});
    let boats = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]});
    let mut class = json!({"metadata": {"name": "fast"}, "provisioner": "example.com/fast"});
    class["metadata"]["annotations"] = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    for (path, object) in [
        ("/api/v1/namespaces/kube-public/limitranges", named("forbidden", &json!({"limits": []}))),
        (&format!("{ADMISSION}/validatingadmissionpolicies"), named("p", &policy)),
        (&format!("{ADMISSION}/validatingadmissionpolicybindings"), named("p", &binding)),
        ("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named("boats.example.com", &boats)),
        ("/apis/storage.k8s.io/v1/storageclasses", class),
        (MAPS, json!({"metadata": {"name": "old"}})),
    ] {
        admin.post(path, &object).await.expect(201);
    }
}

#[track_caller]
fn assert_unreadable(response: &ApiResponse, code: u16) {
    assert!(response.code == code && response.text.contains("cannot be used"), "{}", response.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_without_their_key_are_never_taken_for_absent() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let pki = Pki::create(&dir.join("pki")).unwrap();
    let store = open_store(&pki, &dir.join("store"), prometheus::Registry::new()).await;
    store.init_cluster().await.unwrap();
    let forbidden = json!({"metadata": {"name": "forbidden"}});
    let pod = named("p", &json!({"containers": [{"name": "c", "image": "i"}]}));
    let (api, admin) = start(dir, &store, None).await;
    create_objects(&admin).await;
    admin.post(MAPS, &forbidden).await.expect(422);
    api.shutdown().await;

    let (api, admin) = start(dir, &store, Some(1)).await;
    assert_unreadable(&admin.get(CHECK).await, 500);
    assert_unreadable(&admin.post(MAPS, &forbidden).await, 503);
    admin.post(POD, &pod).await.expect(201);
    api.shutdown().await;

    let (api, admin) = start(dir, &store, Some(2)).await;
    assert_unreadable(&admin.get(CHECK).await, 500);
    assert_unreadable(&admin.get(BOATS).await, 503);
    admin.get(&BOATS.replace("boats", "ships")).await.expect(404);
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    assert_unreadable(&admin.post(CLAIM, &named("c", &claim)).await, 500);
    let namespace = admin.get("/api/v1/namespaces/default").await.expect(200);
    assert_unreadable(&admin.put("/api/v1/namespaces/default/finalize", &namespace).await, 503);
    api.shutdown().await;

    let (api, admin) = start(dir, &store, Some(0)).await;
    assert!(admin.get("/readyz").await.text.contains("[-]stored-configuration failed"));
    assert_eq!(admin.get("/livez").await.code, 200);
    assert_unreadable(&admin.post(MAPS, &forbidden).await, 503);
    assert_unreadable(&admin.post(POD, &pod).await, 503);
    assert_unreadable(&admin.delete(&format!("{MAPS}/old")).await, 503);
    let node = Client { service: api.in_process("system:node:n1", &["system:nodes", "system:masters"]) };
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    node.post(leases, &named("n1", &json!({}))).await.expect(201);

    configure(dir, None);
    until(|| admin.get("/readyz"), |response| response.code == 200).await;
    admin.post(MAPS, &forbidden).await.expect(422);
    admin.delete(&format!("{MAPS}/old")).await.expect(200);
    api.shutdown().await;
    store.shutdown().await;
}
