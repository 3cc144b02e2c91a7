//! Checks of the level `baseline`, which prevents known privilege escalations.

use super::{Pod, Violation, Words, counted, listed, quoted, setters, text, words};
use api::json::Value;

const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_POD_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_ANNOTATION: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// Returns the type of a forbidden AppArmor profile.
fn bad_app_armor(context: &Value) -> Option<&str> {
    let profile = context["appArmorProfile"].as_object()?;
    let kind = profile.get("type").map(text).unwrap_or_default();
    (!matches!(kind, "RuntimeDefault" | "Localhost")).then_some(kind)
}

/// Returns the annotations with forbidden AppArmor profiles. Profiles were set by annotations before the field
/// existed.
fn bad_app_armor_annotations(metadata: &Value) -> Vec<String> {
    let good =
        |value: &str| value.is_empty() || value == "runtime/default" || value.starts_with("localhost/");
    let all = metadata["annotations"].as_object().into_iter().flatten();
    let bad = all.filter(|(key, value)| key.starts_with(APP_ARMOR_ANNOTATION) && !good(text(value)));
    let mut bad: Vec<String> = bad.map(|(key, value)| format!("{key}={:?}", text(value))).collect();
    bad.sort();
    bad
}

/// Only the default profile and profiles on the node (`Localhost`) are allowed.
pub(super) fn app_armor(pod: &Pod<'_>) -> Option<Violation> {
    let of_pod = bad_app_armor(&pod.spec["securityContext"]);
    let mut values: Words<'_> = of_pod.into_iter().collect();
    let containers = pod.containers_where(|c| {
        let bad = bad_app_armor(&c["securityContext"]);
        values.extend(bad);
        bad.is_some()
    });
    let mut subjects: Vec<String> = setters(of_pod.is_some(), &containers).into_iter().collect();
    let annotations = bad_app_armor_annotations(pod.metadata);
    if !annotations.is_empty() {
        subjects.push(counted("annotation", annotations.len()));
    }
    if subjects.is_empty() {
        return None;
    }
    let values: Vec<String> = values.into_iter().map(str::to_owned).chain(annotations).collect();
    let reason = match values.len() {
        1 => "forbidden AppArmor profile",
        _ => "forbidden AppArmor profiles",
    };
    let detail =
        format!("{} must not set AppArmor profile type to {}", subjects.join(" and "), quoted(values));
    Violation::new(reason, detail)
}

const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Forbids capabilities outside of the default set.
pub(super) fn capabilities(pod: &Pod<'_>) -> Option<Violation> {
    let mut more = Words::new();
    let containers = pod.containers_where(|c| {
        let added = words(&c["securityContext"]["capabilities"]["add"]);
        let bad: Vec<&str> = added.filter(|name| !CAPABILITIES.contains(name)).collect();
        more.extend(&bad);
        !bad.is_empty()
    });
    if containers.is_empty() {
        return None;
    }
    let subject = listed("container", &containers);
    let detail = format!("{subject} must not include {} in securityContext.capabilities.add", quoted(more));
    Violation::new("non-default capabilities", detail)
}

/// Forbids sharing the node's network, PID and IPC namespaces.
pub(super) fn host_namespaces(pod: &Pod<'_>) -> Option<Violation> {
    let fields = ["hostNetwork", "hostPID", "hostIPC"];
    let shared: Vec<String> =
        fields.iter().filter(|f| pod.spec[**f] == true).map(|f| format!("{f}=true")).collect();
    if shared.is_empty() {
        return None;
    }
    Violation::new("host namespaces", shared.join(", "))
}

/// Forbids hostPath volumes.
pub(super) fn host_path_volumes(pod: &Pod<'_>) -> Option<Violation> {
    let volumes = pod.spec["volumes"].as_array().into_iter().flatten();
    let names: Vec<&str> = volumes.filter(|v| v["hostPath"].is_object()).map(|v| text(&v["name"])).collect();
    if names.is_empty() {
        return None;
    }
    Violation::new("hostPath volumes", listed("volume", &names))
}

/// Forbids host ports.
pub(super) fn host_ports(pod: &Pod<'_>) -> Option<Violation> {
    // Sorted as strings, as in Kubernetes.
    let mut ports = std::collections::BTreeSet::new();
    let containers = pod.containers_where(|c| {
        let taken = c["ports"].as_array().into_iter().flatten().filter_map(|p| p["hostPort"].as_i64());
        let taken: Vec<String> = taken.filter(|p| *p != 0).map(|p| p.to_string()).collect();
        let bad = !taken.is_empty();
        ports.extend(taken);
        bad
    });
    if containers.is_empty() {
        return None;
    }
    let verb = if containers.len() == 1 { "uses" } else { "use" };
    let subject = listed("container", &containers);
    let what = counted("hostPort", ports.len());
    let ports: Vec<String> = ports.into_iter().collect();
    Violation::new("hostPort", format!("{subject} {verb} {what} {}", ports.join(", ")))
}

/// Forbids probes and lifecycle hooks that the kubelet would send to another host.
pub(super) fn probe_hosts(pod: &Pod<'_>) -> Option<Violation> {
    let mut hosts = Words::new();
    let mut containers = Words::new();
    for container in pod.containers() {
        let lifecycle = &container["lifecycle"];
        let handlers = [
            &container["livenessProbe"],
            &container["readinessProbe"],
            &container["startupProbe"],
            &lifecycle["postStart"],
            &lifecycle["preStop"],
        ];
        let found = handlers.iter().flat_map(|h| [&h["httpGet"]["host"], &h["tcpSocket"]["host"]]);
        let found: Vec<&str> = found.map(text).filter(|host| !host.is_empty()).collect();
        if !found.is_empty() {
            containers.insert(text(&container["name"]));
            hosts.extend(found);
        }
    }
    if containers.is_empty() {
        return None;
    }
    let containers: Vec<&str> = containers.into_iter().collect();
    let verb = if containers.len() == 1 { "uses" } else { "use" };
    let subject = listed("container", &containers);
    let what = counted("probe or lifecycle host", hosts.len());
    Violation::new("probe or lifecycle host", format!("{subject} {verb} {what} {}", quoted(hosts)))
}

pub(super) fn privileged(pod: &Pod<'_>) -> Option<Violation> {
    let containers = pod.containers_where(|c| c["securityContext"]["privileged"] == true);
    if containers.is_empty() {
        return None;
    }
    let subject = listed("container", &containers);
    Violation::new("privileged", format!("{subject} must not set securityContext.privileged=true"))
}

/// Forbids an unmasked `/proc`.
pub(super) fn proc_mount(pod: &Pod<'_>) -> Option<Violation> {
    let mut values = Words::new();
    let containers = pod.containers_where(|c| {
        let bad = c["securityContext"]["procMount"].as_str().filter(|value| *value != "Default");
        values.extend(bad);
        bad.is_some()
    });
    if containers.is_empty() {
        return None;
    }
    let subject = listed("container", &containers);
    let detail = format!("{subject} must not set securityContext.procMount to {}", quoted(values));
    Violation::new("procMount", detail)
}

/// Since v1.35 a pod with its own user namespace may have an unmasked `/proc`.
pub(super) fn proc_mount_outside_user_namespace(pod: &Pod<'_>) -> Option<Violation> {
    if pod.has_user_namespace() { None } else { proc_mount(pod) }
}

pub(super) fn selinux_1_0(pod: &Pod<'_>) -> Option<Violation> {
    selinux(pod, &["", "container_t", "container_init_t", "container_kvm_t"])
}

pub(super) fn selinux_1_31(pod: &Pod<'_>) -> Option<Violation> {
    selinux(pod, &["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"])
}

/// Forbids SELinux types other than those of containers, and any user or role.
fn selinux(pod: &Pod<'_>, allowed: &[&str]) -> Option<Violation> {
    let mut types = Words::new();
    let mut user = false;
    let mut role = false;
    let mut take = |options: &'_ Value| {
        let given = |field: &str| !text(&options[field]).is_empty();
        let bad_type = !allowed.contains(&text(&options["type"]));
        (user, role) = (user || given("user"), role || given("role"));
        bad_type || given("user") || given("role")
    };
    let in_pod = take(&pod.spec["securityContext"]["seLinuxOptions"]);
    let containers = pod.containers_where(|c| take(&c["securityContext"]["seLinuxOptions"]));
    let subject = setters(in_pod, &containers)?;
    let contexts = pod.containers().chain([pod.spec]).map(|c| &c["securityContext"]);
    let all = contexts.map(|c| text(&c["seLinuxOptions"]["type"]));
    types.extend(all.filter(|kind| !allowed.contains(kind)));
    let mut what = Vec::new();
    if !types.is_empty() {
        what.push(format!("{} {}", counted("type", types.len()), quoted(types)));
    }
    what.extend(user.then(|| "user may not be set".to_owned()));
    what.extend(role.then(|| "role may not be set".to_owned()));
    let detail = format!("{subject} set forbidden securityContext.seLinuxOptions: {}", what.join("; "));
    Violation::new("seLinuxOptions", detail)
}

/// Checks seccomp annotations, which were used until v1.18.
pub(super) fn seccomp_annotations(pod: &Pod<'_>) -> Option<Violation> {
    let annotations = &pod.metadata["annotations"];
    let keys = pod.containers().map(|c| format!("{SECCOMP_ANNOTATION}{}", text(&c["name"])));
    let mut forbidden = std::collections::BTreeSet::new();
    for key in std::iter::once(SECCOMP_POD_ANNOTATION.to_owned()).chain(keys) {
        let Some(value) = annotations[&key].as_str() else { continue };
        let good = matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/");
        if !good {
            forbidden.insert(format!("{key}={value:?}"));
        }
    }
    if forbidden.is_empty() {
        return None;
    }
    let what = counted("annotation", forbidden.len());
    let forbidden: Vec<String> = forbidden.into_iter().collect();
    Violation::new("seccompProfile", format!("forbidden {what} {}", forbidden.join(", ")))
}

/// Returns the type of a forbidden seccomp profile.
pub(super) fn bad_seccomp(context: &Value) -> Option<&str> {
    let profile = context["seccompProfile"].as_object()?;
    let kind = profile.get("type").map(text).unwrap_or_default();
    (!matches!(kind, "RuntimeDefault" | "Localhost")).then_some(kind)
}

pub(super) fn seccomp_fields(pod: &Pod<'_>) -> Option<Violation> {
    let of_pod = bad_seccomp(&pod.spec["securityContext"]);
    let mut values: Words<'_> = of_pod.into_iter().collect();
    let containers = pod.containers_where(|c| {
        let bad = bad_seccomp(&c["securityContext"]);
        values.extend(bad);
        bad.is_some()
    });
    let subject = setters(of_pod.is_some(), &containers)?;
    let detail = format!("{subject} must not set securityContext.seccompProfile.type to {}", quoted(values));
    Violation::new("seccompProfile", detail)
}

/// Safe sysctls, each with the first minor version of the policy that allows it.
const SYSCTLS: [(u32, &str); 12] = [
    (0, "kernel.shm_rmid_forced"),
    (0, "net.ipv4.ip_local_port_range"),
    (0, "net.ipv4.tcp_syncookies"),
    (0, "net.ipv4.ping_group_range"),
    (0, "net.ipv4.ip_unprivileged_port_start"),
    (27, "net.ipv4.ip_local_reserved_ports"),
    (29, "net.ipv4.tcp_keepalive_time"),
    (29, "net.ipv4.tcp_fin_timeout"),
    (29, "net.ipv4.tcp_keepalive_intvl"),
    (29, "net.ipv4.tcp_keepalive_probes"),
    (32, "net.ipv4.tcp_rmem"),
    (32, "net.ipv4.tcp_wmem"),
];

pub(super) fn sysctls_1_0(pod: &Pod<'_>) -> Option<Violation> {
    sysctls(pod, 0)
}

pub(super) fn sysctls_1_27(pod: &Pod<'_>) -> Option<Violation> {
    sysctls(pod, 27)
}

pub(super) fn sysctls_1_29(pod: &Pod<'_>) -> Option<Violation> {
    sysctls(pod, 29)
}

pub(super) fn sysctls_1_32(pod: &Pod<'_>) -> Option<Violation> {
    sysctls(pod, 32)
}

fn sysctls(pod: &Pod<'_>, version: u32) -> Option<Violation> {
    let allowed = |name: &&str| SYSCTLS.iter().any(|(since, known)| known == name && *since <= version);
    let set = pod.spec["securityContext"]["sysctls"].as_array().into_iter().flatten();
    let forbidden: Vec<&str> = set.map(|s| text(&s["name"])).filter(|name| !allowed(name)).collect();
    if forbidden.is_empty() {
        return None;
    }
    Violation::new("forbidden sysctls", forbidden.join(", "))
}

pub(super) fn windows_host_process(pod: &Pod<'_>) -> Option<Violation> {
    let bad = |context: &Value| context["windowsOptions"]["hostProcess"] == true;
    let containers = pod.containers_where(|c| bad(&c["securityContext"]));
    let subject = setters(bad(&pod.spec["securityContext"]), &containers)?;
    let detail = format!("{subject} must not set securityContext.windowsOptions.hostProcess=true");
    Violation::new("hostProcess", detail)
}
