//! Simulates third-party controllers: addresses of load balancers, removal of finalizers, and generated Secrets.

use api::json::{Value, items, json, text, texts};
use api::meta;
use registry::storage::View;

use super::write::Write;
use crate::objects::{KeyParts, is_present, list};

/// An address for documentation (RFC 5737).
const ADDRESS: &str = "192.0.2.1";
const DEFINITIONS: &str = "/apiextensions.k8s.io/customresourcedefinitions/";
/// Finalizers that the controllers of the copy remove.
const OWN_FINALIZERS: [&str; 9] = [
    meta::FOREGROUND,
    meta::ORPHAN,
    rules::eviction::JOB_FINALIZER,
    "customresourcecleanup.apiextensions.k8s.io",
    "kubernetes.io/pv-protection",
    "kubernetes.io/pvc-protection",
    "kubernetes.io/vac-protection",
    "networking.k8s.io/service-cidr-finalizer",
    "resource.kubernetes.io/delete-protection",
];

/// Gives a Service of type LoadBalancer an address, for which Helm waits.
pub fn assign_address(service: &Value) -> Option<Write> {
    let lacks_address =
        service["spec"]["type"] == "LoadBalancer" && items(service, "status.loadBalancer.ingress").is_empty();
    (lacks_address && is_present(service))
        .then(|| Write::status(service, json!({"loadBalancer": {"ingress": [{"ip": ADDRESS}]}})))
}

/// Returns the next finalizer to remove from a deleted object. Otherwise the report would lack all that is deleted with it.
pub fn remove_finalizer<'a>(key: &str, object: &'a Value) -> Option<(&'a str, Write)> {
    if !meta::is_deleting(object) {
        return None;
    }
    let finalizers = || texts(object, "metadata.finalizers");
    let foreign = finalizers().find(|name| !OWN_FINALIZERS.contains(name))?;
    let patch =
        json!({"metadata": {"finalizers": Vec::from_iter(finalizers().filter(|name| *name != foreign))}});
    Some((foreign, Write::merge(KeyParts::parse(key)?.resource, object, patch)))
}

/// Returns whether a custom resource asks for a Secret, as those of cert-manager, External Secrets and Sealed Secrets do.
pub fn would_create_secret(view: &View, namespace: &str, name: &str) -> bool {
    let asks = |object: &Value| {
        [text(object, "spec.secretName"), text(object, "spec.target.name")].contains(&name)
            || (text(object, "kind").ends_with("Secret") && meta::name(object) == name)
    };
    view.range(DEFINITIONS, None).any(|definition| {
        let (plural, group) = definition.key[DEFINITIONS.len()..].split_once('.').unwrap_or_default();
        list(view, &format!("/{group}/{plural}/{namespace}/")).iter().any(asks)
    })
}
