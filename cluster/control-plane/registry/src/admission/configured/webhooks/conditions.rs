//! `matchConditions` of webhooks: CEL expressions, evaluated after rules and selectors match.

use std::time::Instant;

use api::Status;
use api::json::Value;
use kinds::admission::policy::Matched as Met;

use super::super::expressions::{EvaluationInput, Expressions};
use super::select::Matched;
use crate::admission::Attributes;

/// Evaluates match conditions for one request. The expression state is created when the first webhook needs it.
pub(super) struct Conditions<'a> {
    attributes: &'a Attributes<'a>,
    expressions: Option<Expressions<'a>>,
    /// Value of the metrics' label `type`.
    sort: &'static str,
}

impl<'a> Conditions<'a> {
    pub(super) fn new(attributes: &'a Attributes<'a>, sort: &'static str) -> Self {
        Self { attributes, expressions: None, sort }
    }

    /// Returns whether the webhook is to be called. If a condition is false, it is not, even if others fail. If
    /// conditions only fail, the failure policy determines whether the request fails or continues without the webhook.
    pub(super) async fn are_met(
        &mut self,
        matched: &Matched,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<bool, Status> {
        let hook = &matched.hook;
        if hook.conditions.is_empty() {
            return Ok(true);
        }
        let start = Instant::now();
        let attributes = self.attributes;
        let object = match object {
            Some(object) => Some(attributes.in_version_of(&matched.resource, object).await?),
            None => None,
        };
        let old = match old {
            Some(old) => Some(attributes.in_version_of(&matched.resource, old).await?),
            None => None,
        };
        let seen = EvaluationInput {
            resource: &matched.resource,
            object: object.as_deref(),
            old: old.as_deref(),
            params: None,
            namespace: None,
            names_controller_manager: hook.conditions_name_controller_manager,
        };
        let expressions = self.expressions.get_or_insert_with(|| Expressions::new(attributes));
        let met = expressions.evaluate(seen, |input| hook.conditions.matched(input)).await?;
        let metrics = &attributes.handles.webhook_metrics;
        metrics.conditions(&hook.name, (self.sort, attributes.operation.as_str()), start.elapsed(), &met);
        match met {
            Met::Yes => Ok(true),
            Met::Failed(why) if !hook.ignores_failures => {
                let resource = attributes.resource();
                Err(Status::forbidden(&resource.group, &resource.plural, attributes.name, why))
            }
            Met::No(_) | Met::Failed(_) => Ok(false),
        }
    }
}
