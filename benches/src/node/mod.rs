//! Benchmarks of a node: latency of pods and `exec`, memory and CPU of the agent and its shims, leftovers.
//!
//! They start a cluster with `trireme local up`, or use that of a kubeconfig, create pods through the API, and read the
//! usage of the node's processes from /proc. Two benchmarks use the container runtime without a cluster.
//!
//! | file | content |
//! |---|---|
//! | `table.rs` | metrics, and the result table |
//! | `cluster.rs` | the cluster under test; processes and directories of the node |
//! | `pods.rs` | creates, deletes and watches pods |
//! | `pod_benchmarks.rs` | benchmarks that need a cluster |
//! | `exec.rs` | `exec` through the API |
//! | `footprint.rs` | memory and CPU usage of the agent and its shims |
//! | `leftovers.rs` | kernel resources and directories that are left after 1,000 pods |
//! | `ingresses.rs` | changes of endpoints behind few and many Ingresses |
//! | `container_runtime.rs` | container start without a cluster, compared with crun or runc (`oci_runtime.rs`) |
//! | `logs.rs` | log throughput of a container |
//! | `service_proxy.rs` | the service proxy with many Services, compared with kube-proxy |
//! | `machines/` | the node beside a kubelet, with 1,000 pods, and its DNS beside dnsmasq |

mod cluster;
mod container_runtime;
mod exec;
mod footprint;
mod ingresses;
mod leftovers;
mod log_search;
mod logs;
mod machines;
mod oci_runtime;
mod pod_benchmarks;
mod pods;
mod service_proxy;
mod table;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::ValueEnum;

use self::cluster::NodeCluster;
use self::table::Table;
use crate::api::objects;

#[derive(clap::Args, Clone)]
pub struct Args {
    /// Benchmarks to run [default: all].
    #[arg(value_enum)]
    benchmarks: Vec<NodeBenchmark>,
    /// Runs for seconds instead of minutes, to test the benchmark itself. The results are meaningless.
    #[arg(long)]
    toy: bool,
    /// Uses a running cluster. Memory, CPU and leftovers are measured only if the file is in the data directory of
    /// `trireme local up`.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// Program under test [default: `trireme` beside this program; under `cargo run` it is built first].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Number of servers in the new cluster. They share the machine with its one node.
    #[arg(long, default_value_t = 3)]
    servers: u8,
    /// Directory for cluster, images and logs, on the disk to be measured.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Image of the pods. Must exit on SIGTERM and contain the command `true`.
    #[arg(long, default_value = "trireme/pause")]
    image: String,
    /// kube-proxy, to run beside the service proxy. Needs the programs `nft` and `ip`.
    #[arg(long, value_name = "FILE")]
    kube_proxy: Option<PathBuf>,
    /// Services of `proxy`, with 25 endpoints for every three. With the default, kube-proxy occupies the kernel for minutes.
    #[arg(long, value_name = "N", default_value_t = 30_000)]
    services: usize,
    #[command(flatten)]
    machines: machines::Options,
}

/// Benchmark of the node. Those up to `Ingresses` share a cluster.
#[derive(Clone, Copy, PartialEq, PartialOrd, ValueEnum)]
enum NodeBenchmark {
    /// Starts and deletes one pod at a time.
    Pod,
    /// Runs a command in a container.
    Exec,
    /// Starts 100 pods at once, and measures memory and CPU usage with them.
    Burst,
    /// Starts and deletes 1,000 pods, and looks for leftovers.
    Leftovers,
    /// Changes endpoints behind 100 and 10,000 Ingresses.
    Ingresses,
    /// Runs containers without a cluster, compared with crun or runc.
    Runtime,
    /// Measures the log throughput of a container.
    Logs,
    /// Searches 1 GB of logs, compared with grep.
    LogSearch,
    /// Changes a Service among 30,000, on a cluster of its own.
    Proxy,
    /// Times the work of a node at two sizes, compared with a kubelet, containerd and runc.
    Kubelet,
    /// Compares the cost of one pod among 1,000 with that among 100.
    Density,
    /// Sends queries to the cluster DNS, compared with dnsmasq.
    Dns,
}

impl Args {
    /// Selects the size for a real run or for a toy run.
    fn size<T>(&self, real: T, toy: T) -> T {
        if self.toy { toy } else { real }
    }
}

/// Runs the benchmarks and prints the result table.
pub async fn run(args: Args) -> Result<()> {
    println!("{}", crate::store_bench::machine());
    let program = crate::program::locate(args.program.clone())?;
    let selected =
        if args.benchmarks.is_empty() { NodeBenchmark::value_variants() } else { &args.benchmarks };
    let (with_cluster, without_cluster): (Vec<NodeBenchmark>, Vec<NodeBenchmark>) =
        selected.iter().partition(|benchmark| **benchmark <= NodeBenchmark::Ingresses);
    let mut table = Table::default();
    if !with_cluster.is_empty() {
        let cluster = NodeCluster::open(&args, &program)?;
        pod_benchmarks::run(&args, &cluster, &with_cluster, &mut table).await?;
        objects::delete_namespace(&cluster.target).await.context("removing the namespace failed")?;
    }
    for benchmark in without_cluster {
        match benchmark {
            NodeBenchmark::Logs => logs::run(&args, &program, &mut table).await?,
            NodeBenchmark::LogSearch => log_search::run(&args)?,
            NodeBenchmark::Proxy => service_proxy::run(&args, &program).await?,
            NodeBenchmark::Kubelet => machines::kubelet(&args, &program)?,
            NodeBenchmark::Density => machines::density(&args, &program)?,
            NodeBenchmark::Dns => machines::dns(&args, &program)?,
            _ => container_runtime::run(&args, &program, &mut table).await?,
        }
    }
    print!("{table}");
    Ok(())
}
