//! One run: a new cluster, its applications, a schedule of faults, healing, and the verdict.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use faults::fault::Condition::Restored;
use faults::fault::{Fault, with_steps};
use faults::monitor::calls::CallSummary;
use faults::monitor::writer::{self, Writer};
use faults::report::{Journal, Report};
use faults::run::{Executor, execute};
use faults::{Background, Clock, LocalCluster, Problem, StopRequest};

use crate::bounds::{Bounds, has};
use crate::invariants::{self, History};
use crate::lab::Lab;
use crate::user::{Round, Setting};
use crate::workload::Workload;
use crate::{declarations, healing, kinds, leaks, pod_objects, records, streams, user};

/// Seconds for the applications to become ready, and for the cluster to heal. A Job may wait 160 s after five failed pods.
const START_TIMEOUT: f64 = 180.0;
const HEALING_TIMEOUT: f64 = 240.0;

/// Settings of a run.
pub struct Trial<'a> {
    pub program: &'a Path,
    /// Program with which the cluster starts.
    pub first_program: PathBuf,
    /// The program is the previous release, which runs without a user.
    pub is_previous_release: bool,
    /// The user backs up and moves a volume.
    pub has_ledger: bool,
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
    pub rounds: Vec<Round>,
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
        let cluster = self.start_cluster(lab)?;
        let shared = lab.shared();
        let workload = Workload::new(&shared);
        workload.create(&cluster.api, &lab.device)?;
        if !self.is_previous_release {
            user::create(&cluster.api, &workload, self.has_ledger).context("create the user's objects")?;
        }
        let until_healthy = |timeout, clock| {
            self.stop.retry(timeout, || {
                self.stop.pause(1.0);
                workload.keep_bare_pods(&cluster.api).and_then(|()| healing::check(&cluster, &shared, clock))
            })
        };
        until_healthy(START_TIMEOUT, Clock::start()).context("the applications do not start")?;

        let journal = Journal::new("Cluster chaos test", self.seed, self.shows_progress);
        let clock = Clock::start();
        let _supervisor = cluster.supervise(&journal, clock);
        let changes = journal.follow_changes(cluster.connect()?, clock)?;
        let writer = Writer::start(cluster.connect()?, cluster.api.clone(), "chaos", clock)?;
        let pod_ends = pod_objects::follow(cluster.connect()?, clock);
        let streams = self.site().map(|node| streams::follow(&cluster, node, clock));
        let driver = workload.drive(cluster.connect()?);
        let setting = Setting {
            cluster: cluster.clone(),
            shared: shared.clone(),
            journal: journal.clone(),
            clock,
            has_ledger: self.has_ledger,
            interrupt: self.stop.clone(),
        };
        let user = (!self.is_previous_release)
            .then(|| user::start(setting, self.first_program != self.program))
            .transpose()?;
        execute(
            &Executor { cluster: &cluster, kinds: &kinds::all(), journal: &journal, clock, stop: self.stop },
            self.schedule,
        );
        if self.shows_progress {
            println!(
                "The faults are over. Waiting some minutes at most for the user's last rounds, and for healing."
            );
        }
        driver.finish();
        let rounds = user.map(Background::finish).unwrap_or_default();
        let healed = until_healthy(HEALING_TIMEOUT, clock);
        changes.finish();
        let streams = streams.map(Background::finish).unwrap_or_default();

        let runs = records::read(&shared, clock)?;
        let writes = writer.writes();
        let Report { faults, changes, .. } = journal.current();
        let faults: Vec<_> = with_steps(&faults).cloned().collect();
        let history = History {
            bounds: Bounds { faults: &faults, hosts: &cluster.hosts },
            runs: &runs,
            writes: &writes,
            changes: &changes,
            pod_ends: &pod_ends.finish(),
            rounds: &rounds,
            streams: &streams,
        };
        invariants::check(&history).into_iter().for_each(|problem| journal.problem(problem));
        let seconds = clock.now();
        let required_share = invariants::required_share(&history);
        journal.kinds_not_tried(kinds::all().iter().map(|kind| kind.name));
        for (rule, error) in self.check_end(&cluster, healed, &history.bounds) {
            journal.problem(Problem::new(seconds, rule, format!("{error:#}")));
        }
        Ok(Outcome { report: journal.finish(seconds, summaries(&history)), required_share, rounds })
    }

    fn start_cluster(&self, lab: &Lab) -> Result<LocalCluster> {
        let cluster =
            lab.start(&self.first_program, self.has_fault(kinds::REENCRYPT), self.site().is_some())?;
        if let Some(node) = self.site() {
            kinds::site::move_node(&cluster, node).context("move a node behind NAT")?;
        }
        Ok(cluster)
    }

    /// Returns the node behind NAT.
    fn site(&self) -> Option<&str> {
        self.schedule.iter().find(|fault| fault.kind == kinds::SITE).map(|fault| fault.hosts[0].as_str())
    }

    fn has_fault(&self, kind: &str) -> bool {
        self.schedule.iter().any(|fault| fault.kind == kind)
    }

    /// Returns the violations of the invariants about the state after the faults.
    fn check_end(
        &self,
        cluster: &LocalCluster,
        healed: Result<()>,
        bounds: &Bounds<'_>,
    ) -> Vec<(&'static str, anyhow::Error)> {
        let was_restored = bounds.faults.iter().any(|fault| has(fault, &[Restored]));
        let check_declarations = || declarations::check(&cluster.api, |app| bounds.is_fenced(app));
        let declared = || {
            self.stop
                .retry(declarations::TIMEOUT, check_declarations)
                .map_err(|error| ("declarations", error))
        };
        let removal =
            || leaks::check_removal(cluster, was_restored, self.stop).map_err(|error| ("no-leak", error));
        let clean =
            healed.map_err(|error| ("healing", error)).and_then(|()| declared()).and_then(|()| removal());
        clean.err().into_iter().chain(check_logs(cluster).err().map(|error| ("no-panic", error))).collect()
    }
}

fn summaries(history: &History<'_>) -> Vec<CallSummary> {
    let calls =
        ["web", "ingress"].map(|name| CallSummary::new(name, &records::calls(history.runs, name, 0.0)));
    let streams = (!history.streams.is_empty()).then(|| CallSummary::new("logs and exec", history.streams));
    calls.into_iter().chain([CallSummary::new(writer::NAME, &history.writes.calls)]).chain(streams).collect()
}

fn check_logs(cluster: &LocalCluster) -> Result<()> {
    for host in cluster.hosts.all() {
        let log = String::from_utf8_lossy(&std::fs::read(cluster.log(&host))?).into_owned();
        let panic: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at")).take(2).collect();
        anyhow::ensure!(panic.is_empty(), "{host}: {}", panic.join(" "));
    }
    Ok(())
}
