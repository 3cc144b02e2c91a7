//! Parameters of a policy, selected by its binding.

use std::sync::Arc;

use crate::storage::Object;
use api::Resource;
use api::json::Value;
use api::selector::LabelSelector;

use super::super::Attributes;
use super::index::ParamRef;
use crate::convert;

/// Maximum number of parameters per binding, because each causes an evaluation.
const MAX_PARAMS: usize = 1000;

/// Returns the resource of a `paramKind`; none for a policy without parameters.
pub(super) fn kind(
    attributes: &Attributes<'_>,
    param_kind: Option<&(String, String)>,
) -> Result<Option<Arc<Resource>>, String> {
    let Some((api_version, kind)) = param_kind else { return Ok(None) };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let serving = attributes.handles.served.get();
    let found = serving.registry.by_kind(group, version, kind).filter(|resource| resource.is_stored());
    match found {
        Some(resource) => Ok(Some(resource.clone())),
        None => {
            Err(format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'"))
        }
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
    if !param.namespace.is_empty() && !resource.namespaced {
        return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned());
    }
    let namespace = match (resource.namespaced, param.namespace.as_str()) {
        (false, _) => "",
        (true, "") if attributes.namespace().is_empty() => {
            let why =
                "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources";
            return Err(why.to_owned());
        }
        (true, "") => attributes.namespace(),
        (true, namespace) => namespace,
    };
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

fn stored(
    attributes: &Attributes<'_>,
    resource: &Resource,
    namespace: &str,
    param: &ParamRef,
) -> Vec<Object> {
    let view = attributes.view;
    match param.name.as_str() {
        "" => {
            let prefix = match namespace {
                "" => resource.key_prefix(),
                namespace => format!("{}{namespace}/", resource.key_prefix()),
            };
            view.range(&prefix, None).collect()
        }
        name => view.get(&resource.key(namespace, name)).into_iter().collect(),
    }
}
