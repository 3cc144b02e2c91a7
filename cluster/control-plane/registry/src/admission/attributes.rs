//! Admission attributes of a request, as in Kubernetes.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::storage::View;
use api::json::{Value, json};
use api::writes::delete::DeleteOptions;
use api::writes::scale;
use api::{Resource, Status};

use super::enabled::Plugin;
use super::handles::Handles;
use crate::convert;
use crate::request::latency::WaitTime;
use crate::request::notes::Notes;
use crate::write::{Operation, Write};

/// Kinds of `admissionregistration.k8s.io` for which no webhook or policy is called: otherwise a faulty one could
/// prevent its own repair.
const EXEMPT: [&str; 6] = [
    "ValidatingWebhookConfiguration",
    "MutatingWebhookConfiguration",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionPolicyBinding",
];

/// Reviews, which are never stored. A webhook or policy for them could lock out all users.
pub(crate) const REVIEWS: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// Everything about a request except the object, which the admission stages change.
#[derive(Clone, Copy)]
pub struct Attributes<'a> {
    pub handles: &'a Handles,
    pub write: &'a Write<'a>,
    /// View of the store on which the decision is based.
    pub view: &'a View,
    pub operation: Operation,
    /// Empty for a create with a generated name.
    pub name: &'a str,
    /// Stored object of an update or delete, in the version that the admission stages use.
    pub old: Option<&'a Value>,
    /// Options of a delete.
    pub delete: Option<&'a DeleteOptions>,
}

/// Group, version and kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
}

impl<'a> Attributes<'a> {
    /// Returns the attributes of a create, or of an update of `old`.
    pub fn of_write(
        handles: &'a Handles,
        write: &'a Write<'a>,
        view: &'a View,
        name: &'a str,
        old: Option<&'a Value>,
    ) -> Self {
        let operation = if old.is_some() { Operation::Update } else { Operation::Create };
        Self { handles, write, view, operation, name, old, delete: None }
    }

    /// Returns the attributes of a delete of `old`.
    pub fn of_delete(
        handles: &'a Handles,
        write: &'a Write<'a>,
        view: &'a View,
        old: &'a Value,
        options: &'a DeleteOptions,
    ) -> Self {
        let name = old["metadata"]["name"].as_str().unwrap_or_default();
        Self {
            handles,
            write,
            view,
            operation: Operation::Delete,
            name,
            old: Some(old),
            delete: Some(options),
        }
    }

    pub fn resource(&self) -> &'a Arc<Resource> {
        self.write.resource
    }

    /// Returns the subresource; empty for the object itself.
    pub fn subresource(&self) -> &'a str {
        self.write.subresource.unwrap_or_default()
    }

    /// Returns the namespace of the object; for a Namespace its own name.
    pub fn namespace(&self) -> &'a str {
        if self.is_namespaces() { self.name } else { self.write.namespace }
    }

    /// Returns whether the requested resource is `namespaces`.
    pub fn is_namespaces(&self) -> bool {
        self.resource().group.is_empty() && self.resource().plural == "namespaces"
    }

    /// Returns the kind of the request's object: that of the subresource, if it has its own kind.
    pub fn kind(&self) -> Kind<'a> {
        kind_of(self.resource(), self.subresource())
    }

    /// Returns whether webhooks and policies are skipped.
    pub fn is_exempt(&self) -> bool {
        let kind = self.kind();
        let (group, resource, _) = self.target();
        (kind.group == "admissionregistration.k8s.io" && EXEMPT.contains(&kind.kind))
            || REVIEWS.contains(&(group, resource))
    }

    /// Returns where to record warnings and audit annotations; none for writes by the server itself.
    pub fn notes(&self) -> Option<&'a Notes> {
        self.write.request.map(|request| &request.notes)
    }

    /// Returns where to record the time in webhooks; none for writes by the server itself.
    pub fn wait_time(&self) -> Option<&'a WaitTime> {
        self.write.request.map(|request| &request.waited)
    }

    /// Returns whether the request's object has a kind of its own, which is never stored.
    pub fn has_own_kind(&self) -> bool {
        let subresource = self.resource().subresource(self.subresource());
        subresource.is_some_and(|s| s.kind != self.resource().kind)
    }

    /// Returns the time until the request's deadline; none for writes by the server itself.
    pub fn remaining(&self) -> Option<Duration> {
        let deadline = self.write.request?.deadline.get()?;
        Some(deadline.saturating_duration_since(Instant::now()))
    }

    pub fn dry_run(&self) -> bool {
        self.write.dry_run
    }

    /// Returns the options object of the operation; null for a connect request.
    pub fn options(&self) -> Value {
        let kind = match self.operation {
            Operation::Create => "CreateOptions",
            Operation::Update => "UpdateOptions",
            Operation::Delete => "DeleteOptions",
            Operation::Connect => return Value::Null,
        };
        let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
        if self.dry_run() {
            options["dryRun"] = json!(["All"]);
        }
        match self.delete {
            Some(delete) => describe_delete(delete, &mut options),
            None => {
                let Some(request) = self.write.request else { return options };
                for (name, text) in
                    [("fieldManager", &request.field_manager), ("fieldValidation", &request.field_validation)]
                {
                    if !text.is_empty() {
                        options[name] = text.as_str().into();
                    }
                }
            }
        }
        options
    }

    /// Converts an object from the stages' version to the request's kind and version; for `scale` to a Scale.
    pub fn to_request_version(&self, object: &Value) -> Result<Value, Status> {
        let requested = self.resource().convert_stored(object.clone());
        match self.is_scale() {
            true => Ok(scale::to_scale(self.resource(), &requested)),
            false => Ok(requested),
        }
    }

    /// Converts an object from [`Attributes::to_request_version`] back to the stages' version.
    pub fn from_request_version(&self, object: &Value, shown: Value) -> Result<Value, Status> {
        match self.is_scale() {
            true => {
                let current = self.resource().convert_stored(object.clone());
                let next = scale::write(self.resource(), &current, &shown)?;
                Ok(self.resource().convert_to_stored(next))
            }
            false => Ok(self.resource().convert_to_stored(shown)),
        }
    }

    /// Converts an object from [`Attributes::in_version_of`] back to the requested version.
    pub async fn in_own_version(&self, resource: &Resource, object: Value) -> Result<Value, Status> {
        let own = self.resource();
        if resource.version == own.version && resource.group == own.group || self.has_own_kind() {
            return Ok(object);
        }
        if let Some(custom) = &own.custom {
            let wanted = own.api_version();
            let mut all =
                convert::convert(&self.handles.webhooks, &custom.family, &wanted, vec![object]).await?;
            return all.pop().ok_or_else(|| Status::internal("a conversion lost its object"));
        }
        Ok(own.convert_stored(resource.convert_to_stored(object)))
    }

    /// Converts an object from [`Attributes::to_request_version`] to the version of an equivalent resource.
    pub async fn in_version_of<'v>(
        &self,
        resource: &Resource,
        shown: &'v Value,
    ) -> Result<Cow<'v, Value>, Status> {
        let same = resource.version == self.resource().version && resource.group == self.resource().group;
        if same || self.has_own_kind() {
            return Ok(Cow::Borrowed(shown));
        }
        if let Some(custom) = &resource.custom {
            let wanted = resource.api_version();
            let mut all =
                convert::convert(&self.handles.webhooks, &custom.family, &wanted, vec![shown.clone()])
                    .await?;
            return all.pop().map(Cow::Owned).ok_or_else(|| Status::internal("a conversion lost its object"));
        }
        let stored = self.resource().convert_to_stored(shown.clone());
        Ok(Cow::Owned(resource.convert_stored(stored)))
    }

    /// Returns group, plural and subresource of the request.
    pub fn target(&self) -> (&'a str, &'a str, &'a str) {
        let storage = self.write.storage;
        (storage.group.as_str(), storage.plural.as_str(), self.subresource())
    }

    pub fn has(&self, plugin: Plugin) -> bool {
        self.handles.enabled.has(plugin)
    }

    /// Returns a 403 status in the format of admission errors.
    pub fn forbid(&self, why: impl AsRef<str>) -> Status {
        let resource = self.write.resource;
        Status::forbidden(&resource.group, &resource.plural, self.name, why)
    }

    fn is_scale(&self) -> bool {
        self.subresource() == "scale"
    }
}

/// Returns the kind of requests for a resource or one of its subresources.
pub fn kind_of<'r>(resource: &'r Resource, subresource: &str) -> Kind<'r> {
    let own = resource.subresource(subresource);
    let (group, version) = match own.and_then(|s| s.group_version.as_ref()) {
        Some((group, version)) => (group.as_str(), version.as_str()),
        None => (resource.group.as_str(), resource.version.as_str()),
    };
    Kind { group, version, kind: own.map_or(&resource.kind, |s| &s.kind) }
}

fn describe_delete(delete: &DeleteOptions, options: &mut Value) {
    if let Some(seconds) = delete.grace_period_seconds {
        options["gracePeriodSeconds"] = seconds.into();
    }
    if let Some(policy) = &delete.propagation_policy {
        options["propagationPolicy"] = policy.as_str().into();
    }
    if let Some(orphan) = delete.orphan_dependents {
        options["orphanDependents"] = orphan.into();
    }
    if let Some(uid) = &delete.precondition_uid {
        options["preconditions"]["uid"] = uid.as_str().into();
    }
    if let Some(version) = &delete.precondition_resource_version {
        options["preconditions"]["resourceVersion"] = version.as_str().into();
    }
}
