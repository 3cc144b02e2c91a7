//! Controllers of other crates, which run under the same Lease and share the caches.

use crate::{
    caches::{BY_CLAIM, BY_ENDING, BY_SERVICE, claim_key},
    context::ControllerContext,
    controller::{Controller, Keys, run_controller},
};
use client::{Cache, Changes};
use futures::future::BoxFuture;
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod, discovery::v1::EndpointSlice};
use kube::api::DynamicObject;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Runs a controller for one term of leadership.
pub type ExternalController = Arc<dyn Fn(Term) -> BoxFuture<'static, ()> + Send + Sync>;

/// Handles for one term of leadership, with the caches that [`crate::SharedCaches`] lacks.
#[derive(Clone)]
pub struct Term {
    /// Client whose writes carry the epoch of this term.
    pub client: kube::Client,
    /// Cancelled when the term ends.
    pub stop: CancellationToken,
    pub deployments: Cache<Deployment>,
    pub slices: Cache<EndpointSlice>,
    /// Name of the index of `slices` by `NAMESPACE/SERVICE`.
    pub slices_by_service: &'static str,
    /// CustomResourceDefinitions, without schemas.
    pub definitions: Cache<DynamicObject>,
    context: ControllerContext,
}

impl Term {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            client: context.client.clone(),
            stop: context.stop.clone(),
            deployments: context.caches.deployments.clone(),
            slices: context.caches.slices.clone(),
            slices_by_service: BY_SERVICE,
            definitions: context.caches.definitions.clone(),
            context: context.clone(),
        }
    }

    /// Reconciles the keys that `sources` send, until the term ends.
    pub async fn run(&self, controller: impl Controller, sources: Vec<Keys>) {
        run_controller(self.context.clone(), controller, sources).await;
    }

    /// Returns the pods that use a claim.
    pub fn pods_of_claim(&self, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
        self.context.caches.pods.by_index(BY_CLAIM, &claim_key(namespace, claim))
    }

    /// Returns the changes of pods, starting with those that have ended or are about to.
    pub fn ending_pods(&self) -> Changes<Pod> {
        self.context.caches.pods.changes_from_index(BY_ENDING)
    }
}
