use api::json::json;
use registry::authorization::{Attributes, PolicyRule, Target, uncovered};

use super::*;
use rbac::{Index, PREFIX};

fn index() -> Index {
    let mut index = Index::default();
    for (plural, object) in bootstrap_objects() {
        let m = &object["metadata"];
        let name = m["name"].as_str().unwrap();
        let key = match m["namespace"].as_str() {
            Some(ns) => format!("{PREFIX}{plural}/{ns}/{name}"),
            None => format!("{PREFIX}{plural}/{name}"),
        };
        index.set(&key, Some(object.to_string().as_bytes()));
    }
    index
}

fn on<'a>(
    verb: &'a str,
    group: &'a str,
    resource: &'a str,
    namespace: &'a str,
    name: &'a str,
) -> Attributes<'a> {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    Attributes {
        verb,
        target: Target::Resource {
            group,
            version: "",
            resource,
            subresource,
            namespace,
            name,
            fields: "",
            labels: "",
        },
    }
}

fn bind(index: &mut Index, namespace: &str, role: &str, user: &str) {
    let binding = json!({
        "metadata": {"name": user, "namespace": namespace},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "User", "name": user}],
    });
    index.set(&format!("{PREFIX}rolebindings/{namespace}/{user}"), Some(binding.to_string().as_bytes()));
}

#[test]
fn bootstrap_policy_matches_kubernetes() {
    let mut index = index();
    for (role, user) in [("view", "vera"), ("edit", "eddy"), ("admin", "ada")] {
        bind(&mut index, "shop", role, user);
    }
    // Access reviews, such as those of Prometheus Operator, may have both names in `resource`.
    let joined = |joined_names| {
        let mut attributes = on("get", "", "", "shop", "p");
        if let Target::Resource { resource, .. } = &mut attributes.target {
            *resource = joined_names;
        }
        attributes
    };
    let table = [
        ("vera", joined("pods/log"), true),
        ("vera", joined("pods/exec"), false),
        ("vera", on("list", "", "pods", "shop", ""), true),
        ("vera", on("list", "", "pods", "other", ""), false),
        ("vera", on("get", "", "secrets", "shop", "s"), false),
        ("vera", on("get", "", "pods/log", "shop", "p"), true),
        ("vera", on("create", "", "pods", "shop", ""), false),
        ("eddy", on("get", "", "secrets", "shop", "s"), true),
        ("eddy", on("get", "", "pods/log", "shop", "p"), true),
        ("eddy", on("create", "apps", "deployments", "shop", ""), true),
        ("eddy", on("create", "rbac.authorization.k8s.io", "roles", "shop", ""), false),
        ("ada", on("create", "rbac.authorization.k8s.io", "roles", "shop", ""), true),
        ("ada", on("get", "", "nodes", "", "n"), false),
        ("system:kube-scheduler", on("create", "", "pods/binding", "shop", "p"), true),
        ("system:kube-scheduler", on("create", "", "pods", "shop", ""), false),
        ("system:kube-controller-manager", on("create", "apps", "replicasets", "shop", ""), true),
        ("system:kube-controller-manager", on("delete", "example.com", "widgets", "shop", "w"), true),
    ];
    for (user, attributes, expected) in table {
        let user = User::new(user, &[api::user::AUTHENTICATED]);
        assert_eq!(index.allows(&user, &attributes), expected, "{} {attributes:?}", user.name);
    }
}

#[test]
fn non_resource_urls_are_authorized_by_group() {
    let index = index();
    let url = |path| Attributes { verb: "get", target: Target::Url(path) };
    let known = User::new("x", &[api::user::AUTHENTICATED]);
    let anonymous = User::anonymous();
    let table = [
        (&known, "/api", true),
        (&known, "/apis/apps/v1", true),
        (&known, "/openapi/v2", true),
        (&known, "/metrics", false),
        (&anonymous, "/version", true),
        (&anonymous, "/healthz", true),
        (&anonymous, "/apis", false),
    ];
    for (user, path, expected) in table {
        assert_eq!(index.allows(user, &url(path)), expected, "{} {path}", user.name);
    }
    let monitor = User::new("m", &["system:monitoring"]);
    assert!(index.allows(&monitor, &url("/metrics")));
}

#[test]
fn new_roles_are_aggregated_at_once() {
    let mut index = index();
    bind(&mut index, "shop", "view", "vera");
    let vera = User::new("vera", &[]);
    let widgets = on("list", "example.com", "widgets", "shop", "");
    assert!(!index.allows(&vera, &widgets));
    let role = json!({
        "metadata": {"name": "w", "labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}},
        "rules": [{"verbs": ["list"], "apiGroups": ["example.com"], "resources": ["widgets"]}],
    });
    index.set(&format!("{PREFIX}clusterroles/w"), Some(role.to_string().as_bytes()));
    assert!(index.allows(&vera, &widgets));
    index.set(&format!("{PREFIX}clusterroles/w"), None);
    assert!(!index.allows(&vera, &widgets));
}

#[test]
fn uncovered_rules_are_found() {
    let rule = |verbs: &str, groups: &str, resources: &str, names: &str| {
        let words = |s: &str| {
            s.split_whitespace().map(|w| if w == "core" { String::new() } else { w.into() }).collect()
        };
        PolicyRule {
            verbs: words(verbs),
            api_groups: words(groups),
            resources: words(resources),
            resource_names: words(names),
            non_resource_urls: Vec::new(),
        }
    };
    let table = [
        (rule("get list", "core", "pods", ""), rule("get", "core", "pods", ""), true),
        (rule("get", "core", "pods", ""), rule("get list", "core", "pods", ""), false),
        (rule("*", "*", "*", ""), rule("get", "apps", "deployments/scale", "x"), true),
        (rule("get", "core", "pods", "a"), rule("get", "core", "pods", ""), false),
        (rule("get", "core", "pods", "a"), rule("get", "core", "pods", "a"), true),
        (rule("get", "core", "pods", ""), rule("get", "core", "pods", "a"), true),
        (rule("get", "core", "*/scale", ""), rule("get", "core", "pods/scale", ""), true),
        (rule("get", "core", "pods", ""), rule("get", "core", "pods/log", ""), false),
        (rule("get", "core", "pods", ""), rule("get", "core", "*", ""), false),
    ];
    for (held, wanted, covered) in table {
        let missing = uncovered(std::slice::from_ref(&held), std::slice::from_ref(&wanted));
        assert_eq!(missing.is_empty(), covered, "{held:?} {wanted:?}");
    }
}

#[test]
fn bindings_are_indexed_by_subject() {
    let mut index = index();
    let key = format!("{PREFIX}rolebindings/shop/b");
    let binding = |subject: api::json::Value| {
        let binding = json!({
            "metadata": {"name": "b", "namespace": "shop"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
            "subjects": [subject],
        });
        binding.to_string()
    };
    let pods = on("list", "", "pods", "shop", "");
    let robot = User::new("system:serviceaccount:shop:robot", &[]);
    let dev = User::new("dev", &["devs"]);
    let account = binding(json!({"kind": "ServiceAccount", "name": "robot"}));
    index.set(&key, Some(account.as_bytes()));
    assert!(index.allows(&robot, &pods) && !index.allows(&dev, &pods));
    let reason = index.decide(&robot, &pods).reason;
    let expected =
        "RBAC: allowed by RoleBinding \"b/shop\" of ClusterRole \"view\" to ServiceAccount \"robot/shop\"";
    assert_eq!(reason, expected);
    index.set(&key, Some(binding(json!({"kind": "Group", "name": "devs"})).as_bytes()));
    assert!(!index.allows(&robot, &pods) && index.allows(&dev, &pods));
    index.set(&key, Some(&b"{}"[..]));
    assert!(!index.allows(&dev, &pods), "a binding that does not parse grants nothing");
    index.set(&key, None);
    assert!(!index.allows(&dev, &pods));
}
