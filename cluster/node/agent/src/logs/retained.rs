//! Logs beyond the life of their containers: retention on the node, and the archive.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use base::atomic_file::{self, Durability, FileMode};
use jiff::Timestamp;
use kube::ResourceExt;
use observe::logs::NodeLogs;
use observe::logs::archive::{self, Archive};
use observe::logs::merge::{MergeError, merge};
use observe::logs::retention::{self, Retention};
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio_util::sync::CancellationToken;

use crate::common::blocking;
use crate::common::clock_steps::ClockSteps;
use crate::pod::workers::PodWorkers;

const RETENTION_INTERVAL: Duration = Duration::from_secs(30);
/// Time for the correction of a wrong clock after a start or a step, before logs are removed for their age.
const SETTLE: Duration = Duration::from_secs(3600);
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(5);
const MERGE_INTERVAL: Duration = Duration::from_secs(300);
/// Pause of the merging after a deletion has failed.
const MERGE_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// Time within which a shim writes a line after it has taken its time.
pub const WRITE_DELAY: Duration = Duration::from_millis(500);
/// File in the data directory with the time up to which the archive is complete.
const PROGRESS_FILE: &str = "log-archive-progress";

/// The logs of the node's pods, also of removed ones. Clones share them.
#[derive(Clone)]
pub struct RetainedLogs {
    pub node_name: String,
    /// Directory of all container logs.
    pub log_dir: PathBuf,
    workers: PodWorkers,
    retention: Retention,
    /// Held while retained files are added or removed.
    lock: Arc<Mutex<()>>,
    /// Cancelled when each log directory of this node belongs to a known pod or is retained.
    pods_known: CancellationToken,
}

impl RetainedLogs {
    pub fn new(node_name: String, log_dir: PathBuf, retention: Retention, workers: PodWorkers) -> Self {
        Self {
            node_name,
            log_dir,
            workers,
            retention,
            lock: Arc::default(),
            pods_known: CancellationToken::new(),
        }
    }

    /// Enforces the retention and writes the archive. Never returns.
    pub async fn run(&self, archive: Option<&dyn Archive>, data_dir: &Path, archived_until: &IntGauge) {
        match archive {
            Some(archive) => drop(tokio::join!(
                self.enforce_retention(),
                self.keep_archive(archive, data_dir, archived_until),
                self.keep_merged(archive)
            )),
            None => self.enforce_retention().await,
        }
    }

    /// Lets the archive continue after a start. Before, it would skip the logs of pods that are not listed yet.
    pub fn set_pods_known(&self) {
        self.pods_known.cancel();
    }

    /// Returns the logs with the current labels of the pods.
    pub fn snapshot(&self) -> NodeLogs {
        let pods = self.workers.all().into_iter().map(|worker| worker.pod());
        let pods = pods.map(|pod| (pod.uid().unwrap_or_default(), pod.labels().clone())).collect();
        NodeLogs { node: self.node_name.clone(), base: self.log_dir.clone(), pods }
    }

    /// Retains files in a pod's directory before their removal. A failure does not prevent that removal. Blocking.
    pub fn retain(&self, pod_dir: &Path, is_selected: impl Fn(&Path) -> bool) {
        if self.retention.max_bytes == 0 {
            return;
        }
        let uid = pod_dir.file_name().and_then(|name| name.to_str()?.splitn(3, '_').nth(2));
        let pod = uid.and_then(|uid| self.workers.get(uid)).map(|worker| worker.pod());
        let _changing = self.lock.lock();
        if let Err(error) =
            retention::retain(&self.log_dir, pod_dir, pod.as_deref().map(ResourceExt::labels), is_selected)
        {
            tracing::warn!(dir = %pod_dir.display(), %error, "logs not retained");
        }
    }

    /// Removes the retained logs that exceed these limits.
    pub async fn trim(&self, limits: Retention) {
        let own = self.clone();
        let trimmed = blocking::run(move || {
            let _changing = own.lock.lock();
            limits.enforce(&own.log_dir, SystemTime::now())
        });
        if let Err(error) = trimmed.await {
            tracing::warn!(error, "retained logs not removed");
        }
    }

    async fn enforce_retention(&self) {
        let mut steps = ClockSteps::from_now();
        let mut steady_since = Instant::now();
        loop {
            if steps.take() {
                steady_since = Instant::now();
            }
            let is_settled = steady_since.elapsed() >= SETTLE.min(self.retention.max_age);
            let max_age = if is_settled { self.retention.max_age } else { Duration::MAX };
            self.trim(Retention { max_age, ..self.retention }).await;
            tokio::time::sleep(RETENTION_INTERVAL).await;
        }
    }

    async fn keep_merged(&self, archive: &dyn Archive) {
        loop {
            tokio::time::sleep(MERGE_INTERVAL).await;
            match merge(archive, &self.node_name, Timestamp::now()).await {
                Ok(()) => {}
                Err(MergeError::Other(error)) => {
                    tracing::warn!(%error, "files of the log archive not merged")
                }
                Err(MergeError::NotDeleted(error)) => {
                    tracing::warn!(%error, "cannot delete merged files of the log archive: searches get slow. Next attempt in a day");
                    tokio::time::sleep(MERGE_PAUSE).await;
                }
            }
        }
    }

    async fn keep_archive(&self, archive: &dyn Archive, data_dir: &Path, archived_until: &IntGauge) {
        let path = data_dir.join(PROGRESS_FILE);
        let recorded = std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok());
        let mut since = recorded.unwrap_or_else(Timestamp::now);
        let mut last_error = None;
        archived_until.set(since.as_second());
        self.pods_known.cancelled().await;
        loop {
            let now = Timestamp::now() - WRITE_DELAY;
            // After the clock was set back, lines are copied from the new time on.
            since = since.min(now);
            let copied = archive::copy(archive, self.snapshot(), since, now).await;
            since = *copied.as_ref().unwrap_or(&since);
            archived_until.set(since.as_second());
            let record =
                |_| atomic_file::write(&path, since.to_string(), FileMode::Ordinary, Durability::BestEffort);
            let error = copied.and_then(record).err().map(|error| error.to_string());
            if error.is_some() && error != last_error {
                tracing::warn!(error, "cannot write to the log archive, retrying");
            }
            if error.is_some() || since + ARCHIVE_INTERVAL > now {
                tokio::time::sleep(ARCHIVE_INTERVAL).await;
            }
            last_error = error;
        }
    }
}
