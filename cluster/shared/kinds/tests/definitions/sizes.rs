//! Limits of the lists in objects, and of patterns in definitions and claims.

use std::time::Duration;

use api::json::{Value, json};
use api::writes::steps::{default, validate_create};
use test_support::cpu_time;

use super::{create_in, refusal, resource, update, update_in};

const POD: &str = "/v1/pods";
const POLICY: &str = "networking.k8s.io/v1/networkpolicies";
const CLAIM: &str = "resource.k8s.io/v1/resourceclaims";
const DEFINITION: &str = "apiextensions.k8s.io/v1/customresourcedefinitions";

fn list(count: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..count).map(item).collect()
}

fn labels(count: usize) -> Value {
    (0..count).map(|n| (format!("k{n}"), json!("v"))).collect()
}

fn object(spec: Value) -> Value {
    json!({"metadata": {"name": "x"}, "spec": spec})
}

fn pod(field: &str, value: Value) -> Value {
    let mut pod = object(json!({"containers": [{"name": "c", "image": "i"}]}));
    pod["spec"][field] = value;
    pod
}

fn container(field: &str, value: Value) -> Value {
    let mut pod = pod("volumes", json!([{"name": "v"}]));
    pod["spec"]["containers"][0][field] = value;
    pod
}

fn job(field: &str, value: Value) -> Value {
    let template = json!({"spec": pod("restartPolicy", json!("Never"))["spec"]});
    json!({"completionMode": "Indexed", "completions": 9, "template": template, field: value})
}

fn claim(expressions: impl Iterator<Item = String>) -> Value {
    let selectors: Vec<_> =
        expressions.map(|expression| json!({"cel": {"expression": expression}})).collect();
    object(
        json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c", "selectors": selectors}}]}}),
    )
}

/// Resource, limit, its unit, and a valid object of a given size.
type Row = (&'static str, usize, &'static str, fn(usize) -> Value);

const LIMITS: &[Row] = &[
    (POD, 500, "containers", |n| {
        pod("containers", list(n, |i| json!({"name": format!("c{i}"), "image": "i"})))
    }),
    (POD, 1000, "items", |n| pod("volumes", list(n, |i| json!({"name": format!("v{i}")})))),
    (POD, 1000, "items", |n| pod("tolerations", list(n, |i| json!({"key": format!("k{i}")})))),
    (
        POD,
        1000,
        "items",
        |n| json!({"metadata": {"name": "x", "labels": labels(n)}, "spec": pod("hostname", json!("h"))["spec"]}),
    ),
    (POD, 10_000, "volume mounts", |n| {
        container("volumeMounts", list(n, |i| json!({"name": "v", "mountPath": format!("/{i}")})))
    }),
    // With its defaults, the pod has 14 other values.
    (POD, 100_000, "values", |n| container("args", list(n - 14, |_| json!("a")))),
    (POD, 20_000, "ports", |n| container("ports", list(n, |i| json!({"containerPort": i + 1})))),
    (POD, 1000, "ConfigMaps and Secrets", |n| {
        container("envFrom", list(n, |i| json!({"secretRef": {"name": format!("s{i}")}})))
    }),
    (POD, 10_000, "values in affinity", |n| pod("nodeSelector", labels(n))),
    (POD, 100, "pod affinity terms", |n| {
        let terms = list(n, |i| json!({"topologyKey": format!("k{i}")}));
        pod("affinity", json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}))
    }),
    ("apps/v1/statefulsets", 100, "items", |n| {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}});
        let claims = list(n, |i| json!({"metadata": {"name": format!("c{i}")}, "spec": spec}));
        let template =
            json!({"metadata": {"labels": labels(1)}, "spec": pod("hostname", json!("h"))["spec"]});
        object(
            json!({"selector": {"matchLabels": labels(1)}, "template": template, "volumeClaimTemplates": claims}),
        )
    }),
    ("apps/v1/deployments", 1000, "items", |n| {
        let spec = &pod("volumes", list(n, |i| json!({"name": format!("v{i}")})))["spec"];
        object(
            json!({"selector": {"matchLabels": labels(1)}, "template": {"metadata": {"labels": labels(1)}, "spec": spec}}),
        )
    }),
    ("batch/v1/jobs", 20, "items", |n| {
        object(job("successPolicy", json!({"rules": list(n, |_| json!({"succeededCount": 1}))})))
    }),
    ("batch/v1/cronjobs", 20, "items", |n| {
        let rules =
            list(n, |_| json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}));
        object(
            json!({"schedule": "@daily", "jobTemplate": {"spec": job("podFailurePolicy", json!({"rules": rules}))}}),
        )
    }),
    ("batch/v1/cronjobs", 1000, "bytes", |n| {
        object(
            json!({"schedule": format!("1{}* * * *", " ".repeat(n - 8)), "jobTemplate": {"spec": job("parallelism", json!(1))}}),
        )
    }),
    ("/v1/services", 20_000, "items", |n| {
        object(json!({"ports": list(n, |i| json!({"name": format!("p{i}"), "port": i + 1}))}))
    }),
    ("/v1/services", 20_000, "combinations", |n| {
        let ips = list(n, |i| json!(format!("198.18.{}.{}", i / 256, i % 256)));
        object(json!({"ports": [{"port": 80}], "externalIPs": ips}))
    }),
    ("policy/v1/poddisruptionbudgets", 1000, "values", |n| {
        object(json!({"selector": {"matchLabels": labels(n)}}))
    }),
    ("autoscaling/v2/horizontalpodautoscalers", 100, "items", |n| {
        let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 1}}});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        object(json!({"scaleTargetRef": target, "maxReplicas": 2, "metrics": list(n, |_| metric.clone())}))
    }),
    (POLICY, 1000, "rules", |n| object(json!({"ingress": list(n, |i| json!({"ports": [{"port": i + 1}]}))}))),
    (POLICY, 10_000, "values in the selectors", |n| {
        object(json!({"egress": [{"to": list(n, |_| json!({"podSelector": {}}))}]}))
    }),
    (CLAIM, 32 << 10, "bytes of CEL", |n| {
        claim([8192, 8192, 8192, n - 3 * 8192].into_iter().map(|bytes| format!("{:bytes$}", "true")))
    }),
];

#[test]
fn objects_are_accepted_up_to_their_limits_and_refused_at_once_above() {
    for (path, limit, unit, of_size) in LIMITS {
        let r = resource(path);
        let start = cpu_time();
        create_in(&r, &of_size(*limit))
            .unwrap_or_else(|status| panic!("{path} {unit}: {:.300}", status.message));
        assert!(cpu_time() - start < Duration::from_secs(3), "{path} {unit}: {:?}", cpu_time() - start);
        let mut above = of_size(limit + 1);
        default(&r, &mut above);
        let start = cpu_time();
        let message = validate_create(&r, &above).unwrap_err().message;
        assert!(cpu_time() - start < Duration::from_millis(100), "{path} {unit}");
        assert!(
            message.contains(&format!("Too many: {}: must have at most {limit} {unit}", limit + 1)),
            "{message}"
        );
    }
}

#[test]
fn a_stored_object_above_a_limit_can_change_but_not_grow() {
    let rules = |count| list(count, |_| json!({}));
    let mut stored = create_in(&resource(POLICY), &object(json!({}))).unwrap();
    stored["spec"]["ingress"] = rules(1500);
    update(POLICY, None, &stored, |new| new["metadata"]["labels"] = labels(1)).unwrap();
    update(POLICY, None, &stored, |new| new["spec"]["ingress"] = rules(1499)).unwrap();
    let grown = update(POLICY, None, &stored, |new| new["spec"]["egress"] = rules(1));
    assert!(refusal(grown).contains("at most 1000 rules"));
}

#[test]
fn the_patterns_of_a_device_selector_cost_in_proportion_to_its_length() {
    let matches = |pattern: &str| claim([format!("device.driver.matches(r'{pattern}')")].into_iter());
    create_in(&resource(CLAIM), &matches(r"^[a-z0-9.-]{1,253}\pL$")).unwrap();
    let refused = refusal(create_in(&resource(CLAIM), &matches(r"\pL{99}")));
    assert!(refused.contains("regular expression exceeds the limit of 6600"), "{refused}");
}

#[test]
fn a_stored_pattern_above_the_limits_stays_but_accepts_no_new_value() {
    let costly = format!("(?i){}", r"[\S]".repeat(300));
    let schema = |pattern: &str| json!({"type": "object", "properties": {"name": {"type": "string", "pattern": pattern}}});
    let definition = |pattern: &str| {
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema(pattern)}});
        json!({"metadata": {"name": "as.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": "as", "kind": "A"}, "versions": [version]}})
    };
    let r = resource(DEFINITION);
    assert!(refusal(create_in(&r, &definition(&costly))).contains("exceeds the limit of 8 classes"));
    let mut stored = create_in(&r, &definition("a")).unwrap();
    stored["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = schema(&costly);
    update_in(&r, None, &stored, |new| {
        new["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["description"] = json!("d")
    })
    .unwrap();
    let schema = api::schema::from_crd(&schema(&costly));
    let value = json!({"name": "a"});
    assert!(api::schema::validate(&schema, &value, None)[0].detail.contains("exceeds the limit"));
    assert_eq!(api::schema::validate(&schema, &value, Some(&value)), []);
}

#[test]
fn json_that_is_sent_as_yaml_has_the_limits_of_yaml() {
    let parse = |list: String| {
        api::writes::codec::parse_body(format!(r#"{{"a":{list}}}"#).as_bytes(), "application/yaml")
    };
    let long = |n: usize| format!("[{}0]", "0,".repeat(n));
    let deep = |n: usize| "[".repeat(n) + &"]".repeat(n);
    assert!(parse(long(1000)).is_ok() && parse(deep(40)).is_ok());
    assert!(parse(long(260_000)).is_err() && parse(deep(100)).is_err());
}
