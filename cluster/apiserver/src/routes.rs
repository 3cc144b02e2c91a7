//! Routing table.

use std::sync::Arc;

use api::Status;
use futures::future::BoxFuture;

use crate::aggregate::Aggregation;
use crate::authz::AuthorizedRequest;
use crate::call::Call;
use crate::reply::{self, Reply};
use crate::services::Services;
use crate::{connect, encryption, fairness, join, meta, resource_metrics, store_administration, sub, verbs};

/// Handlers of non-resource paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NonResource {
    Root,
    Health,
    Metrics,
    HealthMetrics,
    ObjectMetrics,
    Targets,
    Statusz,
    Flagz,
    Version,
    CoreVersions,
    Groups,
    Group,
    Resources,
    OpenapiV2,
    OpenapiV3Index,
    OpenapiV3,
    TokenIssuer,
    TokenKeys,
    JoinServer,
    Members,
    Member,
    PromoteMember,
    TransferLeadership,
    Snapshot,
    Servers,
    Migrate,
    Encryption,
    RotateKeys,
    PruneKeys,
    EncryptionKeys,
    FlowControlDump,
}

/// Method (`*`: any) and path. A segment `*` matches one segment, a final `**` any number of them.
const NON_RESOURCE_ROUTES: &[(&str, &str, NonResource)] = &[
    ("get", "/", NonResource::Root),
    ("get", "/healthz/**", NonResource::Health),
    ("get", "/livez/**", NonResource::Health),
    ("get", "/readyz/**", NonResource::Health),
    ("get", "/metrics", NonResource::Metrics),
    ("get", "/metrics/slis", NonResource::HealthMetrics),
    ("get", "/metrics/state", NonResource::ObjectMetrics),
    ("get", "/metrics/targets", NonResource::Targets),
    ("get", "/statusz", NonResource::Statusz),
    ("get", "/flagz", NonResource::Flagz),
    ("get", "/version", NonResource::Version),
    ("get", "/api", NonResource::CoreVersions),
    ("get", "/apis", NonResource::Groups),
    ("get", "/api/*", NonResource::Resources),
    ("get", "/apis/*", NonResource::Group),
    ("get", "/apis/*/*", NonResource::Resources),
    ("get", "/openapi/v2", NonResource::OpenapiV2),
    ("get", "/openapi/v3", NonResource::OpenapiV3Index),
    ("get", "/openapi/v3/**", NonResource::OpenapiV3),
    ("get", "/.well-known/openid-configuration", NonResource::TokenIssuer),
    ("get", "/openid/v1/jwks", NonResource::TokenKeys),
    ("post", "/trireme/v1/join/server", NonResource::JoinServer),
    ("*", "/trireme/v1/members", NonResource::Members),
    ("delete", "/trireme/v1/members/*", NonResource::Member),
    ("post", "/trireme/v1/members/*/promote", NonResource::PromoteMember),
    ("post", "/trireme/v1/members/*/lead", NonResource::TransferLeadership),
    ("get", "/trireme/v1/snapshot", NonResource::Snapshot),
    ("get", "/trireme/v1/servers", NonResource::Servers),
    ("post", "/trireme/v1/storage/migrate", NonResource::Migrate),
    ("get", "/trireme/v1/encryption", NonResource::Encryption),
    ("post", "/trireme/v1/encryption/rotate", NonResource::RotateKeys),
    ("post", "/trireme/v1/encryption/prune", NonResource::PruneKeys),
    ("post", "/trireme/v1/encryption/keys", NonResource::EncryptionKeys),
    ("get", "/debug/api_priority_and_fairness/*", NonResource::FlowControlDump),
];

/// Returns all non-resource routes: method (`*`: any) and pattern, in which a segment `*` matches one segment and a
/// final `**` any number of them. For tests that compare them with what is served.
pub fn non_resource_routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    NON_RESOURCE_ROUTES.iter().map(|(method, pattern, _)| (*method, *pattern))
}

/// Returns the paths of Kubernetes that can be read, without those that depend on the served resources.
fn fixed_paths() -> Vec<&'static str> {
    let read = NON_RESOURCE_ROUTES.iter().filter(|(method, ..)| *method == "get");
    let paths = read.map(|(_, pattern, _)| pattern.trim_end_matches("/**"));
    paths.filter(|path| !path.contains('*') && *path != "/" && !path.starts_with("/trireme/")).collect()
}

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
    if resource_metrics::is_built_in(&services.served.get().registry, &info.group, &info.version) {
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
    serve_non_resource(services, aggregation, permitted).await
}

fn path_matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/').filter(|s| !s.is_empty());
    for expected in pattern.split('/').filter(|s| !s.is_empty()) {
        match (expected, segments.next()) {
            ("**", _) => return true,
            ("*", Some(_)) => {}
            (word, Some(segment)) if word == segment => {}
            _ => return false,
        }
    }
    segments.next().is_none()
}

/// Returns the handler of a non-resource path and method.
fn find_non_resource(path: &str, verb: &str) -> Result<NonResource, Status> {
    // HEAD is GET without the response body.
    let verb = if verb == "head" { "get" } else { verb };
    let known: Vec<_> =
        NON_RESOURCE_ROUTES.iter().filter(|(_, pattern, _)| path_matches(pattern, path)).collect();
    if known.is_empty() {
        return Err(Status::no_such_path());
    }
    let found = known.iter().find(|(method, ..)| matches!(*method, "*") || *method == verb);
    found.map(|(.., route)| *route).ok_or_else(|| Status::method_not_allowed("", "", ""))
}

fn find_subresource(resource: &str, name: &str) -> Result<Subresource, Status> {
    SUBRESOURCES
        .iter()
        .find(|(of, sub, _)| *sub == name && (*of == "*" || *of == resource))
        .map(|(.., handler)| *handler)
        .ok_or_else(Status::no_such_path)
}

async fn serve_non_resource(
    services: &Arc<Services>,
    aggregation: &Aggregation,
    permitted: AuthorizedRequest,
) -> Result<Reply, Status> {
    let route = find_non_resource(&permitted.request.info.path, permitted.request.info.verb)?;
    let request = &permitted.request;
    match route {
        NonResource::Root => meta::root(aggregation, request, &fixed_paths()),
        NonResource::Health => meta::health(services, request).await,
        NonResource::Metrics => meta::metrics(services).await,
        NonResource::HealthMetrics => meta::health_metrics(services),
        NonResource::ObjectMetrics => meta::object_metrics(services, request).await,
        NonResource::Targets => meta::targets(services, request).await,
        NonResource::Statusz => meta::statusz(services, request, &fixed_paths()),
        NonResource::Flagz => meta::flagz(services, request),
        NonResource::Version => meta::version(services, request),
        NonResource::CoreVersions => meta::core_versions(services, request),
        NonResource::Groups => meta::groups(aggregation, request),
        NonResource::Group => meta::group(services, aggregation, request).await,
        NonResource::Resources => meta::resources(services, request).await,
        NonResource::OpenapiV2 => meta::openapi_v2(aggregation, request),
        NonResource::OpenapiV3Index => meta::openapi_v3_index(aggregation, request),
        NonResource::OpenapiV3 => meta::openapi_v3(services, request).await,
        NonResource::TokenIssuer => meta::token_issuer(services),
        NonResource::TokenKeys => meta::token_keys(services),
        NonResource::JoinServer => join::join_server(services, &permitted).await,
        NonResource::Members => store_administration::members(services, &permitted).await,
        NonResource::Member => store_administration::remove_member(services, &permitted).await,
        NonResource::PromoteMember => store_administration::promote_member(services, &permitted).await,
        NonResource::TransferLeadership => {
            store_administration::transfer_leadership(services, &permitted).await
        }
        NonResource::Snapshot => store_administration::snapshot(services, &permitted).await,
        NonResource::Servers => store_administration::servers(services, &permitted).await,
        NonResource::Migrate => encryption::migrate(services, &permitted).await,
        NonResource::Encryption => encryption::status(services, &permitted).await,
        NonResource::RotateKeys => encryption::rotate(services, &permitted).await,
        NonResource::PruneKeys => encryption::prune(services, &permitted).await,
        NonResource::EncryptionKeys => encryption::keys(services, &permitted).await,
        NonResource::FlowControlDump => fairness::dump(&services.fairness, request),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_patterns_match() {
        let table = [
            ("/healthz/**", "/healthz", true),
            ("/readyz/**", "/readyz/ping", true),
            ("/api/*", "/api/v1", true),
            ("/api/*", "/api", false),
            ("/apis/*/*", "/apis/apps/v1/", true),
            ("/", "/", true),
            ("/", "/x", false),
            ("/openapi/v3/**", "/openapi/v3/apis/apps/v1", true),
        ];
        for (pattern, path, expected) in table {
            assert_eq!(path_matches(pattern, path), expected, "{pattern} {path}");
        }
    }
}
