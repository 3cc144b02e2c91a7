//! Variables of the CEL expressions in webhooks and policies, and their authorizer checks.

use std::sync::Arc;

use api::cel::{Check, Decision, Principal, ResourceCheck};
use api::json::Value;
use api::{Resource, Status};
use kinds::admission::policy::{Ask, Decisions, Input, RequestParts, request};

use crate::admission::Attributes;
use crate::admission::attributes::{Kind, kind_of};
use crate::authorization::{self, Target};
use api::user::{CONTROLLER_MANAGER, User};

/// Metadata of the Namespace that expressions can read.
const NAMESPACE_METADATA: [&str; 12] = [
    "name",
    "generateName",
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "labels",
    "annotations",
    "finalizers",
];

/// Maximum number of authorizer checks per evaluation; further ones fail it. The cost limit of expressions permits
/// two checks each.
const MAX_CHECKS: usize = 256;

/// Evaluates the expressions of webhooks and policies for one request. Authorizer decisions are cached, so that each
/// check is made only once.
pub(super) struct Expressions<'a> {
    attributes: &'a Attributes<'a>,
    decisions: Decisions,
    options: Value,
    resource: Arc<ResourceCheck>,
}

/// Input of one evaluation.
#[derive(Clone, Copy)]
pub(super) struct EvaluationInput<'v> {
    /// Resource in whose version the objects are.
    pub resource: &'v Resource,
    pub object: Option<&'v Value>,
    pub old: Option<&'v Value>,
    pub params: Option<&'v Value>,
    /// From [`Expressions::namespace`]; none for match conditions.
    pub namespace: Option<&'v Value>,
    /// Result of [`names_controller_manager`] for the expressions.
    pub names_controller_manager: bool,
}

impl<'a> Expressions<'a> {
    pub(super) fn new(attributes: &'a Attributes<'a>) -> Self {
        let resource = ResourceCheck {
            group: attributes.resource().group.clone(),
            resource: attributes.resource().plural.clone(),
            subresource: attributes.subresource().to_owned(),
            namespace: attributes.namespace().to_owned(),
            name: attributes.name.to_owned(),
            ..ResourceCheck::default()
        };
        Self {
            attributes,
            decisions: Decisions::new(),
            options: attributes.options(),
            resource: Arc::new(resource),
        }
    }

    /// Returns the variable `namespaceObject`; null for cluster-scoped objects.
    pub(super) fn namespace(&self) -> Result<Value, Status> {
        let name = self.attributes.namespace();
        if name.is_empty() || self.attributes.is_namespaces() {
            return Ok(Value::Null);
        }
        let found = self.attributes.view.get(&format!("/core/namespaces/{name}"));
        let found = found.ok_or_else(|| Status::not_found("", "namespaces", name))?;
        let mut namespace: Value = found
            .parse_value()
            .map_err(|e| Status::internal(format!("namespace {name} does not parse: {e}")))?;
        if let Some(metadata) = namespace["metadata"].as_object_mut() {
            metadata.retain(|field, _| NAMESPACE_METADATA.contains(&field.as_str()));
        }
        Ok(namespace)
    }

    /// Evaluates repeatedly: each time an authorizer check is missing, makes the check and starts again, until there
    /// is a result.
    pub(super) async fn evaluate<T>(
        &mut self,
        seen: EvaluationInput<'_>,
        evaluate: impl Fn(&Input<'_>) -> Result<T, Ask>,
    ) -> Result<T, Status> {
        let null = Value::Null;
        let request = self.request(seen);
        for _ in 0..MAX_CHECKS {
            let input = Input {
                object: seen.object.unwrap_or(&null),
                old: seen.old.unwrap_or(&null),
                request: &request,
                params: seen.params.unwrap_or(&null),
                namespace: seen.namespace.unwrap_or(&null),
                resource: &self.resource,
                decisions: &self.decisions,
            };
            match evaluate(&input) {
                Ok(result) => return Ok(result),
                Err(Ask(check)) => {
                    let decision = self.authorize(&check).await;
                    self.decisions.insert(*check, decision);
                }
            }
        }
        Err(Status::internal(format!("an expression needs more than {MAX_CHECKS} authorizer checks")))
    }

    fn request(&self, seen: EvaluationInput<'_>) -> Value {
        let (attributes, resource) = (self.attributes, seen.resource);
        let is_named = || seen.names_controller_manager || seen.params.is_some_and(names_controller_manager);
        let user = match &attributes.write.user.controller {
            Some(account) if !is_named() => account,
            _ => attributes.write.user,
        };
        let kind = |k: Kind<'a>| [k.group, k.version, k.kind];
        let own = attributes.resource();
        let wanted = kind_of(resource, attributes.subresource());
        request(&RequestParts {
            kind: [wanted.group, wanted.version, wanted.kind],
            resource: [&resource.group, &resource.version, &resource.plural],
            request_kind: kind(attributes.kind()),
            request_resource: [&own.group, &own.version, &own.plural],
            subresource: attributes.subresource(),
            name: attributes.name,
            namespace: attributes.namespace(),
            operation: attributes.operation.as_str(),
            user: &api::json::to_value(user).unwrap_or_default(),
            dry_run: attributes.dry_run(),
            options: &self.options,
        })
    }

    async fn authorize(&self, check: &Check) -> Decision {
        let write = self.attributes.write;
        let (principal, attributes) = match check {
            Check::Path { principal, path, verb } => {
                (principal, authorization::Attributes { verb, target: Target::Url(path) })
            }
            Check::Resource { resource: of, verb } => {
                let target = Target::Resource {
                    group: &of.group,
                    version: "*",
                    resource: &of.resource,
                    subresource: &of.subresource,
                    namespace: &of.namespace,
                    name: &of.name,
                    fields: &of.fields,
                    labels: &of.labels,
                };
                (&of.principal, authorization::Attributes { verb, target })
            }
        };
        let account;
        let user = match principal {
            Principal::Requester => write.user,
            Principal::ServiceAccount { namespace, name } => {
                account = User::of_service_account(namespace, name);
                &account
            }
        };
        match self.attributes.handles.authorizer.authorize(user, &attributes).await {
            Ok(decision) => Decision {
                allowed: decision.is_allowed(),
                error: Some(decision.error).filter(|error| !error.is_empty()),
                reason: decision.reason,
            },
            Err(status) => Decision { error: Some(status.message), ..Decision::default() },
        }
    }
}

/// Returns whether a string in a policy, its parameters or match conditions has the user name of the controller manager. They
/// then see that user in the requests of all controllers, which had no names of their own before release 0.5.
pub(super) fn names_controller_manager(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(names_controller_manager),
        Value::Object(members) => members.iter().any(|(_, member)| names_controller_manager(member)),
        _ => value.as_str().is_some_and(|text| text.contains(CONTROLLER_MANAGER)),
    }
}

/// Returns the object name for error messages: the `generateName` if the object has no name yet.
pub(super) fn shown_name<'v>(attributes: &Attributes<'v>, object: Option<&'v Value>) -> &'v str {
    if !attributes.name.is_empty() {
        return attributes.name;
    }
    let text = |field: &str| object.and_then(|o| o["metadata"][field].as_str()).filter(|t| !t.is_empty());
    text("name").or_else(|| text("generateName")).unwrap_or("Unknown")
}
