//! ClusterTrustBundle.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::signer;
use crate::definitions::builtin::Builtin;
use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::formats::pem;
use api::json::{Value, text};
use api::meta::NameRule;
use api::resource::columns::{name_cell, or_none};
use api::resource::{Resource, Strategy};

pub const CLUSTER_TRUST_BUNDLE: Builtin =
    Builtin::new("certificates.k8s.io", "v1", "ClusterTrustBundle", "clustertrustbundles", "R/wbJqMRFu8=")
        .columns(&[("Name", "string", "name", 0), ("SignerName", "string", "", 0)])
        .names(NameRule::OfKind)
        .selectable(&[(SIGNER, "")])
        .conditional_update()
        .strategy(&Bundle);

const SIGNER: &str = "spec.signerName";
const BUNDLE: &str = "spec.trustBundle";
const MAX_BYTES: usize = 1 << 20;

struct Bundle;

impl Strategy for Bundle {
    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let signer_name = text(object, SIGNER);
        for (path, is_prefix) in [("metadata.generateName", true), ("metadata.name", false)] {
            let name = text(object, path);
            if !name.is_empty() {
                errors.reasons(path, name, signer::bundle_name(name, signer_name, is_prefix));
            }
        }
        if !signer_name.is_empty() {
            signer::validate_name(signer_name, SIGNER, &mut errors);
        }
        if text(object, BUNDLE).len() > MAX_BYTES {
            errors.push(FieldError::too_long(BUNDLE, MAX_BYTES));
            return errors.0;
        }
        for problem in problems(text(object, BUNDLE)) {
            errors.invalid(BUNDLE, "<value omitted>", problem);
        }
        errors.0
    }

    fn validate_update(&self, _r: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        errors.immutable(new, old, SIGNER);
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, _now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), or_none(text(object, SIGNER)).into()]
    }
}

/// Returns why a text is not a set of CA certificates.
fn problems(bundle: &str) -> Vec<String> {
    let blocks = match pem::blocks(bundle) {
        Ok(blocks) if blocks.is_empty() => {
            return vec!["at least one trust anchor must be provided".to_owned()];
        }
        Ok(blocks) => blocks,
        Err(error) => return vec![error.to_string()],
    };
    let mut problems = Vec::new();
    let mut indices = BTreeMap::<&[u8], Vec<String>>::new();
    for (i, block) in blocks.iter().enumerate() {
        match block.certificate() {
            _ if block.label != "CERTIFICATE" => {
                problems.push(format!("entry {i} has bad block type: {}", block.label));
            }
            None => problems.push(format!("entry {i} does not parse as X.509")),
            Some(anchor) if !anchor.is_ca() => {
                problems.push(format!("entry {i} does not have the CA bit set"))
            }
            Some(_) => indices.entry(&block.der).or_default().push(i.to_string()),
        }
    }
    if problems.is_empty() {
        let repeated = indices.values().filter(|indices| indices.len() > 1);
        problems.extend(
            repeated.map(|indices| format!("duplicate trust anchor (indices [{}])", indices.join(" "))),
        );
    }
    problems
}
