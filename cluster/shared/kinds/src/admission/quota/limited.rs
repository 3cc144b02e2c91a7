//! Resources that can only be used if a quota covers them: `limitedResources` in the configuration of the admission
//! plugin ResourceQuota.

use serde::Deserialize;

use super::{GroupResource, counts, limits, scope, usage};
use api::formats::amounts::amounts;
use api::json::{Value, get};

/// A resource whose use requires a quota.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LimitedResource {
    #[serde(default)]
    pub api_group: String,
    pub resource: String,
    /// Parts of the names of limited resources, such as `.storageclass.storage.k8s.io/requests.storage`.
    #[serde(default)]
    pub match_contains: Vec<String>,
    /// Scopes whose objects need a quota with the same scope.
    #[serde(default)]
    pub match_scopes: Vec<Value>,
}

/// Returns Kubernetes' error if the object uses a limited resource, or has a limited scope, that no quota covers.
pub fn uncovered(
    limited: &[LimitedResource],
    quotas: &[Value],
    of: GroupResource<'_>,
    object: &Value,
) -> Option<String> {
    let own = limited.iter().filter(|one| one.api_group == of.group && one.resource == of.plural);
    let parts: Vec<&str> = own.flat_map(|one| &one.match_contains).map(String::as_str).collect();
    let used = usage(of, object);
    let covers = |quota: &Value, name: &str| {
        counts(quota, of, object) && limits(of, &amounts(get(quota, "status.hard"))).any(|hard| hard == name)
    };
    let names: Vec<&str> = used
        .iter()
        .filter(|(_, amount)| !amount.is_zero() && !amount.is_negative())
        .map(|(name, _)| name.as_str())
        .filter(|name| parts.iter().any(|part| name.contains(part)))
        .filter(|name| !quotas.iter().any(|quota| covers(quota, name)))
        .collect();
    if !names.is_empty() {
        return Some(format!("insufficient quota to consume: {}", names.join(",")));
    }
    let covered: Vec<String> =
        quotas.iter().flat_map(|quota| scope::matching(&scope::selectors(quota), of, object)).collect();
    let requirements: Vec<Value> = limited.iter().flat_map(|one| one.match_scopes.clone()).collect();
    let missing: Vec<String> = requirements
        .iter()
        .filter(|requirement| !scope::matching(std::slice::from_ref(*requirement), of, object).is_empty())
        .filter(|requirement| !covered.iter().any(|name| requirement["scopeName"] == **name))
        .map(scope::written)
        .collect();
    let scopes = missing.join(" ");
    (!missing.is_empty()).then(|| format!("insufficient quota to match these scopes: [{scopes}]"))
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn limited_resources_need_a_covering_quota() {
        let limited: Vec<LimitedResource> = api::json::from_value(json!([
            {"resource": "pods", "matchScopes": [{"scopeName": "PriorityClass", "operator": "In", "values": ["critical"]}]},
            {"resource": "persistentvolumeclaims", "matchContains": [".storageclass.storage.k8s.io/requests.storage"]},
        ]))
        .unwrap();
        let quota = |hard: Value, selector: Value| json!({"spec": {"hard": hard, "scopeSelector": {"matchExpressions": selector}}, "status": {"hard": hard}});
        let critical = json!([{"scopeName": "PriorityClass", "operator": "In", "values": ["critical"]}]);
        let pod = |class: &str| json!({"spec": {"priorityClassName": class}});
        let claim =
            json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}}});
        let pods = GroupResource::new("", "pods");
        let claims = GroupResource::new("", "persistentvolumeclaims");
        let gold = "gold.storageclass.storage.k8s.io/requests.storage";
        let table = [
            (pods, pod("other"), vec![], None),
            (
                pods,
                pod("critical"),
                vec![quota(json!({"pods": "5"}), json!([]))],
                Some("insufficient quota to match these scopes: [{PriorityClass In [critical]}]".to_owned()),
            ),
            (pods, pod("critical"), vec![quota(json!({"pods": "5"}), critical)], None),
            (claims, claim.clone(), vec![], Some(format!("insufficient quota to consume: {gold}"))),
            (claims, claim, vec![quota(json!({gold: "5Gi"}), json!([]))], None),
            (GroupResource::new("", "secrets"), json!({}), vec![], None),
        ];
        for (of, object, quotas, expected) in table {
            assert_eq!(uncovered(&limited, &quotas, of, &object), expected, "{object}");
        }
    }
}
