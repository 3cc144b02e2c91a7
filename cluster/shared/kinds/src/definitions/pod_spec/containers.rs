//! Validation of containers.

use std::collections::HashSet;

use super::probes::lifecycle_and_probes;
use super::security::container_security_context;
use super::volumes::Volumes;
use super::{environment, mounts};
use crate::definitions::checks::Errors;
use crate::definitions::resources::{self, Claims};
use api::formats::names;
use api::json::{Value, get, has, int, items, members, text};

const RULES_NEED_POLICY: &str = "must specify restartPolicy when restart rules are used";

/// The parts of a pod that the validation of its containers needs.
pub struct PodFacts<'a> {
    pub spec: &'a Value,
    pub volumes: Volumes<'a>,
    pub claims: Claims<'a>,
}

pub fn validate(pod: &PodFacts<'_>, path: &str, errors: &mut Errors) {
    let spec = pod.spec;
    let containers = items(spec, "containers");
    if containers.is_empty() {
        errors.required(format!("{path}.containers"), "");
    }
    let grace_period = int(spec, "terminationGracePeriodSeconds");
    let mut names: HashSet<&str> = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let at = format!("{path}.containers[{i}]");
        common(container, &at, pod, errors);
        unique_name(container, &at, &mut names, errors);
        lifecycle_and_probes(container, &at, grace_period, errors);
        restart_rules(container, &at, errors);
    }
    host_port_conflicts(containers, &format!("{path}.containers"), errors);
    for (i, container) in items(spec, "initContainers").iter().enumerate() {
        let at = format!("{path}.initContainers[{i}]");
        common(container, &at, pod, errors);
        match has(container, "restartPolicy") || items(container, "restartPolicyRules").is_empty() {
            true => restart_rules(container, &at, errors),
            false => errors.required(format!("{at}.restartPolicy"), RULES_NEED_POLICY),
        }
        unique_name(container, &at, &mut names, errors);
        host_port_conflicts(std::slice::from_ref(container), &format!("{path}.initContainers"), errors);
        match text(container, "restartPolicy") {
            "Always" => lifecycle_and_probes(container, &at, grace_period, errors),
            _ => init(container, &at, errors),
        }
    }
    let targets = names.clone();
    for (i, container) in items(spec, "ephemeralContainers").iter().enumerate() {
        let at = format!("{path}.ephemeralContainers[{i}]");
        common(container, &at, pod, errors);
        unique_name(container, &at, &mut names, errors);
        ephemeral(container, &at, &targets, errors);
    }
}

fn unique_name<'a>(container: &'a Value, path: &str, names: &mut HashSet<&'a str>, errors: &mut Errors) {
    let name = text(container, "name");
    if !name.is_empty() && !names.insert(name) {
        errors.duplicate(format!("{path}.name"), name);
    }
}

fn common(container: &Value, path: &str, pod: &PodFacts<'_>, errors: &mut Errors) {
    errors.required_name(container, path, "name", names::label);
    errors.present(container, path, "image");
    let policy = text(container, "terminationMessagePolicy");
    let policies = ["File", "FallbackToLogsOnError"];
    errors.one_of(&format!("{path}.terminationMessagePolicy"), policy, &policies);
    ports(items(container, "ports"), &format!("{path}.ports"), errors);
    environment::validate(container, path, pod.spec, errors);
    mounts::validate(container, path, &pod.volumes, errors);
    let policy = text(container, "imagePullPolicy");
    errors.one_of(&format!("{path}.imagePullPolicy"), policy, &["Always", "IfNotPresent", "Never"]);
    resources::of_container(get(container, "resources"), &format!("{path}.resources"), &pod.claims, errors);
    resize_policy(container, &format!("{path}.resizePolicy"), pod.spec, errors);
    let context = get(container, "securityContext");
    let host_users = get(pod.spec, "hostUsers") != false;
    container_security_context(context, &format!("{path}.securityContext"), host_users, errors);
}

fn resize_policy(container: &Value, path: &str, spec: &Value, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, policy) in items(container, "resizePolicy").iter().enumerate() {
        let resource = text(policy, "resourceName");
        let restart = text(policy, "restartPolicy");
        if !seen.insert(resource) {
            errors.duplicate(format!("{path}[{i}]"), resource);
        }
        errors.one_of(path, resource, &["cpu", "memory"]);
        errors.one_of(path, restart, &["NotRequired", "RestartContainer"]);
        if text(spec, "restartPolicy") == "Never" && restart != "NotRequired" {
            errors.invalid(path, restart, "must be 'NotRequired' when pod `restartPolicy` is 'Never'");
        }
    }
}

fn restart_rules(container: &Value, path: &str, errors: &mut Errors) {
    let rules = items(container, "restartPolicyRules");
    errors.supported_if_set(container, path, "restartPolicy", &["Always", "Never", "OnFailure"]);
    if !rules.is_empty() && !has(container, "restartPolicy") {
        errors.required(format!("{path}.restartPolicy"), RULES_NEED_POLICY);
    }
    errors.at_most(container, path, "restartPolicyRules", 20);
    for (i, rule) in rules.iter().enumerate() {
        let at = format!("{path}.restartPolicyRules[{i}]");
        errors.supported(&format!("{at}.action"), text(rule, "action"), &["Restart", "RestartAllContainers"]);
        if has(rule, "exitCodes") {
            errors.supported(
                &format!("{at}.exitCodes.operator"),
                text(rule, "exitCodes.operator"),
                &["In", "NotIn"],
            );
            errors.at_most(rule, &at, "exitCodes.values", 255);
        } else {
            errors.required(format!("{at}.exitCodes"), "must be specified");
        }
    }
}

fn ports(list: &[Value], path: &str, errors: &mut Errors) {
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, port) in list.iter().enumerate() {
        let at = format!("{path}[{i}]");
        let name = text(port, "name");
        if !name.is_empty() {
            let reasons = names::port_name(name);
            if !reasons.is_empty() {
                errors.reasons(&format!("{at}.name"), name, reasons);
            } else if !seen.insert(name) {
                errors.duplicate(format!("{at}.name"), name);
            }
        }
        match int(port, "containerPort").unwrap_or_default() {
            0 => errors.required(format!("{at}.containerPort"), ""),
            number => errors.port(&format!("{at}.containerPort"), number),
        }
        match int(port, "hostPort").unwrap_or_default() {
            0 => {}
            number => errors.port(&format!("{at}.hostPort"), number),
        }
        errors.one_of(&format!("{at}.protocol"), text(port, "protocol"), &["SCTP", "TCP", "UDP"]);
    }
}

fn host_port_conflicts(containers: &[Value], path: &str, errors: &mut Errors) {
    let mut taken: HashSet<String> = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        for (j, port) in items(container, "ports").iter().enumerate() {
            let number = int(port, "hostPort").unwrap_or_default();
            if number == 0 {
                continue;
            }
            let key = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            if let Some(again) = taken.replace(key) {
                errors.duplicate(format!("{path}[{i}].ports[{j}].hostPort"), again);
            }
        }
    }
}

/// Validates an init container that is not a sidecar.
fn init(container: &Value, path: &str, errors: &mut Errors) {
    for field in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
        if has(container, field) {
            let detail = "may not be set for init containers without restartPolicy=Always";
            errors.forbidden(format!("{path}.{field}"), detail);
        }
    }
    for (i, policy) in items(container, "resizePolicy").iter().enumerate() {
        if text(policy, "restartPolicy") == "RestartContainer" {
            let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            errors.invalid(format!("{path}.resizePolicy[{i}].restartPolicy"), "RestartContainer", detail);
        }
    }
}

/// Fields that ephemeral containers do not support.
const NOT_EPHEMERAL: [&str; 8] = [
    "lifecycle",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "ports",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
];

fn ephemeral(container: &Value, path: &str, targets: &HashSet<&str>, errors: &mut Errors) {
    for field in NOT_EPHEMERAL {
        if has(container, field) {
            let detail = "cannot be set for an Ephemeral Container";
            errors.forbidden(format!("{path}.{field}"), detail);
        }
    }
    if members(container, "resources").next().is_some() {
        let detail = "cannot be set for an Ephemeral Container";
        errors.forbidden(format!("{path}.resources"), detail);
    }
    for (i, mount) in items(container, "volumeMounts").iter().enumerate() {
        for field in ["subPath", "subPathExpr"] {
            if !text(mount, field).is_empty() {
                let detail = "cannot be set for an Ephemeral Container";
                errors.forbidden(format!("{path}.volumeMounts[{i}].{field}"), detail);
            }
        }
    }
    let target = text(container, "targetContainerName");
    if !target.is_empty() && !targets.contains(target) {
        errors.not_found(format!("{path}.targetContainerName"), target);
    }
}
