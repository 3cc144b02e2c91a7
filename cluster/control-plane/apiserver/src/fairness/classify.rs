//! Classification of requests by flow schema and flow. Pure.

use std::hash::BuildHasher;

use super::objects::{Distinguisher, FlowSchema, PathRule, PolicyRules, ResourceRule, Subject};
use crate::request::RequestInfo;
use api::User;

const ANY: &str = "*";

/// Sorts schemas in the order of evaluation: by precedence, then by name.
pub(super) fn sort(schemas: &mut [FlowSchema]) {
    schemas.sort_by(|a, b| {
        let key = |s: &FlowSchema| s.spec.matching_precedence;
        key(a).cmp(&key(b)).then_with(|| a.metadata.name.cmp(&b.metadata.name))
    });
}

/// Returns whether a rule matches the user and the request.
pub(super) fn matches(rules: &[PolicyRules], info: &RequestInfo, user: &User) -> bool {
    rules.iter().any(|rule| {
        let wanted = || match info.is_resource {
            true => rule.resource_rules.iter().any(|r| matches_resource(r, info)),
            false => rule.non_resource_rules.iter().any(|r| matches_path(r, info)),
        };
        rule.subjects.iter().any(|s| matches_subject(s, user)) && wanted()
    })
}

fn matches_subject(subject: &Subject, user: &User) -> bool {
    match subject {
        Subject::User { user: named } => named.name == ANY || named.name == user.name,
        Subject::Group { group } => group.name == ANY || user.is_in(&group.name),
        Subject::ServiceAccount { service_account: account } => {
            user.service_account().is_some_and(|(namespace, name)| {
                namespace == account.namespace && (account.name == ANY || account.name == name)
            })
        }
    }
}

fn matches_resource(rule: &ResourceRule, info: &RequestInfo) -> bool {
    let in_namespace = || match info.namespace.as_str() {
        "" => rule.cluster_scope,
        namespace => rule.namespaces.as_ref().is_some_and(|list| has(list, namespace)),
    };
    has(&rule.verbs, info.verb)
        && has(&rule.api_groups, &info.group)
        && rule.resources.iter().any(|r| r == ANY || is_resource(r, info))
        && in_namespace()
}

/// Matches `pods` or `pods/status`.
fn is_resource(word: &str, info: &RequestInfo) -> bool {
    match (word.strip_prefix(info.resource.as_str()), info.subresource.as_str()) {
        (Some(""), "") => true,
        (Some(rest), sub) => !sub.is_empty() && rest.strip_prefix('/') == Some(sub),
        (None, _) => false,
    }
}

fn matches_path(rule: &PathRule, info: &RequestInfo) -> bool {
    has(&rule.verbs, info.verb) && rule.urls.iter().any(|url| path_covers(url, &info.path))
}

/// Returns whether a rule's path covers the request's: it is the same or above it, with or without `/*`.
fn path_covers(url: &str, path: &str) -> bool {
    if url == ANY || url == path {
        return true;
    }
    let above = url.strip_suffix('*').unwrap_or(url);
    let above = above.strip_suffix('/').unwrap_or(above);
    path.strip_prefix(above).is_some_and(|rest| rest.starts_with('/'))
}

fn has(list: &[String], wanted: &str) -> bool {
    list.iter().any(|one| one == ANY || one == wanted)
}

/// Returns the flow distinguisher: the value that separates the flows of a schema.
pub(super) fn distinguisher<'r>(
    method: Option<Distinguisher>,
    info: &'r RequestInfo,
    user: &'r User,
) -> &'r str {
    match method {
        None => "",
        Some(Distinguisher::ByUser) => &user.name,
        Some(Distinguisher::ByNamespace) => &info.namespace,
    }
}

/// Hash that selects a flow's queues. `keys` are secret, so that users cannot choose a name that collides with
/// another flow.
pub(super) fn flow_hash(keys: &impl BuildHasher, schema: &str, distinguisher: &str) -> u64 {
    keys.hash_one((schema, distinguisher))
}

#[cfg(test)]
mod tests {
    use api::json::{Value, json};
    use http::Method;

    use super::super::objects::Objects;
    use super::*;

    fn info(method: &Method, path: &str) -> RequestInfo {
        RequestInfo::parse(method, path, false, None)
    }

    fn bootstrap() -> Vec<FlowSchema> {
        use kinds::api_objects::flow_control::bootstrap::{mandatory, suggested};
        let all: Vec<(&str, Vec<u8>)> = mandatory()
            .into_iter()
            .chain(suggested())
            .map(|(plural, object)| (plural, object.to_string().into_bytes()))
            .collect();
        let of = |wanted: &'static str| all.iter().filter(move |(p, _)| *p == wanted).map(|(_, v)| &v[..]);
        let mut schemas = Objects::read(of("flowschemas"), of("prioritylevelconfigurations")).schemas;
        assert_eq!(schemas.len(), 11);
        sort(&mut schemas);
        schemas
    }

    #[test]
    fn bootstrap_schemas_classify_like_kubernetes() {
        let schemas = bootstrap();
        let node = ["system:nodes", "system:authenticated"];
        let account =
            ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];
        let known = ["system:authenticated"];
        let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/n1";
        let pods = "/api/v1/namespaces/default/pods";
        let manager = "system:kube-controller-manager";
        let table: [(&str, &[&str], Method, &str, &str); 16] = [
            ("admin", &["system:masters"], Method::GET, pods, "exempt"),
            ("admin", &["system:masters"], Method::GET, "/metrics", "exempt"),
            ("system:anonymous", &["system:unauthenticated"], Method::GET, "/healthz", "probes"),
            ("ada", &known, Method::GET, "/readyz/ping", "probes"),
            ("ada", &known, Method::POST, "/healthz", "global-default"),
            (manager, &known, Method::PUT, leases, "system-leader-election"),
            (manager, &known, Method::PATCH, leases, "kube-controller-manager"),
            (manager, &known, Method::GET, pods, "kube-controller-manager"),
            ("system:kube-scheduler", &known, Method::POST, pods, "kube-scheduler"),
            ("system:node:n1", &node, Method::PUT, leases, "system-node-high"),
            ("system:node:n1", &node, Method::PATCH, "/api/v1/nodes/n1/status", "system-node-high"),
            ("system:node:n1", &node, Method::GET, "/api/v1/nodes/n1/proxy/", "system-nodes"),
            ("system:node:n1", &node, Method::GET, pods, "system-nodes"),
            (
                "system:serviceaccount:kube-system:dns",
                &account,
                Method::GET,
                pods,
                "kube-system-service-accounts",
            ),
            ("system:serviceaccount:default:x", &account, Method::GET, pods, "service-accounts"),
            ("ada", &known, Method::GET, pods, "global-default"),
        ];
        for (name, groups, method, path, expected) in table {
            let info = info(&method, path);
            let user = User::new(name, groups);
            let found = schemas.iter().find(|s| matches(&s.spec.rules, &info, &user));
            let found = found.map(|s| s.metadata.name.as_str());
            assert_eq!(found, Some(expected), "{name} {method} {path}");
        }
    }

    fn rules(value: Value) -> Vec<PolicyRules> {
        api::json::from_value(value).unwrap()
    }

    #[test]
    fn rules_match_by_subject_and_namespace() {
        let ada = User::new("ada", &["devs"]);
        let one =
            |subject: Value, rule: Value| rules(json!([{"subjects": [subject], "resourceRules": [rule]}]));
        let user = json!({"kind": "User", "user": {"name": "ada"}});
        let pods = |namespaces: Value, cluster: bool| {
            json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods", "nodes"],
                "namespaces": namespaces, "clusterScope": cluster})
        };
        let in_default = info(&Method::GET, "/api/v1/namespaces/default/pods/p");
        let node = info(&Method::GET, "/api/v1/nodes/n");
        let status = info(&Method::GET, "/api/v1/namespaces/default/pods/p/status");
        let table = [
            (user.clone(), pods(json!(["default"]), false), &in_default, true),
            (user.clone(), pods(json!(["*"]), false), &in_default, true),
            (user.clone(), pods(json!(["other"]), true), &in_default, false),
            (user.clone(), pods(json!(["*"]), false), &node, false),
            (user.clone(), pods(Value::Null, true), &node, true),
            (user, pods(json!(["*"]), true), &status, false),
            (json!({"kind": "User", "user": {"name": "*"}}), pods(json!(["*"]), false), &in_default, true),
            (
                json!({"kind": "Group", "group": {"name": "devs"}}),
                pods(json!(["*"]), false),
                &in_default,
                true,
            ),
            (
                json!({"kind": "Group", "group": {"name": "ops"}}),
                pods(json!(["*"]), false),
                &in_default,
                false,
            ),
            (
                json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": "a", "name": "*"}}),
                pods(json!(["*"]), false),
                &in_default,
                false,
            ),
        ];
        for (n, (subject, rule, info, expected)) in table.into_iter().enumerate() {
            assert_eq!(matches(&one(subject, rule), info, &ada), expected, "row {n}");
        }
    }

    #[test]
    fn paths_cover_their_subpaths() {
        let table = [
            ("/healthz", "/healthz", true),
            ("/healthz", "/healthz/etcd", true),
            ("/healthz", "/healthzz", false),
            ("/apis/*", "/apis/apps", true),
            ("/apis/*", "/apis", false),
            ("*", "/anything", true),
        ];
        for (url, path, expected) in table {
            assert_eq!(path_covers(url, path), expected, "{url} {path}");
        }
    }

    #[test]
    fn distinguisher_separates_flows() {
        let info = info(&Method::GET, "/api/v1/namespaces/default/pods");
        let user = User::new("ada", &[]);
        assert_eq!(distinguisher(Some(Distinguisher::ByUser), &info, &user), "ada");
        assert_eq!(distinguisher(Some(Distinguisher::ByNamespace), &info, &user), "default");
        assert_eq!(distinguisher(None, &info, &user), "");
    }
}
