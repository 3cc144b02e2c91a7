//! Routes of the paths that are not resources: health, metrics, discovery, OpenAPI, administration of the store.

use std::sync::{Arc, LazyLock};

use api::Status;
use axum::routing::{any, delete, get, post};
use axum::{Extension, Router};
use futures::future::BoxFuture;
use http::StatusCode;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use registry::keys::KeyManager;
use registry::pipeline::Writer;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::aggregate::Aggregation;
use crate::authz::AuthorizedRequest;
use crate::config::Config;
use crate::fairness::{self, Fairness};
use crate::health::Health;
use crate::metrics::Metrics;
use crate::nodes::Agents;
use crate::peers::server_heartbeats::ServerHeartbeats;
use crate::proxy_wait::ProxyWaits;
use crate::reply::Reply;
use crate::routes::admin::{encryption, join, members};
use crate::routes::{meta, node_tunnels};

/// The handles that the table below passes on. Each handler receives only its own.
pub(crate) struct NonResourceRoutes {
    pub cfg: Arc<Config>,
    pub started: Timestamp,
    pub writer: Arc<Writer>,
    pub agents: Arc<Agents>,
    pub aggregation: Arc<Aggregation>,
    pub heartbeats: Arc<ServerHeartbeats>,
    pub health: Health,
    pub metrics: Arc<Metrics>,
    pub fairness: Arc<Fairness>,
    pub keys: Arc<KeyManager>,
    pub proxy_waits: Arc<ProxyWaits>,
    pub stop: CancellationToken,
}

type Handler =
    for<'a> fn(&'a NonResourceRoutes, &'a AuthorizedRequest) -> BoxFuture<'a, Result<Reply, Status>>;

/// Method (`*`: any), path in the syntax of axum, handler.
const ROUTES: &[(&str, &str, Handler)] = &[
    ("get", "/", |r, p| done(meta::root(&r.aggregation, &p.request, &fixed_paths()))),
    ("get", "/healthz", |r, p| Box::pin(r.health.serve(&p.request))),
    ("get", "/healthz/{*rest}", |r, p| Box::pin(r.health.serve(&p.request))),
    ("get", "/livez", |r, p| Box::pin(r.health.serve(&p.request))),
    ("get", "/livez/{*rest}", |r, p| Box::pin(r.health.serve(&p.request))),
    ("get", "/readyz", |r, p| Box::pin(r.health.serve(&p.request))),
    ("get", "/readyz/{*rest}", |r, p| Box::pin(r.health.serve(&p.request))),
    ("get", "/metrics", |r, _| {
        Box::pin(meta::metrics(&r.metrics, &r.fairness, &r.writer.store, &r.writer.served))
    }),
    ("get", "/metrics/slis", |r, _| done(meta::health_metrics(&r.metrics))),
    ("get", "/metrics/state", |r, p| {
        Box::pin(meta::object_metrics(&r.writer.store, &r.writer.served, &p.request))
    }),
    ("get", "/metrics/targets", |r, p| Box::pin(meta::targets(&r.writer.store, &p.request))),
    ("get", "/statusz", |r, p| done(meta::statusz(&r.cfg.release, r.started, &p.request, &fixed_paths()))),
    ("get", "/flagz", |r, p| done(meta::flagz(&r.cfg.options, &p.request))),
    ("get", "/version", |r, p| done(meta::version(&r.cfg, &p.request))),
    ("get", "/api", |r, p| done(meta::core_versions(&r.writer.served, &r.cfg.advertise, &p.request))),
    ("get", "/apis", |r, p| done(meta::groups(&r.aggregation, &p.request))),
    ("get", "/api/{version}", |r, p| {
        Box::pin(meta::resources(&r.writer.store, &r.writer.served, &p.request))
    }),
    ("get", "/apis/{group}", |r, p| {
        Box::pin(meta::group(&r.writer.store, &r.writer.served, &r.aggregation, &p.request))
    }),
    ("get", "/apis/{group}/{version}", |r, p| {
        Box::pin(meta::resources(&r.writer.store, &r.writer.served, &p.request))
    }),
    ("get", "/openapi/v2", |r, p| done(meta::openapi_v2(&r.aggregation, &p.request))),
    ("get", "/openapi/v3", |r, p| done(meta::openapi_v3_index(&r.aggregation, &p.request))),
    ("get", "/openapi/v3/{*rest}", |r, p| {
        Box::pin(meta::openapi_v3(&r.writer.store, &r.writer.served, &p.request))
    }),
    ("get", "/.well-known/openid-configuration", |r, _| done(meta::token_issuer(&r.cfg))),
    ("get", "/openid/v1/jwks", |r, _| done(meta::token_keys(&r.cfg.pki))),
    ("post", "/trireme/v1/join/server", |r, p| Box::pin(join::join_server(&r.writer, &r.cfg.pki, p))),
    ("*", "/trireme/v1/members", |r, p| {
        Box::pin(members::members(&r.cfg.name, &r.writer.store, &r.heartbeats, p))
    }),
    ("delete", "/trireme/v1/members/{id}", |r, p| Box::pin(members::remove_member(&r.writer.store, p))),
    ("post", "/trireme/v1/members/{id}/promote", |r, p| {
        Box::pin(members::promote_member(&r.writer.store, p))
    }),
    ("post", "/trireme/v1/members/{id}/lead", |r, p| {
        Box::pin(members::transfer_leadership(&r.writer.store, p))
    }),
    ("post", "/trireme/v1/cluster-version/lower", |r, p| {
        Box::pin(members::lower_version(&r.writer.store, p))
    }),
    ("post", "/trireme/v1/cluster-version/raise", |r, p| {
        Box::pin(members::raise_version(&r.writer.store, p))
    }),
    ("post", "/trireme/v1/proxies/confirm", |r, p| Box::pin(r.proxy_waits.confirm(p))),
    ("post", "/trireme/v1/proxies/wait", |r, p| Box::pin(r.proxy_waits.wait(p, &r.stop))),
    ("get", tunnel::PATH, |r, p| done(node_tunnels::accept(&r.agents, p, &r.stop))),
    ("get", "/trireme/v1/tunnel/{node}", |r, p| Box::pin(node_tunnels::lead_to(&r.agents, p, &r.stop))),
    ("get", "/trireme/v1/snapshot", |r, p| Box::pin(members::snapshot(&r.writer.store, p))),
    ("get", "/trireme/v1/tasks", |_, _| {
        done(Ok(crate::reply::text(http::StatusCode::OK, base::tasks::report())))
    }),
    ("get", "/trireme/v1/servers", |r, p| Box::pin(members::servers(&r.writer.store, p))),
    ("post", "/trireme/v1/storage/migrate", |r, p| Box::pin(encryption::migrate(&r.keys, &r.stop, p))),
    ("get", "/trireme/v1/encryption", |r, p| Box::pin(encryption::status(&r.keys, p))),
    ("post", "/trireme/v1/encryption/rotate", |r, p| Box::pin(encryption::rotate(&r.keys, p))),
    ("post", "/trireme/v1/encryption/prune", |r, p| Box::pin(encryption::prune(&r.keys, p))),
    ("post", "/trireme/v1/encryption/keys", |r, p| Box::pin(encryption::keys(&r.keys, p))),
    ("get", "/debug/api_priority_and_fairness/{dump}", |r, p| done(fairness::dump(&r.fairness, &p.request))),
];

fn done(result: Result<Reply, Status>) -> BoxFuture<'static, Result<Reply, Status>> {
    Box::pin(std::future::ready(result))
}

/// Responds with the handler of a request. Handlers run outside of the router, as they borrow the authorized request.
static ROUTER: LazyLock<Router> = LazyLock::new(|| {
    let add = |router: Router, &(method, path, handler): &(&str, &str, Handler)| {
        let selected = move || async move { Extension(handler) };
        router.route(
            path,
            match method {
                "get" => get(selected),
                "post" => post(selected),
                "delete" => delete(selected),
                _ => any(selected),
            },
        )
    };
    ROUTES.iter().fold(Router::new(), add).with_state(())
});

/// Returns method (`*`: any) and path of all routes. For tests that compare them with what is served.
pub fn non_resource_routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|(method, path, _)| (*method, *path))
}

/// Returns the paths of Kubernetes that can be read, without those that depend on the served resources.
fn fixed_paths() -> Vec<&'static str> {
    let paths = non_resource_routes().filter(|(method, _)| *method == "get").map(|(_, path)| path);
    paths.filter(|path| !path.contains('{') && *path != "/" && !path.starts_with("/trireme/")).collect()
}

pub(super) async fn serve(
    routes: &NonResourceRoutes,
    permitted: &AuthorizedRequest,
) -> Result<Reply, Status> {
    let request = &permitted.request;
    if let Some(route) = routes.cfg.extensions.route(&request.info.path) {
        return super::extensions::serve(route, permitted).await;
    }
    let handler = find(&request.method, &request.info.path).await?;
    handler(routes, permitted).await
}

/// `path`: the decoded one that was authorized. Empty segments do not count.
async fn find(method: &http::Method, path: &str) -> Result<Handler, Status> {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let segments: Vec<_> =
        segments.map(|segment| utf8_percent_encode(segment, ENCODED).to_string()).collect();
    let request = http::Request::builder().method(method).uri(format!("/{}", segments.join("/")));
    let request = request.body(axum::body::Body::empty()).map_err(|_| Status::no_such_path())?;
    let Ok(mut response) = ROUTER.clone().oneshot(request).await;
    response.extensions_mut().remove().ok_or_else(|| match response.status() {
        StatusCode::METHOD_NOT_ALLOWED => Status::method_not_allowed("", "", ""),
        _ => Status::no_such_path(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn paths_and_methods_are_matched() {
        for (method, path, refusal) in [
            ("GET", "/", None),
            ("HEAD", "/healthz", None),
            ("GET", "/readyz/poststarthook/a b", None),
            ("GET", "//apis/apps/v1/", None),
            ("PUT", "/trireme/v1/members", None),
            ("POST", "/version", Some(405)),
            ("GET", "/version?a", Some(404)),
            ("GET", "/x", Some(404)),
        ] {
            let found = find(&method.parse().unwrap(), path).await;
            assert_eq!(found.err().map(|status| status.code), refusal, "{method} {path}");
        }
    }
}
