//! Malicious objects that would use gigabytes of memory or cause a panic.

use api::json::json;
use api::schema::{from_crd, parse_json, prune, validate};

const LONG: usize = 1 << 20;

#[test]
fn long_names_are_truncated_in_duplicate_errors() {
    let twice: Vec<String> = (0..5000).map(|n| format!("\"{n}\":0,\"{n}\":0")).collect();
    let body = format!("{{\"{}\":{{{}}}}}", "a".repeat(LONG), twice.join(","));
    let duplicates = parse_json(body.as_bytes()).unwrap().duplicates;
    assert!((1..=100).contains(&duplicates.len()), "{}", duplicates.len());
    assert!(duplicates.iter().all(|duplicate| duplicate.path.len() < 2000));
    assert!(api::schema::fields_in_order(body.as_bytes()).iter().map(String::len).sum::<usize>() < 16 << 20);
}

#[test]
fn long_names_are_truncated_in_field_errors() {
    let schema = from_crd(&json!({"type": "object", "additionalProperties": {
        "type": "object", "properties": {"n": {"type": "array", "items": {"type": "integer"}}},
    }}));
    let unknown: api::json::Map = (0..5000).map(|n| (n.to_string(), n.into())).collect();
    let mut object = json!({"a".repeat(LONG): unknown});
    let pruned = prune(&schema, &mut object);
    assert!(pruned.len() == 100 && pruned.iter().all(|path| path.len() < 2000));
    let wrong = json!({"a".repeat(LONG): {"n": vec!["x"; 5000]}});
    let errors = validate(&schema, &wrong, None);
    assert!((100..200).contains(&errors.len()), "{}", errors.len());
    assert!(errors.iter().all(|error| error.path.len() + error.detail.len() < 4000));
}

#[test]
fn a_panic_in_a_library_fails_the_rule() {
    // The second expression is evaluated on a separate stack.
    let deep = format!("{}true", "!!".repeat(40));
    let table = [
        ("self.a.contains(self.b)".to_owned(), json!({"a": "YQ==", "b": ""})),
        (format!("self.a.contains(self.b) && {deep}"), json!({"a": "YQ==", "b": ""})),
    ];
    for (rule, value) in table {
        let bytes = json!({"type": "string", "format": "byte"});
        let schema = from_crd(&json!({
            "type": "object", "properties": {"a": bytes, "b": bytes},
            "x-kubernetes-validations": [{"rule": rule}],
        }));
        let errors = validate(&schema, &value, None);
        let [error] = errors.as_slice() else { panic!("{errors:?}") };
        assert!(error.detail.starts_with("'no such overload': call arguments did not match"), "{error}");
    }
}

#[test]
fn aliases_of_yaml_expand_in_proportion_to_the_document() {
    let level = |n: usize| format!("l{n}: &l{n} [{}]\n", vec![format!("*l{}", n - 1); 10].join(","));
    let nested = format!("l0: &l0 x\n{}", (1..=7).map(level).collect::<String>());
    let long = format!("a: &a {}\nb: [{}]", "x".repeat(100_000), ["*a"; 90].join(","));
    for text in [nested, long] {
        let start = test_support::cpu_time();
        let error = api::schema::parse_yaml(&text).map(drop).unwrap_err().to_string();
        assert!(
            error.contains(&format!("exceeds the limit of {} values", 10_000 + 2 * text.len())),
            "{error}"
        );
        assert!(test_support::cpu_time() - start < std::time::Duration::from_millis(500));
    }
    // 20 containers share 100 variables.
    let env: String = (0..100).map(|n| format!("- {{name: VARIABLE_{n}, value: value}}\n")).collect();
    let shared = format!("env: &env\n{env}containers:\n{}", "- env: *env\n".repeat(20));
    assert_eq!(
        api::schema::parse_yaml(&shared).unwrap().value["containers"][19]["env"][99]["value"],
        "value"
    );
}
