//! One live run: starts a cluster and its workload, injects faults one after the other, and checks the invariants.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::cluster::{LiveCluster, SERVERS};
use super::inject;
use super::plan::{Fault, Plan, Step, Victim};
use super::recovery::{RECOVERY_TIMEOUT, wait_until_ready};
use super::state::WorkloadState;
use super::summary::{BEGINS, Summary};
use super::upgrade;
use super::workload::{self, ClusterEndpoints};
use crate::history::{self, Record, What};
use crate::invariants::{self, Violation};
use crate::sim::rng::SimRng;
use faults::StopRequest;

/// Pause before the first fault and between two faults.
const PAUSE: Duration = Duration::from_millis(1_000);
/// Maximum number of faults in a run.
const MAX_FAULTS: usize = 10_000;

/// Options of a live run.
pub struct Options {
    /// Duration of fault injection in seconds.
    pub seconds: u64,
    /// Faults to inject; all if empty.
    pub faults: Vec<Fault>,
    pub seed: u64,
    /// Path of the `trireme` program.
    pub program: PathBuf,
    /// Program of the previous release: instead of injecting faults, the run upgrades the servers from it.
    pub upgrade_from: Option<PathBuf>,
    /// Gives each server a file system of its own, which disk faults need.
    pub disks: bool,
    /// File for the history. Without it, the history is kept only after a violation.
    pub history: Option<PathBuf>,
}

/// Result of a live run.
pub struct LiveResult {
    pub summary: Summary,
    pub violations: Vec<Violation>,
}

/// Runs the test and prints its summary.
///
/// # Errors
/// The cluster could not be started, or the history could not be written.
pub fn run(options: &Options) -> Result<LiveResult, String> {
    let seed = options.seed;
    println!("seed {seed}");
    let stop = StopRequest::on_signals().map_err(|e| e.to_string())?;
    let folder = std::env::temp_dir().join(format!("trireme-chaos-{}", std::process::id()));
    let cluster = LiveCluster::start(
        options.upgrade_from.as_ref().unwrap_or(&options.program),
        &folder,
        options.disks,
    )?;
    let shared = Arc::new(WorkloadState::default());
    let done = run_workload(options, &cluster, &shared, &stop);
    if let Err(error) = &done {
        shared.recorder.record(What::Problem { text: error.clone() });
    }
    let records = shared.recorder.take();
    let violations = invariants::check(&records);
    let summary = Summary::from_history(&records);
    for (fault, gap_ms) in &summary.gaps {
        println!("{fault}: longest time without an acknowledged write {gap_ms} ms");
    }
    for violation in &violations {
        println!("VIOLATION {}: {}", violation.invariant, violation.text);
    }
    if !violations.is_empty() {
        println!("{}", cluster.logs());
    }
    if options.history.is_some() || !violations.is_empty() {
        let kept = options.history.clone();
        let path = kept.unwrap_or_else(|| std::env::temp_dir().join(format!("trireme-live-{seed}.jsonl")));
        save(&records, &path)?;
        println!("history in {}; check it again with `chaos-tests check`", path.display());
    }
    drop(cluster);
    let undecided = invariants::undecided(&violations);
    println!("seed {seed}, {summary}, {undecided} undecided key groups, {} violations", violations.len());
    Ok(LiveResult { summary, violations })
}

fn save(records: &[Record], path: &Path) -> Result<(), String> {
    let say = |e: std::io::Error| format!("{}: {e}", path.display());
    history::write(records, BufWriter::new(File::create(path).map_err(say)?)).map_err(say)
}

/// Injects faults while the workload runs, then records the final state of every server.
fn run_workload(
    options: &Options,
    cluster: &LiveCluster,
    shared: &Arc<WorkloadState>,
    stop: &StopRequest,
) -> Result<(), String> {
    let endpoints = cluster.endpoints()?;
    endpoints.run(workload::prepare)??;
    let working = shared.clone();
    let seed = options.seed;
    let work = endpoints.spawn(move |endpoints| workload::run(endpoints, seed, working));
    let faults = match &options.upgrade_from {
        Some(previous) => {
            upgrade::replace_programs(cluster, &endpoints, shared, stop, previous, &options.program)
        }
        None => inject_faults(options, cluster, &endpoints, shared, stop),
    };
    shared.stop();
    work.join().map_err(|_| "the workload panicked".to_owned())??;
    faults?;
    let shared = shared.clone();
    endpoints.run(move |endpoints| workload::record_final_state(endpoints, shared))
}

fn inject_faults(
    options: &Options,
    cluster: &LiveCluster,
    endpoints: &ClusterEndpoints,
    shared: &Arc<WorkloadState>,
    stop: &StopRequest,
) -> Result<(), String> {
    let end = Instant::now() + Duration::from_secs(options.seconds);
    let mut plan = Plan::new(options.seed, &options.faults, SERVERS);
    let mut rng = SimRng::new(options.seed, "live stutter");
    stop.wait(PAUSE);
    for made in 0..MAX_FAULTS {
        // Inject every selected fault at least once, even on a slow machine.
        let over = Instant::now() >= end && made >= options.faults.len();
        if over || stop.is_set() {
            break;
        }
        let Step { fault, victim, hold_ms } = plan.next_step();
        let leader = leader(endpoints, stop)?;
        let victim = match victim {
            Victim::Leader => leader,
            Victim::Server(server) => server,
        };
        let role = if victim == leader { "leader" } else { "follower" };
        let name = format!("{fault:?} of server-{victim} ({role}) for {hold_ms} ms");
        shared.recorder.record(What::Fault { text: format!("{BEGINS}{name}") });
        shared.round.fetch_add(1, Ordering::Relaxed);
        let injected = inject::inject(cluster, fault, victim, Duration::from_millis(hold_ms), &mut rng, stop);
        shared.recorder.record(What::Fault { text: format!("healed: {name}") });
        injected.map_err(|error| format!("{name}: {error}"))?;
        let healed = Instant::now();
        wait_until_ready(endpoints, stop).map_err(|error| format!("after {name}: {error}"))?;
        println!("{name}: all servers ready {} ms after it was healed", healed.elapsed().as_millis());
        shared.round.fetch_add(1, Ordering::Relaxed);
        stop.wait(PAUSE);
    }
    Ok(())
}

/// Returns the leader. Waits for it during an election.
fn leader(endpoints: &ClusterEndpoints, stop: &StopRequest) -> Result<u64, String> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match endpoints.run(workload::leader)? {
            Some(leader) => return Ok(leader),
            None if Instant::now() > deadline => return Err("no leader elected in time".to_owned()),
            None => stop.wait(Duration::from_millis(100)),
        }
    }
}
