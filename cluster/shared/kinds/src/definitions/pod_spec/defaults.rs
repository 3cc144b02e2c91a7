//! Defaults of a pod spec.

use std::sync::LazyLock;

use regex::Regex;

use super::container_list::CONTAINER_LISTS;
use api::json::{
    Value, ensure, flag, get, get_mut, has, int, items_mut, json, members, set, set_default, set_text, text,
};
use api::pods::resources::PodResources;

/// Sets defaults of the pod template at `path` (`spec.template`) in `object`.
pub fn default_template(object: &mut Value, path: &str) {
    default_spec(object, &format!("{path}.spec"));
}

/// Sets defaults of the pod spec at `path`, for pods and templates.
pub fn default_spec(object: &mut Value, path: &str) {
    ensure(object, path);
    let Some(spec) = get_mut(object, path) else {
        return;
    };
    set_text(spec, "dnsPolicy", "ClusterFirst");
    set_text(spec, "restartPolicy", "Always");
    set_default(spec, "securityContext", json!({}));
    set_default(spec, "terminationGracePeriodSeconds", 30);
    set_text(spec, "schedulerName", "default-scheduler");
    mirror_service_account(spec);
    for list in CONTAINER_LISTS {
        items_mut(spec, list).for_each(default_container);
    }
    items_mut(spec, "volumes").for_each(default_volume);
}

/// Sets defaults that only apply to pods, not to templates.
pub fn default_pod(spec: &mut Value) {
    for list in ["initContainers", "containers"] {
        items_mut(spec, list).for_each(request_the_limits);
    }
    default_pod_level_requests(spec);
    set_default(spec, "enableServiceLinks", true);
    if spec["terminationGracePeriodSeconds"].as_i64().is_some_and(|seconds| seconds < 0) {
        spec["terminationGracePeriodSeconds"] = 1.into();
    }
    if flag(spec, "hostNetwork") {
        default_host_ports(spec);
    }
}

/// `serviceAccount` is the deprecated name of `serviceAccountName`, which takes precedence. Both are set.
pub fn mirror_service_account(spec: &mut Value) {
    let name = match (text(spec, "serviceAccountName"), text(spec, "serviceAccount")) {
        ("", "") => return,
        ("", old) => old.to_owned(),
        (name, _) => name.to_owned(),
    };
    set(spec, "serviceAccountName", name.as_str());
    set(spec, "serviceAccount", name);
}

fn default_host_ports(spec: &mut Value) {
    for list in ["initContainers", "containers"] {
        for container in items_mut(spec, list) {
            for port in items_mut(container, "ports") {
                if int(port, "hostPort").unwrap_or_default() == 0 {
                    let number = get(port, "containerPort").clone();
                    set(port, "hostPort", number);
                }
            }
        }
    }
}

fn request_the_limits(container: &mut Value) {
    let limits: Vec<(String, Value)> =
        members(container, "resources.limits").map(|(k, v)| (k.clone(), v.clone())).collect();
    for (name, limit) in limits {
        let requests = ensure(container, "resources.requests");
        requests.entry(name).or_insert(limit);
    }
}

/// Completes pod-level resources. Huge pages are limited to the total of the containers. If the pod has limits, its requests
/// are the total of the containers, or the limit if they have no requests.
fn default_pod_level_requests(spec: &mut Value) {
    if !has(spec, "resources.limits") && !has(spec, "resources.requests") {
        return;
    }
    for (name, total) in PodResources::from_spec(spec).container_limits() {
        if name.starts_with("hugepages-") && get(spec, "resources.requests").get(&name).is_none() {
            ensure(spec, "resources.limits").entry(name).or_insert_with(|| total.to_string().into());
        }
    }
    if !has(spec, "resources.limits") {
        return;
    }
    let mut totals = PodResources::from_spec(spec).container_requests();
    totals.retain(|name, _| matches!(name.as_str(), "cpu" | "memory"));
    let mut defaults: Vec<(String, Value)> =
        totals.into_iter().map(|(name, total)| (name, total.to_string().into())).collect();
    defaults.extend(members(spec, "resources.limits").map(|(name, limit)| (name.clone(), limit.clone())));
    defaults.retain(|(name, _)| matches!(name.as_str(), "cpu" | "memory") || name.starts_with("hugepages-"));
    for (name, amount) in defaults {
        ensure(spec, "resources.requests").entry(name).or_insert(amount);
    }
}

fn default_container(container: &mut Value) {
    let policy = pull_policy(text(container, "image"));
    set_text(container, "imagePullPolicy", policy);
    set_text(container, "terminationMessagePath", "/dev/termination-log");
    set_text(container, "terminationMessagePolicy", "File");
    set_default(container, "resources", json!({}));
    for port in items_mut(container, "ports") {
        set_text(port, "protocol", "TCP");
    }
    for variable in items_mut(container, "env") {
        if has(variable, "valueFrom.fieldRef") {
            set_text(variable, "valueFrom.fieldRef.apiVersion", "v1");
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = get_mut(container, probe) {
            default_probe(probe);
        }
    }
    for hook in ["lifecycle.postStart.httpGet", "lifecycle.preStop.httpGet"] {
        if let Some(action) = get_mut(container, hook) {
            default_http_get(action);
        }
    }
}

/// Returns `Always` for a valid reference with the tag `:latest`, explicit or implied, otherwise `IfNotPresent`.
fn pull_policy(image: &str) -> &'static str {
    static LATEST: LazyLock<Regex> = LazyLock::new(|| {
        const LABEL: &str = "[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?";
        const PART: &str = "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*";
        let host = format!(r"({LABEL}(\.{LABEL})*|\[[a-fA-F0-9:]+\])(:[0-9]+)?");
        Regex::new(&format!("^({host}/)?{PART}(/{PART})*(:latest(@[a-z0-9]+:[a-f0-9]{{32,}})?)?$"))
            .expect("a valid pattern")
    });
    if LATEST.is_match(image) { "Always" } else { "IfNotPresent" }
}

fn default_probe(probe: &mut Value) {
    let numbers =
        [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)];
    for (field, number) in numbers {
        if int(probe, field).unwrap_or_default() == 0 {
            set(probe, field, number);
        }
    }
    if let Some(action) = get_mut(probe, "httpGet") {
        default_http_get(action);
    }
    if has(probe, "grpc") {
        set_default(probe, "grpc.service", "");
    }
}

fn default_http_get(action: &mut Value) {
    set_text(action, "path", "/");
    set_text(action, "scheme", "HTTP");
}

/// Default permissions of files in volumes.
const FILE_MODE: i64 = 0o644;

fn default_volume(volume: &mut Value) {
    let has_source = volume.as_object().is_some_and(|v| v.keys().any(|k| k != "name"));
    if !has_source {
        set(volume, "emptyDir", json!({}));
    }
    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        if has(volume, source) {
            set_default(volume, &format!("{source}.defaultMode"), FILE_MODE);
        }
    }
    if has(volume, "image") {
        let policy = pull_policy(text(volume, "image.reference"));
        set_text(volume, "image.pullPolicy", policy);
    }
    items_mut(volume, "downwardAPI.items").for_each(default_downward_item);
    for source in items_mut(volume, "projected.sources") {
        items_mut(source, "downwardAPI.items").for_each(default_downward_item);
        if has(source, "serviceAccountToken") {
            set_default(source, "serviceAccountToken.expirationSeconds", 3600);
        }
    }
    if has(volume, "ephemeral.volumeClaimTemplate") {
        set_default(volume, "ephemeral.volumeClaimTemplate.spec.volumeMode", "Filesystem");
    }
    for (source, field, value) in volume_source_defaults() {
        if has(volume, source) {
            set_default(volume, &format!("{source}.{field}"), value);
        }
    }
}

/// Defaults of less common volume sources, for volumes and PersistentVolumes.
pub fn volume_source_defaults() -> Vec<(&'static str, &'static str, Value)> {
    vec![
        ("hostPath", "type", json!("")),
        ("iscsi", "iscsiInterface", json!("default")),
        ("rbd", "pool", json!("rbd")),
        ("rbd", "user", json!("admin")),
        ("rbd", "keyring", json!("/etc/ceph/keyring")),
        ("azureDisk", "cachingMode", json!("ReadWrite")),
        ("azureDisk", "kind", json!("Shared")),
        ("azureDisk", "fsType", json!("ext4")),
        ("azureDisk", "readOnly", json!(false)),
        ("scaleIO", "storageMode", json!("ThinProvisioned")),
        ("scaleIO", "fsType", json!("xfs")),
    ]
}

fn default_downward_item(item: &mut Value) {
    if has(item, "fieldRef") {
        set_text(item, "fieldRef.apiVersion", "v1");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_policies() {
        let cases = [
            ("nginx", "Always"),
            ("nginx:latest", "Always"),
            ("not valid", "IfNotPresent"),
            ("nginx:1.2", "IfNotPresent"),
            ("host:5000/nginx", "Always"),
            ("host:5000/nginx:1", "IfNotPresent"),
            ("nginx@sha256:abc", "IfNotPresent"),
        ];
        for (image, policy) in cases {
            assert_eq!(pull_policy(image), policy, "{image}");
        }
    }
}
