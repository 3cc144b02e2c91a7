//! Probes, and the HTTP requests of hooks. Each probe has its own task, which reports only when a threshold is crossed.

mod grpc;
pub mod http;
mod response;
mod threshold;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ExecAction, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use runtime::{ExecError, Runtime};
use tokio::sync::watch;

use crate::pod::input::ProbeKind;
use crate::pod::spec;
use crate::pod_settings::env::{EnvError, ExpansionLimit, expand};
use threshold::{Counter, EarlyAttempts, Thresholds};

/// Size limit for the output of a probe's or hook's command, in bytes; the same as in Kubernetes.
pub const MAX_OUTPUT: u64 = 10 << 10;
/// Number of immediate repetitions of an attempt that has no result.
const ERROR_RETRIES: usize = 2;

/// Container to probe.
#[derive(Clone)]
pub struct Target {
    pub runtime: Arc<Runtime>,
    pub container: Arc<Container>,
    pub id: String,
    pub started_at: Timestamp,
    pub pod_ip: IpAddr,
    pub kind: ProbeKind,
}

/// Result of a probe.
pub type Outcome = Result<(), String>;

/// Remark on a successful probe.
#[derive(Debug, PartialEq, Eq)]
pub struct Warning(pub String);

/// Error of a probe attempt.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The container answered with a failure, or not in time.
    #[error("{0}")]
    Unhealthy(String),
    /// The probe could not be executed: this says nothing about the container's health.
    #[error("{0}")]
    Errored(String),
    /// The body of an HTTP response is incomplete. As on Kubernetes, the attempt does not count.
    #[error("{0}")]
    BodyUnread(String),
}

/// Probes until the future is dropped. Calls `report` whenever the state changes, `event` with reason and message for
/// every failure and warning, and `count` for every result (for metrics).
pub async fn run(
    target: Target,
    report: impl Fn(bool, String),
    event: impl Fn(&'static str, String),
    count: impl Fn(bool),
) {
    let Some(probe) = probe_of(&target) else { return };
    let period = period(&probe);
    let delay = spec::seconds(probe.initial_delay_seconds.unwrap_or(0).into());
    let running = Timestamp::now().duration_since(target.started_at);
    let first = if delay.is_zero() && target.kind == ProbeKind::Liveness { period } else { delay };
    tokio::time::sleep(first.saturating_sub(running.try_into().unwrap_or_default())).await;
    repeat(&probe, target.kind, || attempt(&target, &probe), report, event, count).await;
}

/// Makes the attempts of [`run`]. A whole period lies between the starts of two that count.
async fn repeat<F: Future<Output = Result<Option<Warning>, Failure>>>(
    probe: &Probe,
    kind: ProbeKind,
    attempt: impl Fn() -> F,
    report: impl Fn(bool, String),
    event: impl Fn(&'static str, String),
    count: impl Fn(bool),
) {
    let mut early = EarlyAttempts::new(kind, period(probe));
    let mut counter = Counter::new(Thresholds::of(probe, kind));
    loop {
        let next = tokio::time::sleep(period(probe));
        let outcome = attempt().await;
        if has_result(&outcome) {
            count(outcome.is_ok());
        }
        if outcome.is_err()
            && let Some(wait) = early.next()
        {
            tokio::time::sleep(wait).await;
            continue;
        }
        early.end();
        let kind = kind.name();
        let result = match outcome {
            Ok(warning) => {
                if let Some(Warning(message)) = warning {
                    event("ProbeWarning", format!("{kind} probe warning: {message}"));
                }
                Some(Ok(()))
            }
            Err(Failure::Unhealthy(message)) => {
                event("Unhealthy", format!("{kind} probe failed: {message}"));
                Some(Err(message))
            }
            Err(Failure::BodyUnread(error)) => {
                event("Unhealthy", format!("{kind} probe errored and resulted in failure state: {error}"));
                None
            }
            Err(Failure::Errored(error)) => {
                event("Unhealthy", format!("{kind} probe errored and resulted in unknown state: {error}"));
                None
            }
        };
        if let Some(result) = result
            && let Some(healthy) = counter.record(result.is_ok())
        {
            report(healthy, result.err().unwrap_or_default());
        }
        next.await;
    }
}

/// Probes a container that is ready now, and publishes in `passes` whether it still is. Ends when that has no receiver.
pub async fn follow_ready(target: Target, probe: Probe, passes: watch::Sender<bool>) {
    let mut counter = Counter::new(Thresholds { initial: Some(true), ..Thresholds::of(&probe, target.kind) });
    while !passes.is_closed() {
        let next = tokio::time::sleep(period(&probe));
        let changed = match attempt(&target, &probe).await {
            Ok(_) => counter.record(true),
            Err(Failure::Unhealthy(_)) => counter.record(false),
            Err(Failure::Errored(_) | Failure::BodyUnread(_)) => None,
        };
        if let Some(healthy) = changed {
            passes.send_replace(healthy);
        }
        next.await;
    }
}

fn period(probe: &Probe) -> Duration {
    spec::seconds(probe.period_seconds.unwrap_or(10).max(1).into())
}

fn probe_of(target: &Target) -> Option<Probe> {
    match target.kind {
        ProbeKind::Startup => target.container.startup_probe.clone(),
        ProbeKind::Liveness => target.container.liveness_probe.clone(),
        ProbeKind::Readiness => target.container.readiness_probe.clone(),
    }
}

fn has_result(outcome: &Result<Option<Warning>, Failure>) -> bool {
    matches!(outcome, Ok(_) | Err(Failure::Unhealthy(_)))
}

async fn attempt(target: &Target, probe: &Probe) -> Result<Option<Warning>, Failure> {
    for _ in 0..ERROR_RETRIES {
        let outcome = execute(target, probe).await;
        if has_result(&outcome) {
            return outcome;
        }
    }
    execute(target, probe).await
}

/// A pause for a backup delays a probe, and never makes it fail.
async fn execute(target: &Target, probe: &Probe) -> Result<Option<Warning>, Failure> {
    target.runtime.between_pauses(&target.id, || execute_handler(target, probe)).await
}

async fn execute_handler(target: &Target, probe: &Probe) -> Result<Option<Warning>, Failure> {
    let timeout = spec::seconds(probe.timeout_seconds.unwrap_or(1).max(1).into());
    if let Some(exec) = &probe.exec {
        let command = command(exec, &target.container).map_err(|e| Failure::Errored(e.to_string()))?;
        return exec_in(target, command, timeout).await.map(|()| None);
    }
    if let Some(get) = &probe.http_get {
        let request = http::Request::new(get, &target.container, target.pod_ip, "kube-probe/1.36")?;
        return request.probe(timeout).await;
    }
    let result = if let Some(tcp) = &probe.tcp_socket {
        let host = tcp.host.clone().filter(|h| !h.is_empty()).unwrap_or_else(|| target.pod_ip.to_string());
        let port = port(&tcp.port, &target.container)?;
        let connected = tokio::time::timeout(timeout, http::connect(&host, port)).await;
        connected
            .unwrap_or_else(|_| Err(format!("dial tcp {}:{port}: i/o timeout", http::bracketed(&host))))
            .map(drop)
    } else if let Some(grpc) = &probe.grpc {
        let check = grpc::check(target.pod_ip, grpc.port, grpc.service.as_deref().unwrap_or(""));
        let checked = tokio::time::timeout(timeout, check).await;
        checked.unwrap_or_else(|_| Err(format!("timeout: health rpc did not complete within {timeout:?}")))
    } else {
        return Err(Failure::Errored("missing probe handler".to_owned()));
    };
    result.map(|()| None).map_err(Failure::Unhealthy)
}

/// Command of a probe, expanded with the variables that the container declares by value.
fn command(exec: &ExecAction, container: &Container) -> Result<Vec<String>, EnvError> {
    let values: HashMap<&str, _> =
        container.env.iter().flatten().map(|var| (var.name.as_str(), &var.value)).collect();
    let declared = |name: &str| Some(values.get(name)?.as_deref().unwrap_or_default().to_owned());
    let limit = ExpansionLimit::default();
    let declared = limit.apply(declared);
    let command = exec.command.iter().flatten().map(|word| expand(word, &declared)).collect();
    limit.check().map(|()| command)
}

async fn exec_in(target: &Target, command: Vec<String>, timeout: Duration) -> Result<(), Failure> {
    let line = command.join(" ");
    match target.runtime.exec_sync(&target.id, command, timeout, MAX_OUTPUT).await {
        Ok(out) if out.exit_code == 0 => Ok(()),
        Ok(out) => {
            let mut text = String::from_utf8_lossy(&out.stdout).into_owned();
            text.push_str(&String::from_utf8_lossy(&out.stderr));
            Err(Failure::Unhealthy(text.chars().take(MAX_OUTPUT as usize).collect()))
        }
        Err(ExecError::Timeout(_)) => {
            let after = timeout.as_secs();
            Err(Failure::Unhealthy(format!("command timed out: {line:?} timed out after {after}s")))
        }
        Err(error) => Err(Failure::Errored(error.to_string())),
    }
}

/// Resolves a port given by number or name.
fn port(given: &IntOrString, container: &Container) -> Result<u16, Failure> {
    let number = match given {
        IntOrString::Int(n) => *n,
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|p| p.name.as_deref() == Some(name));
            let unknown = || Failure::Errored(format!("port {name} not found"));
            named.map(|p| p.container_port).or_else(|| name.parse().ok()).ok_or_else(unknown)?
        }
    };
    let port = u16::try_from(number).ok().filter(|n| *n > 0);
    port.ok_or_else(|| Failure::Errored(format!("invalid port number: {number}")))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_that_count_are_a_period_apart() {
        let probe = Probe::default();
        for kind in ProbeKind::ALL {
            let times = RefCell::new(Vec::new());
            let fail = || std::future::ready(Err(Failure::Unhealthy(String::new())));
            let probing = repeat(
                &probe,
                *kind,
                fail,
                |_, _| {},
                |_, _| times.borrow_mut().push(Instant::now()),
                |_| {},
            );
            timeout(Duration::from_secs(29), probing).await.unwrap_err();
            let pauses: Vec<u64> =
                times.borrow().windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect();
            assert_eq!(pauses, [10, 10], "{kind:?}");
        }
    }
}
