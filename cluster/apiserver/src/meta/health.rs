//! `/healthz`, `/livez`, `/readyz`: all checks, or one (`/readyz/ping`), `?verbose`, `?exclude=`.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use api::Status;
use futures::FutureExt;
use http::StatusCode;

use crate::reply::{self, Reply};
use crate::request::Request;
use crate::services::Services;

/// Timeout of the store's check, so that it fails before the client's timeout.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Condition that a check tests.
#[derive(Clone, Copy)]
enum Condition {
    /// The process answers.
    Process,
    /// The store of this server runs, with or without a quorum.
    Member,
    /// The store answers linearizable reads, with the objects of the majority.
    Quorum,
    /// The start of the server is complete: its tasks run, and the bootstrap objects exist.
    Started,
    Kms,
    /// The server is not shutting down.
    Running,
}

/// Checks of all paths. `etcd` is the store, under the name that monitoring expects.
const COMMON: [&str; 3] = ["ping", "log", "etcd"];
/// Steps of the start that Kubernetes' servers report.
const START: [&str; 25] = [
    "poststarthook/start-apiserver-admission-initializer",
    "poststarthook/generic-apiserver-start-informers",
    "poststarthook/priority-and-fairness-config-consumer",
    "poststarthook/priority-and-fairness-filter",
    "poststarthook/storage-readiness",
    "poststarthook/start-apiextensions-informers",
    "poststarthook/start-apiextensions-controllers",
    "poststarthook/crd-informer-synced",
    "poststarthook/start-system-namespaces-controller",
    "poststarthook/start-cluster-authentication-info-controller",
    "poststarthook/start-service-ip-repair-controllers",
    "poststarthook/rbac/bootstrap-roles",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/priority-and-fairness-config-producer",
    "poststarthook/bootstrap-controller",
    "poststarthook/start-kube-aggregator-informers",
    "poststarthook/apiservice-registration-controller",
    "poststarthook/apiservice-status-local-available-controller",
    "poststarthook/apiservice-status-remote-available-controller",
    "poststarthook/apiservice-discovery-controller",
    "poststarthook/kube-apiserver-autoregistration",
    "autoregister-completion",
    "poststarthook/apiservice-openapi-controller",
    "poststarthook/apiservice-openapiv3-controller",
    "poststarthook/aggregator-reload-proxy-client-cert",
];

/// Returns the checks of a path. Readiness does not include `kms-providers`: a server whose plugin is unavailable
/// continues with its unwrapped keys.
fn checks(path: &str) -> Vec<&'static str> {
    let more: &[&str] = match path {
        "healthz" => &["kms-providers"],
        "readyz" => &["informer-sync", "shutdown"],
        _ => &[],
    };
    [&COMMON[..], more, &START].concat()
}

/// Returns the condition that a check tests. Liveness does not depend on other servers: a restart would not help a
/// server that waits for a quorum.
fn condition(path: &str, check: &str) -> Condition {
    match check {
        "ping" | "log" => Condition::Process,
        "kms-providers" => Condition::Kms,
        "shutdown" => Condition::Running,
        "etcd" if path != "livez" => Condition::Quorum,
        _ if path == "livez" => Condition::Member,
        _ => Condition::Started,
    }
}

pub(crate) async fn health(services: &Arc<Services>, request: &Request) -> Result<Reply, Status> {
    let path = request.info.path.trim_matches('/');
    let (path, single) = path.split_once('/').unwrap_or((path, ""));
    let checks = checks(path);
    if services.cfg.is_standalone {
        // After a failure, envtest would pause for 100 ms. A timeout shows in the checks.
        let mut bootstrapped = services.bootstrapped.subscribe();
        _ = tokio::time::timeout(STORE_TIMEOUT, bootstrapped.wait_for(|done| *done)).await;
    }
    if !single.is_empty() {
        let check = checks.into_iter().find(|check| *check == single).ok_or_else(Status::no_such_path)?;
        return Ok(match run(services, path, check).await {
            Ok(()) => reply::text(StatusCode::OK, "ok"),
            Err(reason) => {
                reply::text(StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {reason}\n"))
            }
        });
    }
    let mut excluded: Vec<&str> = request.query.all("exclude").collect();
    let mut text = String::new();
    let mut failed = false;
    // Writing to a String cannot fail.
    for check in checks {
        if excluded.contains(&check) {
            excluded.retain(|name| *name != check);
            _ = writeln!(text, "[+]{check} excluded: ok");
        } else if let Err(reason) = run(services, path, check).await {
            tracing::info!(path, check, reason, "health check failed");
            // Everybody may read this response, but only authorized users that of a single check.
            _ = writeln!(text, "[-]{check} failed: reason withheld");
            failed = true;
        } else {
            _ = writeln!(text, "[+]{check} ok");
        }
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        let names = names.join(",");
        _ = writeln!(text, "warn: some health checks cannot be excluded: no matches for {names}");
    }
    if failed {
        _ = writeln!(text, "{path} check failed");
        return Ok(reply::text(StatusCode::INTERNAL_SERVER_ERROR, text));
    }
    if request.query.pairs().iter().any(|(key, _)| key == "verbose") {
        _ = writeln!(text, "{path} check passed");
        return Ok(reply::text(StatusCode::OK, text));
    }
    Ok(reply::text(StatusCode::OK, "ok"))
}

/// Runs a check and records its result.
async fn run(services: &Arc<Services>, path: &str, check: &str) -> Result<(), String> {
    let result = test(services, condition(path, check)).await;
    services.metrics.health.observe(check, path, result.is_ok());
    result
}

async fn test(services: &Arc<Services>, condition: Condition) -> Result<(), String> {
    match condition {
        Condition::Process => Ok(()),
        Condition::Member => match services.store.stopped().now_or_never() {
            None => Ok(()),
            Some(reason) => Err(reason.to_string()),
        },
        Condition::Quorum => {
            services.store.check_contact().map_err(|status| status.message)?;
            match tokio::time::timeout(STORE_TIMEOUT, services.store.fresh_view()).await {
                Ok(Ok(_)) => services.store.check_objects().map_err(str::to_owned),
                Ok(Err(status)) => Err(status.message),
                Err(_) => Err("the store did not respond in time".to_owned()),
            }
        }
        Condition::Kms => services.store.vault().kms_health(),
        Condition::Started if !*services.bootstrapped.borrow() => Err("not finished".to_owned()),
        Condition::Running if services.stop.is_cancelled() => Err("process is shutting down".to_owned()),
        Condition::Started | Condition::Running => Ok(()),
    }
}
