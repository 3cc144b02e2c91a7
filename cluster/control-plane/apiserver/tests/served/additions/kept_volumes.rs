//! The kept data of local volumes, with the controllers and a simulated agent on loopback.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;

use crate::additions::history::create_namespace_for_jane;
use crate::nodes::tunnels::{agent_acceptor, head};
use crate::support::{Client, Cluster, loopback, until};

const VOLUMES: &str = "/api/v1/persistentvolumes";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
const VIEWS: &str = "/trireme/v1/persistentvolumes";
const SHOP: &str = "/trireme/v1/namespaces/shop";
const KEEP_DATA: &str = "trireme.io/keep-data";

/// The disk of the node `n1`.
#[derive(Default)]
struct Disk {
    /// States by directory. A directory that is not listed is in place.
    states: HashMap<String, &'static str>,
    /// Status code with which all requests fail.
    failure: Option<u16>,
}

impl Disk {
    fn answer(&mut self, head: &str) -> (u16, Value) {
        let Some((method, rest)) = head.split_once(" /localVolumes/") else { return (404, json!({})) };
        if let Some(code) = self.failure {
            return (code, json!({}));
        }
        let (name, rest) = rest.split_once(['/', '?', ' ']).unwrap();
        let old = self.states.get(name).copied().unwrap_or("inPlace");
        let new = match (method, rest.split(' ').next().unwrap(), old) {
            ("DELETE", "keep=true", "inPlace") => "kept",
            ("DELETE", "keep=false", _) | ("DELETE", "kept", "kept") => "missing",
            ("PUT", "copy?of=source", "missing") => "copying",
            _ => old,
        };
        self.states.insert(name.to_owned(), new);
        (
            200,
            json!({"state": new, "erased": new != old, "inPlace": new == "inPlace", "pending": new == "copying",
                "keepsData": true}),
        )
    }
}

/// Starts a server with the node `n1` and the namespace `shop`.
async fn start() -> (Cluster, Arc<Mutex<Disk>>) {
    let cluster = Cluster::start().await;
    let acceptor = agent_acceptor(&cluster);
    let listener = TcpListener::bind(loopback()).await.unwrap();
    let status = json!({"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": listener.local_addr().unwrap().port()}}});
    let disk = Arc::new(Mutex::new(Disk::default()));
    let shared = disk.clone();
    tokio::spawn(async move {
        loop {
            let accept = acceptor.accept(listener.accept().await.unwrap().0);
            let disk = shared.clone();
            tokio::spawn(async move {
                let Ok(mut stream) = accept.await else { return };
                let request = head(&mut stream).await;
                let (code, body) = disk.lock().answer(&request);
                let length = body.to_string().len();
                let response = format!("HTTP/1.1 {code} X\r\ncontent-length: {length}\r\n\r\n{body}");
                _ = stream.write_all(response.as_bytes()).await;
                _ = stream.shutdown().await;
            });
        }
    });
    let admin = cluster.admin();
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n1"}, "status": status})).await.expect(201);
    create_namespace_for_jane(&admin, "shop", &["persistentvolumeclaims"]).await;
    (cluster, disk)
}

/// Creates a claim for the volume of the same name, and returns the reference to it.
async fn create_claim(client: &Client, name: &str, annotations: Value) -> Value {
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}, "volumeName": name});
    let claim = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
    let created = client.post(CLAIMS, &claim).await.expect(201);
    json!({"namespace": "shop", "name": name, "uid": created["metadata"]["uid"]})
}

async fn create_volume(admin: &Client, claim: Value, policy: &str, mut annotations: Value) {
    let name = claim["name"].as_str().unwrap();
    annotations["pv.kubernetes.io/provisioned-by"] = "trireme.io/local-path".into();
    annotations["trireme.io/node"] = "n1".into();
    let term =
        json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, "claimRef": claim,
        "local": {"path": format!("/volumes/{name}")}, "persistentVolumeReclaimPolicy": policy,
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    let metadata = json!({"name": name, "annotations": annotations, "finalizers": ["trireme.io/local-path"]});
    admin.post(VOLUMES, &json!({"metadata": metadata, "spec": spec})).await.expect(201);
}

async fn await_phase(admin: &Client, path: &str, phase: &str) {
    until(|| admin.get(path), |found| found.body["status"]["phase"] == phase).await;
}

async fn data(admin: &Client, volume: &str) -> Value {
    admin.get(&format!("{VIEWS}/{volume}/data?node=n1&copy=true")).await.expect(200)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_annotation_counts_even_if_no_controller_saw_it_before_the_deletion() {
    let (cluster, _disk) = start().await;
    let admin = cluster.admin();
    let rows = [
        ("late", json!({}), "false", "missing"),
        ("taken-back", json!({KEEP_DATA: "false-by-claim"}), "true", "kept"),
        ("overruled", json!({KEEP_DATA: "false"}), "true", "missing"),
    ];
    for (name, of_volume, of_claim, state) in rows.clone() {
        let claim = create_claim(
            &admin,
            name,
            json!({"pv.kubernetes.io/bind-completed": "yes", KEEP_DATA: of_claim}),
        )
        .await;
        create_volume(&admin, claim, "Delete", of_volume).await;
        assert_eq!(data(&admin, name).await["keptAfterDeletion"], state == "kept", "{name}");
        admin.delete(&format!("{CLAIMS}/{name}")).await.expect(200);
    }
    let _controllers = cluster.start_controllers();
    for (name, _, _, state) in rows {
        admin.until_code(&format!("{VOLUMES}/{name}"), 404).await;
        assert_eq!(data(&admin, name).await["state"], state, "{name}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_erases_only_the_volumes_of_its_own_claims_in_the_newest_namespace() {
    let (cluster, disk) = start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    for (name, policy) in [("db", "Delete"), ("archive", "Retain")] {
        create_volume(&admin, create_claim(&admin, name, json!({})).await, policy, json!({})).await;
    }
    admin.delete("/api/v1/namespaces/shop").await.expect(200);
    admin.until_code("/api/v1/namespaces/shop", 404).await;
    admin.until_code(&format!("{VOLUMES}/db"), 404).await;

    // The next tenant has a claim that names the old volume, and one with a volume of its own.
    create_namespace_for_jane(&admin, "shop", &["persistentvolumeclaims", "*/history"]).await;
    let jane = cluster.user("jane", &[]);
    jane.until_code(CLAIMS, 200).await;
    jane.get(&format!("{VIEWS}/db/data?node=n1")).await.expect(403);
    create_claim(&jane, "db", json!({})).await;
    create_volume(&admin, create_claim(&jane, "own", json!({})).await, "Delete", json!({})).await;
    for (name, erased) in [("db", json!([])), ("own", json!(["own"]))] {
        jane.delete(&format!("{CLAIMS}/{name}")).await.expect(200);
        let path = format!("{SHOP}/persistentvolumeclaims/{name}/history");
        assert_eq!(
            until(|| jane.delete(&path), |found| found.code != 503).await.expect(200)["erased"],
            erased
        );
    }

    for object in ["/persistentvolumeclaims/db", "", ""] {
        let outcome = admin.delete(&format!("{SHOP}{object}/history")).await.expect(200);
        assert!(outcome["erased"] == json!([]) && outcome["remaining"]["db"].is_string(), "{outcome}");
        assert_eq!(outcome["left"]["archive"] == "its reclaim policy is Retain", object.is_empty());
    }
    assert_eq!(admin.delete(&format!("{VIEWS}/db/history")).await.expect(200)["erased"], json!(["db"]));
    let entries = admin.get(&format!("{VIEWS}/db/history")).await.expect(200);
    assert!(entries["items"].as_array().unwrap().iter().all(|entry| entry["verb"] == "purge"), "{entries}");

    disk.lock().states.insert("trimmed".to_owned(), "kept");
    assert_eq!(
        admin.delete(&format!("{VIEWS}/trimmed/history")).await.expect(200)["erased"],
        json!(["trimmed"])
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_bound_when_it_is_done_and_a_released_volume_can_get_a_new_claim() {
    let (cluster, disk) = start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let [claim, volume] = [CLAIMS, VOLUMES].map(|collection| format!("{collection}/copy-1"));
    disk.lock().states.insert("copy-1".to_owned(), "missing");
    let request = json!({"trireme.io/restore-data": "copy-requested", "trireme.io/copy-of": "source"});
    create_volume(&admin, create_claim(&admin, "copy-1", json!({})).await, "Retain", request).await;
    let state = format!("{VIEWS}/copy-1/data");
    until(|| admin.get(&state), |found| found.body["state"] == "copying").await;
    until(|| admin.get("/api/v1/namespaces/shop/events"), |found| found.text.contains("WaitForRestore"))
        .await;
    assert_eq!(admin.get(&claim).await.expect(200)["status"]["phase"], "Pending");
    disk.lock().states.remove("copy-1");
    await_phase(&admin, &claim, "Bound").await;

    admin.delete(&claim).await.expect(200);
    await_phase(&admin, &volume, "Released").await;
    let reference = create_claim(&admin, "copy-1", json!({})).await;
    let patch = json!({"spec": {"claimRef": reference, "persistentVolumeReclaimPolicy": "Delete"}});
    admin.merge(&volume, &patch).await.expect(200);
    await_phase(&admin, &claim, "Bound").await;
    assert!(admin.get(&volume).await.expect(200)["metadata"]["deletionTimestamp"].is_null());
    cluster.stop().await;
}

/// Gives `shop` a volume, deletes the namespace, and returns its UID.
async fn delete_shop_with(admin: &Client, volume: &str) -> String {
    let shop = "/api/v1/namespaces/shop";
    create_volume(admin, create_claim(admin, volume, json!({})).await, "Delete", json!({})).await;
    let namespace = admin.get(shop).await.expect(200);
    admin.delete(shop).await.expect(200);
    admin.until_code(shop, 404).await;
    admin.until_code(&format!("{VOLUMES}/{volume}"), 404).await;
    namespace["metadata"]["uid"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_purge_removes_secrets_and_its_repetition_follows_restores() {
    let (cluster, disk) = start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let shop = json!({"metadata": {"name": "shop"}});
    delete_shop_with(&admin, "foreign").await;
    admin.post("/api/v1/namespaces", &shop).await.expect(201);
    let uid = delete_shop_with(&admin, "first").await;
    admin.post(&format!("/api/v1/namespaces?fieldManager=trireme-restore-{uid}"), &shop).await.expect(201);
    admin.post("/api/v1/namespaces/shop/secrets", &json!({"metadata": {"name": "leak"}})).await.expect(201);
    delete_shop_with(&admin, "second").await;

    let history = format!("{SHOP}/history");
    for code in [500, 404] {
        disk.lock().failure = Some(code);
        assert_eq!(data(&admin, "first").await["state"], "unreachable");
        assert!(admin.delete(&history).await.expect(503)["message"].as_str().unwrap().contains("node n1"));
        let secret = admin.get(&format!("{SHOP}/secrets/leak/history")).await.expect(200);
        assert!(secret["items"][0]["verb"] == "purge" && secret["items"][1].is_null(), "{secret}");
    }
    disk.lock().failure = None;
    for erased in [json!(["first", "second"]), json!([])] {
        let outcome = admin.delete(&history).await.expect(200);
        assert!(outcome["erased"] == erased && outcome["remaining"]["foreign"].is_string(), "{outcome}");
    }
    disk.lock().states.insert("foreign".to_owned(), "missing");
    assert_eq!(admin.delete(&history).await.expect(200)["remaining"], json!({}));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_names_copies_and_the_volumes_of_claims_that_were_deleted_separately() {
    let (cluster, _disk) = start().await;
    let admin = cluster.admin();
    let rows = [
        ("scaled", "v1", "Pod", "db-1"),
        ("trimmed", "apps/v1", "StatefulSet", "db"),
        ("other", "v1", "Pod", "db-2-0"),
    ];
    let mut copies = Vec::new();
    for (name, version, kind, owner) in rows {
        let claim = create_claim(&admin, name, json!({})).await;
        let copy = format!("copy-{}-x", claim["uid"].as_str().unwrap());
        create_volume(&admin, create_claim(&admin, &copy, json!({})).await, "Delete", json!({})).await;
        copies.push(copy);
        create_volume(&admin, claim, "Delete", json!({})).await;
        let owners = json!([{"apiVersion": version, "kind": kind, "name": owner, "uid": name}]);
        let path = format!("{CLAIMS}/{name}");
        admin.merge(&path, &json!({"metadata": {"ownerReferences": owners}})).await.expect(200);
        admin.delete(&path).await.expect(200);
    }
    let _controllers = cluster.start_controllers();
    for (name, ..) in rows {
        admin.until_code(&format!("{VOLUMES}/{name}"), 404).await;
    }
    let outcome = admin.delete(&format!("{SHOP}/statefulsets.apps/db/history")).await.expect(200);
    assert_eq!(rows.map(|(name, ..)| outcome["remaining"][name].is_string()), [true, true, false]);
    let outcome = admin.delete(&format!("{SHOP}/persistentvolumeclaims/scaled/history")).await.expect(200);
    assert_eq!(outcome["erased"], json!(["scaled"]));
    assert_eq!(Vec::from_iter(outcome["remaining"].as_object().unwrap().keys()), [&copies[0]]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_node_promises_nothing_and_a_deleted_one_does_not_block_a_purge() {
    let (cluster, disk) = start().await;
    let admin = cluster.admin();
    create_volume(&admin, create_claim(&admin, "db", json!({})).await, "Delete", json!({})).await;
    disk.lock().failure = Some(500);
    assert_eq!(data(&admin, "db").await["keptAfterDeletion"], false);
    admin.delete("/api/v1/nodes/n1").await.expect(200);
    assert_eq!(data(&admin, "db").await["state"], "missing");
    admin.delete(&format!("{CLAIMS}/db")).await.expect(200);
    let outcome = admin.delete(&format!("{SHOP}/history")).await.expect(200);
    assert_eq!(
        outcome["outOfReach"],
        json!({"db": "its node n1 is not in the cluster: run `trireme reset` on it"})
    );
    cluster.stop().await;
}
