//! Detects and reports a stall: a disk hangs or fails, or the agent or its runtime makes no progress.
//!
//! The monitor has its own thread and connection, and never waits for a disk. It reports in the condition Ready of the
//! Node and of pods. The usual writers of those conditions read its results, so they agree with it while they run, and
//! undo its writes afterwards. Agents of all releases overwrite both conditions when they start.
//!
//! - `checks`: finds faults; `disk`: the test write and read; `decide`: the node's state that follows from faults (pure)
//! - `limit`: the time limit for a slow disk (pure)
//! - `containers`: finds containers that must get no traffic; `report`: writes to the API

mod checks;
mod containers;
mod decide;
mod disk;
mod limit;
mod report;

use std::path::PathBuf;
use std::sync::Arc;

use client::{ConnectError, Recorder, Servers};
use runtime::Runtime;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::common::events::EventRecorder;
use crate::pod::workers::PodWorkers;
use checks::Checks;
pub use checks::ProgressCheck;
use containers::ContainerMonitor;
pub use containers::FailedContainers;
pub use decide::Stall;
use decide::{StallTimer, TICK};
use report::StallReporter;

/// Results of the monitor. Clones share them.
#[derive(Clone, Default)]
pub struct StallState {
    pub node: watch::Sender<Option<Stall>>,
    pub containers: FailedContainers,
}

/// Monitors the disks, the pod manager and the runtime.
pub struct StallMonitor {
    pub node_name: String,
    pub client: kube::Client,
    /// Servers of the agent's main connection; `None` if the monitor uses `client`.
    pub servers: Option<Servers>,
    /// Directories without which no pod can start.
    pub dirs: Vec<PathBuf>,
    pub runtime: Arc<Runtime>,
    pub workers: PodWorkers,
    pub pod_manager: ProgressCheck,
    pub state: StallState,
}

impl StallMonitor {
    /// Runs until this future is dropped. Returns only if its thread or its client cannot be created.
    pub async fn run(mut self) {
        disk::keep_one_per_file_system(&mut self.dirs);
        let work = self.monitor(Handle::current());
        match crate::common::blocking::run_on_own_runtime("stall-monitor", work).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "the stall monitor cannot connect"),
            Err(error) => tracing::error!(%error, "the thread of the stall monitor failed"),
        }
    }

    /// `main` is the async runtime of the rest of the agent.
    async fn monitor(self, main: Handle) -> Result<(), ConnectError> {
        let (client, servers) = self.servers.as_ref().map(Servers::connect_separately).transpose()?.unzip();
        let client = client.unwrap_or(self.client);
        let recorder = Recorder::new(client.clone(), "kubelet", &self.node_name);
        let events = EventRecorder::new(recorder, &self.node_name);
        let stall = self.state.node;
        // Also covers a tolerated slow disk, because pod workers wait for it.
        let delay = watch::Sender::new(None);
        let failed = self.state.containers;
        let mut checks = Checks::default();
        for dir in self.dirs {
            checks.add_disk(dir, delay.subscribe());
        }
        checks.add_agent(self.pod_manager, main.clone());
        checks.add_runtime(self.runtime.clone());
        let containers = ContainerMonitor::new(self.runtime, self.workers.clone(), failed.clone());
        let reporter =
            StallReporter { client, servers, node_name: self.node_name, workers: self.workers, failed };
        tokio::join!(
            publish(&checks, &stall, &delay, &events, &main),
            containers.run(delay.subscribe()),
            reporter.run(delay.subscribe(), stall.subscribe()),
        );
        Ok(())
    }
}

/// Keeps `stall` and `delay` up to date, and records an event for each change of `stall`. Never returns.
async fn publish(
    checks: &Checks,
    stall: &watch::Sender<Option<Stall>>,
    delay: &watch::Sender<Option<Stall>>,
    events: &EventRecorder,
    main: &Handle,
) {
    let mut timer = StallTimer::default();
    let mut delay_timer = StallTimer::default();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let delayed = delay_timer.tick(checks.fault());
        if *delay.borrow() != delayed {
            delay.send_replace(delayed);
        }
        let current = checks.tick(&mut timer);
        if *stall.borrow() == current {
            continue;
        }
        stall.send_replace(current.clone());
        if let Some(Stall { cause, is_ready }) = current {
            events.node(true, "NodeStalled", format!("Node cannot start pods: {cause}"));
            main.spawn(async move { tracing::warn!(%cause, is_ready, "node is stalled") });
        } else {
            events.node(false, "NodeRecovered", "Node can start pods again".to_owned());
            main.spawn(async { tracing::info!("node is no longer stalled") });
        }
    }
}
