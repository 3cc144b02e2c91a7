//! Finds the certificates to order from an ACME server (RFC 8555).
//!
//! The answer to an HTTP-01 challenge is its token and the thumbprint of the account, so proxies need only the
//! thumbprint. Each namespace has its own account: it gets certificates only for hosts that lead to its own objects.

use super::{
    objects::{Lookup, Snapshot, annotation},
    output::{Order, Plan, Warning},
    references::{CA_KEY, CERTIFICATE_KEY, text},
    workload::Workload,
};
use crate::config::Protocol;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use kube::api::ObjectMeta;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use x509_parser::{extensions::GeneralName, pem::parse_x509_pem};

/// Annotation that requests certificates, and label of the Secrets that hold them: see [`issuer_label`].
pub const KEY: &str = "trireme.io/acme";
/// Namespace and name of the ConfigMap with the ACME server. Only administrators choose where servers connect to.
pub const SETTINGS: (&str, &str) = ("kube-system", "trireme-acme");
/// The Secret with the account of a namespace, and its keys.
pub const ACCOUNT: &str = "trireme-acme-account";
pub const ACCOUNT_KEY: &str = "key.der";
pub const THUMBPRINT_KEY: &str = "thumbprint";
/// Length of a SHA-256 digest in base64.
const THUMBPRINT_LENGTH: usize = 43;

/// An object that wants a certificate in a Secret of its namespace.
pub struct Request {
    pub object: ObjectReference,
    pub secret: String,
    pub hosts: Vec<String>,
}

pub fn is_requested(metadata: &ObjectMeta) -> bool {
    annotation(metadata, KEY) == Some("true")
}

/// Returns the value of the label [`KEY`]. Certificates are ordered again when the server changes.
pub fn issuer_label(directory: &str) -> String {
    hex::encode(&Sha256::digest(directory)[..8])
}

pub fn issuer_of(secret: &Secret) -> Option<&String> {
    secret.metadata.labels.as_ref()?.get(KEY)
}

/// Makes the proxy answer the challenges for these requests, and adds the orders that are due.
pub fn plan(
    requests: Vec<Request>,
    workload: &mut Workload,
    is_serving: bool,
    (snapshot, lookup): (&Snapshot, &dyn Lookup),
    plan: &mut Plan,
) {
    let mut orders = BTreeMap::<(String, String), Order>::new();
    let mut owners = BTreeMap::new();
    for request in requests {
        match check(&request, workload, lookup, &mut owners) {
            Ok(order) => {
                let key = (order.namespace.clone(), order.secret.clone());
                orders.entry(key).or_insert(order).hosts.extend(request.hosts);
            }
            Err(why) => {
                let message = format!("No certificate is ordered for Secret {}: {why}", request.secret);
                plan.warnings.push(Warning {
                    object: request.object,
                    reason: "CertificateNotOrdered",
                    message,
                });
            }
        }
    }
    for order in orders.into_values() {
        let thumbprint =
            lookup.secret(&order.namespace, ACCOUNT).map(|account| text(&account, THUMBPRINT_KEY));
        if let Some(thumbprint) = thumbprint.filter(|thumbprint| thumbprint.len() == THUMBPRINT_LENGTH) {
            workload.config.acme.extend(order.hosts.iter().map(|host| (host.clone(), thumbprint.clone())));
        }
        let secret = lookup.secret(&order.namespace, &order.secret);
        if !secret.is_some_and(|secret| is_current(&secret, &order, snapshot.now).unwrap_or(false)) {
            plan.orders.push((order, is_serving));
        }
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
    let settings =
        lookup.config_map(SETTINGS.0, SETTINGS.1).and_then(|map| map.data.clone()).unwrap_or_default();
    let directory = settings.get("directory").filter(|url| url.starts_with("https://"));
    let Some(directory) =
        directory.filter(|_| settings.get("agreeToTerms").is_some_and(|value| value == "true"))
    else {
        let (namespace, name) = SETTINGS;
        return Err(format!(
            "ConfigMap {namespace}/{name} needs directory=https://... and agreeToTerms=true"
        ));
    };
    if !api::names::subdomain(&request.secret).is_empty() {
        return Err("that is not a valid name".into());
    }
    if request.hosts.iter().any(|host| host.is_empty() || host.starts_with('*')) {
        return Err("it needs host names without wildcards".into());
    }
    if !workload.config.ports.iter().any(|port| (port.number, port.protocol) == (80, Protocol::Http)) {
        return Err("challenges need an HTTP listener on port 80".into());
    }
    if lookup.secret(&namespace, &request.secret).is_some_and(|secret| issuer_of(&secret).is_none()) {
        return Err(format!("it exists without the label {KEY}. Add the label to have it replaced"));
    }
    for host in &request.hosts {
        if *owners.entry(host.clone()).or_insert_with(|| namespace.clone()) != namespace {
            return Err(format!("an older Ingress of another namespace orders certificates for {host}"));
        }
    }
    Ok(Order {
        object: request.object.clone(),
        namespace,
        secret: request.secret.clone(),
        hosts: BTreeSet::new(),
        directory: directory.clone(),
        ca: settings.get(CA_KEY).cloned(),
    })
}

/// Returns whether the certificate is from this server, has all hosts, and more than a third of its lifetime left.
fn is_current(secret: &Secret, order: &Order, now: Timestamp) -> Option<bool> {
    let (_, pem) = parse_x509_pem(text(secret, CERTIFICATE_KEY).as_bytes()).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let [start, end] =
        [certificate.validity.not_before, certificate.validity.not_after].map(|time| time.timestamp());
    Some(
        *issuer_of(secret)? == issuer_label(&order.directory)
            && order.hosts.iter().all(|host| names.contains(&GeneralName::DNSName(host)))
            && now.as_second() < end - (end - start) / 3,
    )
}
