//! Runs many seeds, each in a process of its own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::run;
use super::scenario::Scenario;
use crate::history;
use crate::invariants::{self, Violation};

/// Maximum CPU time of one seed, in addition to a tenth of its simulated time. A seed that takes longer is killed and
/// counts as a violation.
const SEED_CPU_LIMIT: Duration = Duration::from_secs(120);
/// Maximum real time of a seed that is blocked. It is long, because seeds may run at the lowest priority.
const SEED_TIMEOUT: Duration = Duration::from_secs(1800);

/// Result of one seed, as its process prints it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SeedResult {
    pub seed: u64,
    /// Checksum over all steps of the run.
    pub hash: u64,
    pub steps: u64,
    /// Number of client operations.
    pub operations: u64,
    pub violations: Vec<Violation>,
}

/// Seeds to run, and options for all of them.
#[derive(Debug, Clone)]
pub struct Batch {
    pub first_seed: u64,
    pub seeds: u64,
    pub scenario: Scenario,
    /// Duration of the faults, if not the scenario's default.
    pub seconds: Option<u64>,
    pub sabotage: Option<String>,
    /// Number of concurrent processes.
    pub jobs: usize,
    /// Stops at the first violation.
    pub stop_early: bool,
    /// Prints the checksum of each seed.
    pub verbose: bool,
}

/// Result of a batch.
#[derive(Debug, Default)]
pub struct BatchSummary {
    pub runs: u64,
    pub operations: u64,
    pub steps: u64,
    /// Combined checksum of all seeds.
    pub hash: u64,
    /// Violations by seed.
    pub failed: BTreeMap<u64, Vec<Violation>>,
}

/// Runs one seed in this process.
///
/// # Errors
/// The sabotage does not exist, the simulation panicked, or the history cannot be written.
pub fn run_seed(
    seed: u64,
    scenario: Scenario,
    seconds: u64,
    sabotage: Option<&str>,
    history_file: Option<&Path>,
) -> Result<SeedResult, String> {
    let sabotage = match sabotage {
        None => None,
        Some(name) => {
            let known = store::SABOTAGES.iter().find(|(known, _)| *known == name);
            Some(known.ok_or_else(|| format!("unknown sabotage {name:?}, see --list-sabotage"))?.1)
        }
    };
    store::choose_sabotage(sabotage);
    // tokio catches the panic of a task, such as a failed assertion or an overflow in the store.
    static PANICS: parking_lot::Mutex<Vec<String>> = parking_lot::Mutex::new(Vec::new());
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.lock().push(panic.to_string());
        report(panic);
    }));
    // In a new thread, so that its hash maps take their keys from the seed.
    let finished = std::thread::spawn(move || run::run(seed, scenario, seconds))
        .join()
        .map_err(|_| "the simulation panicked".to_owned())?;
    if let Some(path) = history_file {
        let file = File::create(path).map_err(|e| format!("{}: {e}", path.display()))?;
        history::write(&finished.history, BufWriter::new(file)).map_err(|e| e.to_string())?;
    }
    let mut violations = invariants::check(&finished.history);
    let panics = PANICS
        .lock()
        .drain(..)
        .map(|text| Violation { invariant: "no panic".to_owned(), text })
        .collect::<Vec<_>>();
    violations.extend(panics);
    let invoked = |record: &&history::Record| matches!(record.what, history::What::Invoke { .. });
    Ok(SeedResult {
        seed,
        hash: finished.hash,
        steps: finished.steps,
        operations: finished.history.iter().filter(invoked).count() as u64,
        violations,
    })
}

impl Batch {
    /// Returns the duration of the faults in simulated seconds.
    #[must_use]
    pub fn seconds(&self) -> u64 {
        self.seconds.unwrap_or(self.scenario.seconds())
    }

    /// Runs all seeds.
    ///
    /// # Errors
    /// A process cannot be started.
    pub fn run(&self) -> Result<BatchSummary, String> {
        let program = std::env::current_exe().map_err(|e| e.to_string())?;
        self.run_with(&program)
    }

    /// As [`Batch::run`], with `program` as the executable of the processes.
    ///
    /// # Errors
    /// A process cannot be started.
    pub fn run_with(&self, program: &Path) -> Result<BatchSummary, String> {
        let next = AtomicU64::new(0);
        let stop = AtomicBool::new(false);
        let summary = Mutex::new((BatchSummary::default(), None::<String>));
        let work = || {
            while !stop.load(Ordering::SeqCst) {
                let place = next.fetch_add(1, Ordering::SeqCst);
                if place >= self.seeds {
                    return;
                }
                let seed = self.first_seed + place;
                let result = self.spawn_seed(program, seed);
                let mut kept = summary.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                match result {
                    Ok(result) => {
                        let failed = !result.violations.is_empty();
                        self.add(&mut kept.0, result);
                        stop.fetch_or(failed && self.stop_early, Ordering::SeqCst);
                    }
                    Err(error) => {
                        kept.1 = Some(error);
                        stop.store(true, Ordering::SeqCst);
                    }
                }
            }
        };
        std::thread::scope(|scope| (0..self.jobs.max(1)).for_each(|_| drop(scope.spawn(work))));
        let (summary, error) = summary.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        error.map_or(Ok(summary), Err)
    }

    fn add(&self, summary: &mut BatchSummary, result: SeedResult) {
        summary.runs += 1;
        summary.operations += result.operations;
        summary.steps += result.steps;
        // Independent of the order in which the processes exit.
        summary.hash ^= result.hash.rotate_left((result.seed % 64) as u32);
        if self.verbose {
            println!("seed {} hash {:016x} steps {}", result.seed, result.hash, result.steps);
        }
        if !result.violations.is_empty() {
            if self.sabotage.is_none() {
                for violation in result.violations.iter().take(5) {
                    println!("seed {}: {}: {}", result.seed, violation.invariant, violation.text);
                }
                println!("  reproduce with: {}", self.reproduce_command(result.seed));
            }
            summary.failed.insert(result.seed, result.violations);
        }
    }

    /// Command line that runs one seed of the batch again.
    #[must_use]
    pub fn reproduce_command(&self, seed: u64) -> String {
        let mut command = format!("cargo run -p chaos-tests -- sim --seeds 1 --seed {seed}");
        if self.scenario != Scenario::Random {
            command += &format!(" --scenario {}", self.scenario.name());
        }
        if let Some(seconds) = self.seconds {
            command += &format!(" --seconds {seconds}");
        }
        if let Some(name) = &self.sabotage {
            command += &format!(" --sabotage {name}");
        }
        command
    }

    /// Runs a seed in a new process. A process without a result counts as a violation.
    fn spawn_seed(&self, program: &Path, seed: u64) -> Result<SeedResult, String> {
        let mut command = Command::new(program);
        command.arg("seed").arg(seed.to_string()).arg("--seconds").arg(self.seconds().to_string());
        command.arg("--scenario").arg(self.scenario.name());
        if let Some(name) = &self.sabotage {
            command.arg("--sabotage").arg(name);
        }
        let log = if std::env::var_os("RUST_LOG").is_some() { Stdio::inherit() } else { Stdio::null() };
        let seconds = SEED_CPU_LIMIT.as_secs() + self.seconds() / 10;
        let limit = libc::rlimit { rlim_cur: seconds, rlim_max: seconds };
        // SAFETY: setrlimit is async-signal-safe. If it fails, the limit of the parent is lower already.
        unsafe {
            command.pre_exec(move || {
                libc::setrlimit(libc::RLIMIT_CPU, &limit);
                Ok(())
            })
        };
        let child = command.stdout(Stdio::piped()).stderr(log).spawn();
        let mut child = child.map_err(|e| format!("{}: {e}", program.display()))?;
        let started = Instant::now();
        let output = std::thread::scope(|scope| {
            let out = child.stdout.take();
            let (reading, has_read) = mpsc::channel::<()>();
            let reader = scope.spawn(move || {
                let _reading = reading;
                let mut text = String::new();
                // A read error leaves the output without a result, which is handled below.
                drop(out.map(|mut out| std::io::Read::read_to_string(&mut out, &mut text)));
                text
            });
            let timeout = SEED_TIMEOUT + Duration::from_secs(self.seconds() / 10);
            if has_read.recv_timeout(timeout) == Err(mpsc::RecvTimeoutError::Timeout) {
                // The process may have exited already.
                drop(child.kill());
            }
            reader.join().unwrap_or_default()
        });
        let status = child.wait().map_err(|e| e.to_string())?;
        let result = output.lines().last().and_then(|line| serde_json::from_str(line).ok());
        Ok(result.unwrap_or_else(|| {
            let text = format!("the run ended without a result ({status}) after {:?}", started.elapsed());
            let violations = vec![Violation { invariant: "runs to its end".to_owned(), text }];
            SeedResult { seed, hash: 0, steps: 0, operations: 0, violations }
        }))
    }
}
