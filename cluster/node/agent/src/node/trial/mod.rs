//! Trials of the node: a real container after each boot and upgrade, and the pod network all the time.
//!
//! Invariant: a trial can keep a new node from becoming Ready, but never takes Ready away. On a node that has passed or has been
//! Ready, a failure changes only two conditions, on which no controller acts. So no trial stops or evicts a pod.
//!
//! - `container` the trial of a container; `report` conditions and events; `socket` requests of `trireme check`

mod container;
mod report;
mod socket;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::Backoff;
use k8s_openapi::api::core::v1::Node;
use network::PodNetwork;
use rules::nodes::is_ready;
use rules::trials::{Outcome, Trial};
use runtime::RuntimeConfig;
use tokio::sync::watch;

use crate::common::blocking;
pub use container::try_container;
use report::{Rounds, Verdict};
pub use report::{TrialReport, problem_events};
pub use socket::try_network;

const NETWORK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before a failed trial is repeated for its confirmation.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(1);
/// Delays between the containers on a machine with a problem. Each writes its image to the disk.
const MACHINE_BACKOFF: Backoff = Backoff::jittered(CONFIRMATION_DELAY, Duration::from_secs(600));

/// Settings of the trials.
#[derive(Clone, Debug)]
pub struct TrialConfig {
    /// The temporary runtime. The state of the trials is in files beside its root.
    pub runtime: RuntimeConfig,
    /// False: the user accepts containers without limits.
    pub needs_limits: bool,
    /// No agent has run with this data directory.
    pub is_first_start: bool,
}

impl TrialConfig {
    /// Returns the file that exists while the node is new.
    fn new_node_file(&self) -> PathBuf {
        self.runtime.root.with_extension("pending")
    }

    pub(crate) fn first_report(&self) -> TrialReport {
        TrialReport { is_new: self.is_first_start || self.new_node_file().exists(), ..TrialReport::default() }
    }
}

/// Runs the trials, and publishes their verdicts.
pub struct TrialMonitor {
    pub config: Option<TrialConfig>,
    pub data_dir: PathBuf,
    /// Release and boot ID. A container that has passed is tried again when they change.
    pub epoch: String,
    pub network: Arc<dyn PodNetwork>,
    pub node: watch::Receiver<Option<Arc<Node>>>,
    pub report: watch::Sender<TrialReport>,
}

impl TrialMonitor {
    /// Never returns.
    pub async fn run(self) {
        let Some(config) = &self.config else { return std::future::pending().await };
        tokio::join!(
            self.remember_new_node(config.new_node_file()),
            self.try_machine(config),
            self.follow_network(),
            socket::serve(&self.data_dir, &*self.network),
        );
    }

    /// Keeps a file until the node is Ready, so that a restart does not make a broken new node Ready.
    async fn remember_new_node(&self, path: PathBuf) {
        if !self.report.borrow().is_new {
            return;
        }
        if let Err(error) = tokio::fs::write(&path, "").await {
            tracing::warn!(path = %path.display(), %error, "cannot record that the node is new");
        }
        let mut node = self.node.clone();
        if node.wait_for(|node| node.as_deref().is_some_and(is_ready)).await.is_err() {
            return;
        }
        self.report.send_if_modified(|report| std::mem::take(&mut report.is_new));
        let remove = move || {
            std::fs::remove_file(&path)?;
            std::fs::File::open(path.with_file_name("."))?.sync_all()
        };
        if let Err(error) = blocking::run(remove).await {
            tracing::warn!(%error, "cannot record that the node has been ready");
        }
    }

    /// Returns when a container has passed.
    async fn try_machine(&self, config: &TrialConfig) {
        let path = config.runtime.root.with_extension("passed");
        let has_passed = tokio::fs::read_to_string(&path).await.is_ok_and(|epoch| epoch == self.epoch);
        let mut rounds = Rounds::default();
        let has_limits =
            || runtime::requirements::missing_controllers().is_ok_and(|missing| missing.is_empty());
        if has_passed && (runtime::rootless::is_rootless() || has_limits()) {
            return self.publish(&mut rounds, &[], |report| &mut report.machine);
        }
        let mut backoff = MACHINE_BACKOFF;
        loop {
            let config = config.clone();
            let trials = blocking::run_apart(move || try_container(&config.runtime, config.needs_limits))
                .await
                .unwrap_or_else(|error| vec![Trial::skipped("container", &error.to_string())]);
            self.publish(&mut rounds, &trials, |report| &mut report.machine);
            for trial in trials.iter().filter(|trial| trial.outcome != Outcome::Passed) {
                tracing::info!(remedy = %trial.remedy, "trial of a container: {}", trial.message);
            }
            if trials.iter().all(|trial| matches!(trial.outcome, Outcome::Passed | Outcome::Limited)) {
                break;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        if let Err(error) = tokio::fs::write(&path, &self.epoch).await {
            tracing::warn!(path = %path.display(), %error, "cannot record the trial of a container");
        }
    }

    async fn follow_network(&self) {
        let mut rounds = Rounds::default();
        loop {
            let trials = self.network.probe().await;
            self.publish(&mut rounds, &trials, |report| &mut report.network);
            tokio::time::sleep(if rounds.is_in_doubt() { CONFIRMATION_DELAY } else { NETWORK_INTERVAL })
                .await;
        }
    }

    fn publish(&self, rounds: &mut Rounds, trials: &[Trial], field: fn(&mut TrialReport) -> &mut Verdict) {
        rounds.record(trials);
        let has_changed = self
            .report
            .send_if_modified(|report| report.update(|report| *field(report) = rounds.verdict.clone()));
        if has_changed && let Verdict::Problem { message, .. } = &rounds.verdict {
            tracing::warn!("{message}");
        }
    }
}
