//! Controllers of dynamic resource allocation (DRA). The scheduler allocates the devices.
//!
//! `creation` creates claims from templates and reserves claims for pods that have bypassed the scheduler; `release`
//! frees the claims of pods that have ended; `taint_eviction` evicts pods whose devices are tainted,
//! and `taint_rules` reports that in DeviceTaintRules.

mod creation;
mod release;
mod taint_eviction;
mod taint_rules;

use crate::{context::ControllerContext, selection::Selection};

/// Annotation of a claim from a template: its name in the pod's `spec.resourceClaims`.
const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";

pub(crate) async fn run(context: ControllerContext, selection: Selection) {
    let claims = async {
        if selection.has("resourceclaim") {
            tokio::join!(creation::run(context.clone()), release::run(context.clone()));
        }
    };
    let taints = async {
        if selection.has("device-taint-eviction") {
            let context = context.acting_as("device-taint-eviction-controller");
            let evicted = taint_eviction::EvictedPods::default();
            tokio::join!(
                taint_eviction::run(context.clone(), evicted.clone()),
                taint_rules::run(context.clone(), evicted)
            );
        }
    };
    tokio::join!(claims, taints);
}
