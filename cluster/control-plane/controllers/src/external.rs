//! Controllers of additions, which run under the same Lease and share the caches.

use crate::{
    caches::{BY_CLAIM, BY_ENDING, claim_key},
    context::ControllerContext,
    controller::{Controller, Keys, run_controller},
};
use client::Changes;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Pod;
use std::sync::Arc;

#[derive(Clone)]
pub struct ExternalController {
    pub name: &'static str,
    /// Runs the controller for one term of leadership.
    pub run: Arc<dyn Fn(ControllerContext) -> BoxFuture<'static, ()> + Send + Sync>,
}

impl ExternalController {
    pub fn new(
        name: &'static str,
        run: impl Fn(ControllerContext) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { name, run: Arc::new(run) }
    }
}

impl ControllerContext {
    /// Reconciles the keys that `sources` send, until the term ends.
    pub async fn run(&self, controller: impl Controller, sources: Vec<Keys>) {
        run_controller(self.clone(), controller, sources).await;
    }

    /// Returns the pods that use a claim.
    pub fn pods_of_claim(&self, namespace: &str, claim: &str) -> Vec<Arc<Pod>> {
        self.caches.pods.by_index(BY_CLAIM, &claim_key(namespace, claim))
    }

    /// Returns the changes of pods, starting with those that have ended or are about to.
    pub fn ending_pods(&self) -> Changes<Pod> {
        self.caches.pods.changes_from_index(BY_ENDING)
    }
}
