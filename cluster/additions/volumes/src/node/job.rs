//! State of one job, which its threads share with the task that reports it.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::protocol::{JobOutcome, JobRequest, JobStatus, Task};

pub struct Job {
    pub directory: String,
    pub request: JobRequest,
    /// Quota of a new directory.
    pub limit_bytes: Option<u64>,
    pub cancel: CancellationToken,
    /// Cancelled before its scratch directory is evicted.
    pub eviction: OnceLock<CancellationToken>,
    status: watch::Sender<JobStatus>,
}

impl Job {
    pub fn new(directory: &str, request: JobRequest, limit_bytes: Option<u64>) -> Job {
        Job {
            directory: directory.to_owned(),
            request,
            limit_bytes,
            cancel: CancellationToken::new(),
            eviction: OnceLock::new(),
            status: watch::Sender::new(JobStatus::Running {
                step: "waiting for other jobs of the node".to_owned(),
                bytes: 0,
            }),
        }
    }

    pub fn watch(&self) -> watch::Receiver<JobStatus> {
        self.status.subscribe()
    }

    pub fn begin(&self, step: &str) {
        self.status.send_replace(JobStatus::Running { step: step.to_owned(), bytes: 0 });
    }

    /// Records the progress of the step, and checks the job.
    pub fn advance(&self, done_bytes: u64) -> io::Result<()> {
        // This runs for each file, so it wakes nobody.
        self.status.send_if_modified(|status| {
            if let JobStatus::Running { bytes, .. } = status {
                *bytes = done_bytes;
            }
            false
        });
        self.check()
    }

    /// Fails if the job has to stop.
    pub fn check(&self) -> io::Result<()> {
        if self.eviction.get().is_some_and(CancellationToken::is_cancelled) {
            return Err(no_room());
        }
        if self.cancel.is_cancelled() { Err(cancelled()) } else { Ok(()) }
    }

    pub fn end(&self, outcome: io::Result<JobOutcome>) {
        let volume = &self.directory;
        let status = match outcome {
            Ok(outcome) => {
                tracing::info!(%volume, task = ?self.request.task, pause_ms = outcome.pause_ms, "volume job done");
                JobStatus::Done(outcome)
            }
            Err(error) => {
                let error = self.check().err().unwrap_or(error);
                let reads_stored_data =
                    matches!(self.request.task, Task::Restore { .. } | Task::Recover { .. });
                let (reason, is_damage) =
                    (error.to_string(), reads_stored_data && error.kind() == io::ErrorKind::InvalidData);
                tracing::warn!(%volume, task = ?self.request.task, %reason, "volume job failed");
                JobStatus::Failed { reason, is_damage }
            }
        };
        self.status.send_replace(status);
    }
}

fn no_room() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the node has no space for a copy of the volume")
}

pub fn cancelled() -> io::Error {
    io::Error::other("the job was cancelled")
}

/// Waits for `work`, at most for `limit` and until the cancellation.
pub async fn bounded<T>(
    cancel: &CancellationToken,
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::select! {
        biased;
        () = cancel.cancelled() => Err(cancelled()),
        outcome = work => outcome,
        () = tokio::time::sleep(limit) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {limit:?}"))),
    }
}
