//! Storage: binding, provisioning, attachment and protection of claims and volumes.
//!
//! - `binder`: binds claims to volumes, and reclaims volumes whose claim was deleted; `plan` has the decisions
//! - `local`: the built-in provisioner, whose volumes are directories on the node of a claim's first pod
//! - `keep_data`: the annotation that has the data of a deleted local volume erased
//! - `ephemeral`: claims of generic ephemeral volumes
//! - `attach`: attaches CSI volumes to nodes
//! - `protection`: keeps claims and volumes while they are in use; `class_protection` keeps VolumeAttributesClasses
//! - `unused`: the condition of claims that no pod needs

pub(crate) mod attach;
pub(crate) mod binder;
pub(crate) mod class_protection;
pub(crate) mod ephemeral;
pub(crate) mod keep_data;
pub(crate) mod local;
mod plan;
pub(crate) mod protection;
mod unused;

use client::EventType;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use rules::volumes::LOCAL_PROVISIONER;

/// Event about an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventDetails {
    pub kind: EventType,
    pub reason: &'static str,
    pub message: String,
}

impl EventDetails {
    fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        EventDetails { kind: EventType::Normal, reason, message: message.into() }
    }

    fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        EventDetails { kind: EventType::Warning, reason, message: message.into() }
    }
}

fn phase(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or("Pending")
}
