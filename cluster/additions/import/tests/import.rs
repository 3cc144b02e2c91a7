//! Tests with the data of a real cluster: see `fixtures/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use api::json::{Value, json};
use import::{Imported, OldKeys, Row, Rows};
use jiff::Timestamp;
use pki::ImportedKeys;
use store::files::offline::{self, ImportedObject};

/// Files of the old clusters, and the objects that their API server returned.
fn fixtures() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let archive = include_bytes!("fixtures/clusters.tar.zst");
    tar::Archive::new(zstd::Decoder::new(&archive[..]).unwrap()).unpack(dir.path()).unwrap();
    dir
}

fn convert(dir: &Path, file: &str) -> Imported {
    // Soon after the fixtures were made.
    let now = "2026-12-23T05:09:00Z".parse().unwrap();
    let keys = OldKeys::read(&dir.join("encryption.yaml")).unwrap();
    import::convert(import::read(&dir.join(file)).unwrap(), &keys, now).unwrap()
}

/// Returns an object as a server sends it.
fn served(object: &ImportedObject) -> Option<Value> {
    let (head, tail) = object.put.value.split_at(object.put.splice_at? as usize);
    serde_json::from_slice(&[head, object.revision.to_string().as_bytes(), tail].concat()).unwrap()
}

fn identity(object: &Value) -> String {
    let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or("-");
    format!("{} {}/{}", text("/kind"), text("/metadata/namespace"), text("/metadata/name"))
}

#[test]
fn objects_are_those_that_the_old_api_server_returned() {
    let dir = fixtures();
    let expected = std::fs::read(dir.path().join("objects.json")).unwrap();
    let mut expected: Vec<Value> = serde_json::from_slice(&expected).unwrap();
    // The only additions: pods stay unfenced, and CronJobs follow the server's time zone, as on Kubernetes.
    let system = expected.iter_mut().find(|object| identity(object) == "Namespace -/kube-system").unwrap();
    system["metadata"]["annotations"]["trireme.io/fence-by-default"] = "false".into();
    system["metadata"]["annotations"]["trireme.io/fence-by-toleration"] = "false".into();
    system["metadata"]["annotations"]["trireme.io/cron-time-zone"] = "Local".into();
    for file in ["snapshot.db", "state.db"] {
        let imported = convert(dir.path(), file);
        let objects: BTreeMap<String, Value> =
            imported.objects.iter().filter_map(served).map(|object| (identity(&object), object)).collect();
        let mut missing = BTreeSet::new();
        let mut different = Vec::new();
        for object in &expected {
            match objects.get(&identity(object)) {
                Some(found) if found == object => {}
                Some(found) => different.push(format!("{found}\n{object}\n")),
                None => drop(missing.insert(object["kind"].as_str().unwrap())),
            }
        }
        assert!(different.is_empty(), "{file}, then the old API server:\n{}", different.concat());
        let report = imported.report.to_string();
        let excluded = ["APIService", "Lease", "Pod"];
        assert_eq!(missing, BTreeSet::from(excluded), "{file}: {report}");
        for kind in excluded {
            assert!(report.contains(&format!("{kind}: ")), "{kind}: {report}");
        }
        assert!(!report.contains("cannot be read"), "{report}");
        assert_eq!(imported.networks.flags().0, " --service-cidr 10.96.0.0/12 --cluster-cidr 10.200.0.0/16");
        let reserved = |key: &str| imported.objects.iter().any(|object| object.put.key == key);
        assert!(reserved("/trireme/nodeports/31080"), "the node port of a Service");
    }
}

#[test]
fn an_export_has_the_keys_of_etcd_and_is_imported_as_the_same_objects() {
    let dir = fixtures();
    let objects = |imported: Imported| -> Vec<(String, Value)> {
        let objects = imported.objects.iter().filter(|object| import::is_object_key(&object.put.key));
        let mut objects =
            Vec::from_iter(objects.map(|object| (object.put.key.clone(), served(object).unwrap())));
        objects
            .iter_mut()
            .for_each(|(_, object)| drop(api::json::remove(object, "metadata.resourceVersion")));
        objects.retain(|(key, _)| !key.starts_with("/core/events/"));
        objects.sort_by(|a, b| a.0.cmp(&b.0));
        objects
    };
    let first = objects(convert(dir.path(), "snapshot.db"));
    let exported = import::export(first.clone(), Timestamp::now());
    let original = import::read(&dir.path().join("snapshot.db")).unwrap();
    for (key, _) in &exported.rows {
        assert!(original.rows.iter().any(|row| row.key == *key), "etcd had no key {key}");
    }
    let row =
        |(key, value): (String, String)| Row { key, value: value.into(), revision: 1, create_revision: 1 };
    let rows = Rows { rows: exported.rows.into_iter().map(row).collect(), revision: 1, verified: true };
    assert_eq!(objects(import::convert(rows, &OldKeys::default(), Timestamp::now()).unwrap()), first);
}

#[test]
fn an_imported_cluster_has_the_old_keys_and_encrypted_secrets() {
    let dir = fixtures();
    let pki_dir = dir.path().join("new/pki");
    let store = dir.path().join("new/store");
    let pki = ImportedKeys::read(&dir.path().join("kubeadm")).unwrap().store(&pki_dir).unwrap();
    let token = std::fs::read_to_string(dir.path().join("app.token")).unwrap();
    assert_eq!(pki.signer().verify(token.trim()), Ok(()));
    let imported = convert(dir.path(), "snapshot.db");
    let old_revision = imported.revision;
    let now_ms = imported.newest_ms + 1000;
    let count = import::write(imported, &pki_dir, &store, 7, now_ms).unwrap();
    assert!(count > 250, "{count}");
    let replica = offline::inspect(&store).unwrap().replica;
    assert_eq!(replica.voters, [BTreeSet::from([7])]);
    let snapshots = files(&store.join("snapshots"));
    let summary = offline::verify(&snapshots[0]).unwrap();
    assert!(summary.revision > old_revision + offline::MIN_SKIPPED_REVISIONS);
    assert_eq!(summary.oldest, summary.revision, "no watch continues from an old revision");
    for file in files(&store) {
        let content = std::fs::read(&file).unwrap();
        let contains = |text: &str| content.windows(text.len()).any(|part| part == text.as_bytes());
        // The password of a Secret, as text and in base64.
        let is_plain = contains("correct-horse") || contains("Y29ycmVjdC1ob3JzZQ");
        assert!(!is_plain, "{} contains a Secret", file.display());
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn unusable_files_are_refused() {
    let dir = fixtures();
    let path = |name: &str| dir.path().join(name);
    let snapshot = std::fs::read(path("snapshot.db")).unwrap();
    let mut changed = snapshot.clone();
    changed[300_000] ^= 1;
    // Without its hash, like the file of a stopped member.
    let short = &snapshot[..snapshot.len() - 32 - 8192];
    let cut = &snapshot[..snapshot.len() - 1000];
    let table = [
        (&changed[..], "SHA-256 does not match"),
        (cut, "truncated"),
        (short, "truncated"),
        (b"hello", "neither a database of etcd nor one of SQLite"),
    ];
    for (content, expected) in table {
        std::fs::write(path("file"), content).unwrap();
        let error = format!("{:#}", import::read(&path("file")).unwrap_err());
        assert!(error.contains(expected), "{expected}: {error}");
    }
    // Damage that no checksum shows is an error or a missing object, never a panic.
    let database = std::fs::read(path("state.db")).unwrap();
    for (content, step) in [(&snapshot[..snapshot.len() - 32], 9973), (&database[..], 4999)] {
        for at in (0..content.len()).step_by(step) {
            let mut damaged = content.to_vec();
            damaged[at] ^= 0xff;
            std::fs::write(path("file"), damaged).unwrap();
            drop(import::read(&path("file")));
        }
    }
}

#[test]
fn encrypted_values_require_the_configuration_of_the_old_api_server() {
    let dir = fixtures();
    let rows = || import::read(&dir.path().join("snapshot.db")).unwrap();
    let error = |keys: &OldKeys| {
        let converted = import::convert(rows(), keys, Timestamp::now());
        format!("{:#}", converted.err().expect("refused"))
    };
    assert!(error(&OldKeys::default()).contains("set --encryption-provider-config"));
    let text = std::fs::read_to_string(dir.path().join("encryption.yaml")).unwrap();
    let file = dir.path().join("other.yaml");
    std::fs::write(&file, text.replace("secret: ", "secret: AAAA")).unwrap();
    let other = error(&OldKeys::read(&file).unwrap());
    assert!(other.contains("cannot be decrypted with the"), "{other}");
    std::fs::write(&file, "kind: Pod").unwrap();
    assert!(OldKeys::read(&file).is_err());
}

/// A definition with a conversion webhook, whose storage version has changed.
#[test]
fn custom_resources_that_only_a_webhook_can_convert_keep_their_version() {
    let version = |name: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": {
            "type": "object", "x-kubernetes-preserve-unknown-fields": true,
        }}})
    };
    let definition = |conversion: Value| {
        let names =
            json!({"kind": "Widget", "listKind": "WidgetList", "plural": "widgets", "singular": "widget"});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "widgets.example.com"},
            "spec": {
                "group": "example.com", "names": names, "scope": "Cluster", "conversion": conversion,
                "versions": [version("v1", true), version("v1beta1", false)],
            },
            "status": {
                "acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}],
            },
        })
    };
    let webhook = json!({"strategy": "Webhook", "webhook": {"clientConfig": {"url": "https://x.example"}}});
    for (conversion, expected, definition_revision) in
        [(webhook, "example.com/v1beta1", 9), (json!({"strategy": "None"}), "example.com/v1", 3)]
    {
        let widget =
            json!({"apiVersion": "example.com/v1beta1", "kind": "Widget", "metadata": {"name": "a"}});
        let row = |name: &str, object: &Value, revision| Row {
            key: format!("/registry/{name}"),
            value: object.to_string().into_bytes(),
            revision,
            create_revision: revision,
        };
        let rows = vec![row("definition", &definition(conversion), 3), row("widget", &widget, 5)];
        let rows = Rows { rows, revision: 9, verified: true };
        let imported = import::convert(rows, &OldKeys::default(), Timestamp::now()).unwrap();
        let [definition, widget] = &imported.objects[..] else { panic!("{}", imported.report) };
        assert_eq!(served(widget).unwrap()["apiVersion"], expected);
        assert_eq!((definition.revision, widget.revision), (definition_revision, 5));
    }
}
