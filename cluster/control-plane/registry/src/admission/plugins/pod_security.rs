//! PodSecurity: enforces the Pod Security Standards that the labels of a namespace select. The policy is in
//! `kinds::admission::pod_security`.

use std::time::{Duration, Instant};

use api::Status;
use api::json::Value;
use kinds::admission::pod_security::{
    Configuration, LevelVersion, NamespaceReview, Outcome, Pod, changes_security, review_namespace,
    review_pod, review_pods, template_of,
};

use crate::admission::Attributes;

/// Time limit for checking the existing pods of a namespace after a change of its labels.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(1);

/// Subresources of a pod that cannot add an image or a container.
const IGNORED: [&str; 9] =
    ["exec", "attach", "binding", "eviction", "log", "portforward", "proxy", "status", "resize"];

pub(crate) fn check(
    configuration: &Configuration,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let (group, plural, subresource) = attributes.target();
    let (pod, enforce) = match (group, plural) {
        ("", "namespaces") if subresource.is_empty() => return namespace(configuration, attributes, object),
        ("", "pods") => {
            let same = attributes.old.is_some_and(|old| !changes_security(object, old));
            if same || IGNORED.contains(&subresource) {
                return Ok(());
            }
            (Pod { metadata: &object["metadata"], spec: &object["spec"] }, true)
        }
        _ if subresource.is_empty() => match template_of(group, plural, object) {
            Some(template) => (template, false),
            None => return Ok(()),
        },
        _ => return Ok(()),
    };
    let name = attributes.write.namespace;
    let user = attributes.write.user;
    let user = if configuration.exempts_user(&user.name) { &user.name } else { &user.presented().name };
    let found = attributes.view.get(&format!("/core/namespaces/{name}"));
    let Some(found) = found else {
        let why = format!("failed to lookup namespace {name:?}");
        return if enforce { Err(Status::internal(why)) } else { Ok(()) };
    };
    // Most namespaces have no such labels and need not be parsed.
    let namespace: Value = match found.contains_text(PREFIX)? {
        true => found
            .parse_value()
            .map_err(|e| Status::internal(format!("namespace {name} does not parse: {e}")))?,
        false => Value::Null,
    };
    let labels = &namespace["metadata"]["labels"];
    let outcome = review_pod(configuration, user, (name, labels), &pod, enforce);
    report(attributes, outcome)
}

const PREFIX: &str = "pod-security.kubernetes.io/";

fn report(attributes: &Attributes<'_>, outcome: Outcome) -> Result<(), Status> {
    if let Some(notes) = attributes.notes() {
        outcome.warnings.into_iter().for_each(|warning| notes.warn(warning));
        outcome.audit.into_iter().for_each(|(key, value)| notes.annotate(key, value));
    }
    match outcome.refused {
        None => Ok(()),
        Some(why) => Err(attributes.forbid(why)),
    }
}

fn namespace(
    configuration: &Configuration,
    attributes: &Attributes<'_>,
    object: &Value,
) -> Result<(), Status> {
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let labels = |object: &'_ Value| object["metadata"]["labels"].clone();
    let old = attributes.old.map(labels);
    let warnings = match review_namespace(configuration, name, &labels(object), old.as_ref()) {
        NamespaceReview::Fine => Vec::new(),
        NamespaceReview::Warn(warning) => vec![warning],
        NamespaceReview::Invalid(errors) => return Err(Status::invalid("", "Namespace", name, errors)),
        NamespaceReview::CheckPods(policy) => existing_pods(configuration, attributes, name, policy),
    };
    if let Some(notes) = attributes.notes() {
        warnings.into_iter().for_each(|warning| notes.warn(warning));
    }
    Ok(())
}

/// Returns warnings about existing pods that violate the new policy.
fn existing_pods(
    configuration: &Configuration,
    attributes: &Attributes<'_>,
    namespace: &str,
    policy: LevelVersion,
) -> Vec<String> {
    let prefix = format!("/core/pods/{namespace}/");
    let start = Instant::now();
    let total = attributes.view.count(&prefix);
    // An object that cannot be parsed is not a running pod.
    let pods = attributes.view.range(&prefix, None);
    let pods = pods.map(|pod| pod.parse().unwrap_or_default());
    review_pods(configuration, namespace, policy, total, pods, || start.elapsed() < REVIEW_TIMEOUT)
}
