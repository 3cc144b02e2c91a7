//! Load generator for any Kubernetes API server.
//!
//! | file | content |
//! |---|---|
//! | `account.rs` | service accounts for clients |
//! | `objects.rs` | generated objects |
//! | `loops.rs` | closed-loop clients: create, get, read-modify-write, list |
//! | `operator.rs` | requests of an operator: custom resources, server-side apply, patches |
//! | `charts` | pods, Deployments and custom resources as real clients send them |
//! | `chart_load.rs` | preparation and measurement of these requests |
//! | `flood.rs` | latency of other clients while one floods the servers |
//! | `watch.rs` | delivery time of watch events |
//! | `pods.rs` | a large list of pods, and the servers' memory during it |

mod account;
pub mod chart_load;
pub mod charts;
mod flood;
pub mod loops;
pub mod objects;
pub mod operator;
mod pods;
pub mod watch;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use self::loops::Work;
use crate::connection::client;
use crate::connection::target::Target;
use crate::control_plane::{AuditLevel, ControlPlane};
use crate::measure::resident;

#[derive(clap::Args, Clone)]
pub struct Args {
    /// Kubeconfig of the cluster to measure. Without one, the benchmark starts servers of its own.
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Starts servers of this program, even with a kubeconfig [default: the one that cargo builds].
    #[arg(long, value_name = "FILE", conflicts_with_all = ["server", "pids"])]
    program: Option<PathBuf>,
    /// Number of servers to start.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    servers: u8,
    /// Audit level of the servers that are started.
    #[arg(long, value_enum, default_value_t = AuditLevel::Off)]
    audit: AuditLevel,
    /// Distributes the clients over these servers (https://HOST:PORT), instead of the one in the kubeconfig.
    #[arg(long, requires = "kubeconfig")]
    server: Vec<String>,
    /// Process ids of the servers on this machine, to measure their memory and CPU time.
    #[arg(long, value_delimiter = ',', requires = "kubeconfig")]
    pids: Vec<u32>,
    /// Benchmarks to run [default: all except `charts`, `operator`, `pods` and `flood`].
    #[arg(value_enum)]
    benchmarks: Vec<ApiBenchmark>,
    /// Duration of each benchmark in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Number of clients. `create-one`, `list` and `operator` have fixed numbers.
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
    #[command(flatten)]
    size: charts::Size,
    #[command(flatten)]
    protocol: Protocol,
}

/// Options for the protocol of the clients. client-go uses HTTP/2, and protobuf for built-in kinds.
#[derive(clap::Args, Clone, Copy)]
pub struct Protocol {
    /// Uses protobuf instead of JSON for responses and for the bodies of updates.
    #[arg(long)]
    protobuf: bool,
    /// Uses HTTP/2 instead of HTTP/1.1.
    #[arg(long)]
    http2: bool,
}

impl Protocol {
    /// Returns the target for clients of this protocol.
    pub fn apply(self, target: &Target) -> Target {
        let target = target.with_accept(if self.protobuf { client::PROTOBUF } else { client::JSON });
        if self.http2 { target.with_http2() } else { target }
    }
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
    /// Applies custom resources with a Deployment, a Service and a Secret each, changes and deletes them.
    Operator,
    /// Lists, reads and writes pods, Deployments and custom resources in the shape of real ones.
    Charts,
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
pub async fn run(mut args: Args) -> Result<()> {
    let (target, _servers) = if let (Some(kubeconfig), None) = (&args.kubeconfig, &args.program) {
        (Target::from_kubeconfig(kubeconfig, &args.server)?, None)
    } else {
        let servers =
            ControlPlane::start_with(args.program.clone(), args.servers.into(), Vec::new(), args.audit)?;
        args.pids = servers.pids();
        (servers.target.clone(), Some(servers))
    };
    let benchmarks =
        if args.benchmarks.is_empty() { DEFAULT_BENCHMARKS.to_vec() } else { args.benchmarks.clone() };
    let bench = Bench { target: args.protocol.apply(&target), args };
    objects::make_namespace(&bench.target).await.context("creating the namespace failed")?;
    for benchmark in benchmarks {
        match benchmark {
            ApiBenchmark::Create => loops::run(&bench, Work::Create, bench.args.clients).await?,
            ApiBenchmark::CreateOne => loops::run(&bench, Work::Create, 1).await?,
            ApiBenchmark::Get => loops::run(&bench, Work::Get, bench.args.clients).await?,
            ApiBenchmark::Update => loops::run(&bench, Work::Update, bench.args.clients).await?,
            ApiBenchmark::List => loops::run(&bench, Work::List, bench.args.clients).await?,
            ApiBenchmark::Operator => {
                let own = Bench { target: operator::prepare(&bench.target).await?, args: bench.args.clone() };
                loops::run(&own, Work::Operator, bench.args.clients).await?;
                operator::clean_up(&bench.target).await?;
            }
            ApiBenchmark::Charts => run_charts(&bench).await?,
            ApiBenchmark::Watch => watch::run(&bench).await?,
            ApiBenchmark::Memory => memory(&bench)?,
            ApiBenchmark::Pods => pods::run(&bench).await?,
            ApiBenchmark::Flood => flood::run(&bench).await?,
        }
    }
    objects::delete_namespace(&bench.target).await.context("removing the namespace failed")
}

async fn run_charts(bench: &Bench) -> Result<()> {
    let (target, Args { pids, size, .. }) = (bench.target.with_accept(client::JSON), &bench.args);
    chart_load::prepare(&target, *size).await?;
    for requests in [&charts::STEADY[..], &charts::GROWING] {
        for (name, request) in requests {
            let measured = chart_load::measure(&target, pids, *request, *size, bench.time()).await?;
            println!(
                "{name}: {:.0}/s, {:.0} us CPU of the servers each",
                measured.per_second, measured.cpu_us
            );
        }
        memory(bench)?;
    }
    operator::delete_definition(&target, &charts::definition_name()).await
}

fn memory(bench: &Bench) -> Result<()> {
    let each = bench.args.pids.iter().map(|pid| resident(*pid)).collect::<Result<Vec<_>>>()?;
    let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let shown: Vec<String> = each.iter().map(|bytes| format!("{:.0}", mebibytes(*bytes))).collect();
    println!("resident memory: {:.0} MiB ({})", mebibytes(each.iter().sum()), shown.join(" + "));
    Ok(())
}
