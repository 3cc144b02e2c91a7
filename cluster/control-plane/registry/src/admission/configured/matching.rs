//! Matches requests against the rules and selectors of webhooks and policies, including equivalent resources: other
//! versions of the same objects.

use api::json::Value;
use api::selector::LabelSelector;

use crate::write::Operation;

/// `rules`, `excludeResourceRules`, `matchPolicy` and selectors of a webhook or policy.
#[derive(Clone, Debug)]
pub struct Criteria {
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    /// `matchPolicy: Equivalent`.
    equivalent: bool,
    /// Has no rules and therefore matches everything (policies only).
    open: bool,
    namespaces: Selector,
    objects: Selector,
}

/// None matches everything. If the selector is invalid, requests that match the rules fail.
type Selector = Result<Option<LabelSelector>, String>;

/// Request attributes that rules match.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub operation: Operation,
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    /// For a Namespace its own name.
    pub namespace: &'a str,
    pub name: &'a str,
}

/// Group, version and plural of a resource that serves the same objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gvr<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub resource: &'a str,
}

#[derive(Clone, Debug)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Resource and subresource; `*` matches any.
    resources: Vec<(String, String)>,
    scope: Scope,
    /// `resourceNames` of policies; empty: any.
    names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Any,
    Cluster,
    Namespaced,
}

impl Criteria {
    /// Parses the `rules` and selectors of a webhook.
    pub fn of_webhook(webhook: &Value) -> Self {
        Self::parse(webhook, "rules", "", false)
    }

    /// Parses the `matchConstraints` or `matchResources` of a policy or binding. Without rules, everything that is
    /// not excluded matches.
    pub fn of_policy(constraints: &Value) -> Self {
        Self::parse(constraints, "resourceRules", "excludeResourceRules", true)
    }

    fn parse(value: &Value, rules: &str, excluded: &str, open: bool) -> Self {
        let list = |field: &str| -> Vec<Rule> {
            value[field].as_array().into_iter().flatten().map(Rule::of).collect()
        };
        let rules = list(rules);
        Self {
            open: open && rules.is_empty(),
            rules,
            excluded: list(excluded),
            equivalent: value["matchPolicy"] != "Exact",
            namespaces: selector(&value["namespaceSelector"]),
            objects: selector(&value["objectSelector"]),
        }
    }

    /// Returns whether a rule matches the resource in any group and version.
    pub fn may_match(&self, resource: &str, subresource: &str) -> bool {
        self.rules.iter().any(|rule| rule.names(resource, subresource))
    }

    /// Returns the resource in whose version the request is to be sent: its own if a rule matches it, otherwise the
    /// first equivalent one that a rule matches. None if no rule matches.
    pub fn matching_resource<'s>(&self, subject: &Subject<'s>, equivalents: &[Gvr<'s>]) -> Option<Gvr<'s>> {
        let own = Gvr { group: subject.group, version: subject.version, resource: subject.resource };
        let others = || equivalents.iter().copied().filter(|same| *same != own && self.equivalent);
        let excluded = |rule: &Rule| std::iter::once(own).chain(others()).any(|s| rule.matches(subject, s));
        if self.excluded.iter().any(excluded) {
            return None;
        }
        if self.open || self.rules.iter().any(|rule| rule.matches(subject, own)) {
            return Some(own);
        }
        self.rules.iter().find_map(|rule| others().find(|same| rule.matches(subject, *same)))
    }

    /// Returns whether the object selector matches the labels of the new or the old object. A null object has no
    /// labels.
    ///
    /// # Errors
    /// The selector is invalid.
    pub fn selects_object(&self, object: Option<&Value>, old: Option<&Value>) -> Result<bool, &str> {
        let Some(selector) = self.objects.as_ref().map_err(String::as_str)? else { return Ok(true) };
        let selected =
            |object: &Value| object.is_object() && selector.matches_map(&object["metadata"]["labels"]);
        Ok([object, old].into_iter().flatten().any(selected))
    }

    /// Returns whether there is a namespace selector.
    pub fn selects_namespaces(&self) -> bool {
        !matches!(self.namespaces, Ok(None))
    }

    /// Returns whether the namespace selector matches the labels of the request's namespace, or of the Namespace
    /// itself.
    ///
    /// # Errors
    /// The selector is invalid.
    pub fn selects_namespace(&self, labels: &Value) -> Result<bool, &str> {
        let selector = self.namespaces.as_ref().map_err(String::as_str)?;
        Ok(selector.as_ref().is_none_or(|selector| selector.matches_map(labels)))
    }
}

/// An empty selector matches everything, like a missing one.
fn selector(value: &Value) -> Selector {
    Ok(LabelSelector::from_value(value)?.filter(|selector| !selector.is_empty()))
}

impl Rule {
    fn of(rule: &Value) -> Self {
        let texts = |field: &str| -> Vec<String> {
            let list = rule[field].as_array().into_iter().flatten();
            list.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let split = |text: String| match text.split_once('/') {
            Some((resource, sub)) => (resource.to_owned(), sub.to_owned()),
            None => (text, String::new()),
        };
        Self {
            operations: texts("operations"),
            groups: texts("apiGroups"),
            versions: texts("apiVersions"),
            resources: texts("resources").into_iter().map(split).collect(),
            scope: match rule["scope"].as_str() {
                Some("Cluster") => Scope::Cluster,
                Some("Namespaced") => Scope::Namespaced,
                _ => Scope::Any,
            },
            names: texts("resourceNames"),
        }
    }

    fn matches(&self, subject: &Subject<'_>, same: Gvr<'_>) -> bool {
        self.matches_scope(subject, same)
            && has(&self.operations, subject.operation.as_str())
            && has(&self.groups, same.group)
            && has(&self.versions, same.version)
            && self.names(same.resource, subject.subresource)
            && (self.names.is_empty() || self.names.iter().any(|name| name == subject.name))
    }

    fn names(&self, of: &str, subresource: &str) -> bool {
        let is = |(resource, sub): &(String, String)| {
            (resource == "*" || resource == of) && (sub == "*" || sub == subresource)
        };
        self.resources.iter().any(is)
    }

    /// Namespaces are cluster-scoped, although their own name counts as their namespace here.
    fn matches_scope(&self, subject: &Subject<'_>, same: Gvr<'_>) -> bool {
        let cluster =
            subject.namespace.is_empty() || (same.group.is_empty() && same.resource == "namespaces");
        match self.scope {
            Scope::Any => true,
            Scope::Cluster => cluster,
            Scope::Namespaced => !cluster,
        }
    }
}

fn has(list: &[String], word: &str) -> bool {
    list.iter().any(|item| item == "*" || item == word)
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    fn subject(operation: Operation, path: &'static str, namespace: &'static str) -> Subject<'static> {
        let mut parts = path.split(' ');
        let (group, version) = parts.next().unwrap().split_once('/').unwrap_or(("", "v1"));
        let target = parts.next().unwrap();
        let (resource, subresource) = target.split_once('/').unwrap_or((target, ""));
        Subject { operation, group, version, resource, subresource, namespace, name: "x" }
    }

    fn rule(operations: &[&str], groups: &[&str], versions: &[&str], resources: &[&str]) -> Value {
        json!({"operations": operations, "apiGroups": groups, "apiVersions": versions, "resources": resources})
    }

    #[test]
    fn rules_match_operation_group_version_and_resource() {
        use Operation::{Connect, Create, Delete, Update};
        let all = &["*"][..];
        let table = [
            (rule(all, all, all, all), Create, "v1 pods", true),
            (rule(all, all, all, all), Create, "v1 pods/status", false),
            (rule(all, all, all, &["*/*"]), Create, "v1 pods", true),
            (rule(all, all, all, &["*/*"]), Connect, "v1 pods/exec", true),
            (rule(all, all, all, &["pods/*"]), Create, "v1 pods/eviction", true),
            (rule(all, all, all, &["pods/*"]), Create, "v1 pods", true),
            (rule(all, all, all, &["pods/*"]), Create, "v1 nodes/status", false),
            (rule(all, all, all, &["*/scale"]), Update, "apps/v1 deployments/scale", true),
            (rule(all, all, all, &["*/scale"]), Update, "apps/v1 deployments", false),
            (rule(all, all, all, &["pods/attach"]), Connect, "v1 pods/attach", true),
            (rule(&["CREATE"], all, all, all), Update, "v1 pods", false),
            (rule(&["CREATE", "UPDATE"], all, all, all), Update, "v1 pods", true),
            (rule(&["CONNECT"], all, all, all), Delete, "v1 pods", false),
            (rule(all, &[""], &["v1"], &["pods"]), Delete, "v1 pods", true),
            (rule(all, &["apps"], all, all), Create, "v1 pods", false),
            (rule(all, &["apps"], &["v1beta1"], all), Create, "apps/v1 deployments", false),
            (rule(all, &["apps"], &["v1beta1", "v1"], all), Create, "apps/v1 deployments", true),
        ];
        for (rule, operation, path, expected) in table {
            let criteria = Criteria::of_webhook(&json!({"rules": [rule]}));
            let found = criteria.matching_resource(&subject(operation, path, "a"), &[]);
            assert_eq!(found.is_some(), expected, "{rule} {operation:?} {path}");
        }
    }

    #[test]
    fn namespaces_match_the_cluster_scope() {
        let table = [
            ("Cluster", "v1 pods", "a", false),
            ("Cluster", "v1 nodes", "", true),
            ("Cluster", "v1 namespaces", "a", true),
            ("Namespaced", "v1 pods", "a", true),
            ("Namespaced", "v1 nodes", "", false),
            ("Namespaced", "v1 namespaces", "a", false),
            ("*", "v1 namespaces", "a", true),
        ];
        for (scope, path, namespace, expected) in table {
            let mut rule = rule(&["*"], &["*"], &["*"], &["*"]);
            rule["scope"] = scope.into();
            let criteria = Criteria::of_webhook(&json!({"rules": [rule]}));
            let found = criteria.matching_resource(&subject(Operation::Create, path, namespace), &[]);
            assert_eq!(found.is_some(), expected, "{scope} {path}");
        }
    }

    #[test]
    fn equivalent_versions_match_unless_match_policy_is_exact() {
        let v1 = Gvr { group: "example.com", version: "v1", resource: "widgets" };
        let v2 = Gvr { version: "v2", ..v1 };
        let asked = subject(Operation::Create, "example.com/v2 widgets", "a");
        let only_v1 = rule(&["*"], &["example.com"], &["v1"], &["*"]);
        let wanted = |value: Value| Criteria::of_webhook(&value).matching_resource(&asked, &[v1, v2]);
        assert_eq!(wanted(json!({"matchPolicy": "Equivalent", "rules": [only_v1]})), Some(v1));
        assert_eq!(wanted(json!({"rules": [only_v1]})), Some(v1));
        assert_eq!(wanted(json!({"matchPolicy": "Exact", "rules": [only_v1]})), None);
        // The request's own version is preferred, regardless of the order of the rules.
        let any = rule(&["*"], &["example.com"], &["v2"], &["*"]);
        assert_eq!(wanted(json!({"rules": [only_v1, any]})), Some(v2));
    }

    #[test]
    fn policies_support_exclude_rules_and_resource_names() {
        let all = rule(&["*"], &["*"], &["*"], &["*"]);
        let mut named = all.clone();
        named["resourceNames"] = json!(["x"]);
        let mut other = all.clone();
        other["resourceNames"] = json!(["y"]);
        let table = [
            (json!({"resourceRules": [named]}), true),
            (json!({"resourceRules": [other]}), false),
            (json!({"resourceRules": [all], "excludeResourceRules": [named]}), false),
            (json!({"resourceRules": [all], "excludeResourceRules": [other]}), true),
            (json!({}), true),
            (json!({"excludeResourceRules": [named]}), false),
        ];
        for (constraints, expected) in table {
            let criteria = Criteria::of_policy(&constraints);
            let found = criteria.matching_resource(&subject(Operation::Create, "v1 pods", "a"), &[]);
            assert_eq!(found.is_some(), expected, "{constraints}");
        }
    }

    #[test]
    fn selectors_check_old_and_new_object_and_namespace() {
        let criteria = Criteria::of_webhook(&json!({
            "objectSelector": {"matchLabels": {"a": "b"}},
            "namespaceSelector": {"matchExpressions": [{"key": "skip", "operator": "DoesNotExist"}]},
        }));
        let with = json!({"metadata": {"labels": {"a": "b"}}});
        let without = json!({"metadata": {}});
        let objects = |object, old| criteria.selects_object(object, old).unwrap();
        assert!(objects(Some(&with), None));
        assert!(objects(Some(&without), Some(&with)));
        assert!(!objects(Some(&without), None));
        assert!(!objects(None, None));
        assert!(criteria.selects_namespaces());
        assert_eq!(criteria.selects_namespace(&Value::Null), Ok(true));
        assert_eq!(criteria.selects_namespace(&json!({"skip": "1"})), Ok(false));
        let everything = Criteria::of_webhook(&json!({"objectSelector": {}, "namespaceSelector": {}}));
        assert_eq!(everything.selects_object(None, None), Ok(true));
        assert!(!everything.selects_namespaces());
        let broken = json!({"matchExpressions": [{"key": "a", "operator": "Near"}]});
        assert!(Criteria::of_webhook(&json!({"objectSelector": broken})).selects_object(None, None).is_err());
    }
}
