//! Default FlowSchemas and PriorityLevelConfigurations: mandatory ones with a fixed spec, and suggested ones, which
//! an operator may change (Kubernetes' apiserver/pkg/apis/flowcontrol/bootstrap).

use api::json::{Value, json};

/// Unless this annotation is `false`, the server updates the spec of a suggested object.
pub const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
const SCHEMAS: &str = "flowschemas";
const LEVELS: &str = "prioritylevelconfigurations";
const EVERYONE: &[Subject] =
    &[Subject::Group("system:unauthenticated"), Subject::Group("system:authenticated")];
const QUEUE_LENGTH: i64 = 50;

/// Returns the mandatory objects with their plural: their spec is fixed, and the server always needs them.
pub fn mandatory() -> Vec<(&'static str, Value)> {
    vec![
        (LEVELS, level("exempt", exempt_level())),
        (LEVELS, level("catch-all", limited(5, 0, None))),
        (SCHEMAS, schema(&EXEMPT)),
        (SCHEMAS, schema(&CATCH_ALL)),
    ]
}

/// Returns the suggested objects with their plural; levels come before the schemas that refer to them.
pub fn suggested() -> Vec<(&'static str, Value)> {
    let levels = SUGGESTED_LEVELS.iter().map(|(name, shares, lendable, queues, hand)| {
        (LEVELS, level(name, limited(*shares, *lendable, Some((*queues, *hand)))))
    });
    levels.chain(SUGGESTED.iter().map(|s| (SCHEMAS, schema(s)))).collect()
}

/// Name, nominal concurrency shares, lendable percentage, queues, hand size.
const SUGGESTED_LEVELS: &[(&str, i64, i64, i64, i64)] = &[
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

enum Subject {
    User(&'static str),
    Group(&'static str),
    /// All service accounts in a namespace.
    Accounts(&'static str),
}

/// The requests that a schema matches.
enum Rule {
    Everything,
    /// Verbs and paths.
    Paths(&'static [&'static str], &'static [&'static str]),
    /// Verbs, group, resources, and whether cluster-scoped objects are included.
    Resources(&'static [ResourceRule]),
}

type ResourceRule = (&'static [&'static str], &'static str, &'static [&'static str], bool);

struct Schema {
    name: &'static str,
    level: &'static str,
    precedence: i64,
    distinguisher: Option<&'static str>,
    subjects: &'static [Subject],
    rule: Rule,
}

const BY_USER: Option<&str> = Some("ByUser");
const BY_NAMESPACE: Option<&str> = Some("ByNamespace");

const EXEMPT: Schema = Schema {
    name: "exempt",
    level: "exempt",
    precedence: 1,
    distinguisher: None,
    subjects: &[Subject::Group("system:masters")],
    rule: Rule::Everything,
};

const CATCH_ALL: Schema = Schema {
    name: "catch-all",
    level: "catch-all",
    precedence: 10_000,
    distinguisher: BY_USER,
    subjects: EVERYONE,
    rule: Rule::Everything,
};

const SUGGESTED: &[Schema] = &[
    Schema {
        name: "probes",
        level: "exempt",
        precedence: 2,
        distinguisher: None,
        subjects: EVERYONE,
        rule: Rule::Paths(&["get"], &["/healthz", "/readyz", "/livez"]),
    },
    Schema {
        name: "system-leader-election",
        level: "leader-election",
        precedence: 100,
        distinguisher: BY_USER,
        subjects: &[
            Subject::User(api::user::CONTROLLER_MANAGER),
            Subject::User("system:kube-scheduler"),
            Subject::Accounts("kube-system"),
        ],
        rule: Rule::Resources(&[(&["get", "create", "update"], "coordination.k8s.io", &["leases"], false)]),
    },
    Schema {
        name: "system-node-high",
        level: "node-high",
        precedence: 400,
        distinguisher: BY_USER,
        subjects: &[Subject::Group("system:nodes")],
        rule: Rule::Resources(&[
            (&["*"], "", &["nodes", "nodes/status"], true),
            (&["*"], "coordination.k8s.io", &["leases"], false),
        ]),
    },
    of_everything("system-nodes", "system", 500, BY_USER, &[Subject::Group("system:nodes")]),
    of_everything(
        "kube-controller-manager",
        "workload-high",
        800,
        BY_NAMESPACE,
        &[Subject::User(api::user::CONTROLLER_MANAGER)],
    ),
    of_everything(
        "kube-scheduler",
        "workload-high",
        800,
        BY_NAMESPACE,
        &[Subject::User("system:kube-scheduler")],
    ),
    of_everything(
        "kube-system-service-accounts",
        "workload-high",
        900,
        BY_NAMESPACE,
        &[Subject::Accounts("kube-system")],
    ),
    of_everything(
        "service-accounts",
        "workload-low",
        9000,
        BY_USER,
        &[Subject::Group("system:serviceaccounts")],
    ),
    of_everything("global-default", "global-default", 9900, BY_USER, EVERYONE),
];

const fn of_everything(
    name: &'static str,
    level: &'static str,
    precedence: i64,
    distinguisher: Option<&'static str>,
    subjects: &'static [Subject],
) -> Schema {
    Schema { name, level, precedence, distinguisher, subjects, rule: Rule::Everything }
}

fn exempt_level() -> Value {
    json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}})
}

fn limited(shares: i64, lendable: i64, queuing: Option<(i64, i64)>) -> Value {
    let response = match queuing {
        None => json!({"type": "Reject"}),
        Some((queues, hand)) => json!({
            "type": "Queue",
            "queuing": {"queues": queues, "handSize": hand, "queueLengthLimit": QUEUE_LENGTH},
        }),
    };
    json!({
        "type": "Limited",
        "limited": {
            "nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response,
        },
    })
}

fn level(name: &str, spec: Value) -> Value {
    object("PriorityLevelConfiguration", name, spec)
}

fn schema(schema: &Schema) -> Value {
    let mut rule = json!({"subjects": schema.subjects.iter().map(subject).collect::<Vec<_>>()});
    match &schema.rule {
        Rule::Everything => {
            rule["resourceRules"] = json!([resource_rule(&(&["*"], "*", &["*"], true))]);
            rule["nonResourceRules"] = json!([path_rule(&["*"], &["*"])]);
        }
        Rule::Resources(rules) => {
            rule["resourceRules"] = rules.iter().map(resource_rule).collect::<Vec<_>>().into();
        }
        Rule::Paths(verbs, paths) => rule["nonResourceRules"] = json!([path_rule(verbs, paths)]),
    }
    let mut spec = json!({
        "priorityLevelConfiguration": {"name": schema.level},
        "matchingPrecedence": schema.precedence,
        "rules": [rule],
    });
    if let Some(method) = schema.distinguisher {
        spec["distinguisherMethod"] = json!({"type": method});
    }
    object("FlowSchema", schema.name, spec)
}

fn subject(subject: &Subject) -> Value {
    match subject {
        Subject::User(name) => json!({"kind": "User", "user": {"name": name}}),
        Subject::Group(name) => json!({"kind": "Group", "group": {"name": name}}),
        Subject::Accounts(namespace) => {
            json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": "*"}})
        }
    }
}

fn resource_rule((verbs, group, resources, cluster): &ResourceRule) -> Value {
    let mut rule = json!({"verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"]});
    if *cluster {
        rule["clusterScope"] = true.into();
    }
    rule
}

fn path_rule(verbs: &[&str], paths: &[&str]) -> Value {
    json!({"verbs": verbs, "nonResourceURLs": paths})
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": API_VERSION, "kind": kind,
        "metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}},
        "spec": spec,
    })
}

/// Returns the fixed spec of a mandatory object; `None` for other names.
pub(super) fn fixed_spec(plural: &str, name: &str) -> Option<Value> {
    let found = mandatory().into_iter().find(|(p, o)| *p == plural && o["metadata"]["name"] == name);
    found.map(|(_, mut object)| object["spec"].take())
}
