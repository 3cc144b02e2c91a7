//! Simulations of the controllers and of the agent's fencing: their real code, on simulated time and an API in memory.
//!
//! Guarantees
//! - A run is deterministic: the same seed, or the same scenario and fault, gives the same timeline.
//! - A run that panics or does not end counts as a violation.
//!
//! | path | content |
//! |---|---|
//! | `nodes/` | random and swept faults of machines, network and servers, against the decisions that can stop or double a pod |
//! | `faults/`, `scenarios/` | every controller with a crash after each write, missed events and stale caches |
//! | `store.rs` | settings of the API in memory, which is in `../fake-api` |
//! | `server.rs`, `process.rs`, `clock.rs` | the controllers in a process; simulated processes; simulated clocks |
//! | `isolation.rs` | one child process for each run |

mod clock;
#[path = "../sim/entropy.rs"]
mod entropy;
mod faults;
mod isolation;
mod nodes;
mod process;
#[path = "../sim/rng.rs"]
mod rng;
mod sabotages;
mod server;
mod store;

use std::num::NonZeroUsize;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use pki::Pki;

use crate::isolation::Batch;
use crate::sabotages::Suite;

/// Simulates the controllers and the agent's fencing under faults.
#[derive(Parser)]
struct Options {
    #[command(subcommand)]
    command: Command,
    /// Enable a deliberate bug; `all` enables one after the other, and succeeds if each is detected
    #[arg(long, global = true)]
    sabotage: Option<String>,
    /// Print the timeline of every run
    #[arg(long, global = true)]
    timeline: bool,
    /// Number of concurrent runs [default: number of processors]
    #[arg(long, global = true)]
    jobs: Option<usize>,
}

#[derive(Subcommand)]
enum Command {
    /// Run clusters with random faults of machines, network and servers
    Nodes {
        /// Number of seeds
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// First seed
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Run pairs of faults with each distance between them
    Sweep {
        /// Names of pairs [default: all]
        pairs: Vec<String>,
        /// Step of the distance, in ticks of 200 ms
        #[arg(long, default_value_t = NonZeroUsize::MIN)]
        step: NonZeroUsize,
        /// Run only this distance, in ticks
        #[arg(long, conflicts_with = "step")]
        distance: Option<u32>,
    },
    /// Run scenarios of the controllers with each crash, missed event and stale cache
    Faults {
        /// Names of scenarios [default: all]
        scenarios: Vec<String>,
        /// Run only the fault with this name, such as crash-12, or all of a kind, such as crash; `none` runs no fault
        #[arg(long)]
        fault: Option<String>,
    },
}

fn main() -> ExitCode {
    let options = Options::parse();
    let dir = tempfile::tempdir().expect("a temporary directory");
    entropy::seed(0);
    clock::simulate();
    let pki = Pki::create(&dir.path().join("pki")).expect("keys of a cluster");
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let batch = Batch { pki: &pki, dir: dir.path(), jobs };
    nodes::warm_up(&batch);
    match run(&options, &batch) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether no invariant is violated or, for all sabotages, whether each is detected.
fn run(options: &Options, batch: &Batch<'_>) -> Result<bool, String> {
    let checks_sabotages = options.sabotage.as_deref() == Some("all");
    if let Some(name) = options.sabotage.as_deref().filter(|_| !checks_sabotages) {
        sabotages::choose(name)?;
    }
    match &options.command {
        Command::Nodes { seeds, seed } if checks_sabotages => {
            let trials = nodes::seeds::trials(*seed..seed + seeds);
            sabotages::detect_all(Suite::Nodes, &|_| Ok(nodes::first_violation(batch, &trials)))
        }
        Command::Nodes { seeds, seed } => {
            Ok(nodes::check(batch, &nodes::seeds::trials(*seed..seed + seeds), "seeds", options.timeline))
        }
        Command::Sweep { .. } if checks_sabotages => {
            Err("a sweep takes only one sabotage: name it, or use the command nodes".to_owned())
        }
        Command::Sweep { pairs, step, distance } => {
            Ok(nodes::check(batch, &nodes::sweep::trials(pairs, *step, *distance)?, "runs", options.timeline))
        }
        Command::Faults { .. } if checks_sabotages => {
            sabotages::detect_all(Suite::Faults, &|(scenario, fault)| {
                faults::first_violation(batch, scenario, fault)
            })
        }
        Command::Faults { scenarios, fault } => {
            faults::check(batch, scenarios, fault.as_deref(), options.timeline)
        }
    }
}
