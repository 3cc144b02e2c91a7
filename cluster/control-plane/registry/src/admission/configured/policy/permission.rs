//! Writing a policy or binding requires permission to read its parameters: the server reads them with its own
//! permissions, and messages, warnings and audit annotations can contain their content.

use api::json::Value;
use api::{FieldError, Status};

use super::index::{MUTATING, VALIDATING};
use crate::admission::Attributes;
use crate::authorization::{self, Target};
use api::user::MASTERS;

/// Group, version and plural of a parameter's resource.
type ParamResource = (String, String, String);

/// Authorizes a new or changed policy or binding, like Kubernetes.
///
/// # Errors
/// 422 unless the user may get all objects of a policy's `paramKind`, or get or list the objects in a binding's
/// `paramRef`.
pub(crate) async fn check(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    if attributes.write.user.is_in(MASTERS) {
        return Ok(());
    }
    match attributes.write.storage.kind.as_str() {
        "ValidatingAdmissionPolicy" | "MutatingAdmissionPolicy" => policy(attributes, object).await,
        "ValidatingAdmissionPolicyBinding" => binding(attributes, object, VALIDATING).await,
        "MutatingAdmissionPolicyBinding" => binding(attributes, object, MUTATING).await,
        _ => Ok(()),
    }
}

async fn policy(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let kind = &object["spec"]["paramKind"];
    if kind.is_null() || attributes.old.is_some_and(|old| old["spec"]["paramKind"] == *kind) {
        return Ok(());
    }
    if may(attributes, "get", &resource_of(attributes, kind), "*", "*").await? {
        return Ok(());
    }
    let text = |field: &str| kind[field].as_str().unwrap_or_default();
    let why = format!(
        "user {:?} must have \"get\" permission on all objects of the referenced paramKind (kind={}, apiVersion={})",
        attributes.write.user.name,
        text("kind"),
        text("apiVersion")
    );
    Err(refused(attributes, "spec.paramKind", why))
}

async fn binding(attributes: &Attributes<'_>, object: &Value, policies: &str) -> Result<(), Status> {
    let spec = &object["spec"];
    let same = |old: &Value| ["paramRef", "policyName"].iter().all(|f| old["spec"][f] == spec[f]);
    if spec["paramRef"].is_null() || attributes.old.is_some_and(same) {
        return Ok(());
    }
    let policy = spec["policyName"].as_str().unwrap_or_default();
    let policy = attributes.view.get(&format!("{policies}{policy}"));
    let policy: Value = policy.map(|policy| policy.parse_value()).transpose()?.unwrap_or_default();
    let resource = resource_of(attributes, &policy["spec"]["paramKind"]);
    let text = |field: &str| spec["paramRef"][field].as_str().unwrap_or_default();
    let name = text("name");
    let namespace = text("namespace");
    let verb = if name.is_empty() { "list" } else { "get" };
    if may(attributes, verb, &resource, namespace, name).await? {
        return Ok(());
    }
    let user = &attributes.write.user.name;
    let why = format!("user {user:?} does not have {verb:?} permission on the object referenced by paramRef");
    Err(refused(attributes, "spec.paramRef", why))
}

/// Returns the resource of a `paramKind`. Unknown parts are `*`, so that permission for everything is required.
fn resource_of(attributes: &Attributes<'_>, param_kind: &Value) -> ParamResource {
    let all = || "*".to_owned();
    let Some(api_version) = param_kind["apiVersion"].as_str() else { return (all(), all(), all()) };
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let kind = param_kind["kind"].as_str().unwrap_or_default();
    let serving = attributes.handles.served.get();
    let plural =
        serving.resource_set.by_kind(group, version, kind).map(|resource| resource.plural.to_string());
    (group.to_owned(), version.to_owned(), plural.unwrap_or_else(all))
}

async fn may(
    attributes: &Attributes<'_>,
    verb: &str,
    (group, version, plural): &ParamResource,
    namespace: &str,
    name: &str,
) -> Result<bool, Status> {
    let write = attributes.write;
    let target = Target::resource(group, plural, namespace, name).with(version, "");
    let access = authorization::Attributes { verb, target };
    Ok(attributes.handles.authorizer.authorize(write.user, &access).await?.is_allowed())
}

fn refused(attributes: &Attributes<'_>, field: &str, why: String) -> Status {
    let resource = attributes.write.resource;
    Status::invalid(&resource.group, &resource.kind, attributes.name, vec![FieldError::forbidden(field, why)])
}
