//! Finds the handler of an authorized request, and passes it the handles that it uses.
//!
//! - `resource`: verbs and subresources; `non_resource`: all other paths; `extensions`: those of additions
//! - `subresources`: bindings, evictions, tokens and reviews; `views`: views of objects that Kubernetes does not have
//! - `meta`: discovery, OpenAPI, metrics and the files of the console; `admin`: joining servers, members and encryption at rest
//! - `node_tunnels`: the tunnels of nodes; `node_metrics`: their metrics

mod admin;
mod extensions;
pub(crate) mod meta;
mod node_metrics;
mod node_tunnels;
mod non_resource;
mod resource;
pub(crate) mod subresources;
pub(crate) mod views;

pub(crate) use non_resource::NonResourceRoutes;
pub use non_resource::non_resource_routes;
pub(crate) use resource::ResourceRoutes;

use std::sync::Arc;

use api::Status;
use registry::pipeline::Writer;

use crate::aggregate::Aggregation;
use crate::authz::AuthorizedRequest;
use crate::extension::Isolation;
use crate::metrics::Metrics;
use crate::nodes::resource_metrics::{self, Collector};
use crate::reply::{self, Reply};
use crate::request::{Negotiated, Request};
use crate::verbs::{self, Call};

/// Request header that bypasses the aggregation layer. The controller that deletes custom resources sets it: an
/// APIService for the same group and version has a backend with other objects. Ignored in requests of other users,
/// because the backend authorizes access to these resources.
const SKIP_AGGREGATION: &str = "trireme-skip-aggregation";

/// The destinations of requests.
pub(crate) struct Routes {
    pub aggregation: Arc<Aggregation>,
    pub resource_metrics: Arc<Collector>,
    pub resource: ResourceRoutes,
    pub non_resource: NonResourceRoutes,
    pub writer: Arc<Writer>,
    pub metrics: Arc<Metrics>,
}

impl Routes {
    /// Returns whether a path is that of an extension's route.
    pub(crate) fn is_extension(&self, path: &str) -> bool {
        self.non_resource.cfg.extensions.route(path).is_some()
    }
}

/// Returns the response of the interceptor. It has no aggregated discovery, so a client that accepts only that is left to the server.
async fn intercept(
    isolation: &Isolation,
    writer: &Writer,
    request: &Request,
) -> Result<Option<Reply>, Status> {
    let mut accepted = request.header(http::header::ACCEPT).split(',');
    if request.peer.address.is_none() || accepted.all(|form| form.contains("as=APIGroupDiscoveryList")) {
        return Ok(None);
    }
    let view = writer.store.fresh_view().await?;
    writer.served.refresh(&view);
    let response = (isolation.interceptor)(&request.info, &writer.served.get().resource_set, &view);
    if response.is_err() && request.info.is_write() {
        // The observer needs the object.
        request.read_body().await?;
    }
    Ok(response?.map(|value| reply::value(http::StatusCode::OK, Negotiated::JSON, &value, request.pretty())))
}

/// Dispatches an authorized request to its handler.
pub(crate) async fn dispatch(routes: &Routes, permitted: AuthorizedRequest) -> Result<Reply, Status> {
    let Routes { aggregation, writer, .. } = routes;
    if let Some(isolation) = &routes.non_resource.cfg.extensions.isolation
        && let Some(reply) = Box::pin(intercept(isolation, writer, &permitted.request)).await?
    {
        return Ok(reply);
    }
    if verbs::is_for_pod_identities(&permitted.request.info) {
        return Box::pin(verbs::watch_pod_identities(writer, &routes.resource.watches, permitted)).await;
    }
    let skips_aggregation = permitted.request.headers.contains_key(SKIP_AGGREGATION)
        && permitted.user.name == api::user::CONTROLLER_MANAGER;
    if !skips_aggregation && let Some(backend) = aggregation.backend_of(&permitted.request.info) {
        return Ok(aggregation.proxy(&backend, &permitted.request, &permitted.user).await);
    }
    let request = &permitted.request;
    let info = &permitted.request.info;
    if resource_metrics::is_built_in(&writer.served.get(), &info.group, &info.version) {
        let view = writer.store.fresh_view().await?;
        let served = writer.served.get();
        return Box::pin(resource_metrics::serve(&routes.resource_metrics, &served, view, request)).await;
    }
    if node_metrics::is_requested(info) {
        return Box::pin(node_metrics::serve(&writer.store, &routes.non_resource.agents, info)).await;
    }
    if permitted.request.info.is_resource {
        let mut call = Call::new(writer, permitted).await?;
        let mut reply = resource::serve(&mut call, &routes.resource).await?;
        if let Some(warning) = call.resource.deprecation() {
            // None of the deprecated resources has a release in which it will be removed.
            routes.metrics.deprecated(&call.request.info, "");
            reply::warn(&mut reply, &[warning]);
        }
        return Ok(reply);
    }
    non_resource::serve(&routes.non_resource, &permitted).await
}
