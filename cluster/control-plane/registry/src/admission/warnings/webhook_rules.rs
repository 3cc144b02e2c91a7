//! Warnings about rules of webhooks that name reviews, for which no webhook is called.

use api::json::{Value, items};

use crate::admission::Attributes;
use crate::admission::attributes::REVIEWS;

pub(crate) fn is_target(attributes: &Attributes<'_>) -> bool {
    matches!(
        attributes.target(),
        (
            "admissionregistration.k8s.io",
            "mutatingwebhookconfigurations" | "validatingwebhookconfigurations",
            ""
        )
    )
}

/// Adds a `Warning` header for each review that a rule names. A wildcard for all resources names none.
pub(crate) fn warn(attributes: &Attributes<'_>, configuration: &Value) {
    let Some(notes) = attributes.notes() else { return };
    let rules = Vec::from_iter(items(configuration, "webhooks").iter().flat_map(|hook| items(hook, "rules")));
    for (group, resource) in REVIEWS {
        let names_it = |rule: &&Value| {
            items(rule, "apiGroups").iter().any(|name| name == group || name == "*")
                && items(rule, "resources").iter().any(|name| name == resource)
        };
        if rules.iter().any(names_it) {
            notes.warn(format!("webhooks are not called for {resource}.{group}: restrict them with RBAC"));
        }
    }
}
