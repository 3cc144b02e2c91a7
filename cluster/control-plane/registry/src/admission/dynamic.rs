//! Configured admission policies and webhooks, in this order. Costs nothing if none is configured.
//!
//! Mutating policies and webhooks run once. If they changed the object, all mutating plugins run again, then those
//! policies and webhooks that request reinvocation and were called before the last change.

use api::Status;
use api::json::Value;

use super::attributes::Attributes;
use super::configured::webhooks::{self, Rounds};
use super::configured::{Configured, policy};
use super::order::{self, PluginState};
use super::plugins::namespace;
use crate::write::Operation;

/// Runs the mutating policies and webhooks.
pub(super) async fn mutate(
    configured: &Configured,
    state: &PluginState,
    attributes: &Attributes<'_>,
    object: &mut Value,
) -> Result<(), Status> {
    let hooks = webhooks::matching_webhooks(&configured.mutating, attributes);
    let policies = match policy::may_match_any(&configured.policies.mutating, attributes) {
        true => &configured.policies.mutating[..],
        false => &[],
    };
    if hooks.is_empty() && policies.is_empty() {
        return Ok(());
    }
    let write = attributes.write;
    let creates = attributes.operation == Operation::Create && write.subresource.is_none();
    if creates && write.storage.namespaced && write.storage.is_stored() {
        // NamespaceLifecycle comes first in Kubernetes: webhooks may run in the namespace that is being terminated.
        namespace::require_active(write, attributes.view, object)?;
    }
    let converted_old = attributes.old.map(|old| attributes.to_request_version(old)).transpose()?;
    let mut converted = attributes.to_request_version(object)?;
    let mut rounds = [Rounds::default(), Rounds::default()];
    for round in 0..2 {
        let [of_policies, of_hooks] = &mut rounds;
        let mut changed = false;
        if !policies.is_empty() {
            let old = converted_old.as_ref();
            changed = policy::mutate(attributes, policies, of_policies, &mut converted, old).await?;
        }
        if !hooks.is_empty() {
            let mut seen = Some(converted);
            changed |=
                webhooks::mutate(attributes, &hooks, of_hooks, &mut seen, converted_old.as_ref()).await?;
            converted = seen.unwrap_or_default();
        }
        if !changed || round > 0 {
            break;
        }
        *object = attributes.from_request_version(object, converted)?;
        order::mutate(state, attributes, object).await?;
        converted = attributes.to_request_version(object)?;
    }
    *object = attributes.from_request_version(object, converted)?;
    Ok(())
}

/// Runs the validating policies and webhooks for an otherwise valid object.
pub(super) async fn check(
    configured: &Configured,
    attributes: &Attributes<'_>,
    object: Option<&Value>,
) -> Result<(), Status> {
    let hooks = webhooks::matching_webhooks(&configured.validating, attributes);
    let by_policies = policy::may_match_any(&configured.policies.validating, attributes);
    if hooks.is_empty() && !by_policies {
        return Ok(());
    }
    let converted = object.map(|object| attributes.to_request_version(object)).transpose()?;
    let converted_old = attributes.old.map(|old| attributes.to_request_version(old)).transpose()?;
    if by_policies {
        let policies = &configured.policies.validating;
        policy::check(attributes, policies, converted.as_ref(), converted_old.as_ref()).await?;
    }
    webhooks::check(attributes, &hooks, converted.as_ref(), converted_old.as_ref()).await
}

/// Runs the webhooks and policies for a deletion. Mutating webhooks are called too and may deny it.
pub(super) async fn check_delete(configured: &Configured, attributes: &Attributes<'_>) -> Result<(), Status> {
    let hooks = webhooks::matching_webhooks(&configured.mutating, attributes);
    if !hooks.is_empty() {
        let converted_old = attributes.old.map(|old| attributes.to_request_version(old)).transpose()?;
        webhooks::mutate(attributes, &hooks, &mut Rounds::default(), &mut None, converted_old.as_ref())
            .await?;
    }
    check(configured, attributes, None).await
}
