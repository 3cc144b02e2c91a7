//! Compares a namespace before and after an undo.

use std::collections::BTreeMap;
use std::process::Output;

use faults::api::text;
use serde_json::{Value, json};
use test_support::wait;

use super::lab::{Lab, assert_contains};
use crate::cluster::support::local;

/// Every refusal prints this text.
pub const REFUSED: &str = "Nothing was changed";
/// The compared resources, with the paths of their groups.
const RESOURCES: [(&str, &str); 6] = [
    ("api/v1", "configmaps"),
    ("api/v1", "persistentvolumeclaims"),
    ("api/v1", "secrets"),
    ("apis/apps/v1", "deployments"),
    ("apis/apps/v1", "statefulsets"),
    ("apis/rbac.authorization.k8s.io/v1", "rolebindings"),
];

/// Objects by `RESOURCE/NAME`.
pub type Objects = BTreeMap<String, Value>;

impl Lab {
    /// Returns a namespace and its objects, without the parts that controllers change at any time.
    fn objects(&self, namespace: &str) -> Objects {
        let own = self.admin.get(&format!("/api/v1/namespaces/{namespace}"));
        let mut objects = Objects::from([("namespace".to_owned(), own)]);
        for (group, resource) in RESOURCES {
            for object in self.admin.list(&format!("/{group}/namespaces/{namespace}/{resource}")) {
                objects.insert(format!("{resource}/{}", text(&object, "/metadata/name")), object);
            }
        }
        objects.remove("configmaps/kube-root-ca.crt");
        for object in objects.values_mut() {
            object["status"] = Value::Null;
            let kept = ["uid", "labels", "annotations", "deletionTimestamp"];
            object["metadata"] =
                Value::from_iter(kept.map(|field| (field, object["metadata"][field].clone())));
        }
        objects
    }

    /// Returns the objects as a restore must bring them back, also under another name.
    pub fn contents(&self, namespace: &str) -> Objects {
        let mut objects = self.objects(namespace);
        for (name, object) in &mut objects {
            object["metadata"]["uid"] = Value::Null;
            if name == "namespace" {
                *object = object["metadata"]["labels"]["tenant"].clone();
            } else if name.starts_with("persistentvolumeclaims/") {
                // These record the binding. The tests compare the data instead.
                object["metadata"]["annotations"] = Value::Null;
                object["spec"]["volumeName"] = Value::Null;
            }
        }
        objects
    }

    /// Waits until the volumes of all deleted claims are deleted, unless they are retained. Returns the others.
    pub fn settled_volumes(&self) -> Vec<Value> {
        wait::until("each volume has its claim, or is retained", || {
            let claims = self.admin.list("/api/v1/persistentvolumeclaims");
            let stays = |volume: &Value| {
                volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
                    || claims
                        .iter()
                        .any(|claim| claim["metadata"]["uid"] == volume["spec"]["claimRef"]["uid"])
            };
            wait::check(self.admin.list("/api/v1/persistentvolumes"), |volumes| volumes.iter().all(stays))
        })
    }

    /// Returns the state that a refusal must leave alone: a namespace with its objects and pods, and all volumes with their data.
    pub fn state(&self, namespace: &str) -> Objects {
        let volumes = self.settled_volumes();
        let pods = self.admin.list(&format!("/api/v1/namespaces/{namespace}/pods"));
        let mut state = self.objects(namespace);
        for object in volumes.iter().chain(&pods) {
            let metadata = &object["metadata"];
            let parts =
                json!([metadata["uid"], metadata["deletionTimestamp"], object["spec"]["claimRef"]["uid"]]);
            state.insert(text(metadata, "/name").to_owned(), parts);
        }
        for directory in self.volume_directories() {
            if let Ok(rows) = std::fs::read_to_string(directory.join("rows")) {
                state.insert(directory.display().to_string(), rows.into());
            }
        }
        state
    }

    /// Checks that a command was refused, and has left the state as it was `before`. Returns its output.
    #[track_caller]
    pub fn check_refusal(&self, namespace: &str, before: &Objects, output: &Output) -> String {
        let shown = local::text(output);
        assert_eq!(output.status.code(), Some(1), "{shown}");
        assert_contains(&shown, &[REFUSED]);
        assert_same(before, &self.state(namespace));
        shown
    }

    /// Runs `trireme` as the administrator. It must refuse with these parts in its output, and change nothing.
    #[track_caller]
    pub fn refuses(&self, namespace: &str, line: &str, parts: &[&str]) {
        let before = self.state(namespace);
        assert_contains(&self.check_refusal(namespace, &before, &self.admin.run(line)), parts);
    }
}

/// Fails with the first object that differs.
#[track_caller]
pub fn assert_same(before: &Objects, after: &Objects) {
    for name in before.keys().chain(after.keys()) {
        let [old, new] = [before, after].map(|objects| objects.get(name).unwrap_or(&Value::Null));
        assert!(old == new, "{name} differs\nbefore: {old}\nafter:  {new}");
    }
}
