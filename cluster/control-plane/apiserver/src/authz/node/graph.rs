//! Index of the objects to which nodes are related through their pods. Updated by watching pods and persistent
//! volumes, so that a decision takes only a few lookups.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api::json::Value;
use api::pods::references::{self, References};
use base::CompactBytes;
use store::EventKind;

use registry::storage::{Event, Object, View};

use super::Kind;

/// Key prefixes of the indexed objects.
pub(crate) const PODS: &str = "/core/pods/";
pub(crate) const VOLUMES: &str = "/core/persistentvolumes/";

/// Fields of a bound pod that can still change and add references.
const MUTABLE_REFERENCE_FIELDS: [&str; 3] =
    ["\"ephemeralContainers\"", "\"resourceClaimStatuses\"", "\"extendedResourceClaimStatus\""];

/// Object reference: `NAMESPACE/NAME`.
type ObjectKey = Arc<str>;

/// Index from nodes to related objects.
#[derive(Default)]
pub(crate) struct Graph {
    pods: HashMap<ObjectKey, BoundPod>,
    /// JSON of the bound pods whose references are not indexed yet, by node and key. A node sends its requests to one server,
    /// so the others never parse its pods.
    unparsed: HashMap<Box<str>, HashMap<Box<str>, CompactBytes>>,
    /// For each kind in [`KINDS`]: object to nodes, with the number of pods on the node that refer to it.
    users: [HashMap<ObjectKey, HashMap<Arc<str>, u32>>; KINDS.len()],
    volumes: HashMap<Arc<str>, Volume>,
    /// Secret to the volumes that refer to it.
    by_secret: HashMap<ObjectKey, BTreeSet<Arc<str>>>,
}

/// Kinds of objects to which pods refer.
const KINDS: [Kind; 5] =
    [Kind::Secret, Kind::ConfigMap, Kind::ServiceAccount, Kind::Claim, Kind::ResourceClaim];

struct BoundPod {
    node: Arc<str>,
    /// References of the pod: index into [`KINDS`], and object.
    uses: Vec<(usize, ObjectKey)>,
}

struct Volume {
    claim: ObjectKey,
    secrets: Vec<ObjectKey>,
}

fn object_key(namespace: &str, name: &str) -> ObjectKey {
    format!("{namespace}/{name}").into()
}

/// Returns the node to which a pod is bound; empty: none.
fn node_of(pod: &Object) -> &str {
    pod.index("spec.nodeName").unwrap_or_default()
}

/// Returns the object's bytes. If they cannot be decrypted, logs the error and returns none, so that the object
/// grants no permissions.
fn bytes_of(object: &Object) -> CompactBytes {
    object.compact_bytes().unwrap_or_else(|why| {
        tracing::error!("the node authorizer ignores an object, so a node may lack permissions: {why}");
        CompactBytes::new(&[])
    })
}

impl Graph {
    /// Rebuilds the index of the pods or of the volumes from a view.
    pub(crate) fn reset(&mut self, view: &View, prefix: &str) {
        match prefix {
            PODS => {
                self.pods.clear();
                self.unparsed.clear();
                self.users.iter_mut().for_each(HashMap::clear);
                let all = view.range(PODS, None);
                all.for_each(|pod| self.set_pod(&pod.key, None, Some((node_of(&pod), bytes_of(&pod)))));
            }
            _ => {
                self.volumes.clear();
                self.by_secret.clear();
                let all = view.range(VOLUMES, None);
                all.for_each(|volume| self.set_volume(&volume.key, Some(&*bytes_of(&volume).read())));
            }
        }
    }

    /// Updates the index after a change of a pod.
    pub(crate) fn pod_changed(&mut self, event: &Event) {
        let pod = &event.object;
        let before =
            event.previous.as_ref().or((event.kind == EventKind::Delete).then_some(pod)).map(node_of);
        let bytes = (event.kind == EventKind::Put).then(|| bytes_of(pod));
        self.set_pod(&pod.key, before, bytes.map(|bytes| (node_of(pod), bytes)));
    }

    /// Updates the index after a change of a persistent volume.
    pub(crate) fn volume_changed(&mut self, event: &Event) {
        let bytes = (event.kind == EventKind::Put).then(|| bytes_of(&event.object));
        self.set_volume(&event.object.key, bytes.as_ref().map(CompactBytes::read).as_deref());
    }

    /// Updates the references of a pod. `before`: node of the pod before the change (empty: none); `now`: its current
    /// node and bytes, none if it was deleted.
    pub(super) fn set_pod(&mut self, key: &str, before: Option<&str>, now: Option<(&str, CompactBytes)>) {
        let was_unparsed = before.is_some_and(|node| self.remove_unparsed(node, key));
        let Some((node, bytes)) = now else { return self.remove_pod(key) };
        let may_have_new_references = || {
            let text = bytes.read();
            MUTABLE_REFERENCE_FIELDS.iter().any(|field| contains(&text, field))
        };
        if before == Some(node) && !was_unparsed && (node.is_empty() || !may_have_new_references()) {
            return;
        }
        self.remove_pod(key);
        if !node.is_empty() {
            self.unparsed.entry(node.into()).or_default().insert(key.into(), bytes);
        }
    }

    fn remove_unparsed(&mut self, node: &str, key: &str) -> bool {
        let Some(pods) = self.unparsed.get_mut(node) else { return false };
        let was_present = pods.remove(key).is_some();
        if pods.is_empty() {
            self.unparsed.remove(node);
        }
        was_present
    }

    fn add_pod(&mut self, key: &str, node: &str, bytes: &[u8]) {
        let pod: Value = match serde_json::from_slice(bytes) {
            Ok(pod) => pod,
            Err(error) => {
                return tracing::error!(key, %error, "cannot parse a pod; its node gets no permissions for it");
            }
        };
        // Mirror pods are ignored: a node could otherwise create one to get access to more objects.
        if references::is_mirror(&pod) {
            return;
        }
        let key = key.strip_prefix(PODS).unwrap_or_default();
        let namespace = key.split_once('/').map_or("", |(namespace, _)| namespace);
        let node = Arc::<str>::from(node);
        let found = references::of(&pod);
        let mut uses = Vec::new();
        for (index, kind) in KINDS.iter().enumerate() {
            for name in names(&found, *kind) {
                let object = object_key(namespace, name);
                let users = self.users[index].entry(object.clone()).or_default();
                *users.entry(node.clone()).or_default() += 1;
                uses.push((index, object));
            }
        }
        self.pods.insert(key.into(), BoundPod { node, uses });
    }

    fn remove_pod(&mut self, key: &str) {
        let Some(bound) = key.strip_prefix(PODS).and_then(|key| self.pods.remove(key)) else { return };
        for (index, object) in bound.uses {
            let Some(users) = self.users[index].get_mut(&object) else { continue };
            if let Some(count) = users.get_mut(&bound.node) {
                *count -= 1;
                if *count == 0 {
                    users.remove(&bound.node);
                }
            }
            if users.is_empty() {
                self.users[index].remove(&object);
            }
        }
    }

    pub(super) fn set_volume(&mut self, key: &str, now: Option<&[u8]>) {
        self.remove_volume(key);
        let Some(bytes) = now else { return };
        let Ok(volume) = serde_json::from_slice::<Value>(bytes) else {
            return tracing::error!(key, "cannot parse a PersistentVolume; nodes get no permissions for it");
        };
        let Some((namespace, claim)) = claim_in(&volume) else { return };
        let name = Arc::<str>::from(key.strip_prefix(VOLUMES).unwrap_or_default());
        let secrets = references::secrets_of_volume(&volume);
        let secrets: Vec<ObjectKey> = secrets.into_iter().map(|(ns, name)| object_key(ns, name)).collect();
        for secret in &secrets {
            self.by_secret.entry(secret.clone()).or_default().insert(name.clone());
        }
        self.volumes.insert(name, Volume { claim: object_key(namespace, claim), secrets });
    }

    fn remove_volume(&mut self, key: &str) {
        let name = key.strip_prefix(VOLUMES).unwrap_or_default();
        let Some(volume) = self.volumes.remove(name) else { return };
        for secret in volume.secrets {
            let Some(volumes) = self.by_secret.get_mut(&secret) else { continue };
            volumes.remove(name);
            if volumes.is_empty() {
                self.by_secret.remove(&secret);
            }
        }
    }

    /// Returns whether a pod on the node refers to the object, directly or through a volume.
    pub(super) fn is_related(&mut self, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
        for (key, bytes) in self.unparsed.remove(node).unwrap_or_default() {
            self.add_pod(&key, node, &bytes.read());
        }
        match kind {
            Kind::Volume => self.has_volume(node, name),
            Kind::Secret => {
                let secret = object_key(namespace, name);
                self.uses(node, kind, &secret) || {
                    let mut volumes = self.by_secret.get(&secret).into_iter().flatten();
                    volumes.any(|volume| self.has_volume(node, volume))
                }
            }
            _ => self.uses(node, kind, &object_key(namespace, name)),
        }
    }

    fn uses(&self, node: &str, kind: Kind, object: &str) -> bool {
        let index = KINDS.iter().position(|k| *k == kind);
        let users = index.and_then(|index| self.users[index].get(object));
        users.is_some_and(|users| users.contains_key(node))
    }

    fn has_volume(&self, node: &str, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|volume| self.uses(node, Kind::Claim, &volume.claim))
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        let no_users = self.users.iter().all(HashMap::is_empty);
        no_users
            && self.pods.is_empty()
            && self.unparsed.is_empty()
            && self.volumes.is_empty()
            && self.by_secret.is_empty()
    }

    /// Returns the volumes that refer to a secret.
    pub(super) fn volumes_with(&self, namespace: &str, name: &str) -> Vec<Arc<str>> {
        let volumes = self.by_secret.get(&object_key(namespace, name));
        volumes.into_iter().flatten().cloned().collect()
    }
}

fn contains(bytes: &[u8], part: &str) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| text.contains(part))
}

/// Returns the names of the objects of a kind to which a pod refers.
fn names<'r>(found: &'r References<'_>, kind: Kind) -> Vec<&'r str> {
    match kind {
        Kind::Secret => found.secrets.iter().copied().collect(),
        Kind::ConfigMap => found.config_maps.iter().copied().collect(),
        Kind::Claim => found.claims.iter().map(String::as_str).collect(),
        Kind::ResourceClaim => found.resource_claims.iter().copied().collect(),
        Kind::ServiceAccount => [found.service_account].into_iter().filter(|name| !name.is_empty()).collect(),
        Kind::Volume
        | Kind::Pod
        | Kind::PodCertificateRequest
        | Kind::VolumeAttachment
        | Kind::ResourceSlice => Vec::new(),
    }
}

/// Returns namespace and name of the claim to which a volume is bound.
fn claim_in(volume: &Value) -> Option<(&str, &str)> {
    let claim = &volume["spec"]["claimRef"];
    Some((claim["namespace"].as_str()?, claim["name"].as_str()?))
}

/// Like [`claim_in`], for a volume in a view.
pub(super) fn claim_of(view: &View, volume: &str) -> Option<(String, String)> {
    let object = view.get(&format!("{VOLUMES}{volume}"))?;
    let volume: Value = object.parse_value().ok()?;
    claim_in(&volume).map(|(namespace, name)| (namespace.to_owned(), name.to_owned()))
}

/// Returns whether a pod bound to the node refers to the object, according to a view.
pub(super) fn pod_refers_to(view: &View, node: &str, kind: Kind, namespace: &str, name: &str) -> bool {
    let prefix = format!("{PODS}{namespace}/");
    let mut pods = view.range(&prefix, None).filter(|pod| node_of(pod) == node);
    pods.any(|pod| {
        let pod: Value = pod.parse_value().unwrap_or_default();
        !references::is_mirror(&pod) && names(&references::of(&pod), kind).contains(&name)
    })
}
