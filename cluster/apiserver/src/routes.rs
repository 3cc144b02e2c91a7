//! Routes of resources, which change with CustomResourceDefinitions and APIServices.

use std::sync::Arc;

use api::Status;
use futures::future::BoxFuture;

use crate::aggregate::Aggregation;
use crate::authz::AuthorizedRequest;
use crate::call::Call;
use crate::reply::{self, Reply};
use crate::services::Services;
use crate::{connect, non_resource, resource_metrics, sub, verbs};

/// Handlers of subresources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subresource {
    /// Part of the object, written like the object itself.
    ObjectPart,
    Scale,
    Binding,
    Eviction,
    Token,
    /// Served by the agent of the pod's node.
    Log,
    Session,
    /// Proxy to a pod, a service or a node.
    Proxy,
}

/// Resource (`*`: any), subresource.
const SUBRESOURCES: &[(&str, &str, Subresource)] = &[
    ("*", "status", Subresource::ObjectPart),
    ("*", "scale", Subresource::Scale),
    ("*", "proxy", Subresource::Proxy),
    ("namespaces", "finalize", Subresource::ObjectPart),
    ("certificatesigningrequests", "approval", Subresource::ObjectPart),
    ("pods", "ephemeralcontainers", Subresource::ObjectPart),
    ("pods", "resize", Subresource::ObjectPart),
    ("pods", "binding", Subresource::Binding),
    ("pods", "eviction", Subresource::Eviction),
    ("pods", "log", Subresource::Log),
    ("pods", "exec", Subresource::Session),
    ("pods", "attach", Subresource::Session),
    ("pods", "portforward", Subresource::Session),
    ("serviceaccounts", "token", Subresource::Token),
];

/// Request header that bypasses the aggregation layer. The controller that deletes custom resources sets it: an
/// APIService for the same group and version has a backend with other objects. Ignored in requests of other users,
/// because the backend authorizes access to these resources.
const SKIP_AGGREGATION: &str = "trireme-skip-aggregation";
/// User that may send it.
const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";

/// Dispatches an authorized request to its handler.
pub(crate) async fn dispatch(
    services: &Arc<Services>,
    aggregation: &Aggregation,
    permitted: AuthorizedRequest,
) -> Result<Reply, Status> {
    if verbs::is_for_pod_identities(&permitted.request.info) {
        return Box::pin(verbs::watch_pod_identities(services, permitted)).await;
    }
    let skips_aggregation =
        permitted.request.headers.contains_key(SKIP_AGGREGATION) && permitted.user.name == CONTROLLER_MANAGER;
    if !skips_aggregation && let Some(backend) = aggregation.backend_of(&permitted.request.info) {
        return Ok(aggregation.proxy(&backend, &permitted.request, &permitted.user).await);
    }
    let (request, info) = (&permitted.request, &permitted.request.info);
    if resource_metrics::is_built_in(&services.served.get(), &info.group, &info.version) {
        let (view, served) = (services.store.fresh_view().await?, services.served.get());
        return Box::pin(resource_metrics::serve(&services.resource_metrics, &served, view, request)).await;
    }
    if permitted.request.info.is_resource {
        let call = Call::new(services, permitted).await?;
        let mut reply = serve_resource(&call).await?;
        if let Some(warning) = call.resource.deprecation() {
            // None of the deprecated resources has a release in which it will be removed.
            services.metrics.deprecated(&call.request.info, "");
            reply::warn(&mut reply, &[warning]);
        }
        return Ok(reply);
    }
    non_resource::serve(services, aggregation, &permitted).await
}

fn find_subresource(resource: &str, name: &str) -> Result<Subresource, Status> {
    SUBRESOURCES
        .iter()
        .find(|(of, sub, _)| *sub == name && (*of == "*" || *of == resource))
        .map(|(.., handler)| *handler)
        .ok_or_else(Status::no_such_path)
}

async fn serve_resource(call: &Call) -> Result<Reply, Status> {
    let info = &call.request.info;
    if !info.subresource.is_empty() {
        return serve_subresource(call).await;
    }
    let not_allowed = || Status::method_not_allowed(&call.resource.group, &call.resource.plural, "");
    if !call.resource.allows(info.verb) || (info.verb == "create" && !info.name.is_empty()) {
        return Err(not_allowed());
    }
    if !call.resource.is_stored() {
        return sub::virtual_resource(call).await;
    }
    match info.verb {
        "get" => verbs::get(call).await,
        "list" => verbs::list(call).await,
        "watch" => verbs::watch(call).await,
        "create" => verbs::create(call).await,
        "update" if !info.name.is_empty() => verbs::update(call, None).await,
        "patch" if !info.name.is_empty() => verbs::patch(call, None).await,
        "delete" => verbs::delete(call).await,
        "deletecollection" => verbs::delete_collection(call).await,
        _ => Err(not_allowed()),
    }
}

/// Boxed: otherwise the largest of these futures would determine the stack size of every request.
fn serve_subresource(call: &Call) -> BoxFuture<'_, Result<Reply, Status>> {
    Box::pin(route_subresource(call))
}

async fn route_subresource(call: &Call) -> Result<Reply, Status> {
    let info = &call.request.info;
    let name = info.subresource.as_str();
    let known = call.resource.subresource(name).ok_or_else(Status::no_such_path)?;
    let handler = find_subresource(&info.resource, name)?;
    if !matches!(handler, Subresource::Proxy) && info.rest.len() > 1 {
        return Err(Status::no_such_path());
    }
    // OPTIONS has no Kubernetes verb; it is meant for the backend of the proxy.
    let is_proxied_options =
        matches!(handler, Subresource::Proxy) && call.request.method == http::Method::OPTIONS;
    if !is_proxied_options && !known.verbs.iter().any(|v| v == info.verb) {
        return Err(Status::method_not_allowed(&call.resource.group, &call.resource.plural, ""));
    }
    match (handler, info.verb) {
        (Subresource::ObjectPart, "get") => verbs::get(call).await,
        (Subresource::ObjectPart, "update") => verbs::update(call, Some(name)).await,
        (Subresource::ObjectPart, _) => verbs::patch(call, Some(name)).await,
        (Subresource::Scale, _) => verbs::scale(call).await,
        (Subresource::Binding, _) => sub::bind_pod(call).await,
        (Subresource::Eviction, _) => sub::evict(call).await,
        (Subresource::Token, _) => sub::request_token(call).await,
        (Subresource::Log, _) => connect::log(call).await,
        (Subresource::Session, _) => connect::session(call).await,
        (Subresource::Proxy, _) => connect::proxy(call).await,
    }
}
