//! Converts the bootstrap policy to API objects.

use api::json::{Value, json};
use api::well_known::RBAC_GROUP;

use super::bootstrap::{BINDINGS, ROLES};
use super::policy_table::{Binding, Role, Rule};
use registry::authorization::PolicyRule;

/// Returns the rules of a ClusterRole of the bootstrap policy; empty if it has no such role.
pub(super) fn rules_of_role(name: &str) -> Vec<PolicyRule> {
    let role = ROLES.iter().find(|role| role.namespace.is_empty() && role.name == name);
    let rules = role.into_iter().flat_map(rules_of);
    // Cannot fail: a test parses the rules of every role.
    rules.filter_map(|rule| api::json::from_value(rule).ok()).collect()
}

/// Returns all roles and bindings of the bootstrap policy: (plural, object).
pub(crate) fn bootstrap_objects() -> Vec<(&'static str, Value)> {
    ROLES.iter().map(role_object).chain(BINDINGS.iter().map(binding_object)).collect()
}

fn metadata(namespace: &str, name: &str) -> Value {
    let mut metadata = json!({
        "name": name,
        "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
        "annotations": {"rbac.authorization.kubernetes.io/autoupdate": "true"},
    });
    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }
    metadata
}

/// Returns the rules of a role, including aggregated ones, transitively.
fn rules_of(role: &Role) -> Vec<Value> {
    let mut rules: Vec<Value> = role.rules.iter().map(Rule::object).collect();
    if !role.aggregates.is_empty() {
        let aggregate_to = |r: &&Role| r.aggregate_to.split_whitespace().any(|f| f == role.aggregates);
        for rule in ROLES.iter().filter(aggregate_to).flat_map(rules_of) {
            if !rules.contains(&rule) {
                rules.push(rule);
            }
        }
    }
    rules
}

fn role_object(role: &Role) -> (&'static str, Value) {
    let (plural, kind) =
        if role.namespace.is_empty() { ("clusterroles", "ClusterRole") } else { ("roles", "Role") };
    let mut object = json!({
        "apiVersion": format!("{RBAC_GROUP}/v1"),
        "kind": kind,
        "metadata": metadata(role.namespace, role.name),
        "rules": rules_of(role),
    });
    for feed in role.aggregate_to.split_whitespace() {
        object["metadata"]["labels"][format!("{RBAC_GROUP}/aggregate-to-{feed}")] = "true".into();
    }
    if !role.aggregates.is_empty() {
        let label = format!("{RBAC_GROUP}/aggregate-to-{}", role.aggregates);
        object["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {label: "true"}}]});
    }
    (plural, object)
}

fn binding_object(binding: &Binding) -> (&'static str, Value) {
    let (plural, kind) = if binding.namespace.is_empty() {
        ("clusterrolebindings", "ClusterRoleBinding")
    } else {
        ("rolebindings", "RoleBinding")
    };
    let subject = |text: &str| {
        let (kind, name) = text.split_once(':').unwrap_or(("user", text));
        match (kind, name.split_once('/')) {
            ("account", Some((namespace, name))) => {
                json!({"kind": "ServiceAccount", "namespace": namespace, "name": name})
            }
            ("group", _) => json!({"kind": "Group", "apiGroup": RBAC_GROUP, "name": name}),
            _ => json!({"kind": "User", "apiGroup": RBAC_GROUP, "name": name}),
        }
    };
    let subjects: Vec<Value> = binding.subjects.split_whitespace().map(subject).collect();
    let mut object = json!({
        "apiVersion": format!("{RBAC_GROUP}/v1"),
        "kind": kind,
        "metadata": metadata(binding.namespace, binding.name),
        "roleRef": {"apiGroup": RBAC_GROUP, "kind": binding.role_kind, "name": binding.role},
    });
    if !subjects.is_empty() {
        object["subjects"] = subjects.into();
    }
    (plural, object)
}
