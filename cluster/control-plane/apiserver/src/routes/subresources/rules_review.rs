//! SelfSubjectRulesReview, which `kubectl auth can-i --list` uses.

use api::Status;
use api::json::{Value, json};
use registry::authorization::{Authorizer, PolicyRule};

use crate::authz::{Authorizers, ConfiguredAuthorizers};
use crate::verbs::Call;
use api::user::MASTERS;

pub(super) fn self_subject_rules_review(
    call: &Call,
    authorizers: &Authorizers,
    review: &Value,
) -> Result<Value, Status> {
    let namespace = review["spec"]["namespace"].as_str().unwrap_or_default();
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let known = authorizers.configured_authorizers();
    let mut rules = match known.rbac {
        true => authorizers.rules_for(&call.user, namespace),
        false => Vec::new(),
    };
    if call.user.is_in(MASTERS) || known.always_allow {
        let all = || vec!["*".to_owned()];
        rules.push(PolicyRule { verbs: all(), api_groups: all(), resources: all(), ..PolicyRule::default() });
        rules.push(PolicyRule { verbs: all(), non_resource_urls: all(), ..PolicyRule::default() });
    }
    let (urls, resources): (Vec<_>, Vec<_>) =
        rules.into_iter().partition(|r| !r.non_resource_urls.is_empty());
    let resource_rules: Vec<Value> = resources.iter().map(|r| json!(r)).collect();
    let url_rules: Vec<Value> = urls.iter().map(|r| json!(r)).collect();
    let mut status =
        json!({"resourceRules": resource_rules, "nonResourceRules": url_rules, "incomplete": false});
    let unknown = resolution_errors(&known, call.user.node().is_some());
    if !unknown.is_empty() {
        status["incomplete"] = true.into();
        status["evaluationError"] = match unknown.as_slice() {
            [one] => one.clone().into(),
            many => format!("[{}]", many.join(", ")).into(),
        };
    }
    Ok(status)
}

/// Returns an error per authorizer whose rules cannot be listed: a node's depend on the pods bound to it, and those of
/// a webhook are unknown.
fn resolution_errors(known: &ConfiguredAuthorizers, is_node: bool) -> Vec<String> {
    let no = |who: &str| format!("{who} authorizer does not support user rule resolution");
    let node = (known.node && is_node).then(|| no("node"));
    // One message for all webhooks, like Kubernetes' aggregate of equal errors.
    node.into_iter().chain((known.webhooks > 0).then(|| no("webhook"))).collect()
}
