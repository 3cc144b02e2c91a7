//! Controllers of other crates, which run under the same Lease and share the caches.

use crate::{caches::BY_SERVICE, context::ControllerContext};
use client::Cache;
use futures::future::BoxFuture;
use k8s_openapi::api::{apps::v1::Deployment, discovery::v1::EndpointSlice};
use kube::api::DynamicObject;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Runs a controller for one term of leadership.
pub type ExternalController = Arc<dyn Fn(Term) -> BoxFuture<'static, ()> + Send + Sync>;

/// Handles for one term of leadership, with the caches that [`crate::SharedCaches`] lacks.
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
        }
    }
}
