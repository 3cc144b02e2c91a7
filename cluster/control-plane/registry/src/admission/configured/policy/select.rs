//! Selects the policies that match a request, with their bindings and parameters.

use std::sync::Arc;

use api::json::Value;
use api::{Resource, Status};

use super::super::matching::{Criteria, Gvr};
use super::super::webhooks::{Labels, equivalents, gvr, subject};
use super::index::{Binding, Bound, Policy};
use super::params;
use crate::admission::Attributes;

/// A policy that matches a request.
pub(super) struct Invocation<'p, P> {
    pub policy: &'p Policy<P>,
    pub binding: &'p Binding,
    /// Resource in whose version the policy gets the objects.
    pub resource: Arc<Resource>,
    /// The policy is evaluated with each of them; a single null if there are no parameters.
    pub params: Vec<Value>,
}

/// A policy or binding with an invalid configuration.
pub(super) struct InvalidPolicy<'p, P> {
    pub policy: &'p Policy<P>,
    pub binding: Option<&'p Binding>,
    pub why: String,
}

pub(super) type Step<'p, P> = Result<Invocation<'p, P>, InvalidPolicy<'p, P>>;

/// Returns whether any policy may match the request. Costs nothing if there are none.
pub(crate) fn may_match_any<P>(policies: &[Bound<P>], attributes: &Attributes<'_>) -> bool {
    if policies.is_empty() || attributes.is_exempt() {
        return false;
    }
    let mut resources = Resources::of(attributes);
    policies.iter().any(|bound| resources.matching_resource(&bound.policy.criteria).is_some())
}

/// Returns the policies that match a request, in order.
pub(super) async fn select<'p, P>(
    policies: &'p [Bound<P>],
    attributes: &Attributes<'_>,
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<Vec<Step<'p, P>>, Status> {
    let mut resources = Resources::of(attributes);
    let mut steps = Vec::new();
    for Bound { policy, bindings } in policies {
        let policy = &**policy;
        let Some(resource) = resources.matching_resource(&policy.criteria) else { continue };
        match resources.selects(&policy.criteria, object, old)? {
            Ok(true) => {}
            Ok(false) => continue,
            Err(why) => {
                steps.push(Err(InvalidPolicy { policy, binding: None, why }));
                continue;
            }
        }
        let param_kind = match params::kind(attributes, policy.param_kind.as_ref()) {
            Ok(kind) => kind,
            Err(why) => {
                steps.push(Err(InvalidPolicy { policy, binding: None, why }));
                continue;
            }
        };
        for binding in bindings {
            let binding = &**binding;
            let matches = match &binding.criteria {
                None => Ok(true),
                Some(criteria) if resources.matching_resource(criteria).is_none() => Ok(false),
                Some(criteria) => resources.selects(criteria, object, old)?,
            };
            let invalid = |why| InvalidPolicy { policy, binding: Some(binding), why };
            match matches {
                Ok(false) => continue,
                Err(why) => steps.push(Err(invalid(why))),
                Ok(true) => {
                    params::check_readable(attributes, param_kind.as_ref(), binding.param_ref.as_ref())?;
                    let found = params::collect(attributes, param_kind.as_ref(), binding.param_ref.as_ref());
                    let invocation =
                        |params| Invocation { policy, binding, resource: resource.clone(), params };
                    steps.push(found.await.map(invocation).map_err(invalid));
                }
            }
        }
    }
    Ok(steps)
}

/// Match state of a request. Equivalent resources are looked up only when a rule needs them.
struct Resources<'a> {
    attributes: &'a Attributes<'a>,
    others: Option<Vec<Arc<Resource>>>,
    labels: Labels,
}

impl<'a> Resources<'a> {
    fn of(attributes: &'a Attributes<'a>) -> Self {
        Self { attributes, others: None, labels: Labels::default() }
    }

    /// Returns the resource in whose version the request is to be evaluated; none if no rule matches.
    fn matching_resource(&mut self, criteria: &Criteria) -> Option<Arc<Resource>> {
        let subject = subject(self.attributes);
        let own = self.attributes.resource();
        let served = &self.attributes.handles.served;
        let others = self.others.get_or_insert_with(|| equivalents(served, own, subject.subresource));
        let all: Vec<Gvr<'_>> = others.iter().map(|resource| gvr(resource)).collect();
        let wanted = criteria.matching_resource(&subject, &all)?;
        if wanted == gvr(own) {
            return Some(own.clone());
        }
        others.iter().find(|resource| gvr(resource) == wanted).cloned()
    }

    /// Evaluates the selectors. The inner error means that a selector is invalid.
    fn selects(
        &mut self,
        criteria: &Criteria,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<Result<bool, String>, Status> {
        match criteria.selects_object(object, old) {
            Ok(true) => {}
            Ok(false) => return Ok(Ok(false)),
            Err(why) => return Ok(Err(why.to_owned())),
        }
        if self.attributes.namespace().is_empty() || !criteria.selects_namespaces() {
            return Ok(Ok(true));
        }
        let labels = self.labels.of(self.attributes, object)?;
        Ok(criteria.selects_namespace(labels).map_err(str::to_owned))
    }
}
