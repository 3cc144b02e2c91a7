//! `/healthz`, `/livez`, `/readyz`: all checks, or one (`/readyz/ping`), `?verbose`, `?exclude=`.
//!
//! - `checks`: names and conditions; `startup`: the steps of the start; `log`: the check of the log

mod checks;
mod log;
mod startup;

pub(crate) use startup::{Startup, Step};

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Status;
use futures::FutureExt;
use http::StatusCode;
use registry::encryption::DecryptError;
use registry::pipeline::Writer;
use registry::served::{API_SERVICES, DEFINITIONS};
use tokio_util::sync::CancellationToken;

use self::checks::{Condition, checks};
use self::log::LogCheck;
use crate::metrics::Metrics;
use crate::reply::{self, Reply};
use crate::request::Request;

/// Timeout of the store's check, so that it fails before the client's timeout.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// Key prefixes of the objects without which a server responds wrongly, besides those of admission.
const CONFIGURATION: [&str; 3] = [DEFINITIONS, API_SERVICES, "/rbac.authorization.k8s.io/"];

/// Runs the health checks of a server.
pub(crate) struct Health {
    pub writer: Arc<Writer>,
    pub startup: Startup,
    /// Delays responses until the start is finished. After a failure, envtest would pause for 100 ms.
    pub waits_for_start: bool,
    pub log: LogCheck,
    pub stop: CancellationToken,
    pub metrics: Arc<Metrics>,
}

/// Reason why a check has failed.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("logging blocked")]
    LogBlocked,
    #[error("{0}")]
    StoreStopped(store::UnknownReason),
    #[error("{}", .0.message)]
    NoQuorum(Status),
    #[error("the store did not respond in time")]
    StoreTimeout,
    #[error("{0}")]
    Diverged(&'static str),
    #[error("not finished: {0}")]
    Unfinished(Step),
    #[error("{0}")]
    Kms(String),
    #[error(transparent)]
    Unreadable(#[from] DecryptError),
    #[error("process is shutting down")]
    ShuttingDown,
}

impl Health {
    pub(crate) async fn serve(&self, request: &Request) -> Result<Reply, Status> {
        let path = request.info.path.trim_matches('/');
        let (path, single) = path.split_once('/').unwrap_or((path, ""));
        let checks = checks(path);
        if self.waits_for_start {
            // A timeout shows in the checks.
            _ = tokio::time::timeout(STORE_TIMEOUT, self.startup.wait_for(Step::ALL)).await;
        }
        if !single.is_empty() {
            let (check, condition) =
                checks.into_iter().find(|(check, _)| *check == single).ok_or_else(Status::no_such_path)?;
            return Ok(match self.run(path, check, condition).await {
                Ok(()) => reply::text(StatusCode::OK, "ok"),
                Err(reason) => reply::text(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    format!("internal server error: {reason}\n"),
                ),
            });
        }
        let mut excluded: Vec<&str> = request.query.all("exclude").collect();
        let mut text = String::new();
        let mut failed = false;
        // Writing to a String cannot fail.
        for (check, condition) in checks {
            if excluded.contains(&check) {
                excluded.retain(|name| *name != check);
                _ = writeln!(text, "[+]{check} excluded: ok");
            } else if let Err(reason) = self.run(path, check, condition).await {
                if !matches!(reason, Unhealthy::LogBlocked) {
                    tracing::info!(path, check, reason = reason.to_string(), "health check failed");
                }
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
    async fn run(&self, path: &str, check: &str, condition: Condition) -> Result<(), Unhealthy> {
        let result = self.test(condition).await;
        self.metrics.health.observe(check, path, result.is_ok());
        result
    }

    async fn test(&self, condition: Condition) -> Result<(), Unhealthy> {
        let store = &self.writer.store;
        match condition {
            Condition::Member => match store.stopped().now_or_never() {
                None => Ok(()),
                Some(reason) => Err(Unhealthy::StoreStopped(reason)),
            },
            Condition::Quorum => {
                store.check_contact().map_err(Unhealthy::NoQuorum)?;
                match tokio::time::timeout(STORE_TIMEOUT, store.fresh_view()).await {
                    Ok(Ok(_)) => store.check_objects().map_err(Unhealthy::Diverged),
                    Ok(Err(status)) => Err(Unhealthy::NoQuorum(status)),
                    Err(_) => Err(Unhealthy::StoreTimeout),
                }
            }
            Condition::Finished(steps) => self.startup.check(steps).map_err(Unhealthy::Unfinished),
            Condition::Readable => {
                let view = store.local_view().await.map_err(Unhealthy::NoQuorum)?;
                self.writer.admission.check_readable(&view)?;
                Ok(CONFIGURATION.into_iter().try_for_each(|prefix| view.check_keys(prefix))?)
            }
            Condition::Kms => store.vault().kms_health().map_err(Unhealthy::Kms),
            Condition::Log if self.log.is_blocked(std::io::stderr(), Instant::now()) => {
                Err(Unhealthy::LogBlocked)
            }
            Condition::Running if self.stop.is_cancelled() => Err(Unhealthy::ShuttingDown),
            Condition::Process | Condition::Log | Condition::Running => Ok(()),
        }
    }
}
