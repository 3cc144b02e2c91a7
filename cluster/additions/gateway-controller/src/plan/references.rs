//! References to Secrets, ConfigMaps and Services, and the ReferenceGrants that allow them across namespaces.

use super::{
    objects::{GROUP, Kind, Lookup, Snapshot, namespace},
    spec::Reference,
    status::{Problem, items, problem},
};
use api::accessors::Annotated;
use gateway::{
    certificates::{BUNDLE_BYTES, Certificate, KeyPair, bundle},
    passwords,
};
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Keys of Secrets and ConfigMaps that plans read.
pub const CERTIFICATE_KEY: &str = "tls.crt";
pub const PRIVATE_KEY: &str = "tls.key";
pub const CA_KEY: &str = "ca.crt";
pub const REVOCATIONS_KEY: &str = "ca.crl";
pub const USERS_KEY: &str = "auth";
pub const THUMBPRINT_KEY: &str = "thumbprint";
/// Limit of a ConfigMap with settings or headers, and the annotation that marks a larger one in the cache.
const VALUES_BYTES: usize = 32 << 10;
const TRIMMED: &str = "trimmed";

/// An object that refers to others.
#[derive(Clone, Copy)]
pub struct Referrer<'a> {
    pub snapshot: &'a Snapshot,
    pub lookup: &'a dyn Lookup,
    pub kind: Kind,
    pub namespace: &'a str,
}

impl<'a> Referrer<'a> {
    /// Returns the namespace of a referenced object of the core group, if the reference is allowed.
    pub fn permit(&self, kind: &str, other: Option<&'a str>, name: &str) -> Result<&'a str, Problem> {
        let target = other.unwrap_or(self.namespace);
        let is_source = |from: &Value| {
            from["group"] == GROUP && from["kind"] == self.kind.name() && from["namespace"] == self.namespace
        };
        let is_target = |to: &Value| {
            to["group"] == "" && to["kind"] == kind && to["name"].as_str().is_none_or(|only| only == name)
        };
        let grants = self.snapshot.custom.get(&Kind::Grant).into_iter().flatten();
        let mut grants =
            grants.filter(|grant| namespace(&grant.metadata) == target).map(|grant| &grant.data["spec"]);
        if target == self.namespace
            || grants.any(|spec| {
                items(&spec["from"]).iter().any(is_source) && items(&spec["to"]).iter().any(is_target)
            })
        {
            return Ok(target);
        }
        let from = self.kind.name();
        let source = self.namespace;
        let message = format!(
            "No ReferenceGrant in namespace {target} allows {from}s of {source} to use {kind} {name}"
        );
        Err(problem("RefNotPermitted", message))
    }

    /// Resolves a reference to a TLS Secret; `invalid` is the reason if it is allowed, but not usable.
    pub fn key_pair(&self, reference: &'a Reference, invalid: &'static str) -> Result<KeyPair, Problem> {
        let Reference { group, kind, namespace, name } = reference;
        if !is_core(group) || kind.as_deref().is_some_and(|kind| kind != "Secret") {
            return Err(problem(
                invalid,
                format!("The certificate {name} must be a Secret of the core group"),
            ));
        }
        let namespace = self.permit("Secret", namespace.as_deref(), name)?;
        certificate(self.lookup, namespace, name)
            .map(|found| found.pair.clone())
            .map_err(|message| problem(invalid, message))
    }

    /// Returns the PEM of all usable CA certificates, and the first problem.
    pub fn cas(&self, references: &'a [Reference], wrong_kind: &'static str) -> (String, Option<Problem>) {
        let mut pem = String::new();
        let mut first = None;
        for reference in references {
            match self.ca(reference, wrong_kind) {
                Ok(ca) if pem.len() + ca.len() > BUNDLE_BYTES => {
                    let message = format!("The CA certificates exceed the limit of {BUNDLE_BYTES} bytes");
                    first.get_or_insert(problem("InvalidCACertificateRef", message));
                }
                Ok(ca) => pem.push_str(&ca),
                Err(problem) => _ = first.get_or_insert(problem),
            }
        }
        (pem, first)
    }

    fn ca(&self, reference: &'a Reference, wrong_kind: &'static str) -> Result<String, Problem> {
        let Reference { group, kind, namespace, name } = reference;
        let kind = kind.as_deref().unwrap_or_default();
        if !is_core(group) || !matches!(kind, "ConfigMap" | "Secret") {
            return Err(problem(
                wrong_kind,
                format!("The CA certificate {name} must be a ConfigMap or a Secret"),
            ));
        }
        let namespace = self.permit(kind, namespace.as_deref(), name)?;
        let pem = match kind {
            "Secret" => self.lookup.secret(namespace, name).map(|secret| text(&secret, CA_KEY)),
            _ => self
                .lookup
                .config_map(namespace, name)
                .map(|map| map.data.as_ref().and_then(|data| data.get(CA_KEY)).cloned().unwrap_or_default()),
        };
        let invalid =
            |why: String| problem("InvalidCACertificateRef", format!("{kind} {namespace}/{name} {why}"));
        let pem = pem.ok_or_else(|| invalid("does not exist".into()))?;
        bundle(&pem).map_err(|error| invalid(format!("has no usable {CA_KEY}: {error}")))
    }
}

pub fn is_core(group: &Option<String>) -> bool {
    matches!(group.as_deref(), None | Some("" | "core"))
}

/// Returns the checked contents of a TLS Secret.
pub fn certificate(lookup: &dyn Lookup, namespace: &str, name: &str) -> Result<Arc<Certificate>, String> {
    let secret =
        lookup.secret(namespace, name).ok_or_else(|| format!("Secret {namespace}/{name} does not exist"))?;
    lookup.certificate(&secret).map_err(|error| {
        format!("Secret {namespace}/{name} has no usable {CERTIFICATE_KEY} and {PRIVATE_KEY}: {error}")
    })
}

pub fn parse_certificate(secret: &Secret) -> Result<Arc<Certificate>, String> {
    Certificate::parse(&text(secret, CERTIFICATE_KEY), &text(secret, PRIVATE_KEY)).map(Arc::new)
}

/// Returns the data of a ConfigMap with settings or headers.
pub fn values(map: &ConfigMap) -> Result<&BTreeMap<String, String>, String> {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    if is_large(map) || map.metadata.annotation(TRIMMED) == Some("") {
        return Err(format!("it exceeds the limit of {VALUES_BYTES} bytes"));
    }
    Ok(map.data.as_ref().unwrap_or(&NONE))
}

fn is_large(map: &ConfigMap) -> bool {
    map.data.iter().flatten().map(|(key, value)| key.len() + value.len()).sum::<usize>() > VALUES_BYTES
}

/// Drops what no plan reads.
pub fn trim_config_map(map: &mut ConfigMap) {
    let is_large = is_large(map);
    (map.binary_data, map.metadata.annotations) =
        (None, is_large.then(|| [(TRIMMED.into(), String::new())].into()));
    let is_read = |key: &str| !is_large || [CA_KEY, "directory", "agreeToTerms"].contains(&key);
    map.data.iter_mut().for_each(|data| data.retain(|key, _| is_read(key)));
}

/// Drops what no plan reads from a Secret of a user.
pub fn trim_secret(secret: &mut Secret) {
    let keys = [CERTIFICATE_KEY, PRIVATE_KEY, CA_KEY, REVOCATIONS_KEY, USERS_KEY, THUMBPRINT_KEY];
    let is_hash = |value: &[u8]| {
        value.len() <= passwords::HASH_BYTES && (value.starts_with(b"$") || value.starts_with(b"{"))
    };
    secret
        .data
        .iter_mut()
        .for_each(|data| data.retain(|key, value| keys.contains(&key.as_str()) || is_hash(&value.0)));
    secret.metadata.annotations = None;
}

pub fn text(secret: &Secret, key: &str) -> String {
    let bytes = secret.data.as_ref().and_then(|data| data.get(key));
    bytes.map(|bytes| base::config_file::to_text(&bytes.0)).unwrap_or_default()
}
