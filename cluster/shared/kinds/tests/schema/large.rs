//! Long lists: the time is linear in their length, not quadratic.

use std::time::Duration;

use api::field::MOST_ERRORS;
use api::json::{Value, json};
use api::writes::codec::PatchKind;
use api::writes::managed::{self, Writer};
use api::writes::steps::{apply_patch, default, validate_create, validate_update};
use api::{FieldError, Resource, Status, schema};
use kinds::ResourceSet;
use test_support::cpu_time;

const ITEMS: usize = 100_000;

/// CPU time of one thread. Quadratic algorithms take minutes in any build.
const LIMIT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 15 } else { 1 });

fn measured<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let before = cpu_time();
    let done = work();
    let took = cpu_time() - before;
    assert!(took < LIMIT, "{what}: {took:?}");
    done
}

fn list(item: impl Fn(usize) -> Value) -> Value {
    (0..ITEMS).map(item).collect()
}

fn resource(group: &str, version: &str, plural: &str) -> std::sync::Arc<Resource> {
    ResourceSet::builtin().get(group, version, plural).unwrap().clone()
}

fn writer(manager: &str) -> Writer<'_> {
    let now = "2024-01-01T00:00:00Z".parse().unwrap();
    Writer { manager, api_version: "v1", subresource: "", now, reset: &[] }
}

#[test]
#[ignore = "ci: measures the CPU time of large objects"]
fn owners_of_list_items() {
    let schema = schema::builtin("", "v1", "ConfigMap").unwrap();
    let lists = [
        ("finalizers", list(|i| format!("example.com/{i}").into())),
        ("ownerReferences", list(|i| json!({"uid": i.to_string()}))),
    ];
    for (field, items) in lists {
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c", field: items}});
        let mut backwards = object.clone();
        backwards["metadata"][field].as_array_mut().unwrap().reverse();
        let mut created = object.clone();
        let mut updated = backwards.clone();
        measured(&format!("create: {field}"), || managed::update(&schema, None, &mut created, &writer("a")));
        measured(&format!("update: {field}"), || {
            managed::update(&schema, Some(&created), &mut updated, &writer("b"));
        });
        let apply = |live: Option<&Value>, config: &Value, manager: &str| {
            measured(&format!("apply: {field}"), || {
                managed::apply(&schema, live, config.clone(), &writer(manager), false).unwrap()
            })
        };
        let applied = apply(None, &object, "a");
        let merged = apply(Some(&applied), &backwards, "b");
        assert_eq!(merged["metadata"][field], backwards["metadata"][field]);
        let overlaid =
            measured(&format!("overlay: {field}"), || managed::overlay(&schema, &object, &backwards));
        // The list of owners is atomic.
        assert!(overlaid.is_ok() || overlaid.unwrap_err().len() < 10_000);
    }
}

#[test]
fn the_number_of_managers_is_limited() {
    let entry = |i: usize| json!({"manager": i.to_string(), "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:data": {format!("f:{i}"): {}}}});
    let schema = schema::builtin("", "v1", "ConfigMap").unwrap();
    let mut object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"managedFields": list(entry)}});
    let old = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    measured("managers", || managed::update(&schema, Some(&old), &mut object, &writer("a")));
    assert!(object["metadata"]["managedFields"].as_array().unwrap().len() <= 11);
}

#[test]
#[ignore = "ci: measures the CPU time of large objects"]
fn lists_of_custom_resources() {
    let schema = schema::from_crd(&json!({"type": "object", "properties": {
        "set": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
        "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": {"type": "integer"}}}},
    }}));
    let object =
        json!({"set": list(|i| i.to_string().into()), "map": list(|i| json!({"k": i.to_string(), "v": 1}))});
    assert_eq!(measured("custom resource", || schema::validate(&schema, &object, None)), []);
    let changed = json!({"set": object["set"], "map": list(|i| json!({"k": i.to_string(), "v": 2}))});
    assert_eq!(measured("its update", || schema::validate(&schema, &changed, Some(&object))), []);
}

#[test]
#[ignore = "ci: measures the CPU time of large objects"]
fn patches_of_long_lists() {
    let pods = resource("", "v1", "pods");
    let names = |prefix: &str| list(|i| format!("{prefix}{i}").into());
    let keyed = |value: &str| list(|i| json!({"name": i.to_string(), "value": value}));
    let env = |env: Value| json!({"spec": {"containers": [{"name": "c", "env": env}]}});
    let deleted = list(|i| json!({"name": i.to_string(), "$patch": "delete"}));
    let backwards = list(|i| json!({"name": (ITEMS - 1 - i).to_string()}));
    let ordered = json!({"spec": {"containers": [{"name": "c", "$setElementOrder/env": backwards}]}});
    let finalizers = |list: Value| json!({"metadata": {"finalizers": list}});
    let removed = vec![json!({"op": "remove", "path": "/spec/containers/0/env/0"}); 10_000];
    let cases = [
        ("merged by key", PatchKind::Strategic, env(keyed("a")), env(keyed("b"))),
        ("deleted by key", PatchKind::Strategic, env(keyed("a")), env(deleted)),
        ("ordered by key", PatchKind::Strategic, env(keyed("a")), ordered),
        ("merged by value", PatchKind::Strategic, finalizers(names("a/")), finalizers(names("b/"))),
        (
            "deleted by value",
            PatchKind::Strategic,
            finalizers(names("a/")),
            json!({"metadata": {"$deleteFromPrimitiveList/finalizers": names("a/")}}),
        ),
        (
            "ordered by value",
            PatchKind::Strategic,
            json!({"unknown": names("a")}),
            json!({"$setElementOrder/unknown": names("a")}),
        ),
        ("retained keys", PatchKind::Strategic, json!({}), json!({"$retainKeys": names("a")})),
        ("JSON patch", PatchKind::Json, env(keyed("a")), removed.into()),
    ];
    for (what, kind, object, patch) in cases {
        let patch = patch.to_string();
        let patched = measured(what, || apply_patch(&pods, kind, &object, patch.as_bytes()));
        let patched = patched.unwrap_or_else(|why| panic!("{what}: {why}"));
        if kind == PatchKind::Json {
            let left = patched["spec"]["containers"][0]["env"].as_array().unwrap();
            assert_eq!((left.len(), &left[0]["name"]), (ITEMS - 10_000, &json!("10000")));
        }
    }
}

#[test]
#[ignore = "ci: measures the CPU time of large objects"]
fn validation_of_long_lists() {
    let container = |field: &str, list: Value| json!({"spec": {"containers": [{"name": "c", "image": "i", field: list}]}});
    let spec = |field: &str, list: Value| json!({"spec": {field: list}});
    let port = |i: usize| json!({"name": format!("p-{i}"), "containerPort": 1 + i % 60_000, "hostPort": 1 + i % 60_000, "hostIP": i.to_string(), "protocol": "TCP"});
    let named = |i: usize| json!({"name": i.to_string(), "image": "i"});
    let cases = [
        ("", "pods", container("env", list(named))),
        ("", "pods", container("ports", list(port))),
        ("", "pods", container("volumeMounts", list(|i| json!({"name": "v", "mountPath": i.to_string()})))),
        ("", "pods", spec("containers", list(named))),
        ("", "pods", spec("volumes", list(|i| json!({"name": i.to_string(), "emptyDir": {}})))),
        ("", "pods", spec("schedulingGates", list(named))),
        ("", "pods", spec("topologySpreadConstraints", list(|i| json!({"topologyKey": i.to_string()})))),
        ("", "services", spec("ports", list(|i| json!({"name": i.to_string(), "port": i, "nodePort": i})))),
        ("", "nodes", spec("taints", list(|i| json!({"key": i.to_string(), "effect": "NoSchedule"})))),
        ("", "resourcequotas", spec("scopes", list(|_| "x".into()))),
    ];
    for (group, plural, mut object) in cases {
        object["metadata"] = json!({"name": "n", "namespace": "n"});
        let resource = resource(group, "v1", plural);
        let what = format!("{plural} {}", &object.to_string()[..80]);
        default(&resource, &mut object);
        // The objects may be valid or not, but the error message must be short.
        let created = measured(&what, || validate_create(&resource, &object));
        let updated =
            measured(&format!("update of {what}"), || validate_update(&resource, None, &object, &object));
        for refused in [created, updated].into_iter().filter_map(Result::err) {
            assert!(refused.to_json().to_string().len() < 1 << 20, "{what}");
        }
    }
}

#[test]
fn error_responses_have_limited_size() {
    let config_maps = resource("", "v1", "configmaps");
    let mut object = json!({"metadata": {"name": "c", "namespace": "n"}});
    let labels = (0..ITEMS).map(|i| (i.to_string(), json!(format!("no label {i}"))));
    object["metadata"]["labels"] = Value::Object(labels.collect());
    let refused = measured("labels", || validate_create(&config_maps, &object)).unwrap_err();
    let answer = refused.to_json().to_string();
    assert!(answer.len() < 1 << 20, "{}", answer.len());
    let more = format!("and at least {} more", ITEMS - MOST_ERRORS);
    assert!(
        refused.message.ends_with(&format!("{more}]")),
        "{}",
        &refused.message[refused.message.len() - 100..]
    );
    let causes = &refused.details.as_ref().unwrap().causes;
    assert_eq!(causes.last().unwrap().message, more);
    // This applies to all quoted values.
    let long = FieldError::invalid("a", "\u{1}".repeat(3 << 20), "too long");
    let refused = Status::invalid("", "ConfigMap", "c", vec![long; 3]);
    assert!(refused.to_json().to_string().len() < 1 << 20);
    assert!(refused.message.ends_with("and at least 2 more]"));
}
