//! Pods per second through the API: created by clients, bound by a scheduler, and reported as running by simulated nodes.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::agents::Agents;
use super::fleet::{Fleet, Progress};
use super::objects::{self, Creation, object};
use super::servers::{Programs, create_namespace, poll, wait_for_claims};
use super::workloads::{self, HIGH_PRIORITY, NAMESPACE, Workload};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::control_plane::{ControlPlane, Process};
use crate::measure::{Latencies, cpu_seconds, resident, written_bytes};

const PEER: &str = "kube-scheduler";

#[derive(clap::Args)]
pub struct Args {
    /// Workloads to run. `preemption` needs `--placed-per-node`.
    #[arg(default_value = "basic")]
    workloads: Vec<Workload>,
    #[command(flatten)]
    programs: Programs,
    #[arg(long, default_value_t = 3)]
    servers: usize,
    #[arg(long, default_value_t = 1000)]
    nodes: usize,
    /// Pods that are created on each node before the measurement.
    #[arg(long, default_value_t = 0)]
    placed_per_node: usize,
    /// Pods to schedule in each workload.
    #[arg(long, default_value_t = 5000)]
    pods: usize,
    /// Clients that create pods.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Pods to create per second [default: as many as possible].
    #[arg(long)]
    rate: Option<f64>,
    /// The nodes do not report pods as running, as in Kubernetes' scheduler_perf.
    #[arg(long)]
    bind_only: bool,
    /// Changes of EndpointSlices per second, which every node receives.
    #[arg(long, default_value_t = 5.0)]
    endpoint_changes: f64,
    /// Duration in seconds of the measurement without new pods. It begins after as long a pause, of at most 10 s.
    #[arg(long, default_value_t = 10.0)]
    steady_seconds: f64,
    /// The nodes send no heartbeats and watch nothing, as in Kubernetes' scheduler_perf.
    #[arg(long)]
    without_agents: bool,
    /// Kills the server of the scheduler at the end, and measures the time until the next pod is bound.
    #[arg(long)]
    failover: bool,
}

struct Run<'a> {
    args: &'a Args,
    /// Stops before the servers.
    fleet: Fleet,
    servers: ControlPlane,
}

pub async fn run(args: &Args) -> Result<()> {
    // Each agent has two connections.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    ensure!(!args.failover || args.servers >= 3, "--failover needs at least three servers");
    let servers = ControlPlane::start(args.programs.program.clone(), args.servers, "1h")?;
    let mut client = ApiClient::connect(&servers.target, 0).await?;
    create_namespace(&mut client, &object("Namespace", "", NAMESPACE, Value::Null)).await?;
    objects::create(&mut client, &objects::priority_class(HIGH_PRIORITY)).await?;
    objects::create(&mut client, &object("CSIDriver", "", objects::DRIVER, json!({"attachRequired": false})))
        .await?;
    let fleet = Fleet::start(&servers.target, args.nodes, !args.bind_only).await?;
    let mut run = Run { args, servers, fleet };
    let placed = args.nodes * args.placed_per_node;
    for first in (0..placed).step_by(args.nodes) {
        let pods: Vec<_> = (first..first + args.nodes)
            .map(|number| workloads::placed_pod(number, args.nodes, args.placed_per_node))
            .collect();
        run.place(&pods, None).await?;
    }
    println!(
        "{} servers, {} nodes, {placed} placed pods, {} pods in each workload\n",
        args.servers, args.nodes, args.pods
    );
    if !args.without_agents {
        run.start_agents().await?;
    }
    println!(
        "| workload | scheduler | pods/s | CPU per pod: servers, ms | kube-scheduler, ms | create p99, ms | start p99, ms | events | pods/s until the last event |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    for workload in &args.workloads {
        let own = run.measure(*workload, None).await?;
        if let Some(program) = &args.programs.kube_scheduler {
            // It runs only during its turn: otherwise its watches would cost time during Trireme's.
            let peer = super::servers::start_peer(&run.servers, program, &json!([{"schedulerName": PEER}]))?;
            let theirs = run.measure(*workload, Some(&peer)).await?;
            println!("| {} | ratio | {:.1}x | | | | | | |", workload.name(), own / theirs);
        }
    }
    print_memory(&run.servers)?;
    if args.failover { fail_over(&mut run.servers).await } else { Ok(()) }
}

fn print_memory(servers: &ControlPlane) -> Result<()> {
    let memory = servers.pids().into_iter().map(|pid| Ok(format!("{} MB", resident(pid)? / 1_000_000)));
    println!("\nresident memory of the servers: {}\n", memory.collect::<Result<Vec<_>>>()?.join(", "));
    Ok(())
}

/// Kills the scheduler's leader, and prints the time until another server has bound a pod.
async fn fail_over(servers: &mut ControlPlane) -> Result<()> {
    let path = objects::path(&object("Lease", "kube-system", "kube-scheduler", Value::Null));
    let lease = objects::get(&mut ApiClient::connect(&servers.target, 0).await?, &path).await?;
    let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
    let leader = (0..servers.processes.len()).find(|number| holder.starts_with(&format!("server-{number}_")));
    let leader = leader.with_context(|| format!("unexpected holder of the scheduler's Lease: {holder:?}"))?;
    let mut client = ApiClient::connect(&servers.target, leader + 1).await?;
    let pod = Workload::Basic.pod("failover", 0, 1).0;
    let began = Instant::now();
    drop(servers.processes.remove(leader));
    objects::create(&mut client, &pod).await?;
    poll(&mut client, &objects::path(&pod), |pod| pod["spec"]["nodeName"].is_string()).await?;
    println!("first binding after kill -9 of the scheduler's server: {:.2} s", began.elapsed().as_secs_f64());
    print_memory(servers)
}

/// Measurements of placing some pods.
struct Placed {
    began: Instant,
    /// From the first request until the last binding.
    duration: Duration,
    creation: Latencies,
    /// From the request until the pod is running; until it is bound with `--bind-only`.
    start: Latencies,
}

impl Run<'_> {
    /// Starts the agents, and prints their steady load.
    async fn start_agents(&mut self) -> Result<()> {
        let agents = Agents::new(&self.servers, self.args.nodes)?;
        let began = Instant::now();
        self.fleet.start_agents(&agents, self.args.nodes).await?;
        let start = began.elapsed().as_secs_f64();
        if self.args.endpoint_changes > 0.0 {
            self.fleet.change_endpoints(&self.servers.target, self.args.endpoint_changes).await?;
        }
        let mut client = ApiClient::connect(&self.servers.target, 0).await?;
        let pids = self.servers.pids();
        let mut totals = async || {
            let list = objects::get(&mut client, "/api/v1/namespaces").await?;
            let revision: f64 = list["metadata"]["resourceVersion"].as_str().unwrap_or_default().parse()?;
            let events = agents.events.load(Ordering::Relaxed) as f64;
            anyhow::Ok([cpu_seconds(&pids)?, revision, events, written_bytes(pids[0])? as f64])
        };
        let duration = Duration::try_from_secs_f64(self.args.steady_seconds).context("--steady-seconds")?;
        tokio::time::sleep(duration.min(rules::nodes::LEASE_INTERVAL)).await;
        let before = totals().await?;
        let began = Instant::now();
        tokio::time::sleep(duration).await;
        let after = totals().await?;
        let seconds = began.elapsed().as_secs_f64();
        let [cores, writes, events, bytes] = std::array::from_fn(|n| (after[n] - before[n]) / seconds);
        println!(
            "agents started in {start:.0} s. Without new pods: {cores:.3} cores of the servers, {writes:.1} writes/s,"
        );
        println!("{events:.0} events/s, {:.0} MB a day to the disk of a server\n", bytes * 86_400.0 / 1e6);
        Ok(())
    }

    /// Prints a row, and returns the pods per second.
    async fn measure(&mut self, workload: Workload, peer: Option<&Process>) -> Result<f64> {
        let (scheduler, prefix) = if peer.is_some() { (PEER, "peer") } else { ("default-scheduler", "own") };
        let prefix = format!("{prefix}-{}", workload.name());
        let (mut pods, others): (Vec<_>, Vec<_>) =
            (0..self.args.pods).map(|number| workload.pod(&prefix, number, self.args.nodes)).unzip();
        // Volumes have to exist before their claims.
        let (claims, others): (Vec<_>, Vec<_>) =
            others.into_iter().flatten().partition(|own| own["kind"] == "PersistentVolumeClaim");
        for objects in [others, claims] {
            let objects: Vec<Creation> = objects.iter().map(Creation::new).collect();
            create_all(&self.servers.target, &objects, self.args.clients, None).await?;
        }
        wait_for_claims(&mut ApiClient::connect(&self.servers.target, 0).await?).await?;
        // The first pod shows that the scheduler has listed the cluster.
        pods.insert(0, Workload::Basic.pod(&format!("{prefix}-first"), 0, 1).0);
        pods.iter_mut().for_each(|pod| pod["spec"]["schedulerName"] = scheduler.into());
        self.place(&pods[..1], None).await?;
        let servers: Vec<u32> = self.servers.pids();
        let peers: Vec<u32> = peer.map(Process::id).into_iter().collect();
        let events_before = self.count_events().await?;
        let before = (cpu_seconds(&servers)?, cpu_seconds(&peers)?);
        let mut placed = self.place(&pods[1..], self.args.rate).await?;
        let per_pod = |pids: &[u32], before: f64| {
            cpu_seconds(pids).map(|after| (after - before) * 1000.0 / self.args.pods as f64)
        };
        let rate = self.args.pods as f64 / placed.duration.as_secs_f64();
        let own_cpu = per_pod(&servers, before.0)?;
        let peer_cpu = per_pod(&peers, before.1)?;
        let (events, last_event) = self.wait_for_events(events_before + self.args.pods as u64).await?;
        let events = events - events_before;
        let with_events = self.args.pods as f64 / (last_event - placed.began).as_secs_f64();
        println!(
            "| {} | {} | {rate:.0} | {own_cpu:.2} | {peer_cpu:.2} | {:.0} | {:.0} | {events} | {with_events:.0} |",
            workload.name(),
            if peer.is_some() { PEER } else { "Trireme" },
            placed.creation.percentile_ms(0.99),
            placed.start.percentile_ms(0.99)
        );
        self.delete_all(&pods).await?;
        Ok(rate)
    }

    /// Waits until the namespace has `wanted` events, or no more arrive: schedulers drop those for which they have no room.
    /// Returns their number, and the time at which it was reached.
    async fn wait_for_events(&self, wanted: u64) -> Result<(u64, Instant)> {
        let mut count = self.count_events().await?;
        let mut changed = Instant::now();
        while count < wanted && changed.elapsed() < Duration::from_secs(3) {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let now = self.count_events().await?;
            if now != count {
                (count, changed) = (now, Instant::now());
            }
        }
        Ok((count, changed))
    }

    async fn count_events(&self) -> Result<u64> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/events?limit=1");
        let list = objects::get(&mut ApiClient::connect(&self.servers.target, 0).await?, &path).await?;
        Ok(list["items"].as_array().map_or(0, Vec::len) as u64
            + list["metadata"]["remainingItemCount"].as_u64().unwrap_or(0))
    }

    /// Creates pods, and waits until all have started.
    async fn place(&mut self, pods: &[Value], rate: Option<f64>) -> Result<Placed> {
        let requests: Vec<Creation> = pods.iter().map(Creation::new).collect();
        let began = Instant::now();
        let (mut requested, creation) =
            create_all(&self.servers.target, &requests, self.args.clients, rate).await?;
        let mut placed = Placed { began, duration: Duration::ZERO, creation, start: Latencies::default() };
        while !requested.is_empty() {
            let (name, at) = match self.fleet.next().await? {
                Progress::Bound(name, at) => {
                    placed.duration = at.saturating_duration_since(began);
                    if !self.args.bind_only {
                        continue;
                    }
                    (name, at)
                }
                Progress::Running(name, at) => (name, at),
            };
            requested.remove(&name).into_iter().for_each(|request| placed.start.add(at - request));
        }
        Ok(placed)
    }

    async fn delete_all(&self, pods: &[Value]) -> Result<()> {
        let clients = self.args.clients.min(pods.len());
        let delete = async |number: usize| {
            let mut client = ApiClient::connect(&self.servers.target, number).await?;
            for pod in pods.iter().skip(number).step_by(clients) {
                objects::delete(&mut client, &objects::path(pod)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..clients).map(delete)).await.map(drop)
    }
}

/// Creates objects. Returns the time of the request for each name, and the latencies.
async fn create_all(
    target: &Target,
    objects: &[Creation],
    clients: usize,
    rate: Option<f64>,
) -> Result<(HashMap<String, Instant>, Latencies)> {
    let began = Instant::now();
    let clients = clients.min(objects.len());
    let create = async |first: usize| {
        let mut client = ApiClient::connect(target, first).await?;
        let mut times = Vec::new();
        for (number, object) in objects.iter().enumerate().skip(first).step_by(clients) {
            let due = rate.map(|rate| began + Duration::from_secs_f64(number as f64 / rate));
            if let Some(due) = due {
                tokio::time::sleep_until(due.into()).await;
            }
            // A request that is late because of earlier ones counts from the time at which it was due.
            let requested = due.unwrap_or_else(Instant::now);
            object.send(&mut client).await?;
            times.push((object.name.clone(), requested, requested.elapsed()));
        }
        anyhow::Ok(times)
    };
    let mut requested = HashMap::new();
    let mut latencies = Latencies::default();
    for (name, at, latency) in try_join_all((0..clients).map(create)).await?.into_iter().flatten() {
        requested.insert(name, at);
        latencies.add(latency);
    }
    Ok((requested, latencies))
}
