//! Data directories that earlier releases have written.
//!
//! Each archive in `tests/releases` has the store and the keys of a cluster with one server, which was created for this test
//! only. Its `objects.txt` has a line for each object to check: kind, namespace, name, UID and [`digest`].

use std::process::Command;

use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::support::{Client, open_member, ready, serve, until};

/// Returns the path of an object.
fn path_of(kind: &str, namespace: &str, name: &str) -> String {
    let (group, plural) = match kind {
        "ConfigMap" => ("api/v1", "configmaps"),
        "Secret" => ("api/v1", "secrets"),
        "Service" => ("api/v1", "services"),
        "StatefulSet" => ("apis/apps/v1", "statefulsets"),
        "CronJob" => ("apis/batch/v1", "cronjobs"),
        "Ingress" => ("apis/networking.k8s.io/v1", "ingresses"),
        "NetworkPolicy" => ("apis/networking.k8s.io/v1", "networkpolicies"),
        "PodGroup" => ("apis/scheduling.k8s.io/v1alpha2", "podgroups"),
        "Boat" => ("apis/example.com/v1", "boats"),
        _ => return format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"),
    };
    format!("/{group}/namespaces/{namespace}/{plural}/{name}")
}

/// Returns JSON as Python's `json.dumps(value, sort_keys=True)` does.
fn canonical(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(canonical).collect::<Vec<_>>().join(", ")),
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_by_key(|(key, _)| *key);
            let field = |(key, value): (&String, _)| {
                format!("{}: {}", canonical(&key.as_str().into()), canonical(value))
            };
            format!("{{{}}}", fields.into_iter().map(field).collect::<Vec<_>>().join(", "))
        }
        _ => {
            let escape = |unit: u16| {
                if unit < 127 { char::from(unit as u8).to_string() } else { format!("\\u{unit:04x}") }
            };
            value.to_string().encode_utf16().map(escape).collect()
        }
    }
}

/// Returns the start of the SHA-256 of an object without its metadata and status.
fn digest(mut object: Value) -> String {
    object.as_object_mut().unwrap().retain(|key, _| key != "metadata" && key != "status");
    hex::encode(&Sha256::digest(canonical(&object))[..8])
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_every_earlier_release_opens_whole() {
    for release in ["0.1", "0.2", "0.3", "0.4", "0.5"] {
        let unpacked = tempfile::tempdir().unwrap();
        let dir = unpacked.path();
        let archive = format!("{}/tests/releases/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(dir).status().unwrap().success());
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
        let id = serde_json::from_str::<Value>(&read("member.json")).unwrap()["id"].as_u64().unwrap();
        let pki = pki::Pki::load(&dir.join("pki")).unwrap();
        let (store, _) = open_member(id, &pki, &dir.join("store")).await;
        let api = serve("server-1", "10.200.0.11:6443", dir, &pki, prometheus::Registry::new(), &store).await;
        ready(&api).await;
        let admin = Client { service: api.in_process("kubernetes-admin", &["system:masters"]) };
        let expected = read("objects.txt");
        assert!(expected.lines().count() > 50);
        for line in expected.lines() {
            let [kind, namespace, name, uid, content] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{line}")
            };
            let path = path_of(kind, namespace, name);
            // Custom resources are served a moment after the start.
            let object = until(|| admin.get(&path), |response| kind != "Boat" || response.code == 200)
                .await
                .expect(200);
            assert_eq!(object["metadata"]["uid"], uid, "{release}: {path}");
            assert_eq!(digest(object.clone()), content, "{release}: {object}");
        }
        // Neither the start nor an update changes the cluster's default for fencing. Only 0.5 has created one with settings.
        let label = serde_json::json!({"metadata": {"labels": {"updated": "true"}}});
        let system = admin.merge("/api/v1/namespaces/kube-system", &label).await.expect(200);
        for key in ["trireme.io/fence-by-default", "trireme.io/cron-time-zone"] {
            assert_eq!(
                system["metadata"]["annotations"][key].is_string(),
                release == "0.5",
                "{release}: {system}"
            );
        }
        api.shutdown().await;
        store.shutdown().await;
    }
}
