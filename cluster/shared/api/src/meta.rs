//! Fields of an object's metadata, and the syntax of names, labels and times.

use std::collections::HashMap;

use base::deadline;

use crate::field::{self, FieldError};
use crate::formats::names;
use crate::json::{Value, has, int, members, set, text};

/// Kubernetes' alphabet for generated names: without vowels and similar-looking characters.
pub const NAME_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// Length of the generated suffix, in characters.
pub const NAME_SUFFIX_LEN: usize = 5;

/// Maximum total size of annotation keys and values, in bytes.
const ANNOTATIONS_MAX: usize = 256 * 1024;

/// Kubernetes' message for a changed immutable field.
pub const IMMUTABLE: &str = "field is immutable";

/// Finalizer of the propagation policy `Orphan`.
pub const ORPHAN: &str = "orphan";
/// Finalizer of the propagation policy `Foreground`.
pub const FOREGROUND: &str = "foregroundDeletion";

/// Header of a watch request by the garbage collector. Events then have only the identity, owners, finalizers and deletion
/// time of objects, and other changes cause no event.
pub const OWNERSHIP_ONLY_HEADER: &str = "trireme-ownership-only";
/// Header of a request for Leases. With `true` it sees them as stored, and with `false` as renewed by heartbeats.
pub const STORED_LEASES_HEADER: &str = "trireme-stored-leases";
/// Annotation of a Lease whose holder sends heartbeats instead of writing it. It counts while it equals `spec.holderIdentity`.
pub const RENEWED_BY_HEARTBEATS: &str = "trireme.io/renewed-by-heartbeats";
/// Header of an agent's watch of all Nodes or EndpointSlices. Events then have only the fields that the pod network needs, and
/// other changes cause no event.
pub const NETWORK_ONLY_HEADER: &str = "trireme-network-only";
/// Header of an agent's patch of its Lease. The server may then pass the heartbeat to the other servers, and not change the Lease.
pub const HEARTBEAT_ONLY_HEADER: &str = "trireme-heartbeat-only";

/// Syntax of `metadata.name` for a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameRule {
    /// RFC 1123 subdomain, up to 253 characters.
    Subdomain,
    /// RFC 1123 label, up to 63 characters.
    Label,
    /// Any valid path segment (RBAC).
    PathSegment,
    /// The rule depends on other fields: the kind's validation checks it.
    OfKind,
}

impl NameRule {
    /// Returns why `name` is invalid; empty if it is valid. `prefix`: it is a generateName.
    pub fn check(self, name: &str, prefix: bool) -> Vec<String> {
        // A prefix may end with a dash, because the suffix follows.
        let masked = match prefix && name.ends_with('-') && name.len() > 1 {
            true => format!("{}a", &name[..name.len() - 1]),
            false => name.to_owned(),
        };
        match self {
            Self::Subdomain => names::subdomain(&masked),
            Self::Label => names::label(&masked),
            Self::PathSegment => names::path_segment(name),
            Self::OfKind => Vec::new(),
        }
    }
}

/// Maps random bytes to characters of [`NAME_ALPHABET`].
pub fn name_suffix(random: [u8; NAME_SUFFIX_LEN]) -> String {
    let pick = |byte: u8| char::from(NAME_ALPHABET[usize::from(byte) % NAME_ALPHABET.len()]);
    random.into_iter().map(pick).collect()
}

/// Formats a time in RFC 3339 with whole seconds, like `metav1.Time`.
pub fn time(at: jiff::Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a time in RFC 3339 with microseconds, like `metav1.MicroTime`.
pub fn micro_time(at: jiff::Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

/// Parses a `metav1.Time` or `MicroTime`.
pub fn parse_time(text: &str) -> Option<jiff::Timestamp> {
    text.parse().ok()
}

/// Returns `metadata.name`.
pub fn name(object: &Value) -> &str {
    text(object, "metadata.name")
}

/// Returns `metadata.namespace`, or "" for cluster-scoped objects.
pub fn namespace(object: &Value) -> &str {
    text(object, "metadata.namespace")
}

/// Returns whether the object has a deletionTimestamp.
pub fn is_deleting(object: &Value) -> bool {
    has(object, "metadata.deletionTimestamp")
}

/// Returns the labels of an object as pairs.
pub fn labels(object: &Value) -> Vec<(String, String)> {
    let pairs = members(object, "metadata.labels");
    pairs.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Sets `metadata.generation`; 0 means absent.
pub fn set_generation(object: &mut Value, generation: i64) {
    set(object, "metadata.generation", generation);
}

/// Sets the generation to that of `old` plus one.
pub fn raise_generation(new: &mut Value, old: &Value) {
    let generation = int(old, "metadata.generation").unwrap_or_default();
    set_generation(new, generation + 1);
}

/// Validates a map of labels at `path`.
pub fn validate_labels(labels: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (key, value) in labels.as_object().into_iter().flatten() {
        deadline::check();
        for reason in names::qualified(key) {
            field::add(errors, FieldError::invalid(path, key.as_str(), reason));
        }
        let value = value.as_str().unwrap_or_default();
        for reason in names::label_value(value) {
            field::add(errors, FieldError::invalid(path, value, reason));
        }
    }
}

/// Validates a map of annotations at `path`.
pub fn validate_annotations(annotations: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let mut size = 0;
    for (key, value) in annotations.as_object().into_iter().flatten() {
        for reason in names::qualified(&key.to_lowercase()) {
            field::add(errors, FieldError::invalid(path, key.as_str(), reason));
        }
        size += key.len() + value.as_str().unwrap_or_default().len();
    }
    if size > ANNOTATIONS_MAX {
        field::add(errors, FieldError::too_long(path, ANNOTATIONS_MAX));
    }
}

/// Removes duplicate owner references. Returns their UIDs.
pub fn dedupe_owners(object: &mut Value) -> Vec<String> {
    let owners = object.get_mut("metadata").and_then(|meta| meta.get_mut("ownerReferences"));
    let Some(owners) = owners.and_then(Value::as_array_mut).filter(|owners| owners.len() > 1) else {
        return Vec::new();
    };
    let mut seen: HashMap<String, Vec<Value>> = HashMap::new();
    let mut duplicates = Vec::new();
    owners.retain(|owner| {
        let uid = owner["uid"].as_str().unwrap_or_default();
        let same = seen.entry(uid.to_owned()).or_default();
        let is_duplicate = same.contains(owner);
        if is_duplicate {
            duplicates.push(uid.to_owned());
        } else {
            same.push(owner.clone());
        }
        !is_duplicate
    });
    duplicates
}
