//! Built-in kinds in all stages of a request. The expectations are Kubernetes' behaviour.

mod configuration;
mod custom;
mod deletion;
mod devices;
mod metadata;
mod more_rules;
mod pod_groups;
mod pods;
mod rules;
mod services;
mod sizes;
mod tables;
mod versions;
mod warnings;
mod workloads;

use std::sync::{Arc, LazyLock};

use api::json::Value;
use api::writes::steps::{self, FieldValidation, decode, default, prepare_create, prepare_update};
use api::{Ctx, Resource, Status, User};
use kinds::ResourceSet;

static REGISTRY: LazyLock<ResourceSet> = LazyLock::new(ResourceSet::builtin);

/// Fixed time for all tests.
pub const NOW: &str = "2026-01-02T03:04:05Z";

/// Converts YAML to JSON, for readable tables (`n` is a name in it, not a boolean).
pub fn yaml(text: &str) -> Value {
    let options = serde_saphyr::options! { strict_booleans: true };
    serde_saphyr::from_str_with_options(text, options).expect("the test's YAML is well-formed")
}

/// Returns a built-in resource by `GROUP/VERSION/PLURAL`.
pub fn resource(path: &str) -> Arc<Resource> {
    let parts: Vec<&str> = path.split('/').collect();
    let [group, version, plural] = parts[..] else {
        panic!("{path} is no GROUP/VERSION/PLURAL");
    };
    REGISTRY.get(group, version, plural).expect("a built-in resource").clone()
}

pub fn ctx(r: &Resource) -> Ctx {
    Ctx {
        now: NOW.parse().expect("a time"),
        uid: "00000000-0000-0000-0000-000000000001".into(),
        name_suffix: "bcdfg".into(),
        namespace: r.namespaced.then(|| "ns".to_owned()),
        user: User { name: "jane".into(), groups: vec!["dev".into()], ..User::default() },
        dry_run: false,
    }
}

/// Runs all stages of a create.
pub fn create(path: &str, body: &str) -> Result<Value, Status> {
    create_in(&resource(path), &yaml(body))
}

pub fn create_in(r: &Resource, body: &Value) -> Result<Value, Status> {
    create_warned(r, body).map(|(object, _)| object)
}

/// Same as [`create_in`], but also returns the warnings.
pub fn create_warned(r: &Resource, body: &Value) -> Result<(Value, Vec<String>), Status> {
    let body = body.to_string();
    let decoded = decode(body.as_bytes(), "application/json", r, FieldValidation::Strict)?;
    let mut object = r.convert_to_stored(decoded.object);
    default(r, &mut object);
    prepare_create(r, &mut object, &ctx(r))?;
    steps::validate_requested(r, &object, None)?;
    let warnings = steps::validate_create(r, &object)?;
    object["metadata"]["resourceVersion"] = "7".into();
    Ok((object, warnings))
}

/// Runs all stages of an update of a stored object.
pub fn update(
    path: &str,
    subresource: Option<&str>,
    old: &Value,
    change: impl FnOnce(&mut Value),
) -> Result<Value, Status> {
    update_in(&resource(path), subresource, old, change)
}

pub fn update_in(
    r: &Resource,
    subresource: Option<&str>,
    old: &Value,
    change: impl FnOnce(&mut Value),
) -> Result<Value, Status> {
    let mut new = old.clone();
    change(&mut new);
    default(r, &mut new);
    prepare_update(r, subresource, &mut new, old, &ctx(r))?;
    steps::validate_requested(r, &new, Some(old))?;
    steps::validate_update(r, subresource, &new, old)?;
    Ok(new)
}

/// Returns the message of the error.
pub fn refusal(result: Result<Value, Status>) -> String {
    result.expect_err("a refusal").message
}
