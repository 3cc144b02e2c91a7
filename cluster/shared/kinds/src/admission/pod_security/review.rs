//! Evaluation of Pod Security policies for written objects.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::{Configuration, Level, LevelVersion, Pod, Policy, Violation, evaluate, in_detail, text};
use api::field::FieldError;
use api::json::Value;

/// Maximum existing pods that are checked when the labels of their namespace change.
const MOST_PODS: usize = 3000;

/// Result for a pod or an object with a pod template.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Reason for the rejection.
    pub refused: Option<String>,
    pub warnings: Vec<String>,
    /// Annotations of the audit event.
    pub audit: Vec<(&'static str, String)>,
}

const EXEMPT: &str = "pod-security.kubernetes.io/exempt";
const ERROR: &str = "pod-security.kubernetes.io/error";
const ENFORCED: &str = "pod-security.kubernetes.io/enforce-policy";
const VIOLATIONS: &str = "pod-security.kubernetes.io/audit-violations";

impl Outcome {
    /// Result for an exempt object. `what` is `user`, `namespace` or `runtimeClass`.
    fn exempt(what: &str) -> Self {
        Self { audit: vec![(EXEMPT, what.to_owned())], ..Self::default() }
    }
}

/// Reviews a pod (`enforce`), or a pod template, for which only `audit` and `warn` apply. `labels` are those of its
/// namespace.
pub fn review_pod(
    configuration: &Configuration,
    user: &str,
    (namespace, labels): (&str, &Value),
    pod: &Pod<'_>,
    enforce: bool,
) -> Outcome {
    if configuration.exempts_namespace(namespace) {
        return Outcome::exempt("namespace");
    }
    if configuration.exempts_user(user) {
        return Outcome::exempt("user");
    }
    let (policy, errors) = Policy::of_labels(labels, &configuration.defaults);
    if errors.is_empty() && policy.is_privileged() {
        let audit = (ENFORCED, LevelVersion::default().to_string());
        return Outcome { audit: if enforce { vec![audit] } else { Vec::new() }, ..Outcome::default() };
    }
    if configuration.exempts_class(pod.spec) {
        return Outcome::exempt("runtimeClass");
    }
    let mut outcome = Outcome::default();
    if !errors.is_empty() {
        outcome.audit.push((ERROR, format!("Failed to parse policy: {}", aggregate(&errors))));
    }
    let mut known: Vec<(LevelVersion, Vec<Violation>)> = Vec::new();
    let mut violations = |policy: LevelVersion| -> Option<String> {
        if !known.iter().any(|(of, _)| *of == policy) {
            known.push((policy, evaluate(policy, pod)));
        }
        let (_, found) = known.iter().find(|(of, _)| *of == policy)?;
        (!found.is_empty()).then(|| format!("PodSecurity \"{policy}\": {}", in_detail(found)))
    };
    if enforce {
        outcome.audit.push((ENFORCED, policy.enforce.to_string()));
        outcome.refused = violations(policy.enforce).map(|what| format!("violates {what}"));
    }
    if let Some(what) = violations(policy.audit) {
        outcome.audit.push((VIOLATIONS, format!("would violate {what}")));
    }
    if outcome.refused.is_none() {
        outcome.warnings.extend(violations(policy.warn).map(|what| format!("would violate {what}")));
    }
    outcome
}

/// Formats errors like Go's aggregate.
fn aggregate(errors: &[FieldError]) -> String {
    match errors {
        [one] => one.to_string(),
        many => format!("[{}]", many.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    }
}

/// Returns the pod template of a workload; `None` for other resources.
pub fn template_of<'v>(group: &str, plural: &str, object: &'v Value) -> Option<Pod<'v>> {
    let template = match (group, plural) {
        ("", "podtemplates") => &object["template"],
        ("", "replicationcontrollers")
        | ("apps", "replicasets" | "deployments" | "statefulsets" | "daemonsets")
        | ("batch", "jobs") => &object["spec"]["template"],
        ("batch", "cronjobs") => &object["spec"]["jobTemplate"]["spec"]["template"],
        _ => return None,
    };
    template.is_object().then(|| Pod { metadata: &template["metadata"], spec: &template["spec"] })
}

/// Returns whether an update changes containers or images; other updates of a pod are not reviewed.
pub fn changes_security(new: &Value, old: &Value) -> bool {
    let list = |spec: &'_ Value, field: &str| spec[field].as_array().map_or(0, Vec::len);
    let new = &new["spec"];
    let old = &old["spec"];
    for field in ["containers", "initContainers"] {
        let images = |spec: &Value| -> Vec<Value> {
            spec[field].as_array().into_iter().flatten().map(|c| c["image"].clone()).collect()
        };
        if list(new, field) != list(old, field) || images(new) != images(old) {
            return true;
        }
    }
    let ephemeral = |spec: &'_ Value| {
        let containers = spec["ephemeralContainers"].as_array().into_iter().flatten();
        containers.map(|c| (c["name"].clone(), c["image"].clone())).collect::<HashSet<_>>()
    };
    !ephemeral(new).is_subset(&ephemeral(old))
}

/// Result for a namespace whose labels changed.
#[derive(Clone, Debug, PartialEq)]
pub enum NamespaceReview {
    Fine,
    Invalid(Vec<FieldError>),
    /// The labels have no effect.
    Warn(String),
    /// Existing pods must be checked for violations, which cause warnings.
    CheckPods(LevelVersion),
}

/// Reviews the labels of a created (`old` is `None`) or updated namespace.
pub fn review_namespace(
    configuration: &Configuration,
    name: &str,
    labels: &Value,
    old: Option<&Value>,
) -> NamespaceReview {
    let (policy, errors) = Policy::of_labels(labels, &configuration.defaults);
    let exempt = || match exempt_warning(configuration, name, &policy, labels) {
        Some(warning) => NamespaceReview::Warn(warning),
        None => NamespaceReview::Fine,
    };
    let Some(old) = old else {
        return match errors.is_empty() {
            false => NamespaceReview::Invalid(errors),
            true if configuration.exempts_namespace(name) => exempt(),
            true => NamespaceReview::Fine,
        };
    };
    let (before, old_errors) = Policy::of_labels(old, &configuration.defaults);
    if !errors.is_empty() && errors != old_errors {
        return NamespaceReview::Invalid(errors);
    }
    let new = policy.enforce;
    let old = before.enforce;
    if new == old || new.level == Level::Privileged || (new.version == old.version && new.level <= old.level)
    {
        return NamespaceReview::Fine;
    }
    if configuration.exempts_namespace(name) {
        return exempt();
    }
    NamespaceReview::CheckPods(new)
}

/// Returns a warning if an exempt namespace has labels, because they have no effect.
fn exempt_warning(
    configuration: &Configuration,
    name: &str,
    policy: &Policy,
    labels: &Value,
) -> Option<String> {
    if policy.is_privileged() || policy.equals(&configuration.defaults) {
        return None;
    }
    let given = |mode: &str| {
        let label = |name: String| labels[format!("pod-security.kubernetes.io/{name}")].is_string();
        label(mode.to_owned()) || label(format!("{mode}-version"))
    };
    let modes = [("enforce", policy.enforce), ("audit", policy.audit), ("warn", policy.warn)];
    let shown: Vec<String> = modes
        .into_iter()
        .filter(|(mode, policy)| policy.level != Level::Privileged && given(mode))
        .map(|(mode, policy)| format!("{mode}={policy}"))
        .collect();
    Some(format!(
        "namespace {name:?} is exempt from Pod Security, and the policy ({}) will be ignored",
        shown.join(", ")
    ))
}

/// Returns warnings about existing pods that violate the namespace's new policy. `total` is the number of pods. The
/// first pod of each controller is checked before the others. Stops when `may_continue` returns false.
pub fn review_pods(
    configuration: &Configuration,
    namespace: &str,
    policy: LevelVersion,
    mut total: usize,
    pods: impl Iterator<Item = Value>,
    mut may_continue: impl FnMut() -> bool,
) -> Vec<String> {
    let mut found = Found::default();
    let mut controllers = BTreeSet::new();
    let mut later = Vec::new();
    let mut open = true;
    for pod in pods {
        if configuration.exempts_class(&pod["spec"]) {
            total -= 1;
            continue;
        }
        if controller_of(&pod).is_some_and(|uid| !controllers.insert(uid.to_owned())) {
            if later.len() < MOST_PODS {
                later.push(pod);
            }
            continue;
        }
        found.check(policy, &pod);
        open = found.checked < MOST_PODS && may_continue();
        if !open {
            break;
        }
    }
    for pod in later {
        if !open {
            break;
        }
        found.check(policy, &pod);
        open = found.checked < MOST_PODS && may_continue();
    }
    found.warnings(namespace, policy, total)
}

fn controller_of(pod: &Value) -> Option<&str> {
    let owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    owners.into_iter().find(|owner| owner["controller"] == true).map(|owner| text(&owner["uid"]))
}

/// Violations in a namespace: each with its first pod and the number of pods.
#[derive(Default)]
struct Found {
    checked: usize,
    reasons: BTreeMap<String, (String, usize)>,
}

impl Found {
    fn check(&mut self, policy: LevelVersion, pod: &Value) {
        self.checked += 1;
        let violations = evaluate(policy, &Pod { metadata: &pod["metadata"], spec: &pod["spec"] });
        if violations.is_empty() {
            return;
        }
        let reason = violations.iter().map(|v| v.reason).collect::<Vec<_>>().join(", ");
        let name = text(&pod["metadata"]["name"]);
        let (first, count) = self.reasons.entry(reason).or_insert_with(|| (name.to_owned(), 0));
        if name < first.as_str() {
            *first = name.to_owned();
        }
        *count += 1;
    }

    fn warnings(self, namespace: &str, policy: LevelVersion, total: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.checked < total {
            warnings.push(format!(
                "new PodSecurity enforce level only checked against the first {} of {total} existing pods",
                self.checked
            ));
        }
        if !self.reasons.is_empty() {
            warnings.push(format!(
                "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{policy}\""
            ));
        }
        let mut pods: Vec<String> = self
            .reasons
            .into_iter()
            .map(|(reason, (first, count))| match count {
                1 => format!("{first}: {reason}"),
                2 => format!("{first} (and 1 other pod): {reason}"),
                _ => format!("{first} (and {} other pods): {reason}", count - 1),
            })
            .collect();
        pods.sort();
        warnings.extend(pods);
        warnings
    }
}
