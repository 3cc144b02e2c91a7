//! Invalid objects that an earlier release may have stored.

use api::json::{Value, json};
use api::writes::steps::{self, FieldValidation};
use api::{Ctx, Resource, Status, User};
use kinds::ResourceSet;

use super::table;

fn context(resource: &Resource) -> Ctx {
    Ctx {
        now: jiff::Timestamp::UNIX_EPOCH,
        uid: "00000000-0000-0000-0000-000000000001".into(),
        name_suffix: "bcdfg".into(),
        namespace: resource.namespaced.then(|| "answers".to_owned()),
        user: User::default(),
        dry_run: false,
    }
}

/// Returns the object as a server without validation would store it.
fn unvalidated(resource: &Resource, object: &Value) -> Result<Value, Status> {
    let body = object.to_string();
    let mut object =
        steps::decode(body.as_bytes(), "application/json", resource, FieldValidation::Ignore)?.object;
    steps::default(resource, &mut object);
    steps::prepare_create(resource, &mut object, &context(resource))?;
    object["metadata"]["resourceVersion"] = "7".into();
    object["metadata"]["finalizers"] = json!(["example.com/a"]);
    Ok(object)
}

fn update(resource: &Resource, old: &Value, patch: &Value) -> Result<(), Status> {
    let mut new = api::writes::patch::merge(old, patch);
    steps::default(resource, &mut new);
    steps::prepare_update(resource, None, &mut new, old, &context(resource))?;
    steps::validate_update(resource, None, &new, old).map(drop)
}

#[test]
fn objects_that_are_refused_today_can_be_labelled_and_finalized() {
    let resource_set = ResourceSet::builtin();
    let mut count = 0;
    let patch = json!({"metadata": {"labels": {"example.com/new": "a"}, "finalizers": null}});
    for group in table::read() {
        let version = group.object["apiVersion"].as_str().unwrap();
        let (api_group, version) = version.split_once('/').unwrap_or(("", version));
        let resource =
            resource_set.by_kind(api_group, version, group.object["kind"].as_str().unwrap()).unwrap();
        if resource.converts() || !resource.is_stored() {
            continue;
        }
        let refused = group.rows.iter().filter(|row| row.verb == "create" && row.response[0] == 422);
        // Objects are found by their names, which no release has accepted in an invalid form.
        for row in
            refused.filter(|row| row.pointer != "/metadata" && !row.pointer.starts_with("/metadata/name"))
        {
            let Ok(old) = unvalidated(resource, &row.apply_to(&group.object).into()) else { continue };
            if let Err(status) = update(resource, &old, &patch) {
                panic!("{} with {} = {}: {}", resource.kind, row.pointer, row.value, status.message);
            }
            count += 1;
        }
    }
    assert!(count > 2000, "only {count} objects");
}
