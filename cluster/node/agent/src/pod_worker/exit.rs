//! Termination status of a container: exit code, reason and termination message.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Container;
use runtime::{ContainerState, ContainerStatus, Runtime};

use crate::logs;
use crate::pod::adopt::{Observed, ObservedState};
use crate::pod::state::{Instance, Terminated};
use crate::volumes::Layout;

/// Exit code of a container that could not be started, whatever the cause.
pub const START_ERROR_CODE: i32 = 128;

const MAX_MESSAGE: usize = 4096;
const MAX_LOG_TAIL: usize = 2048;
const MAX_LOG_LINES: usize = 80;
/// Part of a log that is searched for its tail, in bytes: more than the tail and the longest record.
const LOG_WINDOW: usize = 128 << 10;

/// Termination status of the container `id`, from the runtime and its termination message.
pub async fn collect(
    runtime: &Runtime,
    layout: &Layout,
    container: Option<Arc<Container>>,
    id: &str,
) -> Terminated {
    let lost = Terminated {
        id: id.to_owned(),
        exit_code: 137,
        signal: None,
        reason: "ContainerStatusUnknown".to_owned(),
        message: "The container could not be located when the pod was terminated".to_owned(),
        started_at: None,
        finished_at: Some(Timestamp::now()),
        user: None,
    };
    let Some(status) = runtime.container(id) else { return lost };
    let layout = layout.clone();
    let work = move || terminated(&layout, container.as_deref(), &status);
    tokio::task::spawn_blocking(work).await.unwrap_or(lost)
}

/// Returns the event for a container that seems to have failed because its node has one user ID.
pub async fn single_user_event(runtime: &Runtime, ended: &Terminated) -> Option<(&'static str, String)> {
    let is_root = ended.user.as_ref().is_some_and(|user| user.uid == 0);
    if !is_root || ended.reason != "Error" || ended.signal.is_some() || !runtime::rootless::has_one_user() {
        return None;
    }
    let log = runtime.container(&ended.id)?.log_path.clone();
    crate::pod_settings::rootless::failure_event(
        &tokio::task::spawn_blocking(move || log_tail(&log)).await.ok()?,
    )
}

/// Builds the termination status of a container, message included. Blocking (reads a small file).
fn terminated(layout: &Layout, container: Option<&Container>, status: &ContainerStatus) -> Terminated {
    let not_started = status.started_at.is_none() && !status.message.is_empty();
    let exit_code = if not_started { START_ERROR_CODE } else { status.exit_code.unwrap_or(137) };
    let reason = match exit_code {
        _ if not_started => "StartError",
        _ if status.oom_killed => "OOMKilled",
        0 => "Completed",
        _ => "Error",
    };
    let message = if not_started {
        status.message.clone()
    } else {
        let path = layout.termination_log(&status.sandbox_id, &status.name, status.attempt);
        termination_message(&path, container, exit_code, &status.log_path)
    };
    Terminated {
        id: status.id.clone(),
        exit_code,
        signal: status.signal,
        reason: reason.to_owned(),
        message,
        started_at: status.started_at,
        finished_at: status.finished_at,
        user: status.user.clone(),
    }
}

fn termination_message(path: &Path, container: Option<&Container>, exit_code: i32, log: &Path) -> String {
    // An unreadable message is omitted. The container has ended either way.
    let message = read_end(path, MAX_MESSAGE).unwrap_or_default();
    let fallback =
        container.and_then(|c| c.termination_message_policy.as_deref()) == Some("FallbackToLogsOnError");
    if message.is_empty() && fallback && exit_code != 0 {
        return log_tail(log);
    }
    String::from_utf8_lossy(&message).into_owned()
}

fn log_tail(path: &Path) -> String {
    let bytes = read_end(path, LOG_WINDOW).unwrap_or_default();
    let lines: Vec<&[u8]> = bytes.split_inclusive(|b| *b == b'\n').collect();
    let records = lines[lines.len().saturating_sub(MAX_LOG_LINES)..].iter().copied().filter_map(logs::parse);
    let text: Vec<u8> = records.flat_map(|record| record.content).copied().collect();
    String::from_utf8_lossy(&text[text.len().saturating_sub(MAX_LOG_TAIL)..]).into_owned()
}

/// Reads the last `limit` bytes of a file.
fn read_end(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(limit as u64);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(limit as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Describes a container of the runtime, for the adoption of its pod. Blocking.
pub fn observe(
    layout: &Layout,
    container: Option<&Container>,
    image_ref: String,
    status: &ContainerStatus,
) -> Observed {
    let state = match (status.state, status.started_at) {
        (ContainerState::Created, _) => ObservedState::Created { id: status.id.clone() },
        (ContainerState::Running, started) => ObservedState::Running(Instance {
            id: status.id.clone(),
            started_at: started.unwrap_or(status.created_at),
            user: status.user.clone(),
        }),
        (ContainerState::Exited, _) => ObservedState::Exited(terminated(layout, container, status)),
    };
    Observed { name: status.name.clone(), attempt: status.attempt, image_id: image_ref, state }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_messages_and_log_lines_keep_their_end() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path();
        let line = format!("2026-11-21T02:00:00Z stdout F {}end\n", "x".repeat(16_000));
        std::fs::write(path, &line).unwrap();
        assert_eq!(termination_message(path, None, 1, path), &line[line.len() - MAX_MESSAGE..]);
        assert_eq!(log_tail(path), &line[line.len() - MAX_LOG_TAIL..]);
    }
}
