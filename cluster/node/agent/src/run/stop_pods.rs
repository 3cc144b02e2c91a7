//! Stops all pods of a node whose agent is not running. Their containers get their grace period.

use std::path::Path;
use std::time::Duration;

use runtime::{ContainerStatus, RuntimeError, SandboxSpec, StopRequest};

use crate::containers::container_spec::{ANNOTATION_GRACE, ANNOTATION_STOP_SIGNAL};
use crate::containers::hooks;
use crate::pod::spec;

/// Stops all containers of the runtime at `root` in parallel, and returns when they have ended. Each is killed after
/// its pod's grace period, or after `limit` if that is shorter. `left` is called with the number of containers that
/// still run. preStop hooks do not run, because only the agent can run them. The API's view of the pods does not
/// change: they run again when the agent is back.
pub async fn stop_pods(root: &Path, limit: Duration, left: impl Fn(usize)) -> Result<(), RuntimeError> {
    runtime::stop_all(root, |sandbox, container| stop_request(sandbox, container, limit), left).await
}

fn stop_request(sandbox: &SandboxSpec, container: &ContainerStatus, limit: Duration) -> StopRequest {
    let seconds = sandbox.annotations.get(ANNOTATION_GRACE).and_then(|text| text.parse().ok());
    let signal = container.annotations.get(ANNOTATION_STOP_SIGNAL).map_or("", String::as_str);
    let grace = spec::seconds(seconds.unwrap_or(30)).min(limit);
    StopRequest { signal: hooks::signal_number(signal), grace }
}
