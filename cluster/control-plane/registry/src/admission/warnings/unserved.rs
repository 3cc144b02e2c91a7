//! Warnings about objects that are stored although no controller acts on them.
//!
//! When a controller for one of these kinds is added, remove its row.

use api::annotations::other_products::{foreign_keys, foreign_kinds};
use api::json::Value;
use api::well_known::{BUILT_IN_GATEWAY, INGRESS_CLASS_ANNOTATION};

use crate::admission::Attributes;

/// A kind of objects without a controller.
struct Unserved {
    group: &'static str,
    plural: &'static str,
    /// Need for the missing controller. An update warns only if the old object did not have it.
    needs_it: fn(&Value) -> bool,
    /// Detection of a controller that handles the object.
    is_served: fn(&Attributes<'_>, &Value) -> bool,
    warning: &'static str,
}

const UNSERVED: &[Unserved] = &[
    Unserved {
        group: "",
        plural: "services",
        needs_it: |service| service["spec"]["type"] == "LoadBalancer",
        is_served: has_load_balancer,
        warning: "Service of type LoadBalancer gets no external address: the servers have no --load-balancer-addresses, \
                  and no other controller has given an address to a Service yet",
    },
    Unserved {
        group: "networking.k8s.io",
        plural: "ingresses",
        needs_it: |_| true,
        is_served: has_ingress_controller,
        warning: "Ingress is stored but not served: no IngressClass names a controller for it. The class of the \
                  built-in controller is \"trireme\"",
    },
];

/// Maximum number of warnings about the annotations and labels of one object.
const MAX_KEYS: usize = 5;
const DEPLOYMENTS: &str = "/apps/deployments/";
const SERVICES: &str = "/core/services/";
const INGRESS_CLASSES: &str = "/networking.k8s.io/ingressclasses/";

/// Adds a `Warning` header to the response of a create, or of an update after which the object needs a controller.
pub(crate) fn warn(attributes: &Attributes<'_>, object: &Value) {
    let Some(notes) = attributes.notes() else { return };
    let rows = UNSERVED.iter().filter(|row| attributes.target() == (row.group, row.plural, ""));
    for row in rows {
        let needed_it = attributes.old.is_some_and(row.needs_it);
        if (row.needs_it)(object) && !needed_it && !(row.is_served)(attributes, object) {
            notes.warn(row.warning);
        }
    }
    let has_deployment =
        |name: &str| attributes.view.range(DEPLOYMENTS, None).any(|found| found.key.contains(name));
    if let Some(kinds) = foreign_kinds(object)
        .filter(|kinds| attributes.target().2.is_empty() && !has_deployment(kinds.controller))
    {
        notes.warn(kinds.advice);
    }
    if matches!(attributes.target(), ("", "services" | "nodes", "")) {
        let is_new =
            |key: &str| attributes.old.is_none_or(|old| foreign_keys(old).all(|(known, _)| known != key));
        let is_read = |key: &str| key.starts_with("metallb") && has_deployment("metallb");
        for (key, advice) in
            foreign_keys(object).filter(|(key, _)| is_new(key) && !is_read(key)).take(MAX_KEYS)
        {
            notes.warn(format!("{key} has no effect: {advice}"));
        }
    }
}

/// A `loadBalancerClass` names its controller. A controller without a class is detected by the addresses it has
/// assigned to other Services.
fn has_load_balancer(attributes: &Attributes<'_>, service: &Value) -> bool {
    if !attributes.handles.load_balancer_pool.is_empty() || service["spec"]["loadBalancerClass"].is_string() {
        return true;
    }
    attributes.view.range(SERVICES, None).any(|other| {
        let is_balanced =
            other.selectable().is_ok_and(|other| other.field("spec.type") == Some("LoadBalancer"));
        let parse = || other.parse_value().unwrap_or_default();
        is_balanced && !parse()["status"]["loadBalancer"]["ingress"][0].is_null()
    })
}

/// An Ingress without a class may be handled by any controller except the built-in one, which needs a default class.
fn has_ingress_controller(attributes: &Attributes<'_>, ingress: &Value) -> bool {
    let view = attributes.view;
    if ingress["metadata"]["annotations"][INGRESS_CLASS_ANNOTATION].is_string() {
        return true;
    }
    match ingress["spec"]["ingressClassName"].as_str() {
        Some(class) => view.get(&format!("{INGRESS_CLASSES}{class}")).is_some(),
        None => view
            .range(INGRESS_CLASSES, None)
            .filter_map(|class| class.parse_value().ok())
            .any(|class| class["spec"]["controller"] != BUILT_IN_GATEWAY),
    }
}
