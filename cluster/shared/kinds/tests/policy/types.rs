use api::cel::admission::{Environment, Returns};
use api::json::{Value, json};
use kinds::ResourceSet;
use kinds::admission::policy::expression_warnings;

fn compiled(source: &str, returns: Returns) -> Result<String, String> {
    let environment = Environment::new(true, true);
    environment.compile(source, returns).map(|(_, kind)| kind.name())
}

#[test]
fn types_of_expressions() {
    let table = [
        ("object.spec.replicas > 1", Returns::Bool),
        ("'a' + object.spec.replicas", Returns::Text),
        ("namespaceObject.metadata.name == 'x'", Returns::Bool),
        ("request.userInfo.groups.exists(g, g == 'a')", Returns::Bool),
        ("params == null || params.maximum > 1", Returns::Bool),
        ("authorizer.group('apps').resource('deployments').check('get').allowed()", Returns::Bool),
        ("authorizer.requestResource.check('custom').allowed()", Returns::Bool),
        ("authorizer.path('/healthz').check('get').errored()", Returns::Bool),
        ("object.x.orValue('a')", Returns::Anything),
        ("true ? null : null", Returns::TextOrNull),
        ("Object{spec: Object.spec{replicas: 3}}", Returns::Object),
        ("[JSONPatch{op: 'add', path: '/a', value: {'b': 'c'}}]", Returns::JsonPatch),
        (
            "[JSONPatch{op: 'test', path: '/a'}] + (has(object.a) ? [JSONPatch{op: 'remove', path: '/a'}] : [])",
            Returns::JsonPatch,
        ),
    ];
    for (source, returns) in table {
        let compiled = compiled(source, returns);
        assert!(compiled.is_ok(), "{source}: {compiled:?}");
    }
}

#[test]
fn invalid_schemas_are_rejected() {
    let table = [
        ("1 > '1'", Returns::Bool, "found no matching overload for '_>_' applied to '(int, string)'"),
        ("'a' + 1", Returns::Text, "found no matching overload for '_+_' applied to '(string, int)'"),
        ("nobody == 1", Returns::Bool, "undeclared reference to 'nobody' (in container '')"),
        ("nothing(1)", Returns::Bool, "undeclared reference to 'nothing' (in container '')"),
        ("'a'.allowed()", Returns::Bool, "found no matching overload for 'allowed' applied to 'string.()'"),
        ("request.nothing == ''", Returns::Bool, "undefined field 'nothing'"),
        ("variables.later", Returns::Anything, "undefined field 'later'"),
        ("[1, 'a'] == []", Returns::Bool, "expected type 'int' but found 'string'"),
        ("object.a.matches('(')", Returns::Bool, "invalid matches argument"),
        ("duration('1x') == duration('1s')", Returns::Bool, "invalid duration argument"),
        ("math.abs(1) == 1", Returns::Bool, "undeclared reference to 'math' (in container '')"),
        ("1", Returns::Bool, "must evaluate to bool but got int"),
        ("object.spec.paused", Returns::Bool, "must evaluate to bool but got dyn"),
        ("1", Returns::TextOrNull, "must evaluate to one of [string null_type] but got int"),
        ("Object{}", Returns::Bool, "undeclared reference to 'Object' (in container '')"),
        ("Object.spec{}", Returns::Object, "must evaluate to Object but got Object.spec"),
        ("Other{}", Returns::Object, "undeclared reference to 'Other' (in container '')"),
        ("[JSONPatch{what: 'add'}]", Returns::JsonPatch, "undefined field 'what'"),
        (
            "[JSONPatch{op: 1}]",
            Returns::JsonPatch,
            "expected type of field 'op' is 'string' but provided type is 'int'",
        ),
    ];
    for (source, returns, expected) in table {
        let why = compiled(source, returns).expect_err(source);
        assert!(why.contains(expected), "{source}: {why}");
    }
    let why = compiled("true &&\n nobody == 1", Returns::Bool).unwrap_err();
    assert_eq!(
        why,
        "compilation failed: ERROR: <input>:2:2: undeclared reference to 'nobody' (in container '')\n |  nobody == 1\n | .^"
    );
    // `authorizer` is not available in message expressions.
    let quiet = Environment::new(false, true).without_authorizer();
    assert!(quiet.compile("authorizer.path('/a').check('get').reason()", Returns::Text).is_err());
}

fn policy(group: &str, version: &str, resource: &str, validations: Value) -> Value {
    json!({"spec": {
        "matchConstraints": {"resourceRules": [
            {"apiGroups": [group], "apiVersions": [version], "resources": [resource], "operations": ["*"]},
        ]},
        "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
        "validations": validations,
    }})
}

#[test]
fn policies_are_type_checked() {
    let resource_set = ResourceSet::builtin();
    let check = |validations: Value| {
        expression_warnings(&policy("apps", "v1", "deployments", validations), &resource_set)
    };
    let good = json!([
        {"expression": "object.spec.replicas > 1"},
        {"expression": "variables.replicas > 1 && object.metadata.labels['a'] == 'b'"},
        {"expression": "object.spec.template.spec.containers.all(c, c.image.contains('/'))"},
        {"expression": "oldObject == null || oldObject.metadata.creationTimestamp < timestamp('2030-01-01T00:00:00Z')"},
        {"expression": "object.spec.template.spec.containers.all(c, c.ports.all(p, p.containerPort > 0))"},
        {"expression": "object.spec.strategy.rollingUpdate.maxSurge == '25%'"},
    ]);
    assert_eq!(check(good), Vec::<Value>::new());
    let found = check(json!([
        {
            "expression": "object.spec.replicas > '1'",
            "messageExpression": "'wants replicas > 1, got ' + object.spec.replicas",
        },
        {"expression": "object.spec.maxRetries < 10"},
        {"expression": "variables.replicas == ''"},
    ]));
    let expected = [
        ("spec.validations[0].expression", "found no matching overload for '_>_' applied to '(int, string)'"),
        (
            "spec.validations[0].messageExpression",
            "found no matching overload for '_+_' applied to '(string, int)'",
        ),
        ("spec.validations[1].expression", "undefined field 'maxRetries'"),
        (
            "spec.validations[2].expression",
            "found no matching overload for '_==_' applied to '(int, string)'",
        ),
    ];
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (warning, (field, text)) in found.iter().zip(expected) {
        assert_eq!(warning["fieldRef"], field);
        let shown = warning["warning"].as_str().unwrap();
        assert!(shown.starts_with("apps/v1, Kind=Deployment: ") && shown.contains(text), "{shown}");
    }
    // Wildcards and unknown kinds have no types to check.
    for (group, version, resource) in
        [("*", "v1", "deployments"), ("apps", "v1", "*"), ("a.example", "v1", "b")]
    {
        let policy = policy(group, version, resource, json!([{"expression": "object.x > ''"}]));
        assert!(expression_warnings(&policy, &resource_set).is_empty());
    }
}

#[test]
fn custom_resources_are_validated() {
    let definition = json!({
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {
            "group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "listKind": "CronTabList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"spec": {"type": "object", "properties": {
                    "cronSpec": {"type": "string"}, "replicas": {"type": "integer"},
                }}},
            }}}],
        },
        "status": {
            "acceptedNames": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "listKind": "CronTabList"},
            "conditions": [{"type": "Established", "status": "True"}],
        },
    });
    let resource_set = ResourceSet::builtin().with_crd(&definition);
    let policy = policy(
        "stable.example.com",
        "v1",
        "crontabs",
        json!([
            {"expression": "object.spec.replicas > 1 && object.metadata.name != ''"},
            {"expression": "object.spec.replicas > '1'"},
            {"expression": "object.spec.maxRetries < 10"},
        ]),
    );
    let found = expression_warnings(&policy, &resource_set);
    let fields: Vec<&str> = found.iter().filter_map(|w| w["fieldRef"].as_str()).collect();
    assert_eq!(fields, ["spec.validations[1].expression", "spec.validations[2].expression"]);
}
