//! Content of volumes from the API: ConfigMaps, Secrets, the downward API, and projected volumes. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    DownwardAPIVolumeFile, KeyToPath, Pod, ServiceAccountTokenProjection, Volume, VolumeProjection,
};

use super::certificates::{CertificateError, Credential, Credentials};
use super::trust_bundle::{TrustBundleError, trust_anchors};
use crate::pod_settings::env::{self, EnvError, NodeValues, ReferencedObjects, SourceRef};

/// Files by relative path.
pub type Payload = BTreeMap<String, File>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub data: base::Secret<Vec<u8>>,
    pub mode: u32,
    /// Owner; `None`: root.
    pub owner: Option<u32>,
}

/// Error of the content of a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContentError {
    #[error("{kind} \"{name}\" not found")]
    NotFound { kind: &'static str, name: String },
    #[error("configmap references non-existent config key: {0}")]
    NoConfigKey(String),
    #[error("references non-existent secret key: {0}")]
    NoSecretKey(String),
    #[error(transparent)]
    Field(#[from] EnvError),
    #[error("service account token for path {0} not available yet")]
    NoToken(String),
    #[error(transparent)]
    TrustBundle(#[from] TrustBundleError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("the pod's files from ConfigMaps, Secrets and the downward API exceed {} MiB", MAX_POD_BYTES >> 20)]
    TooLarge,
}

/// Input for a volume's content.
pub struct ContentInput<'a> {
    pub pod: &'a Pod,
    pub node: &'a NodeValues,
    pub objects: &'a ReferencedObjects,
    /// Service account tokens, by volume name and path of the projection.
    pub tokens: &'a BTreeMap<(String, String), String>,
    pub certificates: &'a Credentials,
}

const DEFAULT_MODE: i32 = 0o644;
/// Maximum size of these files in all volumes of a pod. A few bytes of its spec can copy a value of 1 MiB.
const MAX_POD_BYTES: usize = 128 << 20;
/// Size that a smaller file counts as: a page.
const MIN_FILE_BYTES: usize = 4096;

/// ConfigMaps, Secrets and trust bundles referenced by a volume.
pub fn references(volume: &Volume) -> Vec<SourceRef> {
    let mut refs = Vec::new();
    refs.extend(volume.config_map.iter().map(|c| SourceRef::ConfigMap(c.name.clone())));
    refs.extend(volume.secret.iter().filter_map(|s| s.secret_name.clone()).map(SourceRef::Secret));
    for source in projections(volume) {
        refs.extend(source.config_map.iter().map(|c| SourceRef::ConfigMap(c.name.clone())));
        refs.extend(source.secret.iter().map(|s| SourceRef::Secret(s.name.clone())));
        refs.extend(source.cluster_trust_bundle.iter().map(|_| SourceRef::TrustBundles));
    }
    refs
}

/// Returns whether the volume's files come from the API. Containers may not write to it, whatever their mounts say.
pub fn is_api_data(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Service account tokens projected into a volume.
pub fn token_projections(volume: &Volume) -> impl Iterator<Item = &ServiceAccountTokenProjection> {
    projections(volume).filter_map(|p| p.service_account_token.as_ref())
}

fn projections(volume: &Volume) -> impl Iterator<Item = &VolumeProjection> {
    volume.projected.iter().flat_map(|p| p.sources.iter().flatten())
}

/// Files of a volume; `None` for volumes without content from the API. `used_bytes` adds up the volumes of a pod.
pub fn payload(
    input: &ContentInput<'_>,
    volume: &Volume,
    used_bytes: &mut usize,
) -> Result<Option<Payload>, ContentError> {
    let mut out = Output { files: Payload::new(), used_bytes };
    if let Some(source) = &volume.config_map {
        let mode = mode(source.default_mode);
        config_map(input, &source.name, source.items.as_deref(), source.optional, mode, &mut out)?;
    } else if let Some(source) = &volume.secret {
        let name = source.secret_name.as_deref().unwrap_or_default();
        secret(input, name, source.items.as_deref(), source.optional, mode(source.default_mode), &mut out)?;
    } else if let Some(source) = &volume.downward_api {
        downward(input, source.items.iter().flatten(), mode(source.default_mode), &mut out)?;
    } else if let Some(source) = &volume.projected {
        let mode = mode(source.default_mode);
        for projection in source.sources.iter().flatten().enumerate() {
            project(input, volume, projection, mode, &mut out)?;
        }
    } else {
        return Ok(None);
    }
    Ok(Some(out.files))
}

struct Output<'a> {
    files: Payload,
    used_bytes: &'a mut usize,
}

impl Output<'_> {
    fn add(&mut self, path: &str, data: &[u8], mode: u32, owner: Option<u32>) -> Result<(), ContentError> {
        *self.used_bytes += data.len().max(MIN_FILE_BYTES);
        if *self.used_bytes > MAX_POD_BYTES {
            return Err(ContentError::TooLarge);
        }
        // The API allows paths such as `./a` and `a//b`.
        let parts: Vec<_> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
        self.files.insert(parts.join("/"), File { data: data.to_vec().into(), mode, owner });
        Ok(())
    }
}

fn mode(given: Option<i32>) -> u32 {
    (given.unwrap_or(DEFAULT_MODE) & 0o777) as u32
}

fn project(
    input: &ContentInput<'_>,
    volume: &Volume,
    (index, p): (usize, &VolumeProjection),
    mode: u32,
    out: &mut Output,
) -> Result<(), ContentError> {
    if let Some(s) = &p.config_map {
        config_map(input, &s.name, s.items.as_deref(), s.optional, mode, out)?;
    }
    if let Some(s) = &p.secret {
        secret(input, &s.name, s.items.as_deref(), s.optional, mode, out)?;
    }
    if let Some(s) = &p.downward_api {
        downward(input, s.items.iter().flatten(), mode, out)?;
    }
    let mut add_private = |path: &str, text: &str| {
        let owner = common_user(input.pod);
        let group =
            input.pod.spec.as_ref().and_then(|s| s.security_context.as_ref()).and_then(|c| c.fs_group);
        let mode = if owner.is_some() || group.is_some() { 0o600 } else { mode };
        out.add(path, text.as_bytes(), mode, owner)
    };
    if let Some(s) = &p.service_account_token {
        let token = input.tokens.get(&(volume.name.clone(), s.path.clone()));
        let token = token.ok_or_else(|| ContentError::NoToken(s.path.clone()))?;
        add_private(&s.path, token)?;
    }
    if let Some(s) = &p.cluster_trust_bundle {
        add_private(&s.path, &trust_anchors(s, &input.objects.trust_bundles)?)?;
    }
    if let Some(s) = &p.pod_certificate {
        let found = input.certificates.get(&(volume.name.clone(), index)).cloned();
        let Credential { key, chain } = found.unwrap_or(Err(CertificateError::NotIssued))?;
        let bundle = format!("{key}{chain}");
        for (path, text) in
            [(&s.credential_bundle_path, bundle), (&s.key_path, key), (&s.certificate_chain_path, chain)]
        {
            if let Some(path) = path.as_deref().filter(|path| !path.is_empty()) {
                add_private(path, &text)?;
            }
        }
    }
    Ok(())
}

/// The common user of all containers, if there is one. It owns tokens, certificates and trust bundles.
pub(crate) fn common_user(pod: &Pod) -> Option<u32> {
    let spec = pod.spec.as_ref()?;
    let of_pod = spec.security_context.as_ref().and_then(|s| s.run_as_user);
    let mut users = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten())
        .map(|c| c.security_context.as_ref().and_then(|s| s.run_as_user).or(of_pod));
    let first = users.next()??;
    users.all(|u| u == Some(first)).then(|| u32::try_from(first).ok()).flatten()
}

fn config_map(
    input: &ContentInput<'_>,
    name: &str,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    mode: u32,
    out: &mut Output,
) -> Result<(), ContentError> {
    let optional = optional == Some(true);
    let Some(object) = input.objects.config_maps.get(name) else {
        if optional {
            return Ok(());
        }
        return Err(ContentError::NotFound { kind: "configmap", name: name.to_owned() });
    };
    let text = object.data.iter().flatten().map(|(key, value)| (key, value.as_bytes()));
    let binary = object.binary_data.iter().flatten().map(|(key, value)| (key, &value.0[..]));
    let get = |key: &str| {
        let binary = object.binary_data.as_ref().and_then(|all| all.get(key)).map(|value| &value.0[..]);
        binary.or_else(|| Some(object.data.as_ref()?.get(key)?.as_bytes()))
    };
    pick((text.chain(binary), get), items, (!optional).then_some(ContentError::NoConfigKey), mode, out)
}

fn secret(
    input: &ContentInput<'_>,
    name: &str,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
    mode: u32,
    out: &mut Output,
) -> Result<(), ContentError> {
    let optional = optional == Some(true);
    let Some(object) = input.objects.secrets.get(name) else {
        if optional {
            return Ok(());
        }
        return Err(ContentError::NotFound { kind: "secret", name: name.to_owned() });
    };
    let all = object.data.iter().flatten().map(|(key, value)| (key, &value.0[..]));
    let get = |key: &str| Some(&object.data.as_ref()?.get(key)?.0[..]);
    pick((all, get), items, (!optional).then_some(ContentError::NoSecretKey), mode, out)
}

/// Copies all keys, or the listed ones under their paths. `missing` makes the error for a key that is not optional.
fn pick<'d>(
    (mut all, get): (impl Iterator<Item = (&'d String, &'d [u8])>, impl Fn(&str) -> Option<&'d [u8]>),
    items: Option<&[KeyToPath]>,
    missing: Option<fn(String) -> ContentError>,
    mode: u32,
    out: &mut Output,
) -> Result<(), ContentError> {
    let Some(items) = items.filter(|i| !i.is_empty()) else {
        return all.try_for_each(|(key, data)| out.add(key, data, mode, None));
    };
    for item in items {
        match (get(&item.key), missing) {
            (Some(data), _) => {
                out.add(&item.path, data, item.mode.map_or(mode, |m| (m & 0o777) as u32), None)?
            }
            (None, Some(error)) => return Err(error(item.key.clone())),
            (None, None) => {}
        }
    }
    Ok(())
}

fn downward<'a>(
    input: &ContentInput<'_>,
    items: impl Iterator<Item = &'a DownwardAPIVolumeFile>,
    mode: u32,
    out: &mut Output,
) -> Result<(), ContentError> {
    for item in items {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(f), _) => env::field(input.pod, input.node, f)?,
            (None, Some(r)) => env::resource(input.pod, None, input.node, r)?,
            (None, None) => String::new(),
        };
        let mode = item.mode.map_or(mode, |m| (m & 0o777) as u32);
        out.add(&item.path, text.as_bytes(), mode, None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{ConfigMap, Secret};
    use serde_json::{Value, json};
    use std::collections::HashMap;
    use std::sync::Arc;

    fn files(volume: Value) -> Result<Vec<String>, ContentError> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "labels": {"a": "b\"c", "d": "e"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": "2Mi"}}}]}}))
        .unwrap();
        let config: ConfigMap =
            serde_json::from_value(json!({"data": {"k": "v"}, "binaryData": {"bin": "AAE="}})).unwrap();
        let secret: Secret = serde_json::from_value(json!({"data": {"s": "eA=="}})).unwrap();
        let objects = ReferencedObjects {
            config_maps: HashMap::from([("c".to_owned(), Arc::new(config))]),
            secrets: HashMap::from([("s".to_owned(), Arc::new(secret))]),
            ..ReferencedObjects::default()
        };
        let credential = Credential { key: "K".to_owned(), chain: "C".to_owned() };
        let certificates = Credentials::from([(("v".to_owned(), 1), Ok(credential))]);
        let tokens = BTreeMap::from([(("v".to_owned(), "token".to_owned()), "T".to_owned())]);
        let mut volume = volume;
        volume["name"] = json!("v");
        let volume: Volume = serde_json::from_value(volume).unwrap();
        let input = ContentInput {
            pod: &pod,
            node: &NodeValues::default(),
            objects: &objects,
            tokens: &tokens,
            certificates: &certificates,
        };
        let payload = payload(&input, &volume, &mut 0)?.unwrap();
        Ok(payload
            .iter()
            .map(|(p, f)| format!("{p}:{:o}:{}", f.mode, String::from_utf8_lossy(f.data.expose())))
            .collect())
    }

    #[test]
    fn content_of_each_volume_type() {
        let cases = [
            (json!({"configMap": {"name": "c"}}), vec!["bin:644:\0\x01", "k:644:v"]),
            (
                json!({"configMap": {"name": "c", "defaultMode": 0o400, "items": [
                    {"key": "k", "path": "dir/x"}, {"key": "bin", "path": "y", "mode": 0o777}]}}),
                vec!["dir/x:400:v", "y:777:\0\x01"],
            ),
            (json!({"configMap": {"name": "no", "optional": true}}), vec![]),
            (
                json!({"secret": {"secretName": "s", "items": [{"key": "s", "path": "./a//b/"}]}}),
                vec!["a/b:644:x"],
            ),
            (json!({"secret": {"secretName": "s"}}), vec!["s:644:x"]),
            (
                json!({"downwardAPI": {"items": [
                    {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
                    {"path": "mem", "resourceFieldRef": {"containerName": "c", "resource": "limits.memory"}}]}}),
                vec!["labels:644:a=\"b\\\"c\"\nd=\"e\"", "mem:644:2097152"],
            ),
            (
                json!({"projected": {"defaultMode": 0o600, "sources": [
                    {"serviceAccountToken": {"path": "token"}},
                    {"configMap": {"name": "c", "items": [{"key": "k", "path": "ca"}]}},
                    {"downwardAPI": {"items": [{"path": "ns", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}]}}),
                vec!["ca:600:v", "ns:600:ns", "token:600:T"],
            ),
            (
                json!({"projected": {"sources": [
                    {"clusterTrustBundle": {"name": "no", "optional": true, "path": "ca"}},
                    {"podCertificate": {"signerName": "x/a", "keyType": "ED25519",
                        "credentialBundlePath": "both", "keyPath": "key", "certificateChainPath": "chain"}}]}}),
                vec!["both:644:KC", "ca:644:", "chain:644:C", "key:644:K"],
            ),
        ];
        for (volume, expected) in cases {
            assert_eq!(files(volume.clone()).unwrap(), expected, "{volume}");
        }
    }

    #[test]
    fn errors_name_missing_sources() {
        let cases = [
            (json!({"configMap": {"name": "no"}}), "configmap \"no\" not found"),
            (json!({"secret": {"secretName": "no"}}), "secret \"no\" not found"),
            (
                json!({"configMap": {"name": "c", "items": [{"key": "z", "path": "z"}]}}),
                "configmap references non-existent config key: z",
            ),
            (
                json!({"secret": {"secretName": "s", "items": [{"key": "z", "path": "z"}]}}),
                "references non-existent secret key: z",
            ),
            (
                json!({"projected": {"sources": [{"podCertificate": {"signerName": "x/a", "keyType": "ED25519"}}]}}),
                "credential bundle is not issued yet",
            ),
        ];
        for (volume, expected) in cases {
            assert_eq!(files(volume).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn the_volumes_of_a_pod_have_one_limit() {
        let large =
            ConfigMap { data: Some([("k".to_owned(), "x".repeat(1 << 20))].into()), ..ConfigMap::default() };
        let objects = ReferencedObjects {
            config_maps: HashMap::from([("c".to_owned(), Arc::new(large))]),
            ..ReferencedObjects::default()
        };
        let input = ContentInput {
            pod: &Pod::default(),
            node: &NodeValues::default(),
            objects: &objects,
            tokens: &BTreeMap::new(),
            certificates: &Credentials::new(),
        };
        let items: Vec<Value> = (0..10).map(|n| json!({"key": "k", "path": n.to_string()})).collect();
        let volume =
            serde_json::from_value(json!({"name": "v", "configMap": {"name": "c", "items": items}})).unwrap();
        let mut used_bytes = 0;
        let refused = (0..100).find_map(|n| Some((n, payload(&input, &volume, &mut used_bytes).err()?)));
        assert_eq!(refused, Some((12, ContentError::TooLarge)));
    }
}
