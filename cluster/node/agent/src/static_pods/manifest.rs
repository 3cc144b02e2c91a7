//! Parses a static pod manifest. Pure.

use std::path::Path;

use api::accessors::Annotated;
use api::json::{Value, json};
use api::well_known::{CONFIG_SOURCE_ANNOTATION, MIRROR_ANNOTATION};
use api::writes::codec::FieldValidation;
use api::writes::steps;
use api::{Ctx, Status, User};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use kinds::ResourceSet;
use kinds::admission::node_restriction;
use sha2::{Digest, Sha256};

/// Annotation with the hash of the manifest. It changes with the file.
pub const HASH: &str = "kubernetes.io/config.hash";
const SEEN: &str = "kubernetes.io/config.seen";

/// Error of a static pod manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("{0}")]
    Invalid(String),
    #[error("metadata.name is missing")]
    NoName,
    #[error("static pods cannot refer to other objects: {0}")]
    References(String),
}

impl From<Status> for ManifestError {
    fn from(status: Status) -> Self {
        ManifestError::Invalid(status.message)
    }
}

/// Parses `bytes` (YAML or JSON) to a pod with all defaults. The node name is appended to its name, which makes it
/// unique in the cluster. Its uid is a hash of content, file path and node.
pub fn parse(bytes: &[u8], file: &Path, node: &str, now: Timestamp) -> Result<Pod, ManifestError> {
    let resource_set = ResourceSet::builtin();
    let resource = resource_set.get("", "v1", "pods").ok_or(ManifestError::NoName)?;
    let text = base::config_file::to_text(bytes);
    let document = match base::config_file::documents(&text)[..] {
        [_, (line, _), ..] => {
            return Err(ManifestError::Invalid(format!("line {line}: a file can have only one static pod")));
        }
        ref all => all.first().map_or("", |(_, document)| *document),
    };
    let decode = |text: &str| {
        api::writes::codec::decode(text.as_bytes(), "application/yaml", resource, FieldValidation::Ignore)
            .map_err(ManifestError::from)
    };
    let repaired = || decode(&base::config_file::to_strict_yaml(document)?).ok();
    let mut object = decode(document).or_else(|error| repaired().ok_or(error))?.object;
    let name = object["metadata"]["name"].as_str().filter(|n| !n.is_empty()).ok_or(ManifestError::NoName)?;
    let name = format!("{name}-{}", node.to_lowercase());
    let given = object["metadata"]["uid"].as_str().filter(|uid| !uid.is_empty()).map(str::to_owned);
    let uid = given.unwrap_or_else(|| hash(&object, file, node));
    let text = |value: &Value| value.as_str().filter(|s| !s.is_empty()).map(str::to_owned);
    let namespace = text(&object["metadata"]["namespace"]).unwrap_or_else(|| "default".to_owned());
    object["metadata"]["name"] = json!(name);
    object["metadata"]["namespace"] = json!(namespace);
    object["spec"]["nodeName"] = json!(node);
    for (key, value) in
        [(HASH, uid.clone()), (CONFIG_SOURCE_ANNOTATION, "file".to_owned()), (SEEN, now.to_string())]
    {
        object["metadata"]["annotations"][key] = json!(value);
    }
    steps::default(resource, &mut object);
    let ctx = Ctx {
        now,
        uid: uid.clone(),
        name_suffix: String::new(),
        namespace: Some(namespace),
        user: User::default(),
        dry_run: false,
    };
    steps::prepare_create(resource, &mut object, &ctx)?;
    steps::validate_create(resource, &object)?;
    object["status"] = json!({"phase": "Pending"});
    let mut pod: Pod =
        serde_json::from_str(&object.to_string()).map_err(|e| ManifestError::Invalid(e.to_string()))?;
    tolerate_no_execute(&mut pod);
    // Write access to a file on the node must not give access to the cluster's Secrets. The API would also reject the
    // mirror pod.
    let mirror_object = api::json::to_value(mirror(&pod, node, "")).unwrap_or_default();
    node_restriction::create_pod(node, "", &mirror_object).map_err(ManifestError::References)?;
    Ok(pod)
}

/// 32 hexadecimal digits.
fn hash(object: &Value, file: &Path, node: &str) -> String {
    let mut hasher = Sha256::new();
    for part in [
        object.to_string().as_bytes(),
        b"host:",
        node.as_bytes(),
        b"file:",
        file.as_os_str().as_encoded_bytes(),
    ] {
        hasher.update(part);
    }
    hex::encode(&hasher.finalize()[..16])
}

/// Tolerates all `NoExecute` taints, so that a static pod is never evicted for one.
fn tolerate_no_execute(pod: &mut Pod) {
    let all = Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some("NoExecute".to_owned()),
        ..Toleration::default()
    };
    let Some(spec) = &mut pod.spec else { return };
    let tolerations = spec.tolerations.get_or_insert_default();
    if !tolerations.contains(&all) {
        tolerations.push(all);
    }
}

/// Mirror pod that represents a static pod in the API. `node_uid`: uid of the Node, which owns it.
pub fn mirror(pod: &Pod, node: &str, node_uid: &str) -> Pod {
    let mut mirror = Pod { status: None, ..pod.clone() };
    let hash = manifest_hash(pod).unwrap_or_default().to_owned();
    mirror.metadata.annotations.get_or_insert_default().insert(MIRROR_ANNOTATION.to_owned(), hash);
    mirror.metadata.uid = None;
    mirror.metadata.creation_timestamp = None;
    mirror.metadata.generation = None;
    mirror.metadata.owner_references = api::json::from_value(json!([
        {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid, "controller": true}
    ]))
    .ok();
    mirror
}

/// Hash of the manifest from which a static pod was created.
pub fn manifest_hash(pod: &Pod) -> Option<&str> {
    pod.metadata.annotation(HASH)
}

/// Hash of the manifest from which a mirror pod was created; `None` if `pod` is not a mirror pod.
pub fn mirrored_hash(pod: &Pod) -> Option<&str> {
    pod.metadata.annotation(MIRROR_ANNOTATION)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::spec;

    const FILE: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers: [{name: a, image: i}]\n";

    fn read(text: &str, file: &str) -> Result<Pod, String> {
        parse(text.as_bytes(), Path::new(file), "node-1", Timestamp::UNIX_EPOCH).map_err(|e| e.to_string())
    }

    #[test]
    fn manifests_become_pods_with_defaults_and_a_uid() {
        let pod = read(FILE, "/m/web.yaml").unwrap();
        assert_eq!((spec::namespace(&pod), spec::name(&pod)), ("default", "web-node-1"));
        assert!(spec::is_static(&pod));
        let s = spec::spec(&pod);
        assert_eq!(s.node_name.as_deref(), Some("node-1"));
        assert_eq!(
            (s.restart_policy.as_deref(), s.termination_grace_period_seconds),
            (Some("Always"), Some(30))
        );
        assert_eq!(s.containers[0].termination_message_path.as_deref(), Some("/dev/termination-log"));
        assert_eq!(manifest_hash(&pod), pod.metadata.uid.as_deref());
        assert_eq!(read(FILE, "/m/web.yaml").unwrap().metadata.uid, pod.metadata.uid, "it is stable");
        for other in [read(FILE, "/m/web2.yaml"), read(&FILE.replace("image: i", "image: j"), "/m/web.yaml")]
        {
            assert_ne!(other.unwrap().metadata.uid, pod.metadata.uid);
        }
        let mirror = mirror(&pod, "node-1", "u");
        assert_eq!(mirrored_hash(&mirror), manifest_hash(&pod));
        assert_eq!(mirrored_hash(&pod), None);
        assert_eq!(mirror.metadata.owner_references.unwrap()[0].uid, "u");
    }

    #[test]
    fn errors_of_invalid_manifests() {
        let secret = "    volumeMounts: []\n  volumes: [{name: s, secret: {secretName: x}}]\n";
        let cases = [
            (FILE.replace("name: web", "labels: {}"), "metadata.name is missing"),
            (FILE.replace("kind: Pod", "kind: Service"), "Service"),
            (FILE.replace("name: a, ", ""), "spec.containers[0].name"),
            (
                format!("{}{secret}", FILE.replace("[{name: a, image: i}]", "\n  - name: a\n    image: i")),
                "secrets",
            ),
            ("{".to_owned(), ""),
        ];
        for (text, expected) in cases {
            let error = read(&text, "/m/x.yaml").unwrap_err();
            assert!(error.contains(expected), "{text}\n{error}");
        }
    }

    #[test]
    fn yaml_that_only_kubectl_accepts_gives_the_same_pod() {
        let lenient = FILE.replace("{name: web}", "\n  name: 'web'# comment");
        assert_eq!(read(&lenient, "/m/web.yaml").unwrap(), read(FILE, "/m/web.yaml").unwrap());
    }
}
