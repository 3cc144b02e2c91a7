//! Pod Security Standards: the restrictions of the levels `privileged`, `baseline` and `restricted` in each version,
//! and the levels set by a namespace's labels (k8s.io/pod-security-admission).
//!
//! - `policy`: levels, versions, labels of a namespace, PodSecurityConfiguration
//! - `baseline`, `restricted`: one function per check
//! - `review`: results for a pod, a pod template, and a namespace with existing pods

mod baseline;
mod policy;
mod restricted;
mod review;
#[cfg(test)]
mod tests;

pub use policy::{Configuration, Exemptions, Level, LevelVersion, Policy, Version};
pub use review::{
    NamespaceReview, Outcome, changes_security, review_namespace, review_pod, review_pods, template_of,
};

use std::collections::BTreeSet;

use api::json::Value;

/// A pod or pod template.
#[derive(Clone, Copy)]
pub struct Pod<'v> {
    pub metadata: &'v Value,
    pub spec: &'v Value,
}

/// A violated check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Short reason: `host namespaces`.
    pub reason: &'static str,
    /// The violating values: `hostNetwork=true, hostPID=true`.
    pub detail: String,
}

impl Violation {
    fn new(reason: &'static str, detail: String) -> Option<Self> {
        Some(Self { reason, detail })
    }
}

type CheckPod = fn(&Pod<'_>) -> Option<Violation>;

/// A check. Each of its revisions has the minor version that introduced it.
struct Check {
    id: &'static str,
    level: Level,
    forms: &'static [(u32, CheckPod)],
    /// ID of the baseline check that this restricted check replaces.
    instead_of: &'static str,
}

const fn baseline(id: &'static str, forms: &'static [(u32, CheckPod)]) -> Check {
    Check { id, level: Level::Baseline, forms, instead_of: "" }
}

const fn restricted(id: &'static str, instead_of: &'static str, forms: &'static [(u32, CheckPod)]) -> Check {
    Check { id, level: Level::Restricted, forms, instead_of }
}

/// Baseline checks by ID, then the restricted ones: the order in messages.
const CHECKS: &[Check] = &[
    baseline("appArmorProfile", &[(0, baseline::app_armor)]),
    baseline("capabilities_baseline", &[(0, baseline::capabilities)]),
    baseline("hostNamespaces", &[(0, baseline::host_namespaces)]),
    baseline("hostPathVolumes", &[(0, baseline::host_path_volumes)]),
    baseline("hostPorts", &[(0, baseline::host_ports)]),
    baseline("hostProbesAndHostLifecycle", &[(34, baseline::probe_hosts)]),
    baseline("privileged", &[(0, baseline::privileged)]),
    baseline("procMount", &[(0, baseline::proc_mount), (35, baseline::proc_mount_outside_user_namespace)]),
    baseline("seLinuxOptions", &[(0, baseline::selinux_1_0), (31, baseline::selinux_1_31)]),
    baseline(
        "seccompProfile_baseline",
        &[(0, baseline::seccomp_annotations), (19, baseline::seccomp_fields)],
    ),
    baseline(
        "sysctls",
        &[
            (0, baseline::sysctls_1_0),
            (27, baseline::sysctls_1_27),
            (29, baseline::sysctls_1_29),
            (32, baseline::sysctls_1_32),
        ],
    ),
    baseline("windowsHostProcess", &[(0, baseline::windows_host_process)]),
    restricted(
        "allowPrivilegeEscalation",
        "",
        &[(8, restricted::privilege_escalation), (25, restricted::privilege_escalation_not_windows)],
    ),
    restricted(
        "capabilities_restricted",
        "capabilities_baseline",
        &[(22, restricted::capabilities), (25, restricted::capabilities_not_windows)],
    ),
    restricted("procMount_restricted", "procMount", &[(35, baseline::proc_mount)]),
    restricted("restrictedVolumes", "hostPathVolumes", &[(0, restricted::volumes)]),
    restricted(
        "runAsNonRoot",
        "",
        &[(0, restricted::run_as_non_root), (35, restricted::run_as_non_root_outside_user_namespace)],
    ),
    restricted(
        "runAsUser",
        "",
        &[(23, restricted::run_as_user), (35, restricted::run_as_user_outside_user_namespace)],
    ),
    restricted(
        "seccompProfile_restricted",
        "seccompProfile_baseline",
        &[(19, restricted::seccomp), (25, restricted::seccomp_not_windows)],
    ),
];

impl Check {
    fn form(&self, version: Version) -> Option<CheckPod> {
        self.forms.iter().rev().find(|(since, _)| version.includes(*since)).map(|(_, form)| *form)
    }
}

/// Returns the pod's violations of the policy; none for `privileged`.
pub fn evaluate(policy: LevelVersion, pod: &Pod<'_>) -> Vec<Violation> {
    let applies = |check: &Check| match policy.level {
        Level::Privileged => false,
        Level::Baseline => check.level == Level::Baseline,
        Level::Restricted => {
            !CHECKS.iter().any(|other| other.instead_of == check.id && other.form(policy.version).is_some())
        }
    };
    let forms = CHECKS.iter().filter(|c| applies(c)).filter_map(|c| c.form(policy.version));
    forms.filter_map(|form| form(pod)).collect()
}

/// Formats `host namespaces (hostNetwork=true), privileged (...)`.
fn in_detail(violations: &[Violation]) -> String {
    let one = |v: &Violation| match v.detail.as_str() {
        "" => v.reason.to_owned(),
        detail => format!("{} ({detail})", v.reason),
    };
    violations.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Formats `"a", "b"`.
fn quoted<S: AsRef<str>>(words: impl IntoIterator<Item = S>) -> String {
    let words: Vec<String> = words.into_iter().map(|w| format!("\"{}\"", w.as_ref())).collect();
    words.join(", ")
}

/// Returns the singular, or the plural with `s`.
fn counted(word: &str, count: usize) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

/// Formats `container "a"` or `containers "a", "b"`.
fn listed(word: &str, names: &[&str]) -> String {
    format!("{} {}", counted(word, names.len()), quoted(names))
}

/// Formats who sets a forbidden value: `pod and containers "a", "b"`.
fn setters(pod: bool, containers: &[&str]) -> Option<String> {
    let containers = (!containers.is_empty()).then(|| listed("container", containers));
    match (pod, containers) {
        (false, None) => None,
        (true, None) => Some("pod".to_owned()),
        (false, Some(containers)) => Some(containers),
        (true, Some(containers)) => Some(format!("pod and {containers}")),
    }
}

impl<'v> Pod<'v> {
    /// Returns all containers: init containers, containers, ephemeral containers.
    fn containers(&self) -> impl Iterator<Item = &'v Value> {
        let spec = self.spec;
        ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(move |field| spec[field].as_array().into_iter().flatten())
    }

    /// Returns the names of the containers for which `bad` returns true.
    fn containers_where(&self, mut bad: impl FnMut(&'v Value) -> bool) -> Vec<&'v str> {
        self.containers().filter(|c| bad(c)).map(|c| text(&c["name"])).collect()
    }

    fn is_windows(&self) -> bool {
        self.spec["os"]["name"] == "windows"
    }

    fn has_user_namespace(&self) -> bool {
        self.spec["hostUsers"] == false
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn words(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().into_iter().flatten().map(text)
}

/// Sorted distinct values.
type Words<'v> = BTreeSet<&'v str>;
