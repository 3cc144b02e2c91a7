//! Validation of a container's volume mounts and block devices.

use std::collections::HashSet;

use super::paths::descending_path;
use super::volumes::Volumes;
use crate::definitions::checks::Errors;
use api::json::{Value, flag, get, has, items, text};

/// Validates `volumeMounts` and `volumeDevices`.
pub fn validate(container: &Value, path: &str, volumes: &Volumes<'_>, errors: &mut Errors) {
    for (list, field, other, other_field) in [
        ("volumeMounts", "mountPath", "volumeDevices", "devicePath"),
        ("volumeDevices", "devicePath", "volumeMounts", "mountPath"),
    ] {
        let of_other =
            |field| items(container, other).iter().map(|item| text(item, field)).collect::<HashSet<_>>();
        let other_names = of_other("name");
        let other_paths = of_other(other_field);
        let mut paths = HashSet::new();
        for (i, item) in items(container, list).iter().enumerate() {
            let at = format!("{path}.{list}[{i}]");
            let name = text(item, "name");
            let place = text(item, field);
            errors.present(item, &at, "name");
            if !volumes.contains_key(name) {
                errors.not_found(format!("{at}.name"), name);
            }
            errors.present(item, &at, field);
            if !paths.insert(place) {
                errors.invalid(format!("{at}.{field}"), place, "must be unique");
            }
            if other_names.contains(name) {
                errors.invalid(format!("{at}.name"), name, format!("must not already exist in {other}"));
            }
            if other_paths.contains(place) {
                errors.invalid(
                    format!("{at}.{field}"),
                    place,
                    format!("must not already exist as a path in {other}"),
                );
            }
        }
    }
    for (i, mount) in items(container, "volumeMounts").iter().enumerate() {
        mount_options(container, mount, &format!("{path}.volumeMounts"), i, errors);
    }
    devices(container, path, volumes, errors);
}

/// Kubernetes reports most options at the list, without the index.
fn mount_options(container: &Value, mount: &Value, list: &str, index: usize, errors: &mut Errors) {
    for field in ["subPath", "subPathExpr"].into_iter().filter(|field| has(mount, field)) {
        descending_path(text(mount, field), &format!("{list}.{field}"), errors);
    }
    if !text(mount, "subPath").is_empty() && !text(mount, "subPathExpr").is_empty() {
        let detail = "subPathExpr and subPath are mutually exclusive";
        errors.invalid(format!("{list}[{index}].subPathExpr"), text(mount, "subPathExpr"), detail);
    }
    errors.supported_if_set(mount, list, "mountPropagation", &["Bidirectional", "HostToContainer", "None"]);
    let propagation = get(mount, "mountPropagation").as_str().unwrap_or("None");
    if propagation == "Bidirectional" && !flag(container, "securityContext.privileged") {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.forbidden(format!("{list}.mountPropagation"), detail);
    }
    errors.supported_if_set(mount, list, "recursiveReadOnly", &["Disabled", "Enabled", "IfPossible"]);
    if matches!(text(mount, "recursiveReadOnly"), "Enabled" | "IfPossible") {
        let at = format!("{list}.recursiveReadOnly");
        if !flag(mount, "readOnly") {
            errors.forbidden(&at, "may only be specified when readOnly is true");
        }
        if propagation != "None" {
            errors.forbidden(at, "may only be specified when mountPropagation is None or not specified");
        }
    }
}

fn devices(container: &Value, path: &str, volumes: &Volumes<'_>, errors: &mut Errors) {
    let mut names = HashSet::new();
    for (i, device) in items(container, "volumeDevices").iter().enumerate() {
        let at = format!("{path}.volumeDevices[{i}]");
        let name = text(device, "name");
        let place = text(device, "devicePath");
        if !name.is_empty() && !names.insert(name) {
            errors.invalid(format!("{at}.name"), name, "must be unique");
        }
        if volumes
            .get(name)
            .is_some_and(|volume| !has(volume, "persistentVolumeClaim") && !has(volume, "ephemeral"))
        {
            let detail =
                "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
            errors.invalid(format!("{at}.name"), name, detail);
        }
        if place.split('/').any(|part| part == "..") {
            errors.invalid(format!("{at}.devicePath"), place, "can not contain backsteps ('..')");
        }
    }
}
