//! Validation of the security contexts of pods and containers.

use std::collections::HashSet;

use super::{container_list, profiles, windows};
use crate::definitions::checks::Errors;
use api::formats::names;
use api::json::{Value, flag, get, items, text, texts};

/// Maximum user and group ID.
const MAX_ID: i64 = i32::MAX as i64;

/// Validates the security context of a pod spec, and its use of host namespaces.
pub fn pod_security_context(spec: &Value, path: &str, errors: &mut Errors) {
    let context = get(spec, "securityContext");
    let at = format!("{path}.securityContext");
    for field in ["fsGroup", "runAsUser", "runAsGroup"] {
        errors.in_range(context, &at, field, 0, MAX_ID);
    }
    for (i, group) in items(context, "supplementalGroups").iter().enumerate() {
        let group = group.as_i64().unwrap_or_default();
        if !(0..=MAX_ID).contains(&group) {
            let detail = names::range(0, MAX_ID);
            errors.invalid(format!("{at}.supplementalGroups[{i}]"), group, detail);
        }
    }
    if flag(spec, "shareProcessNamespace") && flag(spec, "hostPID") {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(format!("{at}.shareProcessNamespace"), true, detail);
    }
    errors.supported_if_set(context, &at, "fsGroupChangePolicy", &["Always", "OnRootMismatch"]);
    errors.supported_if_set(context, &at, "supplementalGroupsPolicy", &["Merge", "Strict"]);
    errors.supported_if_set(context, &at, "seLinuxChangePolicy", &["MountOption", "Recursive"]);
    profiles::validate_fields(context, &at, errors);
    windows::validate_options(context, &at, errors);
    sysctls(spec, context, &at, errors);
    host_users(spec, path, errors);
}

fn sysctls(spec: &Value, context: &Value, at: &str, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, sysctl) in items(context, "sysctls").iter().enumerate() {
        let name = text(sysctl, "name");
        let at = format!("{at}.sysctls[{i}].name");
        let reasons = names::sysctl(name);
        match name {
            "" => errors.required(at.as_str(), ""),
            _ if !reasons.is_empty() => errors.reasons(&at, name, reasons),
            _ if !seen.insert(name) => errors.duplicate(at.as_str(), name),
            _ => {}
        }
        if let Some(shared) = kernel_namespace(name).filter(|shared| flag(spec, shared)) {
            errors.invalid(at, name, format!("may not be specified when '{shared}' is true"));
        }
    }
}

/// Returns the field with which a pod shares the host namespace that a sysctl belongs to.
fn kernel_namespace(sysctl: &str) -> Option<&'static str> {
    const IPC: [&str; 8] =
        ["sem", "shmall", "shmmax", "shmmni", "shm_rmid_forced", "msgmax", "msgmnb", "msgmni"];
    // If the first separator is a slash, slashes are the separators.
    let dotted = match sysctl.find(['.', '/']) {
        Some(first) if sysctl[first..].starts_with('/') => sysctl.replace('/', "."),
        _ => sysctl.to_owned(),
    };
    let is_ipc = dotted.strip_prefix("kernel.").is_some_and(|rest| IPC.contains(&rest));
    match is_ipc || dotted.starts_with("fs.mqueue.") {
        true => Some("hostIPC"),
        false => dotted.starts_with("net.").then_some("hostNetwork"),
    }
}

/// A pod with its own user namespace cannot share other host namespaces.
fn host_users(spec: &Value, path: &str, errors: &mut Errors) {
    if get(spec, "hostUsers") != &Value::Bool(false) {
        return;
    }
    const DETAIL: &str = "when `hostUsers` is false";
    // Kubernetes' messages have these names.
    for (field, shown) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if flag(spec, field) {
            errors.forbidden(format!("{path}.{shown}"), DETAIL);
        }
    }
    for (container, at) in container_list::with_paths(spec, path) {
        if !items(container, "volumeDevices").is_empty() {
            errors.forbidden(format!("{at}.volumeDevices"), DETAIL);
        }
    }
}

/// Validates the security context of a container.
pub fn container_security_context(context: &Value, path: &str, host_users: bool, errors: &mut Errors) {
    if context.is_null() {
        return;
    }
    for field in ["runAsUser", "runAsGroup"] {
        errors.in_range(context, path, field, 0, MAX_ID);
    }
    let mount = text(context, "procMount");
    errors.supported_if_set(context, path, "procMount", &["Default", "Unmasked"]);
    if mount == "Unmasked" && host_users {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.invalid(format!("{path}.procMount"), mount, detail);
    }
    profiles::validate_fields(context, path, errors);
    windows::validate_options(context, path, errors);
    if get(context, "allowPrivilegeEscalation") == &Value::Bool(false) {
        if flag(context, "privileged") {
            let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.invalid(path, context.clone(), detail);
        }
        if texts(context, "capabilities.add").any(|c| c == "CAP_SYS_ADMIN") {
            let detail =
                "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.invalid(path, context.clone(), detail);
        }
    }
}
