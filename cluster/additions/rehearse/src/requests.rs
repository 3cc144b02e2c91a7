//! The requests that the server of the copy reports: refusals, skipped webhooks, and the activity of the command.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use api::Status;
use api::json::{Value, text};
use apiserver::Exchange;

use crate::objects::{Name, controller_of};

/// Resources whose writes are no part of a change.
const BACKGROUND: [&str; 2] = ["events", "leases"];

/// The object of a write, by the names in its request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub group: String,
    pub resource: String,
    pub namespace: String,
    /// For an object that a controller creates, the UID of its owner, because each attempt may have another name.
    pub name: String,
}

#[derive(Clone, Debug)]
pub struct Refusal {
    /// Such as `creation` or `eviction`.
    pub action: &'static str,
    /// The object of a creation; otherwise null.
    pub created: Value,
    pub message: String,
}

pub type Refusals = BTreeMap<Target, Refusal>;

#[derive(Default)]
pub struct Requests {
    /// The command's writes whose last attempt was refused.
    pub refused_to_command: Refusals,
    pub refused_to_controllers: Refusals,
    pub webhooks: BTreeSet<String>,
    /// Secrets that the command has asked for by name.
    pub used_secrets: BTreeSet<Name>,
    /// Times of the command's first write, and of its last successful one.
    pub first_write: Option<Instant>,
    pub last_write: Option<Instant>,
}

impl Requests {
    pub fn observe(&mut self, exchange: &Exchange<'_>) {
        let Exchange { info, is_remote, error, .. } = *exchange;
        if is_remote && info.resource == "secrets" && info.group.is_empty() {
            self.used_secrets.insert(Name::new("Secret", &info.namespace, &info.name));
        }
        let Some(action) = action_of(exchange) else { return };
        let refusal = error.filter(|status| is_refusal(action, is_remote, status));
        if is_remote {
            self.first_write.get_or_insert_with(Instant::now);
            if error.is_none() {
                self.last_write = Some(Instant::now());
            }
        } else if refusal.is_none() {
            return;
        }
        let (target, created) = target_of(exchange);
        let refusals =
            if is_remote { &mut self.refused_to_command } else { &mut self.refused_to_controllers };
        match refusal {
            Some(status) => {
                _ = refusals.insert(target, Refusal { action, created, message: describe(status) })
            }
            None if error.is_none_or(|status| status.code == 404) => _ = refusals.remove(&target),
            None => {}
        }
    }
}

/// Returns the noun for a write; `None` for any other request.
fn action_of(Exchange { info, .. }: &Exchange<'_>) -> Option<&'static str> {
    if BACKGROUND.contains(&info.resource.as_str()) || info.resource.ends_with("reviews") || !info.is_resource
    {
        return None;
    }
    match (info.verb, info.subresource.as_str()) {
        ("create", "") => Some("creation"),
        ("create", "eviction") => Some("eviction"),
        ("update" | "patch", _) => Some("update"),
        ("delete" | "deletecollection", _) => Some("deletion"),
        _ => None,
    }
}

/// Returns whether an error is a decision about the request, and not a race that clients expect.
fn is_refusal(action: &str, is_remote: bool, status: &Status) -> bool {
    let has_cause = |reason: &str| {
        status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == reason)
    };
    match status.code {
        403 => is_remote || !has_cause("NamespaceTerminating"),
        404 => is_remote && action == "creation",
        409 => has_cause("FieldManagerConflict"),
        400 | 413 | 422 => true,
        _ => action == "eviction",
    }
}

fn target_of(Exchange { info, is_remote, body, .. }: &Exchange<'_>) -> (Target, Value) {
    let created = if info.name.is_empty() { api::json::parse(body).unwrap_or_default() } else { Value::Null };
    let name = match controller_of(&created) {
        Some(owner) if !is_remote => text(owner, "uid"),
        _ if info.name.is_empty() => api::meta::name(&created),
        _ => &info.name,
    };
    let namespace = if info.in_namespace { info.namespace.clone() } else { String::new() };
    (
        Target {
            group: info.group.clone(),
            resource: info.resource.clone(),
            namespace,
            name: name.to_owned(),
        },
        created,
    )
}

/// Returns the message, with the causes that it lacks, such as the name of a disruption budget.
fn describe(status: &Status) -> String {
    let causes = status.details.iter().flat_map(|details| &details.causes);
    let further = causes.filter(|cause| cause.field.is_empty() && !status.message.contains(&cause.message));
    further.fold(status.message.clone(), |text, cause| format!("{text} {}", cause.message))
}
