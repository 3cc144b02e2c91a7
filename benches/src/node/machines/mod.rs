//! Benchmarks on like machines that join one server and take turns. They observe only the API, kubectl and the kernel's
//! counters, and check every result.
//!
//! | file | content |
//! |---|---|
//! | `node.rs` | a machine with an agent or a kubelet; its CPU time and memory |
//! | `api.rs` | requests and watches |
//! | `results.rs` | medians and ratios |
//! | `pods.rs` | rows of pods, probes, metrics, Jobs and volumes |
//! | `data.rs` | rows of pulls, logs, streams and trees of files |
//! | `queries.rs` | rows of the cluster DNS |

mod api;
mod data;
mod node;
mod pods;
mod queries;
mod results;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use test_support::machine::LocalCluster;
use test_support::{debian, oci, wait};

use self::api::Api;
use self::node::{Meter, Node};
use self::results::{Results, Sample};
use super::Args;
use super::cluster::{OwnedCluster, in_network_of};

/// Addresses of the benchmark's registry and upstream name server, in the network namespace of the server.
const REGISTRY: &str = "10.200.0.11:5000";
const UPSTREAM_DNS: &str = "10.200.0.11:5353";
/// Factors of the sizes of each row.
const SCALES: [usize; 2] = [1, 10];

#[derive(clap::Args, Clone)]
#[group(skip)]
pub struct Options {
    /// Directory with kubelet, kubeadm, kubectl, containerd, its shim, ctr and runc. Without it, `kubelet` measures only agents.
    #[arg(long, value_name = "DIR")]
    kubelet: Option<PathBuf>,
    /// Another build of `trireme`, whose agent takes turns in `kubelet`, `density` and `dns`.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Rows of `kubelet`, comma-separated.
    #[arg(long, value_enum, value_delimiter = ',')]
    #[arg(default_value = "idle,pods,exec-probes,jobs,volumes,logs,streams,empty-dir,pulls,busy-pulls")]
    rows: Vec<Rows>,
    /// Number of runs of `kubelet`, `density` and `dns`. Results are medians.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Rows {
    /// Memory and CPU time without pods.
    Idle,
    /// Start, memory, HTTP probes, metrics and deletion of pods.
    Pods,
    /// Probes that run a command.
    ExecProbes,
    /// Jobs with ten pods at a time.
    Jobs,
    /// Start of a pod with many ConfigMap volumes.
    Volumes,
    /// Writing and reading a log, also with `--tail` and `--since-time`.
    Logs,
    /// `exec`, `port-forward` and `cp`.
    Streams,
    /// Metrics and deletion of a pod with a full emptyDir.
    EmptyDir,
    /// The same for a full writable layer.
    WritableLayer,
    /// Pulls of a large layer, and of one with many files.
    Pulls,
    /// A pull beside the unsynced writes of another program.
    BusyPulls,
}

/// Work of one node at one scale.
struct Turn<'a> {
    args: &'a Args,
    api: &'a Api,
    node: &'a Node,
    /// Directory for files that all turns share.
    dir: &'a Path,
    run: u16,
    scale: usize,
    samples: Vec<Sample>,
}

impl Turn<'_> {
    /// Scales the smaller size of a real run or of a toy run.
    fn size(&self, real: usize, toy: usize) -> usize {
        self.args.size(real, toy) * self.scale
    }

    /// Measures the elapsed time and the node's CPU time of `action`.
    fn time<T>(&mut self, work: &str, size: &str, action: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let meter = Meter::start(self.node)?;
        let value = action(self).with_context(|| format!("{work}, {size}"))?;
        self.samples.push(Sample::time(work, size, meter.elapsed(), meter.cpu()?));
        Ok(value)
    }
}

/// Compares the agents with the kubelet.
pub fn kubelet(args: &Args, program: &Path) -> Result<()> {
    let Options { kubelet, rows, .. } = &args.machines;
    let mut results = Results::default();
    take_turns(args, program, kubelet.as_deref(), rows, |turn, rows| {
        match rows {
            Rows::Idle => pods::idle(turn),
            Rows::Pods => pods::with_metrics(turn),
            Rows::ExecProbes => pods::exec_probes(turn),
            Rows::Jobs => pods::job(turn),
            Rows::Volumes => pods::volumes(turn),
            Rows::Logs => data::logs(turn),
            Rows::Streams => data::streams(turn),
            Rows::EmptyDir => data::full_tree(turn, data::EMPTY_DIR),
            Rows::WritableLayer => data::full_tree(turn, data::WRITABLE_LAYER),
            Rows::Pulls => data::pulls(turn),
            Rows::BusyPulls => data::busy_pull(turn),
        }?;
        turn.samples.drain(..).for_each(|sample| results.add(turn.node.side, sample));
        Ok(())
    })?;
    println!("\n{}", results.table());
    Ok(())
}

/// Compares the cost of one pod among many with that among a tenth of them.
pub fn density(args: &Args, program: &Path) -> Result<()> {
    let mut results = Results::default();
    // Each pair of sizes gets new agents, which have kept no memory of an earlier turn.
    let once = Args { machines: Options { runs: 1, ..args.machines.clone() }, ..args.clone() };
    for kind in [(false, "plain"), (true, "with Services and policies")].repeat(args.machines.runs.into()) {
        take_turns(&once, program, None, &[kind], |turn, (has_services, kind)| {
            let count = turn.size(100, 2);
            pods::density(turn, count, has_services)?;
            for sample in turn.samples.drain(..) {
                let size = format!("{}, {kind}", turn.node.side);
                results.add(&format!("{count} pods"), Sample { size, ..sample });
            }
            Ok(())
        })?;
    }
    results.sides.reverse();
    println!("\n{}", results.table());
    Ok(())
}

/// Compares the cluster DNS with dnsmasq.
pub fn dns(args: &Args, program: &Path) -> Result<()> {
    let mut results = Results::default();
    take_turns(args, program, None, &[()], |turn, ()| queries::compare(turn, &mut results))?;
    results.sides.sort_by_key(|side| side == queries::PEER);
    println!("\n{}", results.table());
    Ok(())
}

/// Starts the cluster, and calls `work` for each task, run, scale and node, in the network namespace of the server.
fn take_turns<T: Copy + Sync>(
    args: &Args,
    program: &Path,
    kubelet: Option<&Path>,
    tasks: &[T],
    mut work: impl FnMut(&mut Turn<'_>, T) -> Result<()> + Send,
) -> Result<()> {
    let options = "--nodes=0 --server-arg=--node-cidr-mask-size=21";
    let cluster = OwnedCluster::up(&Args { servers: 1, ..args.clone() }, program, options)?;
    let data_dir = cluster.dir.path().canonicalize()?;
    let read = |name| anyhow::Ok(serde_json::from_slice::<Value>(&std::fs::read(data_dir.join(name))?)?);
    let id = format!("trireme-{}", read("cluster.json")?["id"].as_str().context("a cluster without an id")?);
    let server = read("run/server-1.json")?["pid"].as_u64().context("a server without a pid")?;
    let kubeconfig = data_dir.join("admin.kubeconfig");
    let local = LocalCluster { program: program.to_owned(), id, kubeconfig, port: cluster.port };
    let scratch = tempfile::tempdir_in(args.dir.canonicalize()?)?;
    let dir = scratch.path();
    let mut nodes = vec![Node::with_agent(&local, dir, "Trireme", 1, program)?];
    if let Some(before) = &args.machines.before {
        nodes.push(Node::with_agent(&local, dir, "before", 2, before)?);
    }
    if let Some(programs) = kubelet {
        nodes.push(Node::with_kubelet(&local, dir, &programs.canonicalize()?)?);
    }
    let kubectl =
        kubelet.map_or_else(|| debian::program("kubectl", "kubernetes-client"), |dir| dir.join("kubectl"));
    in_network_of(server.try_into()?, || {
        let _registry = oci::Registry::start_on(dir, REGISTRY.parse()?, "");
        oci::busybox().push(REGISTRY, "busybox", "1");
        let api = &Api::connect(data_dir.join("server-1/admin.kubeconfig"), kubectl)?;
        let turn = |node, run, scale| Turn { args, api, node, dir, run, scale, samples: Vec::new() };
        nodes.iter().try_for_each(|node| pods::warm_up(&turn(node, 0, 1)))?;
        for (task, run) in tasks.iter().flat_map(|task| (0..args.machines.runs).map(move |run| (task, run))) {
            for (scale, node) in SCALES.iter().flat_map(|scale| nodes.iter().map(|node| (*scale, node))) {
                settle(&nodes, dir)?;
                work(&mut turn(node, run, scale), *task).with_context(|| node.last_logs())?;
            }
        }
        Ok(())
    })
}

/// Waits for the cleanup and the writes of the last turn, so that the next one does not pay for them.
fn settle(nodes: &[Node], dir: &Path) -> Result<()> {
    wait::until("each node uses less than a tenth of a core", || {
        let meters = nodes.iter().map(Meter::start).collect::<Result<Vec<_>>>()?;
        std::thread::sleep(Duration::from_millis(200));
        for meter in meters {
            ensure!(meter.cpu()? < meter.elapsed() / 10.0, "a node is busy");
        }
        Ok(())
    });
    Ok(rustix::fs::syncfs(std::fs::File::open(dir)?)?)
}
