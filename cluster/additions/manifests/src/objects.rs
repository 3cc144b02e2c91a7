//! Requests for objects of any kind.

use anyhow::{Result, anyhow, bail, ensure};
use api::json::Value;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::discovery::{self, Scope};

pub const FIELD_MANAGER: &str = "trireme-manifests";

/// Applies objects on the server side, also after one has failed.
pub async fn apply_all(client: &kube::Client, objects: &[Value], manager: &str) -> Result<()> {
    let mut kinds = Kinds::new(client);
    let mut failures = Failures::default();
    for object in objects {
        failures.add(object, kinds.apply(object, manager).await);
    }
    failures.into_result()
}

/// Errors of the objects of one file.
#[derive(Default)]
pub struct Failures {
    reasons: Vec<String>,
    /// The API has refused an object for its content. Other errors may end by themselves.
    pub has_invalid: bool,
}

impl Failures {
    pub fn add(&mut self, object: &Value, result: Result<()>) {
        let Err(error) = result else { return };
        self.has_invalid |= error.downcast_ref().is_some_and(is_invalid);
        let reason = error.downcast::<kube::Error>().map_or_else(|other| other.to_string(), message);
        self.reasons.push(format!("{} {}: {reason}", text(object, "/kind"), name(object)));
    }

    pub fn into_result(self) -> Result<()> {
        if self.reasons.is_empty() { Ok(()) } else { bail!("{}", self.reasons.join("; ")) }
    }
}

/// Results of discovery.
pub struct Kinds {
    pub client: kube::Client,
    known: Vec<(ApiResource, Scope)>,
}

impl Kinds {
    pub fn new(client: &kube::Client) -> Kinds {
        Kinds { client: client.clone(), known: Vec::new() }
    }

    /// Applies an object on the server side.
    pub async fn apply(&mut self, object: &Value, manager: &str) -> Result<()> {
        let api = self.api(object).await?;
        let applied = api.patch(name(object), &apply_params(manager), &Patch::Apply(object)).await?;
        ensure!(
            applied.metadata.deletion_timestamp.is_none(),
            "it is being deleted, and is created again when it is gone"
        );
        Ok(())
    }

    /// Returns the client for the kind and the namespace of an object.
    pub async fn api(&mut self, object: &Value) -> Result<client::Api<DynamicObject>> {
        let (resource, scope) = self.find(text(object, "/apiVersion"), text(object, "/kind")).await?;
        let client = self.client.clone();
        Ok(match (scope, text(object, "/metadata/namespace")) {
            (Scope::Cluster, _) => client::Api::all_with(client, &resource),
            (Scope::Namespaced, "") => {
                client::Api::namespaced_with(client, self.client.default_namespace(), &resource)
            }
            (Scope::Namespaced, namespace) => client::Api::namespaced_with(client, namespace, &resource),
        })
    }

    async fn find(&mut self, api_version: &str, kind: &str) -> Result<(ApiResource, Scope)> {
        let known = self
            .known
            .iter()
            .find(|(resource, _)| resource.api_version == api_version && resource.kind == kind);
        if let Some(known) = known {
            return Ok(known.clone());
        }
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let found = discovery::pinned_kind(&self.client, &GroupVersionKind::gvk(group, version, kind)).await;
        let (resource, capabilities) =
            found.map_err(|error| anyhow!("cannot find this kind in {api_version}: {}", message(error)))?;
        self.known.push((resource.clone(), capabilities.scope.clone()));
        Ok((resource, capabilities.scope))
    }
}

pub fn apply_params(manager: &str) -> PatchParams {
    PatchParams::apply(manager).force().validation_strict()
}

/// Returns the string at a JSON pointer; empty if there is none.
pub fn text<'o>(object: &'o Value, pointer: &str) -> &'o str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn name(object: &Value) -> &str {
    text(object, "/metadata/name")
}

/// Returns the kind, namespace and name. The record of runs stores this text.
pub fn identity(object: &Value) -> String {
    let namespace = Some(text(object, "/metadata/namespace")).filter(|name| !name.is_empty());
    format!("{}/{}/{}", text(object, "/kind"), namespace.unwrap_or("default"), name(object))
}

pub fn is_invalid(error: &kube::Error) -> bool {
    is_mistyped(error) || matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 422))
}

/// As in Kubernetes, an unknown field in an applied object has the status 500.
pub fn is_mistyped(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.message.contains("failed to create typed patch object"))
}

fn message(error: kube::Error) -> String {
    match error {
        kube::Error::Discovery(kube::error::DiscoveryError::MissingKind(_)) => {
            "check the spelling of `kind` and `apiVersion` with `kubectl api-resources`".to_owned()
        }
        other => client::error_message(&other),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_mistyped_kind_gets_advice() {
        let error = kube::error::DiscoveryError::MissingKind("GroupVersionKind".to_owned());
        assert!(super::message(kube::Error::Discovery(error)).starts_with("check the spelling"));
    }
}
