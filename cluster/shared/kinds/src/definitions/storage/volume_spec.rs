//! Validation of a PersistentVolume's spec, which may also be inline in a VolumeAttachment.

use crate::definitions::checks::Errors;
use crate::definitions::pod_spec;
use crate::definitions::volume_source::{self, Owner};
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, get, has, items, members, remove, same, text};
use api::meta::IMMUTABLE;

/// Sources of a PersistentVolume. If several are set, the first one applies.
const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

/// Validates the spec of a PersistentVolume.
pub fn validate(spec: &Value, name: &str, path: &str, errors: &mut Errors) {
    access_modes(spec, path, errors);
    capacity(get(spec, "capacity"), &format!("{path}.capacity"), errors);
    let policy = text(spec, "persistentVolumeReclaimPolicy");
    let policies = ["Delete", "Recycle", "Retain"];
    errors.one_of_or_empty(&format!("{path}.persistentVolumeReclaimPolicy"), policy, &policies);
    let affinity = get(spec, "nodeAffinity");
    match (affinity.is_null(), get(affinity, "required")) {
        (true, _) => {}
        (false, Value::Null) => {
            let detail = "must specify required node constraints";
            errors.required(format!("{path}.nodeAffinity.required"), detail);
        }
        (false, terms) => pod_spec::node_selector(terms, &format!("{path}.nodeAffinity.required"), errors),
    }
    source(spec, name, path, errors);
    let class = text(spec, "storageClassName");
    if !class.is_empty() {
        errors.reasons(&format!("{path}.storageClassName"), class, names::subdomain(class));
    }
    errors.supported_if_set(spec, path, "volumeMode", &["Block", "Filesystem"]);
    attributes_class(spec, path, errors);
}

/// Validates an inline volume spec: only CSI volumes are allowed.
pub fn validate_inline(spec: &Value, path: &str, errors: &mut Errors) {
    const INLINE: &str = "in the context of inline volumes";
    let absent = |errors: &mut Errors, field: &str| {
        errors.forbidden(format!("{path}.{field}"), format!("may not be specified {INLINE}"));
    };
    if has(spec, "claimRef") {
        absent(errors, "claimRef");
    }
    if members(spec, "capacity").next().is_some() {
        absent(errors, "capacity");
    }
    if !has(spec, "csi") {
        errors.required(format!("{path}.csi"), format!("has to be specified {INLINE}"));
    }
    access_modes(spec, path, errors);
    for (field, only) in [("persistentVolumeReclaimPolicy", "Retain"), ("volumeMode", "Filesystem")] {
        if has(spec, field) && text(spec, field) != only {
            let words = match field {
                "volumeMode" => format!("may not specify volumeMode other than {only} {INLINE}"),
                _ => format!("may only be {only} {INLINE}"),
            };
            errors.forbidden(format!("{path}.{field}"), words);
        }
    }
    if has(spec, "nodeAffinity") {
        absent(errors, "nodeAffinity");
    }
    source(spec, "", path, errors);
    if !text(spec, "storageClassName").is_empty() {
        absent(errors, "storageClassName");
    }
}

/// Checks immutable fields. The expansion secret of a CSI volume may be added later.
pub fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    const EXPAND: &str = "csi.controllerExpandSecretRef";
    let mut compared = new.clone();
    if has(old, "csi") && !has(old, EXPAND) {
        remove(&mut compared, EXPAND);
    }
    if SOURCES.iter().any(|source| !same(get(&compared, source), get(old, source))) {
        let detail = "spec.persistentvolumesource is immutable after creation\n";
        errors.forbidden("spec.persistentvolumesource", detail);
    }
    if !same(get(new, "volumeMode"), get(old, "volumeMode")) {
        errors.invalid("volumeMode", get(new, "volumeMode").clone(), IMMUTABLE);
    }
    if has(old, "nodeAffinity") && with_stable_labels(new) != with_stable_labels(old) {
        let detail = format!("{IMMUTABLE}, except for updating from beta label to GA");
        errors.invalid("nodeAffinity", get(new, "nodeAffinity").clone(), detail);
    }
    const CLASS: &str = "volumeAttributesClassName";
    if has(old, CLASS) && !has(new, CLASS) {
        let detail = "update from non-nil value to nil is forbidden";
        errors.forbidden(format!("spec.{CLASS}"), detail);
    }
}

/// Returns the node affinity with stable labels instead of the beta ones.
fn with_stable_labels(spec: &Value) -> String {
    let text = get(spec, "nodeAffinity").to_string();
    let renamed = [
        ("\"beta.kubernetes.io/os\"", "\"kubernetes.io/os\""),
        ("\"beta.kubernetes.io/arch\"", "\"kubernetes.io/arch\""),
        ("\"beta.kubernetes.io/instance-type\"", "\"node.kubernetes.io/instance-type\""),
        ("\"failure-domain.beta.kubernetes.io/zone\"", "\"topology.kubernetes.io/zone\""),
        ("\"failure-domain.beta.kubernetes.io/region\"", "\"topology.kubernetes.io/region\""),
    ];
    renamed.iter().fold(text, |text, (beta, stable)| text.replace(beta, stable))
}

fn access_modes(spec: &Value, path: &str, errors: &mut Errors) {
    let path = format!("{path}.accessModes");
    if items(spec, "accessModes").is_empty() {
        errors.required(path.as_str(), "");
    }
    pod_spec::access_modes(spec, &path, errors);
}

fn capacity(capacity: &Value, path: &str, errors: &mut Errors) {
    let names = capacity.as_object().map_or(0, api::json::Map::len);
    if names == 0 {
        errors.required(path, "");
    }
    if !has(capacity, "storage") || names > 1 {
        errors.push(FieldError::not_supported(path, capacity.clone(), ["storage"]));
    }
    for (name, amount) in capacity.as_object().into_iter().flatten() {
        let at = format!("{path}[{name}]");
        if errors.quantity(amount, &at).is_some_and(|q| q.is_zero() || q.is_negative()) {
            errors.invalid(at, amount.clone(), "must be greater than zero");
        }
    }
}

fn source(spec: &Value, name: &str, path: &str, errors: &mut Errors) {
    if let Some(field) = volume_source::only_one(spec, path, &SOURCES, errors) {
        volume_source::validate(spec, path, field, Owner::PersistentVolume, errors);
        if field == "local" && !has(spec, "nodeAffinity") {
            errors.required(format!("{path}.nodeAffinity"), "Local volume requires node affinity");
        }
        if field == "iscsi" && volume_source::is_iscsi_name_too_long(spec, name) {
            let portal = text(spec, "iscsi.targetPortal");
            errors.invalid(format!("{path}.iscsi.targetportal"), portal, volume_source::ISCSI_NAME_TOO_LONG);
        }
    }
    let host_path = text(spec, "hostPath.path");
    let whole_host = host_path.split('/').all(|part| matches!(part, "" | "."));
    if host_path.starts_with('/') && whole_host && text(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.forbidden(format!("{path}.persistentVolumeReclaimPolicy"), detail);
    }
}

fn attributes_class(spec: &Value, path: &str, errors: &mut Errors) {
    let path_of = |field: &str| format!("{path}.{field}");
    let Some(class) = get(spec, "volumeAttributesClassName").as_str() else { return };
    match class {
        "" => errors.required(path_of("volumeAttributesClassName"), "an empty string is disallowed"),
        class => {
            errors.reasons(&path_of("volumeAttributesClassName"), class, names::subdomain(class));
        }
    }
    if !has(spec, "csi") {
        errors.required(path_of("csi"), "has to be specified when using volumeAttributesClassName");
    }
}
