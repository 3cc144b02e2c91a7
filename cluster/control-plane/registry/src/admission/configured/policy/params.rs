//! Parameters of a policy, selected by its binding.

use std::sync::Arc;

use crate::storage::{Object, View};
use api::json::Value;
use api::selector::LabelSelector;
use api::{Resource, Status};
use kinds::ResourceSet;

use super::index::{Bound, ParamRef, Policies};
use crate::admission::{Attributes, unreadable};
use crate::convert;
use crate::encryption::DecryptError;

/// Maximum number of parameters per binding, because each causes an evaluation.
const MAX_PARAMS: usize = 1000;

/// Returns the resource of a `paramKind`; none for a policy without parameters.
pub(super) fn kind(
    attributes: &Attributes<'_>,
    param_kind: Option<&(String, String)>,
) -> Result<Option<Arc<Resource>>, String> {
    let Some((api_version, kind)) = param_kind else { return Ok(None) };
    match find(&attributes.handles.served.get().resource_set, api_version, kind) {
        Some(resource) => Ok(Some(resource.clone())),
        None => {
            let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
            Err(format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'"))
        }
    }
}

fn find<'r>(resource_set: &'r ResourceSet, api_version: &str, kind: &str) -> Option<&'r Arc<Resource>> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    resource_set.by_kind(group, version, kind).filter(|resource| resource.is_stored())
}

/// Fails if this server lacks the key of an object that a binding may select as a parameter.
pub(crate) fn check_keys(
    policies: &Policies,
    resource_set: &ResourceSet,
    view: &View,
) -> Result<(), DecryptError> {
    fn check<P>(bound: &Bound<P>, resource_set: &ResourceSet, view: &View) -> Result<(), DecryptError> {
        let kind = bound.policy.param_kind.as_ref();
        let Some(resource) = kind.and_then(|(version, kind)| find(resource_set, version, kind)) else {
            return Ok(());
        };
        for param in bound.bindings.iter().filter_map(|binding| binding.param_ref.as_ref()) {
            let is_named =
                |object: &Object| param.name.is_empty() || object.key.rsplit('/').next() == Some(&param.name);
            let prefix = prefix(resource, &param.namespace);
            view.range(&prefix, None).filter(is_named).try_for_each(|object| object.check_key())?;
        }
        Ok(())
    }
    if !view.lacks_key() {
        return Ok(());
    }
    policies.validating.iter().try_for_each(|bound| check(bound, resource_set, view))?;
    policies.mutating.iter().try_for_each(|bound| check(bound, resource_set, view))
}

/// Refuses a request if a parameter cannot be decrypted. The failure policy does not apply: the fault is the server's.
pub(super) fn check_readable(
    attributes: &Attributes<'_>,
    resource: Option<&Arc<Resource>>,
    param_ref: Option<&ParamRef>,
) -> Result<(), Status> {
    let Some((resource, param)) = resource.zip(param_ref) else { return Ok(()) };
    // `collect` reports a wrong configuration.
    let Ok(namespace) = namespace(attributes, resource, param) else { return Ok(()) };
    let objects = stored(attributes, resource, namespace, param);
    let mut encrypted = objects.iter().filter(|object| object.is_encrypted());
    match encrypted.find_map(|object| object.bytes().err()) {
        Some(error) if !unreadable::is_exempt(attributes) => Err(unreadable::refusal(&error)),
        _ => Ok(()),
    }
}

/// Returns the parameters with which the policy is evaluated, one after another; a single null if the policy or
/// binding has none. An error means that the configuration is wrong.
pub(super) async fn collect(
    attributes: &Attributes<'_>,
    resource: Option<&Arc<Resource>>,
    param_ref: Option<&ParamRef>,
) -> Result<Vec<Value>, String> {
    let (Some(resource), Some(param)) = (resource, param_ref) else { return Ok(vec![Value::Null]) };
    let namespace = namespace(attributes, resource, param)?;
    let objects = stored(attributes, resource, namespace, param);
    let mut found = convert::served_objects(&attributes.handles.webhooks, resource, &objects)
        .await
        .map_err(|status| status.message)?;
    if param.name.is_empty()
        && let Some(selector) = LabelSelector::from_value(&param.selector)?
    {
        found.retain(|object| selector.matches_map(&object["metadata"]["labels"]));
    }
    match found.len() {
        0 if param.must_exist => {
            Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned())
        }
        n if n > MAX_PARAMS => Err(format!("more than {MAX_PARAMS} params found for policy binding")),
        _ => Ok(found),
    }
}

/// Returns the namespace of a binding's parameters; empty if they are cluster-scoped.
fn namespace<'a>(
    attributes: &'a Attributes<'_>,
    resource: &Resource,
    param: &'a ParamRef,
) -> Result<&'a str, &'static str> {
    match (resource.namespaced, param.namespace.as_str()) {
        (false, "") => Ok(""),
        (false, _) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`"),
        (true, "") if attributes.namespace().is_empty() => {
            Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")
        }
        (true, "") => Ok(attributes.namespace()),
        (true, namespace) => Ok(namespace),
    }
}

fn prefix(resource: &Resource, namespace: &str) -> String {
    match namespace {
        "" => resource.key_prefix(),
        namespace => format!("{}{namespace}/", resource.key_prefix()),
    }
}

fn stored(
    attributes: &Attributes<'_>,
    resource: &Resource,
    namespace: &str,
    param: &ParamRef,
) -> Vec<Object> {
    let view = attributes.view;
    match param.name.as_str() {
        "" => view.range(&prefix(resource, namespace), None).collect(),
        name => view.get(&resource.key(namespace, name)).into_iter().collect(),
    }
}
