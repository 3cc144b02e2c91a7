//! Benchmarks of the scheduler, and its comparison with kube-scheduler.
//!
//! | file | content |
//! |---|---|
//! | `workloads.rs`, `objects.rs` | pods to schedule; objects and their URLs |
//! | `decisions.rs` | decisions alone, in this process |
//! | `throughput.rs`, `fleet.rs`, `agents.rs` | through the API of three servers; simulated nodes; the load of their agents |
//! | `phases.rs`, `calls.rs`, `requests.rs` | idle cost, failover and reconnection; latency of API calls meanwhile; retries |
//! | `compare.rs`, `random.rs` | equal decisions for random clusters |
//! | `servers.rs` | kube-scheduler; waiting for controllers |

mod agents;
mod calls;
mod compare;
mod decisions;
mod fleet;
mod objects;
mod phases;
mod random;
mod requests;
mod servers;
mod throughput;
mod workloads;

use anyhow::Result;

#[derive(clap::Subcommand)]
pub enum Benchmark {
    /// Measures decisions alone, without an API server.
    Decisions(decisions::Args),
    /// Creates and binds pods through the API of three servers, on simulated nodes.
    Api(throughput::Args),
    /// Compares the decisions for random clusters with those of kube-scheduler.
    Compare(compare::Args),
}

pub async fn run(benchmark: Benchmark) -> Result<()> {
    match benchmark {
        Benchmark::Decisions(args) => decisions::run(&args),
        Benchmark::Api(args) => throughput::run(&args).await,
        Benchmark::Compare(args) => compare::run(&args).await,
    }
}
