//! Leases with the marker [`RENEWED_BY_HEARTBEATS`].
//!
//! A Lease is marked if it is in `kube-node-lease` or `kube-system`, and its annotation `trireme.io/renewed-by-heartbeats` equals
//! `spec.holderIdentity`. A takeover by another program thus ends the marking. All other Leases are ordinary objects.

use std::collections::BTreeMap;

use api::meta::{RENEWED_BY_HEARTBEATS, micro_time};
use jiff::Timestamp;
use serde::Deserialize;
use store::Put;

use crate::storage::object::Object;

pub(super) const LEASES: &str = "/coordination.k8s.io/leases/";
pub(super) const SYSTEM_LEASES: &str = "/coordination.k8s.io/leases/kube-system/";
/// The marker counts only in these namespaces, so that tenants cannot enlarge the record.
pub(super) const PREFIXES: [&str; 2] = ["/coordination.k8s.io/leases/kube-node-lease/", SYSTEM_LEASES];

/// Returns whether a marked Lease can have a key with this prefix.
pub(crate) fn may_have_marked(prefix: &str) -> bool {
    prefix == LEASES || PREFIXES.iter().any(|own| prefix.starts_with(own))
}

/// A stored Lease whose marker names its holder. Another holder that keeps the annotation thus ends the marking.
pub(super) struct Marked {
    pub holder: String,
    pub renewed: Timestamp,
}

#[derive(Deserialize)]
struct Lease<'a> {
    metadata: Metadata,
    #[serde(borrow)]
    spec: Spec<'a>,
}

#[derive(Deserialize)]
struct Metadata {
    annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec<'a> {
    holder_identity: String,
    renew_time: &'a str,
}

impl Marked {
    /// Returns `None` also for a Lease that cannot be decrypted. Its readers get that error from the stored object.
    pub(super) fn of(object: &Object) -> Option<Self> {
        if !may_have_marked(&object.key) || !object.contains_text(RENEWED_BY_HEARTBEATS).ok()? {
            return None;
        }
        let bytes = object.bytes().ok()?;
        let Lease { metadata, spec } = serde_json::from_slice(&bytes).ok()?;
        let renewed = spec.renew_time.parse().ok()?;
        let is_marked = metadata.annotations.get(RENEWED_BY_HEARTBEATS) == Some(&spec.holder_identity);
        is_marked.then_some(Self { holder: spec.holder_identity, renewed })
    }
}

/// Returns a marked Lease with another `renewTime`. All other bytes stay the same.
pub(super) fn with_renew_time(object: &Object, time: Timestamp) -> Option<Put> {
    let mut put = object.to_put(0).ok()?;
    let json = put.value.clone();
    // The text is borrowed from the JSON, so its address gives its position.
    let old = serde_json::from_slice::<Lease<'_>>(&json).ok()?.spec.renew_time;
    let start = old.as_ptr().addr() - json.as_ptr().addr();
    let new = micro_time(time);
    put.value = [&json[..start], new.as_bytes(), &json[start + old.len()..]].concat().into();
    if let Some(at) = put.splice_at.as_mut().filter(|at| **at > start as u32) {
        *at = *at + new.len() as u32 - old.len() as u32;
    }
    Some(put)
}
