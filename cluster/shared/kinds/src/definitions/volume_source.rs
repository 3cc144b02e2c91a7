//! Validation of the storage systems that both a pod's volumes and PersistentVolumes can refer to.

use std::sync::LazyLock;

use regex::Regex;

use super::checks::Errors;
use api::field::FieldError;
use api::formats::names;
use api::json::{Value, flag, get, has, int, items, members, text};

/// The object that has the source.
#[derive(Clone, Copy, PartialEq)]
pub enum Owner {
    Pod,
    PersistentVolume,
}

/// Returns the source that applies: the first one of `fields` that is set. Others are errors.
pub fn only_one<'f>(volume: &Value, path: &str, fields: &[&'f str], errors: &mut Errors) -> Option<&'f str> {
    let mut given = fields.iter().copied().filter(|field| has(volume, field));
    let first = given.next();
    if first.is_none() {
        errors.required(path, "must specify a volume type");
    }
    for field in given {
        // Kubernetes' messages have these names.
        let shown = match field {
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            field => field,
        };
        errors.forbidden(format!("{path}.{shown}"), "may not specify more than 1 volume type");
    }
    first
}

/// Checks that no element of a path is `..`.
pub fn no_backsteps(value: &str, path: &str, errors: &mut Errors) {
    if value.split('/').any(|part| part == "..") {
        errors.invalid(path, value, "must not contain '..'");
    }
}

fn required_fields(field: &str) -> &'static [&'static str] {
    match field {
        "hostPath" | "local" => &["path"],
        "gcePersistentDisk" => &["pdName"],
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "nfs" => &["server", "path"],
        "iscsi" => &["targetPortal", "iqn"],
        "glusterfs" => &["endpoints", "path"],
        "rbd" => &["image"],
        "quobyte" => &["volume"],
        "flexVolume" => &["driver"],
        "azureFile" => &["secretName", "shareName"],
        "vsphereVolume" => &["volumePath"],
        "photonPersistentDisk" => &["pdID"],
        "azureDisk" => &["diskName", "diskURI"],
        "scaleIO" => &["gateway", "system", "volumeName"],
        _ => &[],
    }
}

/// Validates the source `field` of the volume at `path`.
pub fn validate(volume: &Value, path: &str, field: &str, owner: Owner, errors: &mut Errors) {
    let source = get(volume, field);
    let path = &format!("{path}.{}", if field == "gcePersistentDisk" { "persistentDisk" } else { field });
    for required in required_fields(field) {
        errors.present(source, path, required);
    }
    let location = text(source, "path");
    match field {
        "hostPath" | "local" if !location.is_empty() => {
            no_backsteps(location, &format!("{path}.path"), errors);
            errors.supported_if_set(source, path, "type", &HOST_PATH_TYPES);
        }
        "gcePersistentDisk" | "awsElasticBlockStore" => {
            if let Some(partition) = int(source, "partition").filter(|number| !(0..=255).contains(number)) {
                errors.invalid(format!("{path}.partition"), partition, names::range(1, 255));
            }
        }
        "nfs" if !location.starts_with('/') => {
            errors.invalid(format!("{path}.path"), location, "must be an absolute path");
        }
        "rbd" | "cephfs" if items(source, "monitors").is_empty() => {
            errors.required(format!("{path}.monitors"), "");
        }
        "azureFile" if get(source, "secretNamespace") == "" => {
            errors.required(format!("{path}.secretNamespace"), "");
        }
        "glusterfs" => errors.name_if_set(source, path, "endpointsNamespace", names::label),
        "cinder" => secret_reference(source, path, owner, errors),
        "storageos" => {
            errors.required_name(source, path, "volumeName", names::label);
            errors.name_if_set(source, path, "volumeNamespace", names::label);
            secret_reference(source, path, owner, errors);
        }
        "csi" => csi(source, path, owner, errors),
        "iscsi" => iscsi(source, path, owner, errors),
        "fc" => fibre_channel(source, path, errors),
        "flocker" => flocker(source, path, errors),
        "quobyte" => quobyte(source, path, errors),
        "azureDisk" => azure_disk(source, path, errors),
        "flexVolume" => flex_options(source, path, errors),
        _ => {}
    }
}

const HOST_PATH_TYPES: [&str; 8] =
    ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];

fn secret_reference(source: &Value, path: &str, owner: Owner, errors: &mut Errors) {
    if has(source, "secretRef") {
        errors.present(source, path, "secretRef.name");
        if owner == Owner::PersistentVolume {
            errors.present(source, path, "secretRef.namespace");
        }
    }
}

fn csi(source: &Value, path: &str, owner: Owner, errors: &mut Errors) {
    errors.driver_name(text(source, "driver"), &format!("{path}.driver"));
    if owner == Owner::Pod {
        if has(source, "nodePublishSecretRef") && errors.present(source, path, "nodePublishSecretRef.name") {
            errors.name_if_set(get(source, "nodePublishSecretRef"), path, "name", names::subdomain);
        }
        return;
    }
    errors.present(source, path, "volumeHandle");
    for action in ["controllerPublish", "controllerExpand", "nodePublish", "nodeExpand"] {
        let field = format!("{action}SecretRef");
        if has(source, &field) {
            errors.required_name(source, path, &format!("{field}.name"), names::subdomain);
            errors.required_name(source, path, &format!("{field}.namespace"), names::label);
        }
    }
}

/// Kubernetes' message if [`is_iscsi_name_too_long`].
pub const ISCSI_NAME_TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";

/// Returns whether the name of the iSCSI interface of a volume would be too long.
pub fn is_iscsi_name_too_long(volume: &Value, name: &str) -> bool {
    has(volume, "iscsi.initiatorName") && name.len() + 1 + text(volume, "iscsi.targetPortal").len() > 64
}

fn iscsi(source: &Value, path: &str, owner: Owner, errors: &mut Errors) {
    static NAME: LazyLock<Regex> = LazyLock::new(|| {
        let forms = r"iqn\.[0-9]{4}-[0-9]{2}\.[-.[:alnum:]]+:[^,;*&$|\s]+$|^eui.[[:alnum:]]{16}$|^naa.[[:alnum:]]{32}$";
        Regex::new(forms).expect("a valid pattern")
    });
    let target = Some(text(source, "iqn")).filter(|name| !name.is_empty());
    for (field, name) in [("iqn", target), ("initiatorname", get(source, "initiatorName").as_str())] {
        let Some(name) = name else { continue };
        let has_scheme = ["iqn", "eui", "naa"].iter().any(|scheme| name.starts_with(scheme));
        if !has_scheme || !NAME.is_match(name) {
            let hint =
                if !has_scheme && owner == Owner::Pod { " starting with iqn, eui, or naa" } else { "" };
            errors.invalid(format!("{path}.{field}"), name, format!("must be valid format{hint}"));
        }
    }
    errors.in_range(source, path, "lun", 0, 255);
    if has(source, "secretRef") {
        if owner == Owner::PersistentVolume {
            errors.present(source, path, "secretRef.name");
        }
    } else if flag(source, "chapAuthDiscovery") || flag(source, "chapAuthSession") {
        errors.required(format!("{path}.secretRef"), "");
    }
}

fn fibre_channel(source: &Value, path: &str, errors: &mut Errors) {
    let at = format!("{path}.targetWWNs");
    let targets = items(source, "targetWWNs");
    let ids = items(source, "wwids");
    match (targets.is_empty(), ids.is_empty()) {
        (true, true) => errors.required(at, "must specify either targetWWNs or wwids, but not both"),
        (false, false) => {
            let detail = "targetWWNs and wwids can not be specified simultaneously";
            errors.invalid(at, targets.to_vec(), detail);
        }
        _ => {}
    }
    if !targets.is_empty() {
        match int(source, "lun") {
            None => errors.required(format!("{path}.lun"), "lun is required if targetWWNs is specified"),
            Some(_) => errors.in_range(source, path, "lun", 0, 255),
        }
    }
}

fn flocker(source: &Value, path: &str, errors: &mut Errors) {
    let name = text(source, "datasetName");
    match (name.is_empty(), text(source, "datasetUUID").is_empty()) {
        (true, true) => errors.required(path, "one of datasetName and datasetUUID is required"),
        (false, false) => {
            errors.invalid(
                path,
                "resource",
                "datasetName and datasetUUID can not be specified simultaneously",
            );
        }
        _ => {}
    }
    if name.contains('/') {
        errors.invalid(format!("{path}.datasetName"), name, "must not contain '/'");
    }
}

fn quobyte(source: &Value, path: &str, errors: &mut Errors) {
    const FORM: &str = "must be a host:port pair or multiple pairs separated by commas";
    let has_port = |address: &str| {
        let is_bracketed = |host: &str| host.starts_with('[') && host.ends_with(']');
        address
            .rsplit_once(':')
            .is_some_and(|(host, _)| is_bracketed(host) || !host.contains([':', '[', ']']))
    };
    let registry = text(source, "registry");
    if registry.is_empty() {
        errors.required(format!("{path}.registry"), FORM);
    } else if text(source, "tenant").len() > 64 {
        errors.required(
            format!("{path}.tenant"),
            "must be a UUID and may not exceed a length of 64 characters",
        );
    } else if !registry.split(',').all(has_port) {
        errors.invalid(format!("{path}.registry"), registry, FORM);
    }
}

fn azure_disk(source: &Value, path: &str, errors: &mut Errors) {
    errors.supported_if_set(source, path, "cachingMode", &["None", "ReadOnly", "ReadWrite"]);
    errors.supported_if_set(source, path, "kind", &["Dedicated", "Managed", "Shared"]);
    let (start, form) = match text(source, "kind") {
        "Managed" => (
            "/subscriptions/",
            "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => ("https://", "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"),
    };
    let address = text(source, "diskURI");
    if !address.starts_with(start) {
        errors.push(FieldError::not_supported(format!("{path}.diskURI"), address, [form]));
    }
}

fn flex_options(source: &Value, path: &str, errors: &mut Errors) {
    for (option, _) in members(source, "options") {
        let domain = format!(".{}", option.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            let detail = "kubernetes.io and k8s.io namespaces are reserved";
            errors.invalid(format!("{path}.options[{option}]"), option.as_str(), detail);
        }
    }
}
