//! One run: a new cluster, its applications, a schedule of faults, healing, and the verdict.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use faults::fault::Fault;
use faults::monitor::calls::CallSummary;
use faults::monitor::writer::{self, Writer};
use faults::report::{Journal, Report};
use faults::run::{Executor, execute};
use faults::{Clock, LocalCluster, Problem, StopRequest};

use crate::bounds::Bounds;
use crate::invariants::{self, History};
use crate::lab::Lab;
use crate::workload::Workload;
use crate::{healing, kinds, leaks, records};

/// Seconds for the applications to become ready, and for the cluster to heal. A Job may wait 160 s after five failed pods.
const START_TIMEOUT: f64 = 180.0;
const HEALING_TIMEOUT: f64 = 240.0;

/// Settings of a run.
pub struct Trial<'a> {
    pub program: &'a Path,
    /// Program with which the cluster starts.
    pub first_program: PathBuf,
    pub schedule: &'a [Fault],
    pub seed: Option<u64>,
    pub shows_progress: bool,
    /// Directory for the logs.
    pub logs: &'a Path,
    pub stop: &'a StopRequest,
}

/// Result of a run.
pub struct Outcome {
    pub report: Report,
    /// Share of the calls that had to succeed.
    pub required_share: f64,
}

impl Trial<'_> {
    /// Returns an error only if the cluster could not be tested.
    pub fn run(&self) -> Result<Outcome> {
        let lab = Lab::create(self.program).context("create the disks")?;
        let outcome = self.run_in(&lab);
        lab.keep_logs(self.logs).unwrap_or_else(|error| eprintln!("chaos-tests: no logs: {error:#}"));
        anyhow::ensure!(!self.stop.is_set(), "interrupted");
        outcome
    }

    fn run_in(&self, lab: &Lab) -> Result<Outcome> {
        let (cluster, shared) = (lab.start(&self.first_program)?, lab.shared());
        let workload = Workload::new(&shared);
        workload.create(&cluster.api, &lab.device)?;
        let until_healthy = |timeout, clock| {
            self.stop.retry(timeout, || {
                self.stop.pause(1.0);
                workload.keep_bare_pod(&cluster.api).and_then(|()| healing::check(&cluster, &shared, clock))
            })
        };
        until_healthy(START_TIMEOUT, Clock::start()).context("the applications do not start")?;

        let (journal, clock) =
            (Journal::new("Cluster chaos test", self.seed, self.shows_progress), Clock::start());
        let _supervisor = cluster.supervise(&journal, clock);
        let changes = journal.follow_changes(cluster.connect()?, clock)?;
        let writer = Writer::start(cluster.connect()?, "chaos", clock)?;
        let driver = workload.drive(cluster.connect()?);
        execute(
            &Executor { cluster: &cluster, kinds: &kinds::all(), journal: &journal, clock, stop: self.stop },
            self.schedule,
        );
        driver.finish();
        let healed = until_healthy(HEALING_TIMEOUT, clock);
        changes.finish();

        let (runs, writes) = (records::read(&shared, clock)?, writer.writes());
        let Report { faults, changes, .. } = journal.current();
        let history = History {
            bounds: Bounds { faults: &faults, hosts: &cluster.hosts },
            runs: &runs,
            writes: &writes,
            changes: &changes,
        };
        invariants::check(&history).into_iter().for_each(|problem| journal.problem(problem));
        let (seconds, required_share) = (clock.now(), invariants::required_share(&history));
        let clean = healed.map_err(|error| ("healing", error));
        let clean = clean
            .and_then(|()| leaks::check_removal(&cluster, self.stop).map_err(|error| ("no-leak", error)));
        for (rule, error) in
            clean.err().into_iter().chain(check_logs(&cluster).err().map(|error| ("no-panic", error)))
        {
            journal.problem(Problem::new(seconds, rule, format!("{error:#}")));
        }
        let calls = ["web", "ingress"].map(|name| CallSummary::new(name, &records::calls(&runs, name, 0.0)));
        let calls = calls.into_iter().chain([CallSummary::new(writer::NAME, &writes.calls)]).collect();
        Ok(Outcome { report: journal.finish(seconds, calls), required_share })
    }
}

fn check_logs(cluster: &LocalCluster) -> Result<()> {
    for host in cluster.hosts.all() {
        let log = String::from_utf8_lossy(&std::fs::read(cluster.log(&host))?).into_owned();
        let panic: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at")).take(2).collect();
        anyhow::ensure!(panic.is_empty(), "{host}: {}", panic.join(" "));
    }
    Ok(())
}
