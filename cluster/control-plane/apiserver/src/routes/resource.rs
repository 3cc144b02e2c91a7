//! Routes of resources, which change with CustomResourceDefinitions.
//!
//! Writes of a custom resource are conditional on the revision of its definition. If the definition changes, a request starts again,
//! and a watch ends.

use std::sync::Arc;

use api::Status;
use futures::future::BoxFuture;

use crate::authn::Authn;
use crate::authz::Authorizers;
use crate::extension::Extensions;
use crate::reply::Reply;
use crate::routes::subresources;
use crate::verbs::Call;
use crate::{connect, verbs};

/// Maximum number of times that a request is repeated because its CustomResourceDefinition has changed.
const MAX_REPETITIONS: usize = 8;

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

/// The handles that the handlers of resources take. Each handler receives only its own.
pub(crate) struct ResourceRoutes {
    pub encodings: verbs::EncodingCache,
    pub watches: verbs::Watches,
    pub patches: verbs::Patches,
    pub exchanges: connect::Exchanges,
    pub token_issuer: subresources::TokenIssuer,
    pub authn: Arc<Authn>,
    pub authorizers: Arc<Authorizers>,
    pub extensions: Extensions,
    pub has_console: bool,
}

fn find_subresource(resource: &str, name: &str) -> Result<Subresource, Status> {
    SUBRESOURCES
        .iter()
        .find(|(of, sub, _)| *sub == name && (*of == "*" || *of == resource))
        .map(|(.., handler)| *handler)
        .ok_or_else(Status::no_such_path)
}

/// Serves a request. It starts again, with the decoding of its body, if the definition of its custom resource has changed.
pub(super) async fn serve(call: &mut Call, routes: &ResourceRoutes) -> Result<Reply, Status> {
    let mut repetitions = 0;
    loop {
        let failure = match route_verb(call, routes).await {
            Ok(reply) => return Ok(reply),
            Err(failure) => failure,
        };
        if repetitions == MAX_REPETITIONS || !call.renew_definition(&failure).await? {
            return Err(failure);
        }
        repetitions += 1;
    }
}

async fn route_verb(call: &Call, routes: &ResourceRoutes) -> Result<Reply, Status> {
    let info = &call.request.info;
    if !info.subresource.is_empty() {
        return serve_subresource(call, routes).await;
    }
    let not_allowed = || Status::method_not_allowed(&call.resource.group, &call.resource.plural, "");
    if !call.resource.allows(info.verb) || (info.verb == "create" && !info.name.is_empty()) {
        return Err(not_allowed());
    }
    if !call.resource.is_stored() {
        return subresources::virtual_resource(call, &routes.authn, &routes.authorizers).await;
    }
    match info.verb {
        "get" => verbs::get(call, &routes.encodings).await,
        "list" => verbs::list(call, &routes.encodings).await,
        "watch" => verbs::watch(call, &routes.watches).await,
        "create" => verbs::create(call).await,
        "update" if !info.name.is_empty() => {
            verbs::update(call, &routes.authorizers, &routes.extensions, None).await
        }
        "patch" if info.is_heartbeat_stream => {
            verbs::heartbeat_stream(call, &routes.patches.heartbeats, &routes.watches)
        }
        "patch" if !info.name.is_empty() => verbs::patch(call, &routes.patches, None).await,
        "delete" => verbs::delete(call, &routes.authorizers).await,
        "deletecollection" => verbs::delete_collection(call).await,
        _ => Err(not_allowed()),
    }
}

/// Boxed: otherwise the largest of these futures would determine the stack size of every request.
fn serve_subresource<'a>(call: &'a Call, routes: &'a ResourceRoutes) -> BoxFuture<'a, Result<Reply, Status>> {
    Box::pin(route_subresource(call, routes))
}

async fn route_subresource(call: &Call, routes: &ResourceRoutes) -> Result<Reply, Status> {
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
        (Subresource::ObjectPart, "get") => verbs::get(call, &routes.encodings).await,
        (Subresource::ObjectPart, "update") => {
            verbs::update(call, &routes.authorizers, &routes.extensions, Some(name)).await
        }
        (Subresource::ObjectPart, _) => verbs::patch(call, &routes.patches, Some(name)).await,
        (Subresource::Scale, _) => verbs::scale(call).await,
        (Subresource::Binding, _) => subresources::bind_pod(call).await,
        (Subresource::Eviction, _) => subresources::evict(call, routes.extensions.evictions.as_deref()).await,
        (Subresource::Token, _) => subresources::request_token(call, &routes.token_issuer).await,
        (Subresource::Log, _) => connect::log(call, &routes.exchanges).await,
        (Subresource::Session, _) => connect::session(call, &routes.exchanges).await,
        (Subresource::Proxy, _) => {
            connect::proxy(call, &routes.exchanges, &routes.authorizers, routes.has_console).await
        }
    }
}
