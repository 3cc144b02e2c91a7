//! Gracefully stops all containers of a root without an agent.

use std::path::Path;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};

use super::direct::DirectSandbox;
use super::sandbox_entry::SandboxEntry;
use crate::error::RuntimeError;
use crate::spec::{SandboxSpec, StopRequest};
use crate::status::ContainerStatus;
use crate::wire::Request;

/// Timeout for a shim to report the exit of a killed container.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Stops all running containers in parallel, each according to `how`; returns when they have exited. `report`
/// is called with the number of containers that are still running. Errors of a shim are logged:
/// [`super::Runtime::purge`] kills the remaining processes.
pub async fn stop_all(
    root: &Path,
    how: impl Fn(&SandboxSpec, &ContainerStatus) -> StopRequest,
    report: impl Fn(usize),
) -> Result<(), RuntimeError> {
    let sandboxes = DirectSandbox::list(root).await?;
    let mut stops: FuturesUnordered<_> = sandboxes
        .iter()
        .flat_map(|sandbox| sandbox.running().map(move |container| (sandbox, container)))
        .map(|(sandbox, container)| stop(&sandbox.entry, container, how(sandbox.spec(), container)))
        .collect();
    report(stops.len());
    while let Some(()) = stops.next().await {
        report(stops.len());
    }
    Ok(())
}

async fn stop(entry: &SandboxEntry, container: &ContainerStatus, how: StopRequest) {
    let grace_ms = u64::try_from(how.grace.as_millis()).unwrap_or(u64::MAX);
    let request = Request::Stop { id: container.id.clone(), signal: how.signal, grace_ms };
    let stopped = entry.request(&request, &[]);
    match tokio::time::timeout(how.grace.saturating_add(REPLY_TIMEOUT), stopped).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(container = %container.id, %error, "cannot stop container"),
        Err(_) => {
            tracing::warn!(container = %container.id, "container has not exited after its grace period")
        }
    }
}
