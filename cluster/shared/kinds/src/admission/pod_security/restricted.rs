//! The additional checks of the level `restricted`: hardening best practices.

use super::baseline::bad_seccomp;
use super::{Pod, Violation, Words, counted, listed, quoted, setters, text, words};

pub(super) fn privilege_escalation(pod: &Pod<'_>) -> Option<Violation> {
    let containers = pod.containers_where(|c| c["securityContext"]["allowPrivilegeEscalation"] != false);
    if containers.is_empty() {
        return None;
    }
    let subject = listed("container", &containers);
    let detail = format!("{subject} must set securityContext.allowPrivilegeEscalation=false");
    Violation::new("allowPrivilegeEscalation != false", detail)
}

/// Since v1.25 Windows pods are exempt, because they cannot set the field.
pub(super) fn privilege_escalation_not_windows(pod: &Pod<'_>) -> Option<Violation> {
    if pod.is_windows() { None } else { privilege_escalation(pod) }
}

/// All capabilities must be dropped; only `NET_BIND_SERVICE` may be added.
pub(super) fn capabilities(pod: &Pod<'_>) -> Option<Violation> {
    let keeping =
        pod.containers_where(|c| !words(&c["securityContext"]["capabilities"]["drop"]).any(|w| w == "ALL"));
    let mut more = Words::new();
    let adding = pod.containers_where(|c| {
        let added = words(&c["securityContext"]["capabilities"]["add"]);
        let bad: Vec<&str> = added.filter(|w| *w != "NET_BIND_SERVICE").collect();
        more.extend(&bad);
        !bad.is_empty()
    });
    let mut details = Vec::new();
    if !keeping.is_empty() {
        let subject = listed("container", &keeping);
        details.push(format!("{subject} must set securityContext.capabilities.drop=[\"ALL\"]"));
    }
    if !adding.is_empty() {
        let subject = listed("container", &adding);
        details
            .push(format!("{subject} must not include {} in securityContext.capabilities.add", quoted(more)));
    }
    if details.is_empty() {
        return None;
    }
    Violation::new("unrestricted capabilities", details.join("; "))
}

pub(super) fn capabilities_not_windows(pod: &Pod<'_>) -> Option<Violation> {
    if pod.is_windows() { None } else { capabilities(pod) }
}

/// Allowed volume types.
const VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

const OTHER_VOLUMES: [&str; 21] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "gitRepo",
    "nfs",
    "iscsi",
    "glusterfs",
    "rbd",
    "flexVolume",
    "cinder",
    "cephfs",
    "flocker",
    "fc",
    "azureFile",
    "vsphereVolume",
    "quobyte",
    "azureDisk",
    "photonPersistentDisk",
    "portworxVolume",
    "scaleIO",
    "storageos",
];

pub(super) fn volumes(pod: &Pod<'_>) -> Option<Violation> {
    let mut names = Vec::new();
    let mut types = Words::new();
    for volume in pod.spec["volumes"].as_array().into_iter().flatten() {
        if VOLUMES.iter().any(|source| volume[source].is_object()) {
            continue;
        }
        names.push(text(&volume["name"]));
        types
            .insert(OTHER_VOLUMES.into_iter().find(|source| volume[source].is_object()).unwrap_or("unknown"));
    }
    if names.is_empty() {
        return None;
    }
    let verb = if names.len() == 1 { "uses" } else { "use" };
    let subject = listed("volume", &names);
    let noun = counted("restricted volume type", types.len());
    Violation::new("restricted volume types", format!("{subject} {verb} {noun} {}", quoted(types)))
}

pub(super) fn run_as_non_root(pod: &Pod<'_>) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    let of_pod = &pod.spec["securityContext"]["runAsNonRoot"];
    let wrong = pod.containers_where(|c| c["securityContext"]["runAsNonRoot"] == false);
    if let Some(subject) = setters(of_pod == false, &wrong) {
        return Violation::new(REASON, format!("{subject} must not set securityContext.runAsNonRoot=false"));
    }
    let unset = |c: &api::json::Value| c["securityContext"]["runAsNonRoot"].is_null() && of_pod != true;
    let unset = pod.containers_where(unset);
    if unset.is_empty() {
        return None;
    }
    let subject = listed("container", &unset);
    Violation::new(REASON, format!("pod or {subject} must set securityContext.runAsNonRoot=true"))
}

/// Since v1.35 a pod with its own user namespace may run as root, which is an unprivileged user on the node.
pub(super) fn run_as_non_root_outside_user_namespace(pod: &Pod<'_>) -> Option<Violation> {
    if pod.has_user_namespace() { None } else { run_as_non_root(pod) }
}

pub(super) fn run_as_user(pod: &Pod<'_>) -> Option<Violation> {
    let containers = pod.containers_where(|c| c["securityContext"]["runAsUser"] == 0);
    let subject = setters(pod.spec["securityContext"]["runAsUser"] == 0, &containers)?;
    Violation::new("runAsUser=0", format!("{subject} must not set runAsUser=0"))
}

pub(super) fn run_as_user_outside_user_namespace(pod: &Pod<'_>) -> Option<Violation> {
    if pod.has_user_namespace() { None } else { run_as_user(pod) }
}

pub(super) fn seccomp(pod: &Pod<'_>) -> Option<Violation> {
    let context = &pod.spec["securityContext"];
    if let Some(wrong) = super::baseline::seccomp_fields(pod) {
        return Some(wrong);
    }
    let of_pod = context["seccompProfile"].is_object() && bad_seccomp(context).is_none();
    let unset = pod.containers_where(|c| !of_pod && !c["securityContext"]["seccompProfile"].is_object());
    if unset.is_empty() {
        return None;
    }
    let subject = listed("container", &unset);
    let detail = format!(
        "pod or {subject} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\""
    );
    Violation::new("seccompProfile", detail)
}

pub(super) fn seccomp_not_windows(pod: &Pod<'_>) -> Option<Violation> {
    if pod.is_windows() { None } else { seccomp(pod) }
}
