//! Reconciles bootstrap objects that exist already: adds missing rules, labels and selectors to roles and missing
//! subjects to bindings, unless the annotation `autoupdate` is `false` (as Kubernetes does). For FlowSchemas and
//! PriorityLevelConfigurations see `kinds::api_objects::flow_control::maintain`. A definition gets the spec of this release.

use api::Status;
use api::json::Value;
use api::writes::delete::DeleteOptions;
use api::writes::steps::default;
use kinds::api_objects::flow_control::maintain::revised;
use registry::authorization::{PolicyRule, uncovered};
use registry::pipeline::{Decoded, Writer};
use registry::write::{Stored, Write};

use registry::failure::Failure;

const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

pub(super) async fn reconcile_existing(
    writer: &Writer,
    write: &Write<'_>,
    name: &str,
    wanted: &Value,
) -> Result<(), Status> {
    let revise: fn(&str, &Value, &Value) -> Option<Value> = match write.storage.group.as_str() {
        "rbac.authorization.k8s.io" => |_, old, wanted| add_missing(old, wanted),
        "flowcontrol.apiserver.k8s.io" => revised,
        "apiextensions.k8s.io" => |_, old, wanted| {
            let mut next = old.clone();
            next["spec"] = wanted["spec"].clone();
            (next != *old).then_some(next)
        },
        _ => return Ok(()),
    };
    let stored = Stored::read(&writer.store.local_view().await?, &write.key(name))?;
    if let Some(old) = stored
        && write.storage.group == "rbac.authorization.k8s.io"
        && !is_protected(&old.value)
        && old.value["roleRef"] != wanted["roleRef"]
    {
        return replace(writer, write, name, wanted).await;
    }
    let mut wanted = wanted.clone();
    default(write.storage, &mut wanted);
    let wanted = &wanted;
    writer
        .attempt(|view| async move {
            let Some(old) = Stored::read(&view, &write.key(name))? else {
                return Err(Failure::Stale(write.not_found(name)));
            };
            let Some(next) = revise(&write.storage.plural, &old.value, wanted) else { return Ok(()) };
            let decoded = Decoded::new(write.resource, next, Vec::new());
            let valid = writer.prepare(decoded, write, &view, Some(&old)).await?;
            valid.update(writer, write, &view, old, false).await.map(|_| ())
        })
        .await
}

/// Replaces a binding that refers to another role, because `roleRef` is immutable.
async fn replace(writer: &Writer, write: &Write<'_>, name: &str, wanted: &Value) -> Result<(), Status> {
    let outcome = match writer.delete(write, name, &DeleteOptions::default()).await {
        Ok(_) => writer.create(write, wanted.clone()).await.map(|_| ()),
        Err(status) => Err(status),
    };
    match outcome {
        // Another replica did it first.
        Err(status) if matches!(&*status.reason, "NotFound" | "AlreadyExists") => Ok(()),
        other => other,
    }
}

/// Returns the object with the missing parts added; none if nothing is missing or the object is protected.
fn add_missing(old: &Value, wanted: &Value) -> Option<Value> {
    if is_protected(old) {
        return None;
    }
    let mut next = old.clone();
    for field in ["labels", "annotations"] {
        for (key, value) in wanted["metadata"][field].as_object().into_iter().flatten() {
            if old["metadata"][field][key].is_null() {
                next["metadata"][field][key] = value.clone();
            }
        }
    }
    let selectors = "/aggregationRule/clusterRoleSelectors";
    if let Some(list) = add_missing_items(old, wanted, selectors) {
        next["aggregationRule"]["clusterRoleSelectors"] = list.into();
    }
    // The rules of an aggregated role are managed by a controller.
    let aggregates = next["aggregationRule"].is_object();
    if wanted["rules"].is_array() && !aggregates {
        let rules =
            |v: &Value| api::json::from_value::<Vec<PolicyRule>>(v["rules"].clone()).unwrap_or_default();
        let mut current = rules(old);
        let wanted = rules(wanted);
        let missing: Vec<PolicyRule> =
            wanted.into_iter().filter(|r| !uncovered(&current, std::slice::from_ref(r)).is_empty()).collect();
        if !missing.is_empty() {
            current.extend(missing);
            next["rules"] = api::json::to_value(current).ok()?;
        }
    }
    if let Some(list) = add_missing_items(old, wanted, "/subjects") {
        next["subjects"] = list.into();
    }
    (next != *old).then_some(next)
}

/// Returns whether a user has disabled automatic updates of this object.
fn is_protected(object: &Value) -> bool {
    object["metadata"]["annotations"][AUTO_UPDATE] == "false"
}

/// Returns the list with the missing items added; none if nothing is missing.
fn add_missing_items(old: &Value, wanted: &Value, path: &str) -> Option<Vec<Value>> {
    let list = |v: &Value| v.pointer(path).and_then(Value::as_array).cloned().unwrap_or_default();
    let mut current = list(old);
    let missing: Vec<Value> = list(wanted).into_iter().filter(|one| !current.contains(one)).collect();
    current.extend(missing.iter().cloned());
    (!missing.is_empty()).then_some(current)
}

#[cfg(test)]
mod tests {
    use api::json::json;

    use super::*;

    #[test]
    fn missing_parts_are_added_and_others_kept() {
        let rule = |verb: &str| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"]});
        let wanted = json!({
            "metadata": {"labels": {"a": "1"}, "annotations": {AUTO_UPDATE: "true"}},
            "rules": [rule("get"), rule("list")],
        });
        let old =
            json!({"metadata": {"labels": {"a": "mine", "b": "2"}}, "rules": [rule("watch"), rule("get")]});
        let next = add_missing(&old, &wanted).unwrap();
        assert_eq!(next["metadata"]["labels"], json!({"a": "mine", "b": "2"}));
        assert_eq!(next["metadata"]["annotations"][AUTO_UPDATE], "true");
        assert_eq!(next["rules"], json!([rule("watch"), rule("get"), rule("list")]));
        assert_eq!(add_missing(&next, &wanted), None);
        let mut theirs = old;
        theirs["metadata"]["annotations"][AUTO_UPDATE] = "false".into();
        assert_eq!(add_missing(&theirs, &wanted), None);
    }

    #[test]
    fn missing_subjects_and_selectors_are_added() {
        let subject = |name: &str| json!({"kind": "Group", "name": name});
        let wanted = json!({"subjects": [subject("a"), subject("b")]});
        let next = add_missing(&json!({"subjects": [subject("b"), subject("c")]}), &wanted).unwrap();
        assert_eq!(next["subjects"], json!([subject("b"), subject("c"), subject("a")]));
        let selector = |name: &str| json!({"matchLabels": {name: "true"}});
        let wanted = json!({"rules": [], "aggregationRule": {"clusterRoleSelectors": [selector("x")]}});
        let old = json!({"aggregationRule": {"clusterRoleSelectors": [selector("y")]}});
        let next = add_missing(&old, &wanted).unwrap();
        assert_eq!(next["aggregationRule"]["clusterRoleSelectors"], json!([selector("y"), selector("x")]));
    }
}
