//! Pruning, defaulting, type checks and parsing.

use api::json::json;
use api::schema;

use super::yaml;

#[test]
fn prune_returns_unknown_fields_and_drops_empty_values() {
    let deployment = schema::builtin("apps", "v1", "Deployment").unwrap();
    let mut value = yaml(
        "
apiVersion: apps/v1
kind: Deployment
metadata: {name: a, creationTimestamp: null, labels: {}, annotations: {x: null}, foo: 1}
spec:
  replicas: 0
  template:
    spec:
      hostNetwork: false
      nodeName: ''
      containers:
      - {name: c, image: i, imagee: j, resources: {limits: {cpu: 1000m, memory: 1024Mi}, requests: {cpu: 0.5}}, securityContext: {}}
      volumes:
      - {name: v, emptyDir: {}}
bar: {a: 1}
",
    );
    let mut unknown = schema::prune(&deployment, &mut value);
    unknown.sort();
    assert_eq!(unknown, ["bar", "metadata.foo", "spec.template.spec.containers[0].imagee"]);
    let expected = yaml(
        "
apiVersion: apps/v1
kind: Deployment
metadata: {name: a, annotations: {x: ''}}
spec:
  replicas: 0
  template:
    spec:
      containers:
      - {name: c, image: i, resources: {limits: {cpu: '1', memory: 1Gi}, requests: {cpu: 500m}}, securityContext: {}}
      volumes:
      - {name: v, emptyDir: {}}
",
    );
    assert_eq!(value, expected);
}

#[test]
fn default_writes_what_go_always_writes() {
    let service = schema::builtin("", "v1", "Service").unwrap();
    let mut value = yaml("{metadata: {name: a}, spec: {ports: [{port: 80}]}}");
    schema::default(&service, &mut value);
    let expected = yaml(
        "{metadata: {name: a}, spec: {ports: [{port: 80, protocol: TCP, targetPort: 0}]}, status: {loadBalancer: {}}}",
    );
    assert_eq!(value, expected);
}

#[test]
fn times_are_normalized() {
    let lease = schema::builtin("coordination.k8s.io", "v1", "Lease").unwrap();
    let mut value = yaml(
        "{metadata: {creationTimestamp: '2024-01-01T02:00:00+02:00'}, spec: {renewTime: '2024-01-01T00:00:00.5Z'}}",
    );
    schema::prune(&lease, &mut value);
    assert_eq!(value["metadata"]["creationTimestamp"], "2024-01-01T00:00:00Z");
    assert_eq!(value["spec"]["renewTime"], "2024-01-01T00:00:00.500000Z");
}

#[test]
fn type_errors_equal_those_of_go() {
    let cases = [
        (
            "apps",
            "Deployment",
            json!({"spec": {"replicas": "3"}}),
            "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            "",
            "ConfigMap",
            json!({"data": {"a": 1}}),
            "json: cannot unmarshal number into Go struct field ConfigMap.data of type string",
        ),
        (
            "",
            "Pod",
            json!({"spec": {"containers": {"name": "a"}}}),
            "json: cannot unmarshal object into Go struct field PodSpec.spec.containers of type []v1.Container",
        ),
        ("", "Secret", json!({"data": {"a": "%"}}), "illegal base64 data at input byte 0"),
        (
            "",
            "Pod",
            json!({"status": {"startTime": ""}}),
            r#"parsing time "" as "2006-01-02T15:04:05Z07:00": cannot parse "" as "2006""#,
        ),
        (
            "",
            "Pod",
            json!({"spec": {"containers": [{"resources": {"limits": {"cpu": "a lot"}}}]}}),
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
        ),
    ];
    for (group, kind, value, message) in cases {
        let kind = schema::builtin(group, "v1", kind).unwrap();
        assert_eq!(schema::check_types(&kind, &value), Err(message.to_string()));
    }
}

#[test]
fn int_or_string_quantities_and_raw_extensions_are_accepted() {
    let cases = [
        ("", "Service", json!({"spec": {"ports": [{"targetPort": "http"}, {"targetPort": 80}]}})),
        ("", "Pod", json!({"spec": {"overhead": {"cpu": 1, "memory": "1Gi", "x": "1e3"}}})),
        ("apps", "ControllerRevision", json!({"data": {"any": [1, {"thing": null}]}})),
        ("", "Secret", json!({"data": {"a": "YQ==", "b": ""}})),
    ];
    for (group, kind, mut value) in cases {
        let kind = schema::builtin(group, "v1", kind).unwrap();
        assert_eq!(schema::check_types(&kind, &value), Ok(()));
        assert_eq!(schema::prune(&kind, &mut value), [""; 0]);
    }
    let revision = schema::builtin("apps", "v1", "ControllerRevision").unwrap();
    let mut value = json!({"data": {"any": [1, {"thing": null}]}});
    schema::prune(&revision, &mut value);
    assert_eq!(value, json!({"data": {"any": [1, {"thing": null}]}}));
}

#[test]
fn the_last_duplicate_field_is_kept_and_reported() {
    let parsed = schema::parse_json(br#"{"a":{"b":1,"b":2},"l":[{"x":1},{"x":1,"x":3,"x":4}]}"#);
    let parsed = parsed.unwrap();
    assert_eq!(parsed.value, json!({"a": {"b": 2}, "l": [{"x": 1}, {"x": 4}]}));
    let paths: Vec<&str> = parsed.duplicates.iter().map(|d| d.path.as_str()).collect();
    assert_eq!(paths, ["a.b", "l[1].x"]);
    let parsed = schema::parse_yaml("a:\n  b: 1\n  c: {d: 1, d: 2}\n  b: 3\n").unwrap();
    assert_eq!(parsed.value, json!({"a": {"b": 3, "c": {"d": 2}}}));
    let lines: Vec<_> = parsed.duplicates.iter().map(|d| (d.name.as_str(), d.line)).collect();
    assert_eq!(lines, [("d", Some(3)), ("b", Some(4))]);
    assert!(schema::parse_json(b"{} x").is_err());
}

#[test]
fn integer_fields_of_custom_resources_lose_a_zero_fraction() {
    let schema =
        schema::from_crd(&json!({"properties": {"a": {"type": "array", "items": {"type": "integer"}}}}));
    let mut object = schema::parse_json(br#"{"a": [2.0, 4e2, 2.5, 1e30]}"#).unwrap().value;
    schema::prune(&schema, &mut object);
    assert_eq!(object, json!({"a": [2, 400, 2.5, 1e30]}));
}

#[test]
fn yaml_is_read_as_version_1_1() {
    let table = [
        ("mode: 0644", json!({"mode": 420})),
        ("mode: 0o644", json!({"mode": 420})),
        ("mode: '0644'", json!({"mode": "0644"})),
        ("user: 1.00064e+09", json!({"user": 1_000_640_000})),
        ("n: [0, -010, 1_000, 089, 0x1F, 1.5]", json!({"n": [0, -8, 1000, 89, 31, 1.5]})),
        ("b: [yes, No, on, 'yes']", json!({"b": [true, false, true, "yes"]})),
        ("version: 1.2.3", json!({"version": "1.2.3"})),
        (
            "a: &a {x: 1, y2: [2]}\nb:\n  <<: *a\n  x: 3\nc: *a",
            json!({"a": {"x": 1, "y2": [2]}, "b": {"x": 3, "y2": [2]}, "c": {"x": 1, "y2": [2]}}),
        ),
    ];
    for (text, expected) in table {
        let parsed = schema::parse_yaml(text).unwrap();
        assert_eq!((parsed.value, parsed.duplicates), (expected, vec![]), "{text}");
    }
}
