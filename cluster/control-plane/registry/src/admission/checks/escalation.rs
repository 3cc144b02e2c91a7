//! RBAC privilege escalation check: users can grant only permissions that they have, unless they have the verb
//! `escalate` or `bind` for the role.

use std::collections::{BTreeMap, BTreeSet};

use api::Status;
use api::json::Value;
use api::well_known::RBAC_GROUP;

use crate::admission::Attributes;
use crate::authorization::{self, PolicyRule, RoleRef, Target, uncovered};
use api::user::MASTERS;

pub(crate) async fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if attributes.write.user.is_in(MASTERS) {
        return Ok(());
    }
    let same = |field: &str| attributes.old.is_some_and(|old| old[field] == object[field]);
    let same_labels =
        attributes.old.is_some_and(|old| old["metadata"]["labels"] == object["metadata"]["labels"]);
    match attributes.write.storage.kind.as_str() {
        // An unchanged role grants nothing new. Changed labels can add its rules to aggregated roles.
        "Role" | "ClusterRole" if same("rules") && same("aggregationRule") && same_labels => Ok(()),
        "Role" | "ClusterRole" => role(attributes, object).await,
        _ if same("roleRef") && same("subjects") => Ok(()),
        _ => binding(attributes, object).await,
    }
}

/// Writing a role requires all permissions in it. An aggregated role can later get any permission, so writing one
/// requires all permissions.
async fn role(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let plural = attributes.write.storage.plural.as_str();
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if may(attributes, "escalate", plural, name).await? {
        return Ok(());
    }
    let rules: Vec<PolicyRule> = match &object["rules"] {
        Value::Null => Vec::new(),
        rules => {
            api::json::from_value(rules.clone()).map_err(|e| Status::bad_request(format!("rules: {e}")))?
        }
    };
    // The number of single permissions is a product: the request's deadline must limit the check.
    attributes.write.record_size(usize::MAX).await;
    holds(attributes, &rules)?;
    let collects = |role: &Value| role["aggregationRule"].is_object();
    if (collects(object) || attributes.old.is_some_and(collects)) && holds(attributes, &everything()).is_err()
    {
        return Err(attributes.forbid("must have cluster-admin privileges to use the aggregationRule"));
    }
    Ok(())
}

/// Creating a binding requires all permissions of its role.
async fn binding(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let write = attributes.write;
    let role: RoleRef = api::json::from_value(object["roleRef"].clone())
        .map_err(|e| Status::bad_request(format!("roleRef: {e}")))?;
    let plural = if role.kind == "ClusterRole" { "clusterroles" } else { "roles" };
    if may(attributes, "bind", plural, &role.name).await? {
        return Ok(());
    }
    let rules = attributes.handles.authorizer.rules_of(&role, write.namespace);
    let rules = rules.ok_or_else(|| Status::not_found(RBAC_GROUP, plural, &role.name))?;
    // See `role`.
    write.record_size(usize::MAX).await;
    holds(attributes, &rules)
}

async fn may(attributes: &Attributes<'_>, verb: &str, resource: &str, name: &str) -> Result<bool, Status> {
    let write = attributes.write;
    let target = Target::resource(RBAC_GROUP, resource, write.namespace, name);
    let access = authorization::Attributes { verb, target };
    Ok(attributes.handles.authorizer.authorize(write.user, &access).await?.is_allowed())
}

/// Returns rules that grant everything.
fn everything() -> Vec<PolicyRule> {
    let all = || vec!["*".to_owned()];
    vec![
        PolicyRule { verbs: all(), api_groups: all(), resources: all(), ..PolicyRule::default() },
        PolicyRule { verbs: all(), non_resource_urls: all(), ..PolicyRule::default() },
    ]
}

/// Returns 403 with the missing permissions.
fn holds(attributes: &Attributes<'_>, rules: &[PolicyRule]) -> Result<(), Status> {
    let write = attributes.write;
    let held = attributes.handles.authorizer.rules_for(write.user, write.namespace);
    let missing = uncovered(&held, rules);
    if missing.is_empty() {
        return Ok(());
    }
    let list: BTreeSet<String> = compacted(missing).iter().map(describe).collect();
    Err(attributes.forbid(format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
        write.user.name,
        quoted(&write.user.groups),
        list.into_iter().collect::<Vec<_>>().join("\n")
    )))
}

/// Merges rules that differ only in their verbs.
fn compacted(rules: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let mut by_resource: BTreeMap<[Vec<String>; 4], PolicyRule> = BTreeMap::new();
    for rule in rules {
        let of = [&rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls];
        // Rules for URLs are listed separately.
        let apart = if rule.non_resource_urls.is_empty() { Vec::new() } else { rule.verbs.clone() };
        let mut key = of.map(Clone::clone);
        key[3].extend(apart);
        match by_resource.get_mut(&key) {
            Some(known) => known.verbs.extend(rule.verbs),
            None => _ = by_resource.insert(key, rule),
        }
    }
    by_resource.into_values().collect()
}

/// Formats a list of strings like Go: `["a" "b"]`.
fn quoted(words: &[String]) -> String {
    let words: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
    format!("[{}]", words.join(" "))
}

fn describe(rule: &PolicyRule) -> String {
    let parts = [
        ("APIGroups", &rule.api_groups),
        ("Resources", &rule.resources),
        ("NonResourceURLs", &rule.non_resource_urls),
        ("ResourceNames", &rule.resource_names),
        ("Verbs", &rule.verbs),
    ];
    let given = parts.iter().filter(|(_, words)| !words.is_empty());
    let given: Vec<String> = given.map(|(name, words)| format!("{name}:{}", quoted(words))).collect();
    format!("{{{}}}", given.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_permissions_are_described_like_kubernetes() {
        let words = |list: &[&str]| list.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
        let wanted = [
            PolicyRule {
                verbs: words(&["get", "list"]),
                api_groups: words(&["", "apps"]),
                resources: words(&["pods"]),
                ..PolicyRule::default()
            },
            PolicyRule {
                verbs: words(&["get"]),
                non_resource_urls: words(&["/metrics"]),
                ..PolicyRule::default()
            },
        ];
        let told: Vec<String> = compacted(uncovered(&[], &wanted)).iter().map(describe).collect();
        let expected = [
            "{NonResourceURLs:[\"/metrics\"], Verbs:[\"get\"]}",
            "{APIGroups:[\"\"], Resources:[\"pods\"], Verbs:[\"get\" \"list\"]}",
            "{APIGroups:[\"apps\"], Resources:[\"pods\"], Verbs:[\"get\" \"list\"]}",
        ];
        assert_eq!(told, expected);
        assert!(uncovered(&everything(), &wanted).is_empty());
        assert!(!uncovered(&wanted, &everything()).is_empty());
        // The product has millions of rules.
        let many = |word: &str| (0..300).map(|n| format!("{word}{n}")).collect::<Vec<_>>();
        let resources = many("r");
        let resource_names = many("n");
        let huge = PolicyRule {
            verbs: many("v"),
            api_groups: many("g"),
            resources,
            resource_names,
            ..Default::default()
        };
        assert_eq!(uncovered(&everything(), std::slice::from_ref(&huge)), []);
        assert_eq!(uncovered(&wanted, &[huge]).len(), 1000);
    }
}
