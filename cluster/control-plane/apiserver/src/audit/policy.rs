//! Audit policy (audit.k8s.io/v1 Policy): determines the audit level of a request. No IO.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::request::RequestInfo;
use api::User;

/// Audit level: how much of a request is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) enum Level {
    None,
    /// User, time, object, verb and response status.
    Metadata,
    /// Also the request object.
    Request,
    /// Also the response object.
    RequestResponse,
}

impl Level {
    pub(super) fn name(self) -> &'static str {
        match self {
            Level::None => "None",
            Level::Metadata => "Metadata",
            Level::Request => "Request",
            Level::RequestResponse => "RequestResponse",
        }
    }
}

/// Stage of a request at which an event is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Stage {
    RequestReceived,
    /// Response headers sent, for long-running requests such as watches.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

impl Stage {
    pub(super) fn name(self) -> &'static str {
        match self {
            Stage::RequestReceived => "RequestReceived",
            Stage::ResponseStarted => "ResponseStarted",
            Stage::ResponseComplete => "ResponseComplete",
            Stage::Panic => "Panic",
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Policy {
    api_version: String,
    kind: String,
    #[serde(default)]
    #[allow(dead_code, reason = "a policy may have a name, which means nothing here")]
    metadata: BTreeMap<String, api::json::Value>,
    #[serde(default)]
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    #[serde(flatten)]
    unknown: Unknown,
}

/// Fields that are ignored with a warning, as Kubernetes does: policies for later versions stay usable.
type Unknown = BTreeMap<String, IgnoredAny>;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: Option<bool>,
    #[serde(flatten)]
    unknown: Unknown,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
    #[serde(flatten)]
    unknown: Unknown,
}

/// Audit level and stages of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AuditDecision {
    pub level: Level,
    pub omit_stages: Vec<Stage>,
    pub omit_managed_fields: bool,
}

impl AuditDecision {
    /// Returns whether an event is recorded at this stage.
    pub(super) fn records(&self, stage: Stage) -> bool {
        self.level > Level::None && !self.omit_stages.contains(&stage)
    }
}

/// Reason why a policy is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum PolicyError {
    #[error("{0}")]
    Unreadable(String),
    #[error("expected apiVersion audit.k8s.io/v1 and kind Policy, not {0} and {1}")]
    WrongKind(String, String),
    #[error("a policy has at least one rule")]
    NoRules,
    #[error("rules[{0}]: {1}")]
    Rule(usize, &'static str),
}

impl Policy {
    pub(super) fn parse(yaml: &str) -> Result<Self, PolicyError> {
        let policy: Policy =
            base::config_file::read(yaml).map_err(|e| PolicyError::Unreadable(e.to_string()))?;
        if policy.api_version != "audit.k8s.io/v1" || policy.kind != "Policy" {
            return Err(PolicyError::WrongKind(policy.api_version, policy.kind));
        }
        if policy.rules.is_empty() {
            return Err(PolicyError::NoRules);
        }
        for (n, rule) in policy.rules.iter().enumerate() {
            rule.check().map_err(|why| PolicyError::Rule(n, why))?;
        }
        Ok(policy)
    }

    /// Returns the paths of unknown fields.
    pub(super) fn unknown_fields(&self) -> Vec<String> {
        let mut found: Vec<String> = self.unknown.keys().cloned().collect();
        for (n, rule) in self.rules.iter().enumerate() {
            found.extend(rule.unknown.keys().map(|name| format!("rules[{n}].{name}")));
            for (m, of) in rule.resources.iter().enumerate() {
                found.extend(of.unknown.keys().map(|name| format!("rules[{n}].resources[{m}].{name}")));
            }
        }
        found
    }

    /// Evaluates the first matching rule; without one, nothing is recorded.
    pub(super) fn evaluate(&self, info: &RequestInfo, user: Option<&User>) -> AuditDecision {
        let rule = self.rules.iter().find(|rule| rule.matches(info, user));
        let mut omit_stages = self.omit_stages.clone();
        omit_stages.extend(rule.into_iter().flat_map(|r| r.omit_stages.iter().copied()));
        AuditDecision {
            level: rule.map_or(Level::None, |r| r.level),
            omit_stages,
            omit_managed_fields: rule.and_then(|r| r.omit_managed_fields).unwrap_or(self.omit_managed_fields),
        }
    }
}

impl Rule {
    /// Validates a rule as Kubernetes does.
    fn check(&self) -> Result<(), &'static str> {
        let has_resources = !self.resources.is_empty() || !self.namespaces.is_empty();
        if has_resources && !self.urls.is_empty() {
            return Err("rules cannot apply to both regular resources and non-resource URLs");
        }
        let bad = |url: &String| {
            let star = url.find('*').is_some_and(|at| at + 1 != url.len());
            url != "*" && (!url.starts_with('/') || star)
        };
        if self.urls.iter().any(bad) {
            return Err("a non-resource URL is '*', or begins with '/' and has '*' only at its end");
        }
        for of in &self.resources {
            if of.group.contains('/') {
                return Err("a group has no version");
            }
            if !of.resource_names.is_empty() && of.resources.is_empty() {
                return Err("using resourceNames requires at least one resource");
            }
        }
        Ok(())
    }

    fn matches(&self, info: &RequestInfo, user: Option<&User>) -> bool {
        let has = |list: &[String], wanted: &str| list.iter().any(|one| one == wanted);
        let user_matches =
            |ok: &dyn Fn(&User) -> bool| user.is_some_and(|user| ok(user) || ok(user.presented()));
        if !self.users.is_empty() && !user_matches(&|u| has(&self.users, &u.name)) {
            return false;
        }
        if !self.user_groups.is_empty()
            && !user_matches(&|u| u.groups.iter().any(|g| has(&self.user_groups, g)))
        {
            return false;
        }
        if !self.verbs.is_empty() && !has(&self.verbs, info.verb) {
            return false;
        }
        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            // Cluster-scoped resources match the empty namespace.
            let in_namespace = self.namespaces.is_empty() || has(&self.namespaces, &info.namespace);
            return info.is_resource && in_namespace && self.matches_resource(info);
        }
        self.urls.is_empty()
            || (!info.is_resource && self.urls.iter().any(|url| url_matches(url, &info.path)))
    }

    fn matches_resource(&self, info: &RequestInfo) -> bool {
        self.resources.is_empty()
            || self
                .resources
                .iter()
                .any(|of| (of.group == info.group || of.group == "*") && of.matches_resource(info))
    }
}

impl GroupResources {
    fn matches_resource(&self, info: &RequestInfo) -> bool {
        if self.resources.is_empty() {
            return true;
        }
        let named = self.resource_names.is_empty() || self.resource_names.contains(&info.name);
        named && self.resources.iter().any(|word| is_resource(word, info))
    }
}

/// Matches `pods`, `pods/log`, `pods/*` (with all subresources), `*/scale` or `*`.
fn is_resource(word: &str, info: &RequestInfo) -> bool {
    match word.split_once('/') {
        None => word == "*" || (word == info.resource && info.subresource.is_empty()),
        Some((resource, "*")) => resource == info.resource,
        Some(("*", sub)) => sub == info.subresource,
        Some((resource, sub)) => resource == info.resource && sub == info.subresource,
    }
}

fn url_matches(url: &str, path: &str) -> bool {
    url == "*" || url == path || url.strip_suffix('*').is_some_and(|above| path.starts_with(above))
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    fn level(rules: &str, method: &Method, path: &str, user: &User) -> Level {
        let policy = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n{rules}\n- level: None\n");
        let policy = Policy::parse(&policy).unwrap_or_else(|e| panic!("{e}: {rules}"));
        policy.evaluate(&RequestInfo::parse(method, path, false, None), Some(user)).level
    }

    #[test]
    fn rules_match_like_kubernetes() {
        let ada = User::new("ada", &["devs", "system:authenticated"]);
        let pod = "/api/v1/namespaces/default/pods/p";
        let table = [
            ("- {level: Metadata}", pod, true),
            ("- {level: Metadata, users: [ada]}", pod, true),
            ("- {level: Metadata, users: [bob]}", pod, false),
            ("- {level: Metadata, userGroups: [ops, devs]}", pod, true),
            ("- {level: Metadata, userGroups: [ops]}", pod, false),
            ("- {level: Metadata, verbs: [get]}", pod, true),
            ("- {level: Metadata, verbs: [list]}", pod, false),
            ("- {level: Metadata, namespaces: [default]}", pod, true),
            ("- {level: Metadata, namespaces: [other]}", pod, false),
            ("- {level: Metadata, namespaces: ['']}", "/api/v1/nodes/n", true),
            ("- {level: Metadata, namespaces: ['']}", "/healthz", false),
            ("- {level: Metadata, resources: [{group: ''}]}", pod, true),
            ("- {level: Metadata, resources: [{group: apps}]}", pod, false),
            ("- {level: Metadata, resources: [{group: '*', resources: [pods]}]}", pod, true),
            ("- {level: Metadata, resources: [{resources: [pods]}]}", &format!("{pod}/log"), false),
            ("- {level: Metadata, resources: [{resources: [pods/log]}]}", &format!("{pod}/log"), true),
            ("- {level: Metadata, resources: [{resources: ['pods/*']}]}", &format!("{pod}/log"), true),
            ("- {level: Metadata, resources: [{resources: ['*/log']}]}", &format!("{pod}/log"), true),
            ("- {level: Metadata, resources: [{resources: ['*/log']}]}", pod, false),
            ("- {level: Metadata, resources: [{resources: ['*']}]}", &format!("{pod}/log"), true),
            ("- {level: Metadata, resources: [{resources: [pods], resourceNames: [p]}]}", pod, true),
            ("- {level: Metadata, resources: [{resources: [pods], resourceNames: [q]}]}", pod, false),
            ("- {level: Metadata, nonResourceURLs: ['/healthz*']}", "/healthz/etcd", true),
            ("- {level: Metadata, nonResourceURLs: [/healthz]}", "/healthz/etcd", false),
            ("- {level: Metadata, nonResourceURLs: ['*']}", "/version", true),
            ("- {level: Metadata, nonResourceURLs: ['*']}", pod, false),
        ];
        for (rules, path, expected) in table {
            let found = level(rules, &Method::GET, path, &ada) == Level::Metadata;
            assert_eq!(found, expected, "{rules} {path}");
        }
    }

    #[test]
    fn first_matching_rule_applies_and_omitted_stages_are_merged() {
        let policy = Policy::parse(
            "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nomitManagedFields: true\n\
             rules:\n\
             - {level: None, users: [quiet]}\n\
             - {level: RequestResponse, verbs: [create], omitManagedFields: false, omitStages: [Panic]}\n\
             - {level: Metadata}\n",
        )
        .unwrap();
        let info = |method: Method| RequestInfo::parse(&method, "/api/v1/namespaces/a/pods", false, None);
        let decision =
            |name: &str, method: Method| policy.evaluate(&info(method), Some(&User::new(name, &[])));
        assert_eq!(decision("quiet", Method::POST).level, Level::None);
        let create = decision("ada", Method::POST);
        assert_eq!((create.level, create.omit_managed_fields), (Level::RequestResponse, false));
        assert_eq!(create.omit_stages, [Stage::RequestReceived, Stage::Panic]);
        let list = decision("ada", Method::GET);
        assert_eq!((list.level, list.omit_managed_fields), (Level::Metadata, true));
        // Without a user, rules for users do not match.
        assert_eq!(policy.evaluate(&info(Method::GET), None).level, Level::Metadata);
    }

    #[test]
    fn unknown_fields_are_reported_and_ignored() {
        let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nmetadata: {name: a}\nlater: {a: [1]}\n\
                      rules: [{level: Metadata, user: [a], resources: [{group: '', name: b}]}]\n";
        let unknown = Policy::parse(policy).unwrap().unknown_fields();
        assert_eq!(unknown, ["later", "rules[0].user", "rules[0].resources[0].name"]);
    }

    #[test]
    fn invalid_policies_are_rejected() {
        let head = "apiVersion: audit.k8s.io/v1\nkind: Policy\n";
        let table = [
            ("apiVersion: v1\nkind: Policy\nrules: [{level: None}]".to_owned(), "audit.k8s.io/v1"),
            (format!("{head}rules: []"), "at least one rule"),
            (format!("{head}rules: [{{level: Everything}}]"), "rules[0].level: must be one of None"),
            (
                format!("{head}rules: [{{level: None, omitStages: [Later]}}]"),
                "rules[0].omitStages[0]: must be one of",
            ),
            (
                format!("{head}rules: [{{level: None, namespaces: [a], nonResourceURLs: [/a]}}]"),
                "rules[0]: rules cannot",
            ),
            (format!("{head}rules: [{{level: None, nonResourceURLs: [a]}}]"), "begins with '/'"),
            (format!("{head}rules: [{{level: None, nonResourceURLs: ['/a*b']}}]"), "only at its end"),
            (format!("{head}rules: [{{level: None, resources: [{{group: apps/v1}}]}}]"), "no version"),
            (format!("{head}rules: [{{level: None, resources: [{{resourceNames: [a]}}]}}]"), "requires"),
        ];
        for (text, expected) in table {
            let refused = Policy::parse(&text).unwrap_err().to_string();
            assert!(refused.contains(expected), "{text}: {refused}");
        }
    }
}
