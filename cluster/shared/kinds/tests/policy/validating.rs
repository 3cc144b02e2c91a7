use api::cel::{Check, Decision};
use api::json::{Value, json};
use kinds::admission::policy::{Annotated, Ask, Conditions, Matched, Validated, ValidatingPolicy, Verdict};

use super::support::Case;

fn policy(spec: Value) -> ValidatingPolicy {
    ValidatingPolicy::compile(&json!({"metadata": {"name": "p"}, "spec": spec}))
}

fn deployment(replicas: i64) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"}, "spec": {"replicas": replicas}})
}

fn verdicts(spec: Value, case: &Case) -> Vec<Verdict> {
    policy(spec).validate(&case.input()).unwrap().verdicts
}

fn deny(message: &str, reason: &str) -> Verdict {
    Verdict::Deny { message: message.to_owned(), reason: reason.to_owned() }
}

#[test]
fn denials_have_message_and_reason() {
    let case = Case::of(deployment(1));
    let rule = |extra: Value| {
        let mut rule = json!({"expression": "object.spec.replicas > 1"});
        rule.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!({"validations": [rule]})
    };
    let table = [
        (rule(json!({})), deny("failed expression: object.spec.replicas > 1", "Invalid")),
        (rule(json!({"message": " too few "})), deny("too few", "Invalid")),
        (rule(json!({"message": "no", "reason": "Forbidden"})), deny("no", "Forbidden")),
        (
            rule(json!({"message": "no", "messageExpression": "'got ' + string(object.spec.replicas)"})),
            deny("got 1", "Invalid"),
        ),
        // If a message expression fails, or returns an empty or multi-line string, the fixed message is used.
        (
            rule(json!({"message": "no", "messageExpression": "'x' + object.spec.missing"})),
            deny("no", "Invalid"),
        ),
        (rule(json!({"message": "no", "messageExpression": "' '"})), deny("no", "Invalid")),
        (rule(json!({"message": "no", "messageExpression": "'a\\nb'"})), deny("no", "Invalid")),
        (
            rule(json!({"message": "no", "messageExpression": "'wants more, got ' + object.spec.replicas"})),
            deny("no", "Invalid"),
        ),
    ];
    for (spec, expected) in table {
        assert_eq!(verdicts(spec.clone(), &case), [expected], "{spec}");
        assert_eq!(verdicts(spec, &Case::of(deployment(2))), [Verdict::Admit]);
    }
}

#[test]
fn the_failure_policy_applies_to_errors() {
    let case = Case::of(deployment(1));
    let digits = "[0,1,2,3,4,5,6,7,8,9]";
    let runaway = (0..8).fold("true".to_owned(), |inner, i| format!("{digits}.all(x{i}, {inner})"));
    let table = [
        (
            "object.missing == 1".to_owned(),
            "expression 'object.missing == 1' resulted in error: no such key: missing".to_owned(),
        ),
        (
            runaway.clone(),
            format!(
                "expression '{runaway}' resulted in error: operation cancelled: actual cost limit exceeded"
            ),
        ),
        ("1 +".to_owned(), "compilation error: compilation failed: ".to_owned()),
    ];
    for (expression, expected) in table {
        let spec =
            |policy: &str| json!({"failurePolicy": policy, "validations": [{"expression": expression}]});
        let Verdict::Deny { message, reason } = &verdicts(spec("Fail"), &case)[0] else {
            panic!("{expression}")
        };
        assert!(message.starts_with(&expected), "{message}");
        assert_eq!(reason, "");
        assert!(matches!(&verdicts(spec("Ignore"), &case)[0], Verdict::Ignored(_)), "{expression}");
    }
    // All expressions share a budget: ten times the cost limit of a single call.
    let costly =
        format!("{digits}.all(a, {digits}.all(b, {digits}.all(c, {digits}.all(d, {digits}.all(e, true)))))");
    let many: Vec<Value> = (0..30).map(|_| json!({"expression": costly})).collect();
    let found = verdicts(json!({"validations": many}), &case);
    let expected =
        "validation failed due to running out of cost budget, no further validation rules will be run";
    assert_eq!(found, [deny(expected, "")]);
}

#[test]
fn variables_are_evaluated_once_at_first_use() {
    let case = Case::of(deployment(3));
    let spec = json!({
        "variables": [
            {"name": "replicas", "expression": "object.spec.replicas"},
            {"name": "odd", "expression": "variables.replicas % 2 == 1"},
            {"name": "broken", "expression": "object.missing"},
        ],
        "validations": [
            {"expression": "variables.odd && variables.replicas > 1"},
            {"expression": "true || variables.broken"},
            {"expression": "variables.broken == 1"},
            {"expression": "variables.unknown == 1"},
        ],
    });
    let found = verdicts(spec, &case);
    assert_eq!(found[..2], [Verdict::Admit, Verdict::Admit]);
    let why = "expression 'variables.broken == 1' resulted in error: composited variable \"broken\" fails to evaluate: no such key: missing";
    assert_eq!(found[2], deny(why, ""));
    assert!(
        matches!(&found[3], Verdict::Deny { message, .. } if message.contains("undefined field 'unknown'"))
    );
}

/// Server threads have a stack of 2 MiB. Variables can refer to each other in long chains.
#[test]
fn long_chains_of_variables_do_not_overflow_the_stack() {
    let chain = |length: usize| -> Vec<Value> {
        let link = |i: usize| match i {
            0 => json!({"name": "v0", "expression": "[1]"}),
            _ => json!({"name": format!("v{i}"), "expression": format!("[variables.v{}]", i - 1)}),
        };
        (0..length).map(link).collect()
    };
    let last = |length: usize| {
        let expression = format!("variables.v{} != []", length - 1);
        let spec = json!({"variables": chain(length), "validations": [{"expression": expression}]});
        let run = move || verdicts(spec, &Case::of(deployment(1))).remove(0);
        std::thread::Builder::new().stack_size(2 << 20).spawn(run).unwrap().join().unwrap()
    };
    assert_eq!(last(200), Verdict::Admit);
    let Verdict::Deny { message, .. } = last(5000) else { panic!("5000 levels") };
    assert!(message.contains("expression recursion limit exceeded"), "{message:.200}");
}

/// Each `map` adds eleven levels to the value, but only one to the syntax tree.
#[test]
fn the_depth_of_computed_values_is_limited() {
    for (variables, maps, is_admitted) in [(1, 20, true), (2, 10, true), (1, 100, false), (20, 20, false)] {
        let steps = ".map(a, [[[[[[[[[[a]]]]]]]]]])".repeat(maps);
        let variable = |i: usize| {
            let input = if i == 0 { "[1]".to_owned() } else { format!("variables.v{}", i - 1) };
            json!({"name": format!("v{i}"), "expression": format!("dyn({input}{steps})")})
        };
        let validation = json!({"expression": format!("variables.v{} != []", variables - 1)});
        let spec = json!({"variables": (0..variables).map(variable).collect::<Vec<_>>(), "validations": [validation]});
        match verdicts(spec, &Case::of(deployment(1))).remove(0) {
            Verdict::Deny { message, .. } if !is_admitted => {
                assert!(message.contains("expression recursion limit exceeded"), "{message:.200}");
            }
            verdict => assert!(is_admitted && verdict == Verdict::Admit, "{variables} x {maps}: {verdict:?}"),
        }
    }
}

#[test]
fn params_and_namespace_are_available() {
    let mut case = Case::of(deployment(3));
    case.params = json!({"data": {"most": "2"}});
    case.namespace = json!({"metadata": {"name": "test", "labels": {"env": "prod"}}});
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [{
            "expression": "namespaceObject.metadata.labels.env != 'prod' || object.spec.replicas <= int(params.data.most)",
            "messageExpression": "'at most ' + params.data.most",
        }],
    });
    assert_eq!(verdicts(spec.clone(), &case), [deny("at most 2", "Invalid")]);
    case.namespace = json!({"metadata": {"name": "test", "labels": {"env": "test"}}});
    assert_eq!(verdicts(spec, &case), [Verdict::Admit]);
    // Without a paramKind the variable `params` is undefined.
    let found = verdicts(json!({"validations": [{"expression": "params == null"}]}), &case);
    assert!(
        matches!(&found[0], Verdict::Deny { message, .. } if message.contains("undeclared reference to 'params'"))
    );
}

#[test]
fn authorizer_decisions_are_requested_between_evaluations() {
    let mut case = Case::of(deployment(3));
    let policy = policy(json!({"validations": [{
        "expression": "authorizer.requestResource.check('scale').allowed() && !authorizer.serviceAccount('kube-system', 'bot').group('').resource('pods').namespace('a').name('b').subresource('exec').check('create').allowed()",
    }]}));
    let mut asked = Vec::new();
    let found = loop {
        match policy.validate(&case.input()) {
            Ok(found) => break found,
            Err(Ask(check)) => {
                let allowed = asked.is_empty();
                asked.push((*check).clone());
                case.decisions.insert(*check, Decision { allowed, ..Decision::default() });
            }
        }
    };
    assert_eq!(found.verdicts, [Verdict::Admit]);
    let [Check::Resource { resource: first, verb }, Check::Resource { resource: second, .. }] = &asked[..]
    else {
        panic!("{asked:?}")
    };
    assert_eq!((first.resource.as_str(), verb.as_str()), ("deployments", "scale"));
    assert_eq!((second.name.as_str(), second.subresource.as_str()), ("b", "exec"));
    assert_ne!(first.principal, second.principal);
}

#[test]
fn match_conditions_restrict_a_policy() {
    let conditions = |list: Value| Conditions::compile(list.as_array().unwrap(), false);
    let case = Case::of(deployment(1));
    let is = |name: &str, expression: &str| json!({"name": name, "expression": expression});
    let table = [
        (json!([]), Matched::Yes),
        (json!([is("a", "true"), is("b", "request.userInfo.username == 'jane'")]), Matched::Yes),
        (json!([is("a", "true"), is("b", "request.operation == 'DELETE'")]), Matched::No("b".into())),
        // A false condition takes precedence over a failed one.
        (json!([is("a", "object.missing == 1"), is("b", "false")]), Matched::No("b".into())),
        (
            json!([is("a", "object.missing == 1"), is("b", "true")]),
            Matched::Failed(
                "expression 'object.missing == 1' resulted in error: no such key: missing".into(),
            ),
        ),
    ];
    for (list, expected) in table {
        assert_eq!(conditions(list.clone()).matched(&case.input()), Ok(expected), "{list}");
    }
    let spec = |condition: &str, policy: &str| json!({"failurePolicy": policy, "matchConditions": [is("a", condition)], "validations": [{"expression": "false"}]});
    assert_eq!(verdicts(spec("false", "Fail"), &case), []);
    assert_eq!(verdicts(spec("object.x", "Ignore"), &case), []);
    assert_eq!(verdicts(spec("object.x == 1", "Fail"), &case).len(), 1);
}

#[test]
fn audit_annotations_are_published() {
    let case = Case::of(deployment(3));
    let found = policy(json!({"auditAnnotations": [
        {"key": "a", "valueExpression": "'replicas: ' + string(object.spec.replicas)"},
        {"key": "b", "valueExpression": "true ? null : null"},
        {"key": "c", "valueExpression": "'  '"},
        {"key": "d", "valueExpression": "string(object.missing)"},
    ]}));
    let Validated { annotations, .. } = found.validate(&case.input()).unwrap();
    assert_eq!(annotations[0], Annotated::Publish { key: "a".into(), value: "replicas: 3".into() });
    assert_eq!(annotations[1..3], [Annotated::Excluded, Annotated::Excluded]);
    assert!(matches!(&annotations[3], Annotated::Failed(why) if why.contains("no such key: missing")));
}
