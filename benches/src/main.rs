//! Benchmarks of the store, the API server, the scheduler and the node. `README.md` describes their methods.
//!
//! Store benchmarks start three processes on loopback with fsync enabled. Where etcd is compared, a second cluster of
//! three etcd processes runs at the same time, and both are measured alternately, so that other load on the machine
//! affects both.
//!
//! | path | content |
//! |---|---|
//! | `store_bench/` | benchmarks of the store |
//! | `api/` | load generator for any Kubernetes API server |
//! | `pairs.rs`, `control_plane/` | the same requests for Trireme and for Kubernetes; their processes |
//! | `envtest.rs` | start of the programs of envtest, and of a custom resource |
//! | `scale/` | Trireme's servers with many objects or many watches |
//! | `scheduling/` | benchmarks of the scheduler, and its comparison with kube-scheduler |
//! | `node/` | benchmarks of a node: pods, containers, memory, CPU |
//! | `idle.rs` | disk writes, CPU time and memory of an idle cluster |
//! | `local.rs` | times of the commands of a local cluster |
//! | `volume_backup.rs` | backups and restores of a volume, beside restic |
//! | `gateway.rs` | benchmark of the proxy of Ingresses and Gateways |
//! | `tls.rs`, `values.rs` | certificates of the store and of etcd; generated values |
//! | `connection/`, `program.rs`, `lab.rs` | connections to API servers; the program under test; its local clusters |
//! | `measure.rs` | percentiles, CPU time and memory |

#[path = "../../src/support/allocator.rs"]
#[allow(dead_code, reason = "only servers and agents release unused memory")]
mod allocator;
mod api;
mod connection;
mod control_plane;
mod envtest;
mod gateway;
#[path = "../../src/support/heap_profile.rs"]
#[allow(dead_code, reason = "only servers and agents start a profile")]
mod heap_profile;
mod idle;
mod lab;
mod local;
mod measure;
mod node;
mod pairs;
mod program;
mod scale;
mod scheduling;
mod store_bench;
mod tls;
mod values;
mod volume_backup;

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use tokio::runtime::Builder;

/// The same allocator as in the product.
#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

#[derive(Parser)]
#[command(about = "Measures the store, the API server, the scheduler and a node")]
enum Command {
    /// Runs a benchmark of the store, or all.
    #[command(flatten)]
    Store(store_bench::StoreBenchmark),
    /// Measures a Kubernetes API server under load.
    Api(api::Args),
    /// Compares the requests per second, CPU time and memory of Trireme and Kubernetes in one run.
    Pairs(pairs::Args),
    /// Compares the start of etcd and kube-apiserver, as envtest runs them, and the time until a new CRD is usable.
    Envtest(envtest::Args),
    /// Measures servers with millions of objects, or tens of thousands of watches.
    #[command(subcommand)]
    Scale(scale::Benchmark),
    /// Measures the scheduler, or compares it with kube-scheduler.
    #[command(subcommand)]
    Scheduler(scheduling::Benchmark),
    /// Measures a node: latency of pods and containers, memory, CPU, leftovers.
    Node(node::Args),
    /// Measures the disk writes, CPU time and memory of an idle cluster with a virtual IP.
    Idle(idle::Args),
    /// Measures up, image load, save, reset, clone and down of a local cluster.
    Local(local::Args),
    /// Measures backups and a restore of a volume beside restic.
    VolumeBackup(volume_backup::Args),
    /// Measures the proxy of Ingresses and Gateways beside nginx and HAProxy.
    Gateway(gateway::Args),
    /// Runs one member of the store. Started by the benchmarks.
    #[command(hide = true)]
    Member(store_bench::member::Args),
}

/// Options of all store benchmarks.
#[derive(clap::Args, Clone)]
pub struct Options {
    /// Runs for seconds instead of minutes, to test the benchmark itself. The results are meaningless.
    #[arg(long)]
    toy: bool,
    /// Directory for the data, on the disk to be measured.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Number of paired measurements of Trireme and etcd.
    #[arg(long, default_value_t = 5)]
    pairs: usize,
    /// Does not compare with etcd.
    #[arg(long)]
    alone: bool,
}

impl Options {
    /// Selects the size for a real run or for a toy run.
    fn size<T>(&self, real: T, toy: T) -> T {
        if self.toy { toy } else { real }
    }
}

fn main() -> Result<()> {
    match Command::parse() {
        // A write passes many short tasks in sequence. On one thread this needs no wake-up of another core.
        Command::Member(args) => {
            runtime(Builder::new_current_thread())?.block_on(store_bench::member::run(args))
        }
        Command::Api(args) => runtime(Builder::new_multi_thread())?.block_on(api::run(args)),
        Command::Pairs(args) => runtime(Builder::new_multi_thread())?.block_on(pairs::run(args)),
        Command::Envtest(args) => runtime(Builder::new_current_thread())?.block_on(envtest::run(args)),
        Command::Scale(benchmark) => runtime(Builder::new_multi_thread())?.block_on(scale::run(benchmark)),
        Command::Scheduler(benchmark) => {
            runtime(Builder::new_multi_thread())?.block_on(scheduling::run(benchmark))
        }
        Command::Node(args) => runtime(Builder::new_multi_thread())?.block_on(node::run(args)),
        Command::Idle(args) => runtime(Builder::new_current_thread())?.block_on(idle::run(args)),
        Command::Local(args) => runtime(Builder::new_current_thread())?.block_on(local::run(args)),
        Command::VolumeBackup(args) => volume_backup::run(&args),
        Command::Gateway(args) => gateway::run(&args),
        Command::Store(benchmark) => {
            runtime(Builder::new_multi_thread())?.block_on(store_bench::run(benchmark))
        }
    }
}

fn runtime(mut builder: Builder) -> std::io::Result<tokio::runtime::Runtime> {
    builder.enable_all().build()
}
