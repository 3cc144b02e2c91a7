//! Command line of the chaos tests.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use chaos_tests::live::plan::Fault;
use chaos_tests::live::run;
use chaos_tests::sim::batch::{self, Batch};
use chaos_tests::sim::scenario::Scenario;
use chaos_tests::{history, invariants};
use clap::{Parser, Subcommand};
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tests the store and whole clusters under faults.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Simulates clusters, one per seed.
    Sim(SimArgs),
    /// Simulates one seed in this process and prints the result as JSON.
    #[command(hide = true)]
    Seed {
        seed: u64,
        #[arg(long, value_enum, default_value_t)]
        scenario: Scenario,
        #[arg(long, default_value_t = Scenario::Random.seconds())]
        seconds: u64,
        #[arg(long)]
        sabotage: Option<String>,
        #[arg(long)]
        history: Option<PathBuf>,
    },
    /// Injects faults into a cluster of real processes. Needs root.
    Live(LiveArgs),
    /// Injects faults into a whole cluster with applications. Needs root.
    Cluster(cluster_chaos::Options),
    /// Checks a recorded history.
    Check {
        /// History file, as `--history` writes it.
        history: PathBuf,
    },
}

#[derive(clap::Args)]
struct SimArgs {
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Faults to inject [default: random, or the scenario in which the sabotage shows].
    #[arg(long, value_enum)]
    scenario: Option<Scenario>,
    /// Simulated seconds per seed [default: depends on the scenario; 60 for random].
    #[arg(long)]
    seconds: Option<u64>,
    /// Runs the store with this deliberate bug until a violation is found; `all` tries each of them.
    #[arg(long)]
    sabotage: Option<String>,
    /// Lists the deliberate bugs.
    #[arg(long)]
    list_sabotage: bool,
    /// Number of concurrent processes [default: one per core].
    #[arg(long)]
    jobs: Option<usize>,
    /// Prints the checksum of each run.
    #[arg(long)]
    verbose: bool,
    /// Writes the history of the first seed to this file.
    #[arg(long)]
    history: Option<PathBuf>,
}

#[derive(clap::Args)]
struct LiveArgs {
    /// Duration of fault injection in seconds.
    #[arg(long = "for", value_name = "SECONDS", default_value_t = 60)]
    seconds: u64,
    /// Injects only this fault.
    #[arg(long, value_enum)]
    fault: Option<Fault>,
    /// Seed for the order of faults and calls [default: the current time].
    #[arg(long)]
    seed: Option<u64>,
    /// Path of the `trireme` program [default: `trireme` beside this program].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Instead of injecting faults, upgrades the servers from this program of the previous release, goes back to it, and
    /// upgrades them again.
    #[arg(long, value_name = "PROGRAM", conflicts_with = "fault")]
    upgrade_from: Option<PathBuf>,
    /// Writes the history to this file. Without it, the history is kept only after a violation.
    #[arg(long)]
    history: Option<PathBuf>,
}

fn main() -> ExitCode {
    drop(
        tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("off")))
            .with_writer(std::io::stderr)
            .without_time()
            .try_init(),
    );
    let done = match Args::parse().command {
        Command::Sim(args) => simulate(&args),
        Command::Seed { seed, scenario, seconds, sabotage, history } => {
            batch::run_seed(seed, scenario, seconds, sabotage.as_deref(), history.as_deref()).and_then(
                |result| {
                    println!("{}", serde_json::to_string(&result).map_err(|e| e.to_string())?);
                    Ok(result.violations.is_empty())
                },
            )
        }
        Command::Live(args) => live(args),
        Command::Cluster(options) => cluster_chaos::run(&options).map_err(|error| format!("{error:#}")),
        Command::Check { history } => check(&history),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("chaos-tests: {error}");
            ExitCode::FAILURE
        }
    }
}

fn simulate(args: &SimArgs) -> Result<bool, String> {
    if args.list_sabotage {
        store::SABOTAGES.iter().for_each(|(name, _)| println!("{name}"));
        return Ok(true);
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let sabotage = store::SABOTAGES.iter().find(|(name, _)| Some(*name) == args.sabotage.as_deref());
    let batch = Batch {
        scenario: args
            .scenario
            .or(sabotage.map(|(_, fault)| Scenario::of_sabotage(*fault)))
            .unwrap_or_default(),
        first_seed: args.seed,
        seeds: args.seeds,
        seconds: args.seconds,
        sabotage: args.sabotage.clone(),
        jobs: args.jobs.unwrap_or(cores),
        stop_early: args.sabotage.is_some(),
        verbose: args.verbose,
    };
    if let Some(path) = &args.history {
        let result = batch::run_seed(
            args.seed,
            batch.scenario,
            batch.seconds(),
            args.sabotage.as_deref(),
            Some(path),
        )?;
        println!("{} operations, history in {}", result.operations, path.display());
    }
    match args.sabotage.as_deref() {
        None => report_batch(&batch),
        Some("all") => {
            let mut missed = 0;
            for (name, fault) in store::SABOTAGES {
                let scenario = Scenario::of_sabotage(*fault);
                let batch = Batch { scenario, sabotage: Some((*name).to_owned()), ..batch.clone() };
                missed += u64::from(!detects_sabotage(&batch, name)?);
            }
            let all = store::SABOTAGES.len() as u64;
            println!("{} of {all} sabotages detected", all - missed);
            Ok(missed == 0)
        }
        // As for any run with a violation, the exit code is an error.
        Some(name) => detects_sabotage(&batch, name).map(|detected| !detected),
    }
}

/// Runs a batch and prints its summary. Returns whether there was no violation.
fn report_batch(batch: &Batch) -> Result<bool, String> {
    let started = Instant::now();
    let summary = batch.run()?;
    println!(
        "{} seeds of {} s, {} operations, {} steps, hash {:016x}, {:.1} s: {}",
        summary.runs,
        batch.seconds(),
        summary.operations,
        summary.steps,
        summary.hash,
        started.elapsed().as_secs_f64(),
        if summary.failed.is_empty() {
            "no violation".to_owned()
        } else {
            let undecided: usize = summary.failed.values().map(|found| invariants::undecided(found)).sum();
            format!("{} seeds with violations, {undecided} undecided key groups", summary.failed.len())
        }
    );
    Ok(summary.failed.is_empty())
}

/// Runs a batch with a sabotage and prints the invariant that detected it. Returns whether an invariant detected it.
fn detects_sabotage(batch: &Batch, name: &str) -> Result<bool, String> {
    let started = Instant::now();
    let summary = batch.run()?;
    let first = summary.failed.first_key_value();
    let found = first.and_then(|(seed, violations)| Some((seed, violations.first()?)));
    let seconds = started.elapsed().as_secs_f64();
    match found {
        Some((seed, violation)) => println!(
            "| {name} | {} | {} | {} |",
            violation.invariant,
            seed - batch.first_seed + 1,
            violation.text.chars().take(140).collect::<String>()
        ),
        None => println!("{name}: NOT detected after {} seeds ({seconds:.1} s)", summary.runs),
    }
    Ok(found.is_some())
}

fn live(args: LiveArgs) -> Result<bool, String> {
    let beside = || Some(std::env::current_exe().ok()?.with_file_name("trireme"));
    let program = args.program.or_else(beside).filter(|program| program.exists());
    let program =
        program.ok_or("program `trireme` not found: run `cargo build --release` or set --program")?;
    let now =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_err(|e| e.to_string())?;
    let seed = args.seed.unwrap_or(now.as_secs());
    let seconds = args.seconds;
    let faults = args.fault.into_iter().collect();
    let history = args.history;
    let upgrade_from = args.upgrade_from;
    let disks = upgrade_from.is_none();
    let options = run::Options { seconds, faults, seed, program, upgrade_from, disks, history };
    run::run(&options).map(|result| result.violations.is_empty())
}

fn check(path: &PathBuf) -> Result<bool, String> {
    let file = File::open(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let records = history::read(BufReader::new(file)).map_err(|e| format!("{}: {e}", path.display()))?;
    let violations = invariants::check(&records);
    for violation in &violations {
        println!("{}: {}", violation.invariant, violation.text);
    }
    let undecided = invariants::undecided(&violations);
    println!("{} records, {undecided} undecided key groups, {} violations", records.len(), violations.len());
    Ok(violations.is_empty())
}
