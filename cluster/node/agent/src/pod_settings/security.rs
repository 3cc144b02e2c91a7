//! Security settings of pods that the node's kernel does not support, or its configuration does not allow.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{AppArmorProfile, Pod};
use runtime::sys::sysctl::{self, Namespace};

use crate::pod::spec;

/// Security settings that pods may use on this machine.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// Directory of the seccomp profiles named in `seccompProfile.localhostProfile`.
    pub seccomp_dir: PathBuf,
    /// Default seccomp profile of containers that specify none: `RuntimeDefault` if true, unconfined if false.
    pub seccomp_default: bool,
    /// Sysctls allowed besides the safe ones: names, or prefixes that end in `*`.
    pub allowed_unsafe_sysctls: Vec<String>,
}

/// Unsupported security setting of a pod, in the kubelet's wording.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecurityError {
    #[error("Cannot enforce AppArmor: AppArmor is not enabled on the host")]
    NoAppArmor,
    #[error(
        "Cannot enforce AppArmor on a node without root: remove appArmorProfile, or create the cluster with sudo"
    )]
    AppArmorNeedsRoot,
    #[error("forbidden sysctl: {0}")]
    ForbiddenSysctl(String),
}

impl SecurityError {
    /// Reason in the pod's status.
    pub fn reason(&self) -> &'static str {
        match self {
            SecurityError::NoAppArmor | SecurityError::AppArmorNeedsRoot => "AppArmor",
            SecurityError::ForbiddenSysctl(_) => "SysctlForbidden",
        }
    }
}

/// Safe sysctls, which any pod may set: they are namespaced and do not affect other pods.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Runs [`check`] for this node.
pub fn check_on_node(pod: &Pod, cfg: &SecurityConfig) -> Result<(), SecurityError> {
    if requires_apparmor(pod) && runtime::rootless::is_rootless() {
        return Err(SecurityError::AppArmorNeedsRoot);
    }
    check(pod, cfg, runtime::requirements::has_apparmor())
}

/// Checks the pod's AppArmor profiles and sysctls against kernel and configuration.
pub fn check(pod: &Pod, cfg: &SecurityConfig, has_apparmor: bool) -> Result<(), SecurityError> {
    if !has_apparmor && requires_apparmor(pod) {
        return Err(SecurityError::NoAppArmor);
    }
    let s = spec::spec(pod);
    let host = (s.host_network == Some(true), s.host_ipc == Some(true));
    let sysctls = s.security_context.iter().flat_map(|c| c.sysctls.iter().flatten());
    let error = sysctls.filter_map(|s| forbidden(&s.name, host, &cfg.allowed_unsafe_sysctls)).next();
    error.map_or(Ok(()), |error| Err(SecurityError::ForbiddenSysctl(error)))
}

fn requires_apparmor(pod: &Pod) -> bool {
    let s = spec::spec(pod);
    let of_pod = s.security_context.iter().filter_map(|c| c.app_armor_profile.as_ref());
    let containers = spec::all_containers(pod);
    let of_containers =
        containers.iter().filter_map(|(_, c)| c.security_context.as_ref()?.app_armor_profile.as_ref());
    let is_enforced = |profile: &AppArmorProfile| profile.type_ != "Unconfined";
    of_pod.chain(of_containers).any(is_enforced)
}

/// Returns the reason why a sysctl is forbidden. `host`: whether the pod uses the host's network and IPC namespaces.
fn forbidden(name: &str, host: (bool, bool), allowed: &[String]) -> Option<String> {
    let name = sysctl::normalize(name);
    let matches = |pattern: &str| match sysctl::normalize(pattern).split_once('*') {
        Some((beginning, _)) => name.starts_with(beginning),
        None => name == sysctl::normalize(pattern),
    };
    if !SAFE_SYSCTLS.contains(&name.as_str()) && !allowed.iter().any(|pattern| matches(pattern)) {
        return Some(format!("{name:?} not allowlisted"));
    }
    match sysctl::namespace(&name) {
        Some(Namespace::Network) if host.0 => Some(format!("{name:?} not allowed with host Net enabled")),
        Some(Namespace::Ipc) if host.1 => Some(format!("{name:?} not allowed with host IPC enabled")),
        Some(_) => None,
        None => Some(format!("{name:?} is not namespaced")),
    }
}

/// Validates the sysctls that an administrator allows: only namespaced ones can be set for a pod.
pub fn check_allowed_sysctls(patterns: &[String]) -> Result<(), String> {
    let is_namespaced = |pattern: &str| {
        let name = sysctl::normalize(pattern);
        match name.split_once('*') {
            Some((beginning, "")) => ["net.", "fs.mqueue.", "kernel.shm", "kernel.msg", "kernel.sem"]
                .iter()
                .any(|b| beginning.starts_with(b)),
            Some(_) => false,
            None => sysctl::namespace(&name).is_some(),
        }
    };
    match patterns.iter().find(|pattern| !is_namespaced(pattern)) {
        Some(pattern) => Err(format!(
            "{pattern:?} is not a namespaced sysctl: pods can only set net.*, fs.mqueue.*, kernel.shm*, kernel.msg* and \
             kernel.sem"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn rejected(spec: Value, allowed: &[&str]) -> Option<(String, String)> {
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let allowed_unsafe_sysctls = allowed.iter().map(|a| (*a).to_owned()).collect();
        let cfg = SecurityConfig { allowed_unsafe_sysctls, ..SecurityConfig::default() };
        check(&pod, &cfg, false).err().map(|e| (e.reason().to_owned(), e.to_string()))
    }

    #[test]
    fn only_safe_and_allowed_sysctls() {
        let pod = |name: &str, extra: Value| {
            let mut spec =
                json!({"containers": [], "securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
            spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            spec
        };
        let no = |message: &str| Some(("SysctlForbidden".to_owned(), format!("forbidden sysctl: {message}")));
        let none = || json!({});
        for (name, extra, allowed, expected) in [
            ("kernel.shm_rmid_forced", none(), &[][..], None),
            ("kernel/shm_rmid_forced", none(), &[], None),
            ("kernel.msgmax", none(), &[], no("\"kernel.msgmax\" not allowlisted")),
            ("kernel.msgmax", none(), &["kernel.msg*"], None),
            ("kernel/msgmax", none(), &["kernel.msgmax"], None),
            ("net.core.somaxconn", none(), &["net.core.*"], None),
            ("net.core.somaxconn", none(), &["net.ipv4.*"], no("\"net.core.somaxconn\" not allowlisted")),
            ("kernel.core_pattern", none(), &["kernel.*"], no("\"kernel.core_pattern\" is not namespaced")),
            (
                "net.ipv4.tcp_syncookies",
                json!({"hostNetwork": true}),
                &[],
                no("\"net.ipv4.tcp_syncookies\" not allowed with host Net enabled"),
            ),
            (
                "kernel.shm_rmid_forced",
                json!({"hostIPC": true}),
                &[],
                no("\"kernel.shm_rmid_forced\" not allowed with host IPC enabled"),
            ),
        ] {
            assert_eq!(rejected(pod(name, extra), allowed), expected, "{name}");
        }
    }

    #[test]
    fn apparmor_profiles_require_apparmor() {
        let profile = |kind: &str| json!({"appArmorProfile": {"type": kind}});
        let of_container =
            |kind: &str| json!({"containers": [{"name": "c", "securityContext": profile(kind)}]});
        let no = Some("AppArmor".to_owned());
        let reason = |spec| rejected(spec, &[]).map(|(reason, _)| reason);
        assert_eq!(reason(json!({"containers": [], "securityContext": profile("RuntimeDefault")})), no);
        assert_eq!(reason(of_container("Localhost")), no);
        assert_eq!(reason(of_container("Unconfined")), None);
    }

    #[test]
    fn sysctls_without_a_namespace_cannot_be_allowed() {
        let check = |pattern: &str| check_allowed_sysctls(&[pattern.to_owned()]).is_ok();
        for fine in
            ["net.*", "net.core.somaxconn", "kernel.msg*", "kernel.shmmax", "fs.mqueue.*", "kernel.sem"]
        {
            assert!(check(fine), "{fine}");
        }
        for bad in ["*", "kernel.*", "kernel.core_pattern", "vm.swappiness", "net.*.x", "n*"] {
            assert!(!check(bad), "{bad}");
        }
    }
}
