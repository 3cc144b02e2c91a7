use api::json::{Value, json};
use kinds::ResourceSet;
use kinds::admission::policy::MutatingPolicy;

use super::support::Case;

fn deployment() -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {
            "replicas": 1,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [
                    {"name": "a", "image": "a:1", "command": ["x"], "env": [{"name": "A", "value": "1"}]},
                    {"name": "b", "image": "b:1"},
                ]},
            },
        },
    })
}

fn mutated(mutation: Value) -> Result<Value, String> {
    let policy = MutatingPolicy::compile(&json!({"spec": {
        "variables": [{"name": "image", "expression": "'c:' + string(object.spec.replicas)"}],
        "mutations": [mutation],
    }}));
    let resource_set = ResourceSet::builtin();
    let schema = resource_set.get("apps", "v1", "deployments").unwrap().schema();
    policy.mutated(0, &Case::of(deployment()).input(), &schema).unwrap()
}

fn applied(expression: &str) -> Result<Value, String> {
    mutated(json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}))
}

fn patched(expression: &str) -> Result<Value, String> {
    mutated(json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}))
}

#[test]
fn apply_configurations_are_merged() {
    let next = applied("Object{spec: Object.spec{replicas: 1337}}").unwrap();
    let mut expected = deployment();
    expected["spec"]["replicas"] = 1337.into();
    assert_eq!(next, expected);

    let next = applied(
        "Object{
           metadata: Object.metadata{labels: {'team': 'x'}, annotations: {'a/b': 'c'}},
           spec: Object.spec{template: Object.spec.template{spec: Object.spec.template.spec{
             containers: [Object.spec.template.spec.containers{
               name: 'b', env: [Object.spec.template.spec.containers.env{name: 'B', value: '2'}]},
               Object.spec.template.spec.containers{name: 'c', image: variables.image}]}}}}",
    )
    .unwrap();
    assert_eq!(next["metadata"]["labels"], json!({"app": "web", "team": "x"}));
    assert_eq!(next["metadata"]["annotations"], json!({"a/b": "c"}));
    let containers = &next["spec"]["template"]["spec"]["containers"];
    assert_eq!(containers[0], deployment()["spec"]["template"]["spec"]["containers"][0]);
    assert_eq!(containers[1], json!({"name": "b", "image": "b:1", "env": [{"name": "B", "value": "2"}]}));
    assert_eq!(containers[2], json!({"name": "c", "image": "c:1"}));
}

#[test]
fn invalid_apply_configurations_are_rejected() {
    let table = [
        (
            "Object{spec: Object.spec{template: Object.spec.wrong{}}}",
            "type mismatch: unexpected type name \"Object.spec.wrong\", expected \"Object.spec.template\", which matches field name path from root Object type",
        ),
        (
            "Object{spec: Object.spec{nothing: 1}}",
            "error applying patch: failed to convert patch object to typed object: .spec.nothing: field not declared in schema",
        ),
        (
            "Object{spec: Object.spec{template: Object.spec.template{spec: Object.spec.template.spec{containers: [Object.spec.template.spec.containers{name: 'a', command: ['y']}]}}}}",
            "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.template.spec.containers[0].command",
        ),
        (
            "Object{spec: object.missing}",
            "expression 'Object{spec: object.missing}' resulted in error: no such key: missing",
        ),
    ];
    for (source, expected) in table {
        assert_eq!(applied(source), Err(expected.to_owned()), "{source}");
    }
}

#[test]
fn json_patches_are_applied() {
    let next = patched(
        "[JSONPatch{op: 'test', path: '/spec/replicas', value: 1},
          JSONPatch{op: 'replace', path: '/spec/replicas', value: object.spec.replicas + 1},
          JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('example.com/env'), value: 'x'},
          JSONPatch{op: 'add', path: '/metadata/annotations', value: {'my-annotation': 'v'}},
          JSONPatch{op: 'add', path: '/spec/template/spec/containers/-', value: Object.spec.template.spec.containers{name: 'c', image: 'c:1'}},
          JSONPatch{op: 'copy', from: '/metadata/labels/app', path: '/metadata/labels/copy'},
          JSONPatch{op: 'remove', path: '/spec/template/spec/containers/0/command'}]",
    )
    .unwrap();
    assert_eq!(next["spec"]["replicas"], 2);
    assert_eq!(next["metadata"]["labels"], json!({"app": "web", "example.com/env": "x", "copy": "web"}));
    assert_eq!(next["metadata"]["annotations"], json!({"my-annotation": "v"}));
    let containers = &next["spec"]["template"]["spec"]["containers"];
    assert!(containers[0].get("command").is_none());
    assert_eq!(containers[2], json!({"name": "c", "image": "c:1"}));
    let skipped = patched(
        "[JSONPatch{op: 'remove', path: '/metadata/labels'}, JSONPatch{op: 'test', path: '/spec/replicas', value: 5}]",
    );
    assert_eq!(skipped.unwrap()["metadata"]["labels"], json!({"app": "web"}));
    let refused = patched("[JSONPatch{op: 'replace', path: '/nothing/here', value: 5}]");
    assert!(refused.is_err_and(|why| why.starts_with("JSON Patch: ")));
}
