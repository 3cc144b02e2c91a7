//! Validation of volumes and PersistentVolumeClaim specs.

use std::collections::{BTreeMap, HashSet};

use super::paths::descending_path;
use super::references::{field_reference, resource_reference};
use super::{Holder, certificates};
use crate::definitions::checks::Errors;
use crate::definitions::volume_source::{self, Owner};
use api::field::{FieldError, count};
use api::formats::names;
use api::formats::quantity::Quantity;
use api::json::{Value, get, has, int, items, text, texts};

/// Volumes of a pod by name, which its containers can mount.
pub type Volumes<'a> = BTreeMap<&'a str, &'a Value>;

const MODE: &str = "must be a number between 0 and 0777 (octal), both inclusive";

/// Validates the volumes of a pod or template. Returns the valid ones.
pub(super) fn validate<'a>(
    volumes: &'a [Value],
    path: &str,
    holder: Holder<'_>,
    errors: &mut Errors,
) -> Volumes<'a> {
    let mut known = Volumes::new();
    let ephemeral = volumes.iter().filter(|volume| has(volume, "ephemeral") && !holder.name.is_empty());
    let generated: HashSet<String> =
        ephemeral.map(|volume| format!("{}-{}", holder.name, text(volume, "name"))).collect();
    for (i, volume) in volumes.iter().enumerate() {
        let at = format!("{path}[{i}]");
        let before = count(&errors.0);
        let name = text(volume, "name");
        if let Some(field) = volume_source::only_one(volume, &at, &SOURCES, errors) {
            source(volume, &at, field, holder, errors);
        }
        if volume_source::is_iscsi_name_too_long(volume, name) {
            errors.invalid(format!("{at}.name"), name, volume_source::ISCSI_NAME_TOO_LONG);
        }
        errors.required_name(volume, &at, "name", names::label);
        if known.contains_key(name) {
            errors.duplicate(format!("{at}.name"), name);
        }
        if count(&errors.0) == before {
            known.insert(name, volume);
        }
        let claim = text(volume, "persistentVolumeClaim.claimName");
        if generated.contains(claim) {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            errors.invalid(format!("{at}.persistentVolumeClaim.claimName"), claim, detail);
        }
    }
    known
}

/// Sources of a volume. If several are set, the first one applies.
const SOURCES: [&str; 30] = [
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];

fn source(volume: &Value, volume_path: &str, field: &str, holder: Holder<'_>, errors: &mut Errors) {
    let source = get(volume, field);
    let path = &format!("{volume_path}.{field}");
    mode(source, path, "defaultMode", errors);
    match field {
        "emptyDir" => {
            if Quantity::from_json(get(source, "sizeLimit")).is_ok_and(|limit| limit.is_negative()) {
                let detail = "SizeLimit field must be a valid resource quantity";
                errors.forbidden(format!("{path}.sizeLimit"), detail);
            }
        }
        "gitRepo" => {
            errors.present(source, path, "repository");
            descending_path(text(source, "directory"), &format!("{path}.directory"), errors);
        }
        "secret" | "configMap" => {
            errors.present(source, path, if field == "secret" { "secretName" } else { "name" });
            keys(items(source, "items"), path, errors);
        }
        "persistentVolumeClaim" => _ = errors.present(source, path, "claimName"),
        "downwardAPI" => items(source, "items").iter().for_each(|item| downward_file(item, path, errors)),
        "projected" => projected(source, path, errors),
        "ephemeral" => {
            claim_template(
                get(source, "volumeClaimTemplate"),
                &format!("{path}.volumeClaimTemplate"),
                errors,
            );
            let name = text(volume, "name");
            let claim = format!("{}-{name}", holder.name);
            for reason in
                names::subdomain(&claim).iter().filter(|_| !holder.name.is_empty() && !name.is_empty())
            {
                errors.invalid(format!("{volume_path}.name"), name, format!("PVC name {claim:?}: {reason}"));
            }
        }
        "image" => {
            if holder.is_pod {
                errors.present(source, path, "reference");
            }
            let policy = text(source, "pullPolicy");
            errors.one_of(&format!("{path}.pullPolicy"), policy, &["Always", "IfNotPresent", "Never"]);
        }
        _ => volume_source::validate(volume, volume_path, field, Owner::Pod, errors),
    }
}

fn claim_template(template: &Value, path: &str, errors: &mut Errors) {
    if template.is_null() {
        return errors.required(path, "");
    }
    errors.template_metadata(get(template, "metadata"), &format!("{path}.metadata"));
    validate_claim_spec(get(template, "spec"), &format!("{path}.spec"), errors);
}

fn mode(source: &Value, path: &str, field: &str, errors: &mut Errors) {
    if let Some(mode) = int(source, field)
        && !(0..=0o777).contains(&mode)
    {
        errors.invalid(format!("{path}.{field}"), mode, MODE);
    }
}

/// Validates the `items` of a secret or config map: key, path, mode.
fn keys(list: &[Value], path: &str, errors: &mut Errors) {
    for (i, item) in list.iter().enumerate() {
        let at = format!("{path}.items[{i}]");
        errors.present(item, &at, "key");
        errors.present(item, &at, "path");
        own_path(text(item, "path"), &format!("{at}.path"), errors);
        mode(item, &at, "mode", errors);
    }
}

/// Pod fields that a downward API file can contain.
const FILE_FIELDS: [&str; 5] =
    ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

fn downward_file(file: &Value, path: &str, errors: &mut Errors) {
    if errors.present(file, path, "path") {
        own_path(text(file, "path"), &format!("{path}.path"), errors);
    }
    match (has(file, "fieldRef"), has(file, "resourceFieldRef")) {
        (true, both) => {
            let field = get(file, "fieldRef");
            field_reference(field, &format!("{path}.fieldRef"), &FILE_FIELDS, errors);
            if both {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(path, "resource", detail);
            }
        }
        (false, true) => {
            let field = get(file, "resourceFieldRef");
            let at = format!("{path}.resourceFieldRef");
            resource_reference(field, &at, true, errors);
        }
        (false, false) => {
            errors.required(path, "one of fieldRef and resourceFieldRef is required");
        }
    }
    mode(file, path, "mode", errors);
}

fn projected(source: &Value, path: &str, errors: &mut Errors) {
    let mut paths: HashSet<&str> = HashSet::new();
    for (i, part) in items(source, "sources").iter().enumerate() {
        let at = format!("{path}.sources[{i}]");
        let kinds = part.as_object().map_or(0, |p| p.values().filter(|v| !v.is_null()).count());
        if kinds > 1 {
            errors.forbidden(at.as_str(), "may not specify more than 1 volume type per source");
        }
        for field in ["secret", "configMap"] {
            let inner = get(part, field);
            if inner.is_null() {
                continue;
            }
            let at = format!("{at}.{field}");
            errors.present(inner, &at, "name");
            keys(items(inner, "items"), &at, errors);
            let files: Vec<&str> = items(inner, "items").iter().map(|k| text(k, "path")).collect();
            claim_paths(&mut paths, &files, path, text(inner, "name"), errors);
        }
        for file in items(part, "downwardAPI.items") {
            downward_file(file, &format!("{at}.downwardAPI"), errors);
            claim_paths(&mut paths, &[text(file, "path")], path, text(file, "path"), errors);
        }
        let token = get(part, "serviceAccountToken");
        if !token.is_null() {
            service_account_token(token, &format!("{at}.serviceAccountToken"), errors);
            if errors.present(token, path, "path") {
                own_path(text(token, "path"), &format!("{path}.path"), errors);
            }
        }
        for (file, field) in certificates::validate(part, &at, errors) {
            own_path(file, &field, errors);
            claim_paths(&mut paths, &[file], path, file, errors);
        }
    }
}

fn claim_paths<'a>(
    taken: &mut HashSet<&'a str>,
    files: &[&'a str],
    path: &str,
    what: &str,
    errors: &mut Errors,
) {
    for file in files.iter().filter(|f| !f.is_empty()) {
        if !taken.insert(file) {
            errors.invalid(path, what, "conflicting duplicate paths");
        }
    }
}

fn service_account_token(token: &Value, path: &str, errors: &mut Errors) {
    if let Some(seconds) = int(token, "expirationSeconds") {
        let at = format!("{path}.expirationSeconds");
        if seconds < 600 {
            errors.invalid(at, seconds, "may not specify a duration less than 10 minutes");
        } else if seconds > 1 << 32 {
            errors.invalid(at, seconds, "may not specify a duration larger than 2^32 seconds");
        }
    }
}

fn own_path(value: &str, path: &str, errors: &mut Errors) {
    descending_path(value, path, errors);
    if value.starts_with("..") && !value.starts_with("../") {
        errors.invalid(path, value, "must not start with '..'");
    }
}

/// Access modes of a volume.
pub const ACCESS_MODES: [&str; 4] = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];

/// Validates the spec of a PersistentVolumeClaim at `path`.
pub fn validate_claim_spec(spec: &Value, path: &str, errors: &mut Errors) {
    let at = format!("{path}.accessModes");
    if items(spec, "accessModes").is_empty() {
        errors.required(at.as_str(), "at least 1 access mode is required");
    }
    errors.label_selector(get(spec, "selector"), &format!("{path}.selector"));
    access_modes(spec, &at, errors);
    let request = get(spec, "resources.requests.storage");
    let at = format!("{path}.resources[storage]");
    match Quantity::from_json(request) {
        Err(_) => errors.required(at, ""),
        Ok(amount) if amount.is_zero() || amount.is_negative() => {
            errors.invalid(at, request.clone(), "must be greater than zero");
        }
        Ok(_) => {}
    }
    for field in ["storageClassName", "volumeAttributesClassName"] {
        let class = text(spec, field);
        if !class.is_empty() {
            errors.reasons(&format!("{path}.{field}"), class, names::subdomain(class));
        }
    }
    errors.supported_if_set(spec, path, "volumeMode", &["Block", "Filesystem"]);
    data_sources(spec, path, errors);
}

/// Validates access modes. `ReadWriteOncePod` cannot be combined with others.
pub fn access_modes(spec: &Value, path: &str, errors: &mut Errors) {
    let modes: Vec<&str> = texts(spec, "accessModes").collect();
    for mode in &modes {
        if !ACCESS_MODES.contains(mode) {
            errors.push(FieldError::not_supported(path, *mode, ACCESS_MODES));
        }
    }
    let alone = |mode: &&str| *mode == "ReadWriteOncePod";
    let shared = |mode: &&str| !alone(mode) && ACCESS_MODES.contains(mode);
    if modes.iter().any(alone) && modes.iter().any(shared) {
        errors.forbidden(path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Validates the source of a claim's initial data. If both fields are set, they must match.
fn data_sources(spec: &Value, path: &str, errors: &mut Errors) {
    let source = get(spec, "dataSource");
    let reference = get(spec, "dataSourceRef");
    for (field, of) in [("dataSource", source), ("dataSourceRef", reference)] {
        if of.is_null() {
            continue;
        }
        let at = format!("{path}.{field}");
        let group = text(of, "apiGroup");
        let kind = text(of, "kind");
        errors.present(of, &at, "name");
        errors.present(of, &at, "kind");
        if group.is_empty() && kind != "PersistentVolumeClaim" {
            let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
            errors.invalid(at.as_str(), kind, detail);
        }
        if !group.is_empty() {
            errors.reasons(&format!("{at}.apiGroup"), group, names::subdomain(group));
        }
        let namespace = text(of, "namespace");
        if !namespace.is_empty() {
            errors.reasons(&format!("{at}.namespace"), namespace, names::label(namespace));
        }
    }
    if source.is_null() || reference.is_null() {
        return;
    }
    let same = |field: &str| get(source, field) == get(reference, field);
    let shown = format!("{path}.dataSource");
    if !text(reference, "namespace").is_empty() {
        errors.invalid(path, shown, "may not be specified when dataSourceRef.namespace is specified");
    } else if !(same("apiGroup") && same("kind") && same("name")) {
        errors.invalid(path, shown, "must match dataSourceRef");
    }
}
