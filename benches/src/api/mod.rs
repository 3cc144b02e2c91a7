//! Load generator for any Kubernetes API server.
//!
//! | file | content |
//! |---|---|
//! | `target.rs` | servers and credentials of a kubeconfig |
//! | `client.rs` | one connection (HTTP/1.1 over TLS) |
//! | `objects.rs` | generated objects |
//! | `loops.rs` | closed-loop clients: create, get, read-modify-write, list |
//! | `flood.rs` | latency of other clients while one floods the servers |
//! | `watch.rs` | delivery time of watch events |
//! | `pods.rs` | a large list of pods, and the servers' memory during it |

pub mod client;
mod flood;
pub mod loops;
pub mod objects;
mod pods;
pub mod target;
pub mod watch;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use self::loops::Work;
use self::target::Target;
use crate::measure::resident;

#[derive(clap::Args, Clone)]
pub struct Args {
    /// Kubeconfig of the cluster to measure.
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: PathBuf,
    /// Distributes the clients over these servers (https://HOST:PORT), instead of the one in the kubeconfig.
    #[arg(long)]
    server: Vec<String>,
    /// Process ids of the servers on this machine, to measure their memory and CPU time.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// Benchmarks to run [default: all except `pods` and `flood`].
    #[arg(value_enum)]
    benchmarks: Vec<ApiBenchmark>,
    /// Duration of each benchmark in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of clients. `create-one` and `list` have fixed numbers.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Number of watchers in `watch`.
    #[arg(long, default_value_t = 500)]
    watchers: usize,
    /// Writes per second in `watch`.
    #[arg(long, default_value_t = 50)]
    rate: u64,
    /// Number of pods in `pods`.
    #[arg(long, default_value_t = 100_000)]
    pods: usize,
    /// Requests responses in protobuf instead of JSON.
    #[arg(long)]
    protobuf: bool,
}

/// Benchmark of the API server.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ApiBenchmark {
    /// Creates ConfigMaps of 1 KiB.
    Create,
    /// Creates ConfigMaps of 1 KiB with one client.
    CreateOne,
    /// Reads single objects.
    Get,
    /// Reads objects and updates them with their resourceVersion, over 1,000 keys.
    Update,
    /// Lists 5,000 objects of 1 KiB.
    List,
    /// Delivers events to many watchers.
    Watch,
    /// Reports the resident memory of the servers.
    Memory,
    /// Lists many pods of 2 KiB, and measures the memory growth of the servers.
    Pods,
    /// Measures the latency of other clients while one floods the servers.
    Flood,
}

const DEFAULT_BENCHMARKS: [ApiBenchmark; 7] = [
    ApiBenchmark::Create,
    ApiBenchmark::CreateOne,
    ApiBenchmark::Get,
    ApiBenchmark::Update,
    ApiBenchmark::List,
    ApiBenchmark::Watch,
    ApiBenchmark::Memory,
];

/// Parameters of all benchmarks.
struct Bench {
    target: Target,
    args: Args,
}

impl Bench {
    fn time(&self) -> Duration {
        Duration::from_secs(self.args.seconds)
    }
}

/// Runs the benchmarks and prints their results.
pub async fn run(args: Args) -> Result<()> {
    let target = Target::from_kubeconfig(&args.kubeconfig, &args.server, args.protobuf)?;
    let benchmarks =
        if args.benchmarks.is_empty() { DEFAULT_BENCHMARKS.to_vec() } else { args.benchmarks.clone() };
    let bench = Bench { target, args };
    objects::make_namespace(&bench.target).await.context("creating the namespace failed")?;
    for benchmark in benchmarks {
        match benchmark {
            ApiBenchmark::Create => loops::run(&bench, Work::Create, bench.args.clients).await?,
            ApiBenchmark::CreateOne => loops::run(&bench, Work::Create, 1).await?,
            ApiBenchmark::Get => loops::run(&bench, Work::Get, bench.args.clients).await?,
            ApiBenchmark::Update => loops::run(&bench, Work::Update, bench.args.clients).await?,
            ApiBenchmark::List => loops::run(&bench, Work::List, bench.args.clients).await?,
            ApiBenchmark::Watch => watch::run(&bench).await?,
            ApiBenchmark::Memory => memory(&bench)?,
            ApiBenchmark::Pods => pods::run(&bench).await?,
            ApiBenchmark::Flood => flood::run(&bench).await?,
        }
    }
    objects::delete_namespace(&bench.target).await.context("removing the namespace failed")
}

fn memory(bench: &Bench) -> Result<()> {
    let each = bench.args.pids.iter().map(|pid| resident(*pid)).collect::<Result<Vec<_>>>()?;
    let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let shown: Vec<String> = each.iter().map(|bytes| format!("{:.0}", mebibytes(*bytes))).collect();
    println!("resident memory: {:.0} MiB ({})", mebibytes(each.iter().sum()), shown.join(" + "));
    Ok(())
}
