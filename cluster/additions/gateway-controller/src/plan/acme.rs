//! Finds the certificates to order from an ACME server (RFC 8555).
//!
//! The answer to an HTTP-01 challenge is its token and the thumbprint of the account, so proxies need only the
//! thumbprint. Each namespace has its own account: it gets certificates only for hosts that lead to its own objects.

use super::{
    objects::{Lookup, Snapshot},
    output::{Order, Plan, WARNINGS, Warning},
    references::{CA_KEY, THUMBPRINT_KEY, text},
    workload::Workload,
};
use api::accessors::Annotated;
use api::annotations::ACME;
use gateway::{certificates::Certificate, config::Protocol};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use kube::api::ObjectMeta;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// Namespace and name of the ConfigMap with the ACME server. Only administrators choose where servers connect to.
pub const SETTINGS: (&str, &str) = ("kube-system", "trireme-acme");
/// The Secret with the account of a namespace, and its keys.
pub const ACCOUNT: &str = "trireme-acme-account";
pub const ACCOUNT_KEY: &str = "key.der";
/// Most hosts of a certificate, as at Let's Encrypt.
pub const HOSTS: usize = 100;
/// Certificates with a shorter lifetime are renewed after half of it, others after two thirds.
const SHORT_LIFETIME_SECONDS: i64 = 10 * 24 * 3600;
/// Length of a SHA-256 digest in base64.
const THUMBPRINT_LENGTH: usize = 43;

/// An object that wants a certificate in a Secret of its namespace.
pub struct Request {
    pub object: ObjectReference,
    pub secret: String,
    pub hosts: Vec<String>,
    /// One of them that belongs to another namespace.
    pub foreign_host: Option<String>,
}

pub fn is_requested(metadata: &ObjectMeta) -> bool {
    metadata.annotation(ACME).is_some_and(api::annotations::is_on)
}

/// Returns the value of the label [`ACME`]. Certificates are ordered again when the server changes.
pub fn issuer_label(directory: &str) -> String {
    hex::encode(&Sha256::digest(directory)[..8])
}

pub fn issuer_of(secret: &Secret) -> Option<&String> {
    secret.metadata.labels.as_ref()?.get(ACME)
}

/// Makes the proxy answer the challenges for these requests, and adds their orders.
pub fn plan(
    requests: Vec<Request>,
    workload: &mut Workload,
    is_serving: bool,
    (snapshot, lookup): (&Snapshot, &dyn Lookup),
    plan: &mut Plan,
) {
    let mut orders = BTreeMap::<(String, String), Order>::new();
    let mut owners = BTreeMap::new();
    let mut warnings = BTreeMap::<_, usize>::new();
    for request in requests {
        match check(&request, workload, lookup, &mut owners) {
            Ok(order) => {
                let key = (order.namespace.clone(), order.secret.clone());
                orders.entry(key).or_insert(order).hosts.extend(request.hosts);
            }
            Err(why) => {
                let count = warnings.entry(request.object.uid.clone()).or_default();
                *count += 1;
                if *count > WARNINGS {
                    continue;
                }
                let message = format!("No certificate is ordered for Secret {}: {why}", request.secret);
                plan.warnings.push(Warning {
                    object: request.object,
                    reason: "CertificateNotOrdered",
                    message,
                });
            }
        }
    }
    for mut order in orders.into_values() {
        let thumbprint =
            lookup.secret(&order.namespace, ACCOUNT).map(|account| text(&account, THUMBPRINT_KEY));
        if let Some(thumbprint) = thumbprint.filter(|thumbprint| thumbprint.len() == THUMBPRINT_LENGTH) {
            workload.config.acme.extend(order.hosts.iter().map(|host| (host.clone(), thumbprint.clone())));
        }
        let secret = lookup.secret(&order.namespace, &order.secret);
        let secret = secret.filter(|secret| issuer_of(secret) == Some(&issuer_label(&order.directory)));
        if let Some(current) = secret.and_then(|secret| lookup.certificate(&secret).ok()) {
            (order.is_due, order.replaces) =
                (is_due(&current, &order, snapshot.now), current.renewal_id.clone());
        }
        plan.orders.push((order, is_serving));
    }
}

/// Returns the order for a request, without hosts. `owners` has the namespaces of the hosts of earlier requests.
fn check(
    request: &Request,
    workload: &Workload,
    lookup: &dyn Lookup,
    owners: &mut BTreeMap<String, String>,
) -> Result<Order, String> {
    let namespace = request.object.namespace.clone().unwrap_or_default();
    let map = lookup.config_map(SETTINGS.0, SETTINGS.1);
    let none = BTreeMap::new();
    let settings = map.as_ref().and_then(|map| map.data.as_ref()).unwrap_or(&none);
    let directory = settings.get("directory").filter(|url| url.starts_with("https://"));
    let Some(directory) = directory
        .filter(|_| settings.get("agreeToTerms").is_some_and(|value| api::annotations::is_on(value)))
    else {
        let (namespace, name) = SETTINGS;
        return Err(format!(
            "ConfigMap {namespace}/{name} needs directory=https://... and agreeToTerms=true"
        ));
    };
    if !api::formats::names::subdomain(&request.secret).is_empty() {
        return Err("that is not a valid name".into());
    }
    if let Some(host) = &request.foreign_host {
        return Err(format!("another namespace had the host {host} first"));
    }
    if request.hosts.len() > HOSTS {
        return Err(format!("it has more hosts than the limit of {HOSTS}"));
    }
    if request.hosts.is_empty() || request.hosts.iter().any(|host| host.is_empty() || host.starts_with('*')) {
        return Err("it needs host names without wildcards".into());
    }
    if !workload.config.ports.iter().any(|port| (port.number, port.protocol) == (80, Protocol::Http)) {
        return Err("challenges need an HTTP listener on port 80".into());
    }
    if lookup.secret(&namespace, &request.secret).is_some_and(|secret| issuer_of(&secret).is_none()) {
        return Err(format!("it exists without the label {ACME}. Add the label to have it replaced"));
    }
    for host in &request.hosts {
        if *owners.entry(host.clone()).or_insert_with(|| namespace.clone()) != namespace {
            return Err(format!("an older Ingress of another namespace orders certificates for {host}"));
        }
    }
    Ok(Order {
        // Another version of the object must not start the order again.
        object: ObjectReference { resource_version: None, ..request.object.clone() },
        namespace,
        secret: request.secret.clone(),
        hosts: BTreeSet::new(),
        directory: directory.clone(),
        ca: settings.get(CA_KEY).cloned(),
        is_due: true,
        replaces: None,
    })
}

/// Returns whether a certificate lacks a host, or is near its end.
fn is_due(current: &Certificate, order: &Order, now: Timestamp) -> bool {
    let [start, end] = current.validity;
    let margin = (end - start) / if end - start < SHORT_LIFETIME_SECONDS { 2 } else { 3 };
    now.as_second() >= end - margin || !order.hosts.iter().all(|host| current.names.contains(host))
}
