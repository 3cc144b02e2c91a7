//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: the assertions of Kubernetes'
//! test/e2e/apimachinery/{validating,mutating}admissionpolicy.go, and more.

use serde_json::{Value, json};

use crate::support::{ApiResponse, Client, Cluster};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ALL: [&str; 4] = ["CREATE", "UPDATE", "DELETE", "CONNECT"];

fn rule(operations: &[&str], group: &str, version: &str, resource: &str) -> Value {
    json!({"resourceRules": [{
        "operations": operations, "apiGroups": [group], "apiVersions": [version], "resources": [resource],
    }]})
}

fn maps(operations: &[&str]) -> Value {
    rule(operations, "", "v1", "configmaps")
}

async fn create(admin: &Client, kind: &str, name: &str, spec: Value) -> Value {
    let plural = match kind.strip_suffix("Policy") {
        Some(head) => format!("{head}policies"),
        None => format!("{kind}s"),
    };
    let object = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec,
    });
    admin.post(&format!("{GROUP}/{}", plural.to_lowercase()), &object).await.expect(201)
}

/// Creates a policy with this spec and a binding of the same name.
async fn validate(admin: &Client, name: &str, spec: Value, binding: Value) {
    create(admin, "ValidatingAdmissionPolicy", name, spec).await;
    let mut bound = json!({"policyName": name, "validationActions": ["Deny"]});
    bound.as_object_mut().unwrap().extend(binding.as_object().unwrap().clone());
    create(admin, "ValidatingAdmissionPolicyBinding", name, bound).await;
}

async fn mutate(admin: &Client, name: &str, mut spec: Value) {
    if spec["reinvocationPolicy"].is_null() {
        spec["reinvocationPolicy"] = "Never".into();
    }
    create(admin, "MutatingAdmissionPolicy", name, spec).await;
    create(admin, "MutatingAdmissionPolicyBinding", name, json!({"policyName": name})).await;
}

fn apply(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn patch(expression: &str) -> Value {
    json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
}

fn deployment(name: &str, replicas: i64) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"a": "b"}}, "template": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "main", "image": "i"}]},
        }},
    })
}

fn map(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

fn message(body: &Value) -> &str {
    body["message"].as_str().unwrap()
}

fn warnings(answer: &ApiResponse) -> Vec<&str> {
    answer.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect()
}

#[tokio::test]
async fn validating_policies_reject_with_their_message() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let spec = json!({
        "matchConstraints": rule(&["CREATE", "UPDATE"], "apps", "v1", "deployments"),
        "variables": [
            {"name": "replicas", "expression": "object.spec.replicas"},
            {"name": "odd", "expression": "variables.replicas % 2 == 1"},
        ],
        "validations": [
            {
                "expression": "variables.replicas > 1",
                "messageExpression": "'wants replicas > 1, got ' + string(object.spec.replicas)",
            },
            {"expression": "variables.odd", "message": "odd, please", "reason": "Forbidden"},
            {"expression": "namespaceObject.metadata.name == 'default'"},
        ],
    });
    validate(&admin, "p", spec, json!({})).await;
    let refused = admin.post(DEPLOYMENTS, &deployment("d", 1)).await.expect(422);
    let why = "ValidatingAdmissionPolicy 'p' with binding 'p' denied request: wants replicas > 1, got 1";
    assert_eq!(message(&refused), format!("deployments.apps \"d\" is forbidden: {why}"));
    assert_eq!(refused["reason"], "Invalid");
    assert_eq!(refused["details"]["causes"], json!([{"message": why}]));
    let refused = admin.post(DEPLOYMENTS, &deployment("d", 2)).await.expect(403);
    assert!(message(&refused).ends_with("denied request: odd, please"));
    admin.post(DEPLOYMENTS, &deployment("d", 3)).await.expect(201);
    // The policy applies to updates, but not to changes of the status or to other kinds.
    let at = format!("{DEPLOYMENTS}/d");
    admin.merge(&at, &json!({"spec": {"replicas": 1}})).await.expect(422);
    admin.merge(&format!("{at}/status"), &json!({"status": {"replicas": 1}})).await.expect(200);
    admin.merge(&format!("{at}/scale"), &json!({"spec": {"replicas": 1}})).await.expect(200);
    let mut set = deployment("r", 1);
    set["kind"] = "ReplicaSet".into();
    admin.post("/apis/apps/v1/namespaces/default/replicasets", &set).await.expect(201);
    // Policies see the generated name.
    let mut generated = deployment("", 1);
    generated["metadata"] = json!({"generateName": "web-"});
    let refused = admin.post(DEPLOYMENTS, &generated).await.expect(422);
    assert!(message(&refused).starts_with("deployments.apps \"web-"), "{refused}");
    admin.delete(&format!("{GROUP}/validatingadmissionpolicybindings/p")).await.expect(200);
    admin.post(DEPLOYMENTS, &deployment("e", 1)).await.expect(201);
    cluster.stop().await;
}

#[tokio::test]
async fn policy_params_are_selected_by_name_or_selector() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": rule(&["CREATE"], "", "v1", "secrets"),
        "validations": [{
            "expression": "params == null || size(object.metadata.name) <= int(params.data.longest)",
            "messageExpression": "'at most ' + params.data.longest",
        }],
    });
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = |name: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
    let named = json!({"name": "limits", "parameterNotFoundAction": "Deny"});
    validate(&admin, "named", spec.clone(), json!({"paramRef": named})).await;
    let refused = admin.post(secrets, &secret("abc")).await.expect(422);
    let why = "denied request: failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    assert!(message(&refused).ends_with(why), "{refused}");
    admin.post(MAPS, &map("limits", json!({"longest": "5"}))).await.expect(201);
    admin.post(secrets, &secret("abc")).await.expect(201);
    let refused = admin.post(secrets, &secret("abcdef")).await.expect(422);
    assert!(message(&refused).ends_with("denied request: at most 5"), "{refused}");
    admin.delete(&format!("{GROUP}/validatingadmissionpolicies/named")).await.expect(200);
    // The request must pass with all parameters that the selector matches. Without a match it is allowed.
    let selected = json!({
        "selector": {"matchLabels": {"limit": "yes"}}, "parameterNotFoundAction": "Allow", "namespace": "default",
    });
    validate(&admin, "selected", spec, json!({"paramRef": selected})).await;
    admin.post(secrets, &secret("abcdef")).await.expect(201);
    for (name, longest) in [("a", "9"), ("b", "3")] {
        let mut limit = map(name, json!({"longest": longest}));
        limit["metadata"]["labels"] = json!({"limit": "yes"});
        admin.post(MAPS, &limit).await.expect(201);
    }
    let refused = admin.post(secrets, &secret("abcd")).await.expect(422);
    assert!(message(&refused).ends_with("denied request: at most 3"), "{refused}");
    // An unknown parameter kind is an error of the policy.
    let spec = json!({
        "paramKind": {"apiVersion": "a.example/v1", "kind": "Nothing"}, "matchConstraints": maps(&["CREATE"]),
        "validations": [{"expression": "true"}],
    });
    let found = json!({"name": "x", "parameterNotFoundAction": "Allow"});
    validate(&admin, "unknown", spec, json!({"paramRef": found})).await;
    let refused = admin.post(MAPS, &map("m", json!({}))).await.expect(422);
    let why = "ValidatingAdmissionPolicy 'unknown' denied request: failed to configure policy: failed to find resource referenced by paramKind: 'a.example/v1, Kind=Nothing'";
    assert!(message(&refused).ends_with(why), "{refused}");
    cluster.stop().await;
}

#[tokio::test]
async fn failure_policy_and_validation_actions_are_applied() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let digits = "[0,1,2,3,4,5,6,7,8,9]";
    let runaway = (0..8).fold("true".to_owned(), |inner, i| format!("{digits}.all(x{i}, {inner})"));
    for (name, expression) in [("missing", "object.missing == 1".to_owned()), ("runaway", runaway)] {
        for policy in ["Ignore", "Fail"] {
            let spec = json!({
                "failurePolicy": policy, "matchConstraints": maps(&["CREATE"]),
                "matchConditions": [{"name": "c", "expression": format!("object.metadata.name == '{name}'")}],
                "validations": [{"expression": expression}],
            });
            validate(&admin, &format!("{name}-{}", policy.to_lowercase()), spec, json!({})).await;
            let answer = admin.post(MAPS, &map(name, json!({}))).await;
            match policy {
                "Ignore" => {
                    answer.expect(201);
                    admin.delete(&format!("{MAPS}/{name}")).await.expect(200);
                }
                _ => {
                    let refused = answer.expect(422);
                    assert!(message(&refused).contains("resulted in error: "), "{refused}");
                }
            }
        }
    }
    let spec = json!({
        "matchConstraints": maps(&["CREATE"]), "validations": [{"expression": "!has(object.data)", "message": "has data"}],
        "auditAnnotations": [{"key": "size", "valueExpression": "string(size(object.data))"}],
    });
    validate(&admin, "warns", spec, json!({"validationActions": ["Warn", "Audit"]})).await;
    let answer = admin.post(MAPS, &map("m", json!({"a": "b"}))).await;
    let expected =
        "299 - \"Validation failed for ValidatingAdmissionPolicy 'warns' with binding 'warns': has data\"";
    assert_eq!(warnings(&answer), [expected]);
    answer.expect(201);
    let metrics = admin.get("/metrics").await.text;
    // A rejection may be evaluated twice: with this replica's cached state, then with confirmed state.
    for line in [
        r#"apiserver_validating_admission_policy_check_total{enforcement_action="warn",error_type="no_error",policy="warns",policy_binding="warns"} "#,
        r#"apiserver_validating_admission_policy_check_total{enforcement_action="deny",error_type="invalid_error",policy="missing-fail",policy_binding="missing-fail"} "#,
    ] {
        assert!(metrics.contains(line), "{line}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn policy_expressions_can_call_the_authorizer() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let role = |name: &str, verbs: Value| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name},
            "rules": [{"apiGroups": [""], "resources": ["configmaps"], "verbs": verbs}],
        })
    };
    let binding = |name: &str, subject: Value| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name}, "subjects": [subject],
        })
    };
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let user = |name: &str| json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": name});
    let account = json!({"kind": "ServiceAccount", "namespace": "default", "name": "bot"});
    for (name, verbs, subject) in [
        ("writer", json!(["create"]), user("jane")),
        ("breaker", json!(["create", "break-glass"]), user("joe")),
        ("bot", json!(["watch"]), account),
    ] {
        admin.post(&format!("{rbac}/clusterroles"), &role(name, verbs)).await.expect(201);
        admin.post(&format!("{rbac}/clusterrolebindings"), &binding(name, subject)).await.expect(201);
    }
    let spec = json!({
        "matchConstraints": maps(&["CREATE"]),
        "variables": [{"name": "bot", "expression": "authorizer.serviceAccount('default', 'bot')"}],
        "validations": [
            {"expression": "authorizer.requestResource.check('break-glass').allowed()", "message": "glass"},
            {"expression": "variables.bot.group('').resource('configmaps').namespace('x').check('watch').allowed()"},
            {"expression": "!variables.bot.group('').resource('secrets').check('watch').allowed() && !authorizer.path('/x').check('get').allowed()"},
        ],
    });
    validate(&admin, "glass", spec, json!({})).await;
    let jane = cluster.user("jane", &[]);
    let joe = cluster.user("joe", &[]);
    let refused = jane.post(MAPS, &map("m", json!({}))).await.expect(422);
    assert!(message(&refused).ends_with("denied request: glass"), "{refused}");
    joe.post(MAPS, &map("m", json!({}))).await.expect(201);
    cluster.stop().await;
}

#[tokio::test]
async fn policies_apply_to_all_operations_but_not_to_policies() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {
            "group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}}},
            }}}],
        },
    });
    admin.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.expect(201);
    let tabs = "/apis/stable.example.com/v1/namespaces/default/crontabs";
    let tab = |replicas: i64| {
        json!({
            "apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": {"name": "t"},
            "spec": {"replicas": replicas},
        })
    };
    let spec = json!({
        "matchConstraints": rule(&ALL, "stable.example.com", "v1", "crontabs"),
        "validations": [{
            "expression": "request.operation == 'DELETE' ? oldObject.spec.replicas == 0 : object.spec.replicas < 5",
            "messageExpression": "request.operation + ' ' + request.resource.resource",
        }],
    });
    validate(&admin, "tabs", spec, json!({})).await;
    let refused = admin.post(tabs, &tab(7)).await.expect(422);
    assert!(message(&refused).ends_with("denied request: CREATE crontabs"), "{refused}");
    admin.post(tabs, &tab(3)).await.expect(201);
    let refused = admin.delete(&format!("{tabs}/t")).await.expect(422);
    assert!(message(&refused).ends_with("denied request: DELETE crontabs"), "{refused}");
    admin.merge(&format!("{tabs}/t"), &json!({"spec": {"replicas": 0}})).await.expect(200);
    admin.delete(&format!("{tabs}/t")).await.expect(200);
    // Both patch types work on objects without a built-in schema.
    let mutations = json!([
        apply("Object{spec: Object.spec{replicas: 4}}"),
        patch(
            "[JSONPatch{op: 'add', path: '/metadata/labels', value: {'seen': string(object.spec.replicas)}}]"
        ),
    ]);
    let constraints = rule(&["CREATE"], "stable.example.com", "v1", "crontabs");
    mutate(&admin, "tabs", json!({"matchConstraints": constraints, "mutations": mutations})).await;
    let made = admin.post(tabs, &tab(9)).await.expect(201);
    assert_eq!((&made["spec"]["replicas"], &made["metadata"]["labels"]), (&json!(4), &json!({"seen": "4"})));
    // A policy that denies everything can still be deleted.
    let all =
        json!({"matchConstraints": rule(&ALL, "*", "*", "*"), "validations": [{"expression": "false"}]});
    validate(&admin, "nothing", all, json!({})).await;
    admin.post(MAPS, &map("m", json!({}))).await.expect(422);
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}},
    });
    admin.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await.expect(201);
    admin.delete(&format!("{GROUP}/validatingadmissionpolicybindings/nothing")).await.expect(200);
    admin.post(MAPS, &map("m", json!({}))).await.expect(201);
    cluster.stop().await;
}

#[tokio::test]
async fn policy_bindings_select_namespaces_and_labels() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let mut namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "strict"}});
    namespace["metadata"]["labels"] = json!({"strict": "yes"});
    admin.post("/api/v1/namespaces", &namespace).await.expect(201);
    let spec = json!({"matchConstraints": maps(&["CREATE"]), "validations": [{"expression": "false", "message": "no"}]});
    let resources = json!({
        "namespaceSelector": {"matchLabels": {"strict": "yes"}}, "objectSelector": {"matchLabels": {"checked": "yes"}},
        "excludeResourceRules": [{
            "operations": ["*"], "apiGroups": [""], "apiVersions": ["*"], "resources": ["configmaps"], "resourceNames": ["free"],
        }],
    });
    validate(&admin, "p", spec, json!({"matchResources": resources})).await;
    let labelled = |name: &str| {
        let mut map = map(name, json!({}));
        map["metadata"]["labels"] = json!({"checked": "yes"});
        map
    };
    let strict = "/api/v1/namespaces/strict/configmaps";
    admin.post(strict, &labelled("a")).await.expect(422);
    admin.post(strict, &labelled("free")).await.expect(201);
    admin.post(strict, &map("b", json!({}))).await.expect(201);
    admin.post(MAPS, &labelled("a")).await.expect(201);
    cluster.stop().await;
}

#[tokio::test]
async fn mutating_policies_change_deployments() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let constraints = rule(&["CREATE"], "apps", "v1", "deployments");
    mutate(&admin, "a", json!({
        "matchConstraints": constraints,
        "variables": [{"name": "image", "expression": "'proxy:' + string(object.spec.replicas)"}],
        "mutations": [
            patch("[JSONPatch{op: 'add', path: '/metadata/annotations', value: {'my-annotation': 'my-value'}}]"),
            apply("Object{spec: Object.spec{replicas: 1337, template: Object.spec.template{spec: Object.spec.template.spec{
                containers: [Object.spec.template.spec.containers{name: 'proxy', image: variables.image}]}}}}"),
        ],
    }))
    .await;
    // Policies run in the order of their names: this one sees the changes of the first.
    mutate(
        &admin,
        "b",
        json!({
            "matchConstraints": constraints,
            "matchConditions": [{"name": "many", "expression": "object.spec.replicas > 1000"}],
            "mutations": [apply("Object{metadata: Object.metadata{labels: {'many': 'yes'}}}")],
        }),
    )
    .await;
    let made = admin.post(DEPLOYMENTS, &deployment("d", 1)).await.expect(201);
    assert_eq!(made["spec"]["replicas"], 1337);
    assert_eq!(made["metadata"]["annotations"]["my-annotation"], "my-value");
    assert_eq!(made["metadata"]["labels"], json!({"many": "yes"}));
    let containers = made["spec"]["template"]["spec"]["containers"].as_array().unwrap();
    let names: Vec<&str> = containers.iter().filter_map(|c| c["name"].as_str()).collect();
    assert_eq!(names, ["main", "proxy"]);
    // Defaults apply to added fields.
    assert_eq!(
        (&containers[1]["image"], &containers[1]["imagePullPolicy"]),
        (&json!("proxy:1"), &json!("IfNotPresent"))
    );
    let refused = |expression: &'static str| json!({"matchConstraints": maps(&["CREATE"]), "mutations": [apply(expression)]});
    mutate(&admin, "wrong", refused("Object{data: Object.wrong{a: 'b'}}")).await;
    let answer = admin.post(MAPS, &map("m", json!({}))).await.expect(403);
    assert_eq!(
        message(&answer),
        "policy 'wrong' with binding 'wrong' denied request: type mismatch: unexpected type name \"Object.wrong\", expected \"Object.data\", which matches field name path from root Object type"
    );
    assert_eq!(answer["reason"], "Invalid");
    cluster.stop().await;
}

#[tokio::test]
async fn mutating_policies_are_reinvoked_if_needed() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let count = |key: &str| {
        apply(&format!(
            "Object{{data: {{'{key}': string(int(object.?data[?'{key}'].orValue('0')) + 1), 'seen-{key}': string(size(object.?data.orValue({{}})))}}}}"
        ))
    };
    for (name, reinvocation) in [("a", "IfNeeded"), ("b", "Never"), ("c", "IfNeeded")] {
        let spec = json!({
            "matchConstraints": maps(&["CREATE"]), "reinvocationPolicy": reinvocation, "mutations": [count(name)],
        });
        mutate(&admin, name, spec).await;
    }
    let made = admin.post(MAPS, &map("m", json!({}))).await.expect(201);
    let data = &made["data"];
    // Policies with reinvocation are called again after a round that has changed the object.
    assert_eq!((&data["a"], &data["b"], &data["c"]), (&json!("2"), &json!("1"), &json!("2")), "{data}");
    cluster.stop().await;
}

#[tokio::test]
async fn policy_expressions_are_compiled_on_write_and_type_checked_later() {
    let cluster = Cluster::start().await;
    let _controllers = cluster.start_controllers();
    let admin = cluster.admin();
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    let policy = |name: &str, validations: Value| {
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
            "metadata": {"name": name},
            "spec": {"matchConstraints": rule(&["CREATE"], "apps", "v1", "deployments"), "validations": validations},
        })
    };
    let refused = admin
        .post(&policies, &policy("p", json!([{"expression": "object.spec.replicas >"}])))
        .await
        .expect(422);
    let start = "ValidatingAdmissionPolicy.admissionregistration.k8s.io \"p\" is invalid: spec.validations[0].expression: Invalid value: \"object.spec.replicas >\": compilation failed: ERROR: ";
    assert!(message(&refused).starts_with(start), "{refused}");
    let confused = json!([{
        "expression": "object.spec.replicas > '1'",
        "messageExpression": "'wants replicas > 1, got ' + object.spec.replicas",
    }]);
    admin
        .post(&policies, &policy("good", json!([{"expression": "object.spec.replicas > 1"}])))
        .await
        .expect(201);
    admin.post(&policies, &policy("confused", confused)).await.expect(201);
    let checked = |events: &[Value]| {
        let done = |name: &str| {
            events.iter().any(|e| {
                e["object"]["metadata"]["name"] == name && e["object"]["status"]["typeChecking"].is_object()
            })
        };
        done("good") && done("confused")
    };
    admin.watch(&format!("{policies}?watch=true"), checked).await;
    let good = admin.get(&format!("{policies}/good")).await.expect(200);
    assert_eq!(good["status"], json!({"observedGeneration": 1, "typeChecking": {}}));
    let confused = admin.get(&format!("{policies}/confused")).await.expect(200);
    let warnings = confused["status"]["typeChecking"]["expressionWarnings"].as_array().unwrap();
    assert_eq!(warnings.len(), 2);
    assert_eq!(warnings[0]["fieldRef"], "spec.validations[0].expression");
    let text = warnings[1]["warning"].as_str().unwrap();
    assert!(text.contains("found no matching overload for '_+_' applied to '(string, int)'"), "{text}");
    // A patch of a policy is validated like any other write.
    let patch = json!({"spec": {"validations": [{"expression": "1"}]}});
    let answer = admin.merge(&format!("{policies}/good"), &patch).await;
    assert!(message(&answer.expect(422)).contains("must evaluate to bool but got int"));
    cluster.stop().await;
}

fn policy_with_parameters(name: &str, kind: &str) -> Value {
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": name}, "spec": {
            "paramKind": {"apiVersion": "v1", "kind": kind},
            "matchConstraints": maps(&["CREATE"]), "validations": [{"expression": "true"}],
        },
    })
}

/// The server reads parameters with its own permissions: a policy must not reveal objects that its author cannot
/// read.
#[tokio::test(flavor = "multi_thread")]
async fn writing_a_policy_requires_read_access_to_its_params() {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    let author = cluster.user("author", &["system:authenticated"]);
    let rbac = "rbac.authorization.k8s.io";
    let role = json!({
        "apiVersion": format!("{rbac}/v1"), "kind": "ClusterRole", "metadata": {"name": "author"},
        "rules": [
            {"verbs": ["*"], "apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"]},
            {"verbs": ["get"], "apiGroups": [""], "resources": ["configmaps"]},
            {"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["own"]},
        ],
    });
    admin.post(&format!("/apis/{rbac}/v1/clusterroles"), &role).await.expect(201);
    let binding = json!({
        "apiVersion": format!("{rbac}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": "author"},
        "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "author"},
        "subjects": [{"apiGroup": rbac, "kind": "User", "name": "author"}],
    });
    admin.post(&format!("/apis/{rbac}/v1/clusterrolebindings"), &binding).await.expect(201);
    author.until_code(&format!("{GROUP}/validatingadmissionpolicies"), 200).await;
    let policy = policy_with_parameters;
    let policies = format!("{GROUP}/validatingadmissionpolicies");
    let refused = author.post(&policies, &policy("p", "Secret")).await.expect(422);
    let why = "spec.paramKind: Forbidden: user \"author\" must have \"get\" permission on all objects of the \
               referenced paramKind (kind=Secret, apiVersion=v1)";
    assert!(message(&refused).ends_with(why), "{refused}");
    author.post(&policies, &policy("q", "ConfigMap")).await.expect(201);
    author
        .merge(&format!("{policies}/q"), &json!({"spec": {"paramKind": {"kind": "Secret"}}}))
        .await
        .expect(422);
    admin.post(&policies, &policy("p", "Secret")).await.expect(201);
    // Existing policies can be changed as long as their parameters stay the same.
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    author.merge(&format!("{policies}/p"), &label).await.expect(200);

    let binding = |name: &str, policy: &str, param: Value| {
        json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": {"name": name},
            "spec": {"policyName": policy, "validationActions": ["Deny"], "paramRef": param},
        })
    };
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings");
    let named =
        |name: &str| json!({"name": name, "namespace": "default", "parameterNotFoundAction": "Allow"});
    let selected = json!({"selector": {}, "parameterNotFoundAction": "Allow"});
    let table = [
        ("own", "p", named("own"), 201),
        ("others", "p", named("other"), 422),
        // A selector requires the permission to list.
        ("all", "q", selected, 422),
        ("map", "q", named("x"), 201),
        // The kind does not exist yet: it could later become any kind.
        ("early", "none", named("own"), 422),
    ];
    for (name, policy, param, code) in table {
        author.post(&bindings, &binding(name, policy, param)).await.expect(code);
    }
    cluster.stop().await;
}
