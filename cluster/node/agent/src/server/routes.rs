//! Paths of the agent's API. Requests are authorized before they arrive here.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Extension, Path, Request, State};
use axum::response::Response;
use axum::routing::{MethodRouter, any, get, put};
use http::{StatusCode, Uri};

use super::limits::SessionGuard;
use super::response::{ContainerPath, Query, json, metrics, text};
use super::sessions::{exec, port_forward};
use super::tls::ClientCertificate;
use super::{Server, container_logs, dial, info, local_volumes, promises, stats};
use crate::pod::spec;
use crate::pod::workers::PodView;

type Agent = State<Arc<Server>>;
type Certificate = Extension<ClientCertificate>;

pub fn router(server: Arc<Server>) -> Router {
    let healthy = async || text(StatusCode::OK, "ok");
    // Host log files are not served: any pod that can create links below `/var/log` could read every file of the machine.
    let host_logs = async || text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.");
    Router::new()
        .route("/healthz", get(healthy))
        .route("/healthz/{*check}", get(healthy))
        .route("/configz", get(async |server: Agent| json(&server.configz)))
        .route("/tasks", get(async || base::tasks::report()))
        .route("/pods", get(async |server: Agent| info::pods(&server)))
        .route("/runningpods", get(async |server: Agent| info::running_pods(&server)))
        .route("/metrics", get(async |server: Agent| info::metrics(&server).await))
        .route("/metrics/resource", get(async |server: Agent| metrics(stats::resource(&server.stats))))
        .route("/metrics/cadvisor", get(async |server: Agent| metrics(stats::cadvisor(&server.stats))))
        .route("/metrics/probes", get(async |server: Agent| info::probes(&server)))
        .route("/stats/summary", get(summary).post(summary))
        .route("/stats/history", get(usage_series))
        .route("/logs", any(host_logs))
        .route("/logs/{*file}", any(host_logs))
        .route("/logSearch", get(async |server: Agent, uri: Uri| server.log_search.serve(&uri).await))
        .route("/containerLogs/{namespace}/{pod}/{container}", get(logs))
        .route("/exec/{namespace}/{pod}/{container}", session(Session::Exec))
        .route("/exec/{namespace}/{pod}/{uid}/{container}", session(Session::Exec))
        .route("/attach/{namespace}/{pod}/{container}", session(Session::Attach))
        .route("/attach/{namespace}/{pod}/{uid}/{container}", session(Session::Attach))
        .route("/portForward/{namespace}/{pod}", session(Session::PortForward))
        .route("/portForward/{namespace}/{pod}/{uid}", session(Session::PortForward))
        .route("/dial/{ip}/{port}", get(dial))
        .nest("/localVolumes", local_volumes::router(server.kept_volumes.clone()))
        .merge(server.added_routes.clone().with_state(()))
        .route("/contact", get(async |server: Agent| server.relay.contact()))
        .route(
            "/machineProbes/{node}",
            put(async |server: Agent, node: Path<String>| server.relay.probe(&node).await),
        )
        .merge(promises::router(server.witness.clone()))
        .route("/relay", get(relay))
        .method_not_allowed_fallback(async || text(StatusCode::METHOD_NOT_ALLOWED, "405 method not allowed"))
        .fallback(async || text(StatusCode::NOT_FOUND, "404 page not found"))
        .with_state(server)
}

async fn summary(server: Agent, uri: Uri) -> Response {
    let cpu_and_memory_only = Query::of(&uri).get("only_cpu_and_memory") == Some("true");
    json(&stats::summary(&server.stats, cpu_and_memory_only))
}

/// Returns the usage of the pod in the query, or else of the node.
async fn usage_series(server: Agent, uri: Uri) -> Response {
    let query = Query::of(&uri);
    let Some(name) = query.get("pod") else { return json(&server.stats.series.points("")) };
    let worker = server.workers.find(query.get("namespace").unwrap_or_default(), name, None);
    let uid = worker.and_then(|worker| worker.pod().metadata.uid.clone());
    json(&uid.map(|uid| server.stats.series.points(&uid)).unwrap_or_default())
}

async fn logs(server: Agent, path: Path<ContainerPath>, uri: Uri) -> Response {
    container_logs::serve(&server, &path, &Query::of(&uri)).await
}

#[derive(Clone, Copy, PartialEq)]
enum Session {
    Exec,
    Attach,
    PortForward,
}

fn session(kind: Session) -> MethodRouter<Arc<Server>> {
    let serve = move |server: Agent,
                      path: Path<ContainerPath>,
                      Extension(certificate): Certificate,
                      request: Request| async move {
        let guard = match server.limits.session(&format!("{}/{}", path.namespace, path.pod)) {
            Ok(slot) => SessionGuard { slot, certificate },
            Err(limit) => return limit.response(),
        };
        match kind {
            Session::PortForward => port_forward::serve(&server, request, &path, guard).await,
            _ => exec::serve(&server, request, kind == Session::Exec, &path, guard).await,
        }
    };
    get(serve).post(serve)
}

async fn dial(
    server: Agent,
    Path(address): Path<(IpAddr, u16)>,
    Extension(certificate): Certificate,
    request: Request,
) -> Response {
    let has_address = |view: &PodView| {
        spec::spec(&view.state.pod).host_network != Some(true) && view.state.ips.contains(&address.0)
    };
    let is_own = server.node_ips.contains(&address.0) || server.workers.views().iter().any(has_address);
    dial::serve(&server.limits, certificate, request, address, is_own).await
}

async fn relay(server: Agent, Extension(certificate): Certificate, request: Request) -> Response {
    match server.limits.relayed_connection() {
        Ok(slot) => server.relay.serve(request, SessionGuard { slot, certificate }).await,
        Err(limit) => limit.response(),
    }
}
