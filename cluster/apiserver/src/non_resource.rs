//! Routes of the paths that are not resources: health, metrics, discovery, OpenAPI, administration of the store.

use std::sync::{Arc, LazyLock};

use api::Status;
use axum::routing::{any, delete, get, post};
use axum::{Extension, Router};
use futures::future::BoxFuture;
use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tower::ServiceExt;

use crate::aggregate::Aggregation;
use crate::authz::AuthorizedRequest;
use crate::reply::Reply;
use crate::request::Request;
use crate::services::Services;
use crate::{encryption, fairness, join, meta, store_administration};

/// Arguments of a handler.
struct Context<'a> {
    services: &'a Arc<Services>,
    aggregation: &'a Aggregation,
    permitted: &'a AuthorizedRequest,
    request: &'a Request,
}

type Handler = for<'a> fn(Context<'a>) -> BoxFuture<'a, Result<Reply, Status>>;

/// Method (`*`: any), path in the syntax of axum, handler.
const ROUTES: &[(&str, &str, Handler)] = &[
    ("get", "/", |c| done(meta::root(c.aggregation, c.request, &fixed_paths()))),
    ("get", "/healthz", |c| Box::pin(meta::health(c.services, c.request))),
    ("get", "/healthz/{*rest}", |c| Box::pin(meta::health(c.services, c.request))),
    ("get", "/livez", |c| Box::pin(meta::health(c.services, c.request))),
    ("get", "/livez/{*rest}", |c| Box::pin(meta::health(c.services, c.request))),
    ("get", "/readyz", |c| Box::pin(meta::health(c.services, c.request))),
    ("get", "/readyz/{*rest}", |c| Box::pin(meta::health(c.services, c.request))),
    ("get", "/metrics", |c| Box::pin(meta::metrics(c.services))),
    ("get", "/metrics/slis", |c| done(meta::health_metrics(c.services))),
    ("get", "/metrics/state", |c| Box::pin(meta::object_metrics(c.services, c.request))),
    ("get", "/metrics/targets", |c| Box::pin(meta::targets(c.services, c.request))),
    ("get", "/statusz", |c| done(meta::statusz(c.services, c.request, &fixed_paths()))),
    ("get", "/flagz", |c| done(meta::flagz(c.services, c.request))),
    ("get", "/version", |c| done(meta::version(c.services, c.request))),
    ("get", "/api", |c| done(meta::core_versions(c.services, c.request))),
    ("get", "/apis", |c| done(meta::groups(c.aggregation, c.request))),
    ("get", "/api/{version}", |c| Box::pin(meta::resources(c.services, c.request))),
    ("get", "/apis/{group}", |c| Box::pin(meta::group(c.services, c.aggregation, c.request))),
    ("get", "/apis/{group}/{version}", |c| Box::pin(meta::resources(c.services, c.request))),
    ("get", "/openapi/v2", |c| done(meta::openapi_v2(c.aggregation, c.request))),
    ("get", "/openapi/v3", |c| done(meta::openapi_v3_index(c.aggregation, c.request))),
    ("get", "/openapi/v3/{*rest}", |c| Box::pin(meta::openapi_v3(c.services, c.request))),
    ("get", "/.well-known/openid-configuration", |c| done(meta::token_issuer(c.services))),
    ("get", "/openid/v1/jwks", |c| done(meta::token_keys(c.services))),
    ("post", "/trireme/v1/join/server", |c| Box::pin(join::join_server(c.services, c.permitted))),
    ("*", "/trireme/v1/members", |c| Box::pin(store_administration::members(c.services, c.permitted))),
    ("delete", "/trireme/v1/members/{id}", |c| {
        Box::pin(store_administration::remove_member(c.services, c.permitted))
    }),
    ("post", "/trireme/v1/members/{id}/promote", |c| {
        Box::pin(store_administration::promote_member(c.services, c.permitted))
    }),
    ("post", "/trireme/v1/members/{id}/lead", |c| {
        Box::pin(store_administration::transfer_leadership(c.services, c.permitted))
    }),
    ("post", "/trireme/v1/proxies/confirm", |c| Box::pin(c.services.proxy_waits.confirm(c.permitted))),
    ("post", "/trireme/v1/proxies/wait", |c| {
        Box::pin(c.services.proxy_waits.wait(c.permitted, &c.services.stop))
    }),
    ("get", "/trireme/v1/snapshot", |c| Box::pin(store_administration::snapshot(c.services, c.permitted))),
    ("get", "/trireme/v1/servers", |c| Box::pin(store_administration::servers(c.services, c.permitted))),
    ("post", "/trireme/v1/storage/migrate", |c| Box::pin(encryption::migrate(c.services, c.permitted))),
    ("get", "/trireme/v1/encryption", |c| Box::pin(encryption::status(c.services, c.permitted))),
    ("post", "/trireme/v1/encryption/rotate", |c| Box::pin(encryption::rotate(c.services, c.permitted))),
    ("post", "/trireme/v1/encryption/prune", |c| Box::pin(encryption::prune(c.services, c.permitted))),
    ("post", "/trireme/v1/encryption/keys", |c| Box::pin(encryption::keys(c.services, c.permitted))),
    ("get", "/debug/api_priority_and_fairness/{dump}", |c| {
        done(fairness::dump(&c.services.fairness, c.request))
    }),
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

pub(crate) async fn serve(
    services: &Arc<Services>,
    aggregation: &Aggregation,
    permitted: &AuthorizedRequest,
) -> Result<Reply, Status> {
    let request = &permitted.request;
    let handler = find(&request.method, &request.info.path).await?;
    handler(Context { services, aggregation, permitted, request }).await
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
