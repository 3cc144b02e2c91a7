//! The authorizer's functions: `authorizer.group('apps').resource('deployments').check('create').allowed()`.
//!
//! Checks are values. The caller queries the authorizer between two evaluations, see [`EvalError::DecisionNeeded`].

use kube_cel::cel::objects::Opaque;

use super::values::{Val, opaque, text};
use super::{Activation, EvalError};
use crate::formats::names;

/// The subject of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Principal {
    /// The user of the request.
    #[default]
    Requester,
    ServiceAccount {
        namespace: String,
        name: String,
    },
}

/// `authorizer`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Authorizer(pub Principal);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PathCheck {
    principal: Principal,
    path: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct GroupCheck {
    principal: Principal,
    group: String,
}

/// A resource access without its verb.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ResourceCheck {
    pub principal: Principal,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// Selectors as written in the expression.
    pub fields: String,
    pub labels: String,
}

/// An authorization request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Check {
    Path { principal: Principal, path: String, verb: String },
    Resource { resource: ResourceCheck, verb: String },
}

/// The authorizer's decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    /// Error of the authorizer, if it failed.
    pub error: Option<String>,
}

macro_rules! opaque_types {
    ($($type:ty = $name:literal),* $(,)?) => {
        $(impl Opaque for $type {
            fn runtime_type_name(&self) -> &str {
                $name
            }
        })*
    };
}

opaque_types! {
    Authorizer = "kubernetes.authorization.Authorizer",
    PathCheck = "kubernetes.authorization.PathCheck",
    GroupCheck = "kubernetes.authorization.GroupCheck",
    ResourceCheck = "kubernetes.authorization.ResourceCheck",
    Decision = "kubernetes.authorization.Decision",
}

/// Returns the cost of a function. That of `check` allows two in one expression.
pub(super) fn cost(function: &str, argument: usize) -> u64 {
    match function {
        "check" => 350_000,
        "fieldSelector" | "labelSelector" => {
            // Parsing the text, plus the cost per requirement, each of which has at least two characters.
            10 + (argument as u64).div_ceil(10) + (argument as u64 * 50).div_ceil(2)
        }
        _ => 1,
    }
}

/// Calls a method of the authorizer's types; returns `None` if the target has another type or no such method.
pub(super) fn method(
    env: &dyn Activation,
    target: &Val,
    function: &str,
    args: &[Val],
) -> Option<Result<Val, EvalError>> {
    let Val::Opaque(target) = target else { return None };
    if let Some(authorizer) = target.downcast_ref::<Authorizer>() {
        return of_authorizer(authorizer, function, args);
    }
    if let Some(GroupCheck { principal, group }) = target.downcast_ref() {
        let ("resource", [Val::String(resource)]) = (function, args) else { return None };
        if resource.trim().is_empty() {
            return Some(Err(EvalError::failed("resource must not be empty")));
        }
        let principal = principal.clone();
        let group = group.clone();
        let resource = resource.to_string();
        return Some(Ok(opaque(ResourceCheck { principal, group, resource, ..ResourceCheck::default() })));
    }
    if let Some(PathCheck { principal, path }) = target.downcast_ref() {
        let ("check", [Val::String(verb)]) = (function, args) else { return None };
        let check = Check::Path { principal: principal.clone(), path: path.clone(), verb: verb.to_string() };
        return Some(decided(env, check));
    }
    if let Some(check) = target.downcast_ref::<ResourceCheck>() {
        return of_resource(env, check, function, args);
    }
    let decision = target.downcast_ref::<Decision>()?;
    Some(Ok(match (function, args) {
        ("allowed", []) => decision.allowed.into(),
        ("reason", []) => text(decision.reason.as_str()),
        ("errored", []) => decision.error.is_some().into(),
        ("error", []) => text(decision.error.clone().unwrap_or_default()),
        _ => return None,
    }))
}

fn of_authorizer(authorizer: &Authorizer, function: &str, args: &[Val]) -> Option<Result<Val, EvalError>> {
    let principal = authorizer.0.clone();
    Some(match (function, args) {
        ("path", [Val::String(path)]) if path.trim().is_empty() => {
            Err(EvalError::failed("path must not be empty"))
        }
        ("path", [Val::String(path)]) => Ok(opaque(PathCheck { principal, path: path.to_string() })),
        ("group", [Val::String(group)]) => Ok(opaque(GroupCheck { principal, group: group.to_string() })),
        ("serviceAccount", [Val::String(namespace), Val::String(name)]) => {
            if !names::subdomain(name).is_empty() {
                return Some(Err(EvalError::failed("Invalid service account name")));
            }
            if !names::label(namespace).is_empty() {
                return Some(Err(EvalError::failed("Invalid service account namespace")));
            }
            let namespace = namespace.to_string();
            let name = name.to_string();
            Ok(opaque(Authorizer(Principal::ServiceAccount { namespace, name })))
        }
        _ => return None,
    })
}

fn of_resource(
    env: &dyn Activation,
    check: &ResourceCheck,
    function: &str,
    args: &[Val],
) -> Option<Result<Val, EvalError>> {
    let [Val::String(word)] = args else { return None };
    let mut check = check.clone();
    let word = word.to_string();
    match function {
        "check" => return Some(decided(env, Check::Resource { resource: check, verb: word })),
        "subresource" => check.subresource = word,
        "namespace" => check.namespace = word,
        "name" => check.name = word,
        "fieldSelector" => check.fields = word,
        "labelSelector" => check.labels = word,
        _ => return None,
    }
    Some(Ok(opaque(check)))
}

fn decided(env: &dyn Activation, check: Check) -> Result<Val, EvalError> {
    match env.decide(&check) {
        Some(decision) => Ok(opaque(decision)),
        None => Err(EvalError::DecisionNeeded(Box::new(check))),
    }
}
