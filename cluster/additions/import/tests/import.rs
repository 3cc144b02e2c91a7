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
    import::convert(import::read(&dir.join(file)).unwrap(), &keys, "America/New_York", now).unwrap()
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
    // The only additions: pods stay unfenced, and CronJobs keep their time zone.
    let system = expected.iter_mut().find(|object| identity(object) == "Namespace -/kube-system").unwrap();
    system["metadata"]["annotations"]["trireme.io/fence-by-default"] = "false".into();
    system["metadata"]["annotations"]["trireme.io/fence-by-toleration"] = "false".into();
    system["metadata"]["annotations"]["trireme.io/cron-time-zone"] = "America/New_York".into();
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
    let mut first = objects(convert(dir.path(), "snapshot.db"));
    let exported = import::export(first.clone(), Timestamp::now());
    // Kubernetes has no time zone of the cluster.
    for (_, cron) in first.iter_mut().filter(|(_, object)| object["kind"] == "CronJob") {
        api::json::set_default(cron, "spec.timeZone", "America/New_York");
    }
    let original = import::read(&dir.path().join("snapshot.db")).unwrap();
    for (key, _) in &exported.rows {
        assert!(original.rows.iter().any(|row| row.key == *key), "etcd had no key {key}");
    }
    let row =
        |(key, value): (String, String)| Row { key, value: value.into(), revision: 1, create_revision: 1 };
    let rows = Rows { rows: exported.rows.into_iter().map(row).collect(), revision: 1, verified: true };
    assert_eq!(
        objects(import::convert(rows, &OldKeys::default(), "America/New_York", Timestamp::now()).unwrap()),
        first
    );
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
        let converted = import::convert(rows(), keys, "UTC", Timestamp::now());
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
    for (conversion, expected) in
        [(webhook, "example.com/v1beta1"), (json!({"strategy": "None"}), "example.com/v1")]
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
        let imported =
            import::convert(rows, &OldKeys::default(), "America/New_York", Timestamp::now()).unwrap();
        let [definition, widget] = &imported.objects[..] else { panic!("{}", imported.report) };
        assert_eq!(served(widget).unwrap()["apiVersion"], expected);
        assert_eq!((definition.revision, widget.revision), (3, 5));
    }
}

#[test]
fn cron_jobs_keep_their_time_zone_in_both_directions() {
    const ZONE: &str = "trireme.io/cron-time-zone";
    for (annotation, expected) in [(None, "UTC"), (Some("Mars"), "UTC"), (Some("Asia/Tokyo"), "Asia/Tokyo")] {
        let annotations = annotation.map_or(json!({}), |zone| json!({ZONE: zone}));
        let system = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system", "annotations": annotations}});
        let cron = |name: &str, spec: Value| json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"namespace": "a", "name": name}, "spec": spec});
        let objects = [
            system,
            cron("plain", json!({"schedule": "@daily"})),
            cron("field", json!({"schedule": "@daily", "timeZone": "Europe/Oslo"})),
            cron("prefix", json!({"schedule": "TZ=Europe/Oslo @daily"})),
        ];
        let imported = import_objects(&objects);
        assert_eq!(imported.cron_time_zone, expected);
        let stored = imported.objects.iter().map(|object| (object.put.key.clone(), served(object).unwrap()));
        let stored = Vec::from_iter(stored);
        assert_eq!(stored[0].1["metadata"]["annotations"][ZONE], expected);

        let rows = import::export(stored, Timestamp::now()).rows;
        let exported: Vec<Value> = rows.iter().map(|(_, text)| serde_json::from_str(text).unwrap()).collect();
        assert!(exported[0]["metadata"]["annotations"][ZONE].is_null(), "it would mislead the next import");
        let zones = Vec::from_iter(exported[1..].iter().map(|cron| cron["spec"]["timeZone"].as_str()));
        assert_eq!(zones, [(expected != "UTC").then_some(expected), Some("Europe/Oslo"), None]);
    }
}

#[test]
fn an_empty_selector_of_an_old_budget_still_selects_no_pod() {
    for (version, is_empty) in [("policy/v1beta1", false), ("policy/v1", true)] {
        let budget = json!({"apiVersion": version, "kind": "PodDisruptionBudget",
            "metadata": {"namespace": "a", "name": "b"}, "spec": {"maxUnavailable": 0, "selector": {}}});
        let budget = served(&import_objects(&[budget]).objects[0]).unwrap();
        assert_eq!(budget["spec"]["selector"] == json!({}), is_empty, "{budget}");
    }
}

/// kube-apiserver 1.36.2 returns these values for such stored objects.
#[test]
fn old_services_and_claims_get_the_fields_that_kubernetes_derives() {
    let selector = json!({"app": "a"});
    let source = json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "x"});
    for (kind, spec, expected) in [
        (
            "Service",
            json!({"clusterIP": "10.96.3.3"}),
            json!({"clusterIPs": ["10.96.3.3"], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"}),
        ),
        (
            "Service",
            json!({"clusterIP": "None", "selector": selector}),
            json!({"clusterIPs": ["None"], "ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack"}),
        ),
        (
            "Service",
            json!({"clusterIP": "None"}),
            json!({"ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack"}),
        ),
        (
            "Service",
            json!({"type": "ExternalName", "internalTrafficPolicy": "Cluster"}),
            json!({"internalTrafficPolicy": null, "ipFamilies": null}),
        ),
        ("PersistentVolumeClaim", json!({"dataSource": source}), json!({"dataSourceRef": source})),
    ] {
        let old = json!({"apiVersion": "v1", "kind": kind, "metadata": {"namespace": "a", "name": "b"}, "spec": spec});
        let new = served(&import_objects(&[old]).objects[0]).unwrap();
        for (field, value) in expected.as_object().unwrap().iter() {
            assert_eq!(&new["spec"][field.as_str()], value, "{field} of {new}");
        }
    }
}

#[test]
fn no_deletion_waits_for_the_controllers_inside_k3s() {
    let balancer = "service.kubernetes.io/load-balancer-cleanup";
    let rancher = "wrangler.cattle.io/node-remove-controller";
    let service = |name: &str| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "a", "name": name, "finalizers": [balancer]}});
    let of_node = ["wrangler.cattle.io/managed-etcd-controller", rancher, "wrangler.cattle.io/node"];
    let labels = json!({"svccontroller.k3s.cattle.io/svcnamespace": "a", "svccontroller.k3s.cattle.io/svcname": "traefik"});
    let imported = import_objects(&[
        service("traefik"),
        service("of-a-cloud"),
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "finalizers": of_node}}),
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"namespace": "kube-system", "name": "svclb", "labels": labels}}),
    ]);
    let finalizers =
        imported.objects[..3].iter().map(|object| served(object).unwrap()["metadata"]["finalizers"].clone());
    assert_eq!(Vec::from_iter(finalizers), [Value::Null, json!([balancer]), json!([rancher])]);
}

/// Imports a cluster of kubeadm that has only these objects.
fn import_objects(objects: &[Value]) -> Imported {
    let row = |object: &Value| Row {
        key: "/registry/any".to_owned(),
        value: object.to_string().into(),
        revision: 1,
        create_revision: 1,
    };
    let rows = Rows { rows: objects.iter().map(row).collect(), revision: 1, verified: true };
    import::convert(rows, &OldKeys::default(), "UTC", Timestamp::now()).unwrap()
}
