//! Pods per second through the API: created by clients, bound by a scheduler, and reported as running by simulated nodes.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use http::Method;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use super::fleet::{Fleet, Progress, RUNNING};
use super::objects::{self, Creation, object};
use super::phases::{Phases, lower_priority, memory};
use super::requests::RetryingClient;
use super::servers::{Programs, create_namespace, wait_for_claims};
use super::workloads::{self, HIGH_PRIORITY, NAMESPACE, VOLUME_LIMIT, Workload};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::control_plane::{AuditLevel, ControlPlane, Process};
use crate::measure::{Latencies, cpu_seconds};

const PEER: &str = "kube-scheduler";
/// Clients that create the placed pods. Many writes at a time share their entries in the log.
const PLACING_CLIENTS: usize = 192;
const LONGEST_CALLS: Duration = Duration::from_secs(15);
const PODS_PER_REPORT: usize = 25_000;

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
    /// Also reports the placed pods as running, which takes a second write for each.
    #[arg(long)]
    placed_running: bool,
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
    /// Duration in seconds of the idle measurement. It begins after as long a pause, of at most 10 s. The measurements of API
    /// calls take as long, but at most 15 s.
    #[arg(long, default_value_t = 10.0)]
    steady_seconds: f64,
    /// The nodes send no heartbeats and watch nothing, as in Kubernetes' scheduler_perf.
    #[arg(long)]
    without_agents: bool,
    /// Closes the watches of all agents at once, and measures the time until all are open again.
    #[arg(long)]
    reconnect: bool,
    /// Kills the server of the scheduler at the end, and measures the time until the next pod is bound.
    #[arg(long)]
    failover: bool,
}

struct Run<'a> {
    args: &'a Args,
    /// Stops before the servers.
    fleet: Fleet,
    servers: ControlPlane,
    began: Instant,
    phase_began: Instant,
}

pub async fn run(args: &Args) -> Result<()> {
    // Each agent has two connections.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    ensure!(!args.failover || args.servers >= 3, "--failover needs at least three servers");
    let duration = Duration::try_from_secs_f64(args.steady_seconds).context("--steady-seconds")?;
    let began = Instant::now();
    let program = args.programs.program.clone();
    let servers = match args.without_agents {
        true => ControlPlane::start(program, args.servers, "1h")?,
        false => ControlPlane::start_with(program, args.servers, Vec::new(), AuditLevel::Off)?,
    };
    println!("{} servers, with their logs in {}", args.servers, servers.dir.path().display());
    let mut client = ApiClient::connect(&servers.target, 0).await?;
    create_namespace(&mut client, &object("Namespace", "", NAMESPACE, Value::Null)).await?;
    objects::create(&mut client, &objects::priority_class(HIGH_PRIORITY)).await?;
    objects::create(&mut client, &object("CSIDriver", "", objects::DRIVER, json!({"attachRequired": false})))
        .await?;
    let pki = pki::Pki::load(&servers.dir.path().join("0/pki"))?;
    let fleet = Fleet::start(&servers.target, args.nodes, (!args.without_agents).then_some(&pki)).await?;
    let mut run = Run { args, servers, fleet, began, phase_began: began };
    run.end_phase(&format!("{} nodes registered", args.nodes))?;
    run.populate().await?;
    if !args.without_agents {
        run.measure_agents(duration).await?;
    }
    // The later phases are worth running after a long set-up.
    let measured = measure_workloads(&mut run).await.inspect_err(|error| eprintln!("workloads: {error:#}"));
    if args.reconnect {
        run.phases(duration.min(LONGEST_CALLS)).reconnect_all().await?;
        run.end_phase("reconnection")?;
    }
    if args.failover {
        run.phases(duration.min(LONGEST_CALLS)).fail_over().await?;
        run.end_phase("failover")?;
    }
    measured
}

async fn measure_workloads(run: &mut Run<'_>) -> Result<()> {
    let args = run.args;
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
    run.end_phase(&format!("workloads of {} pods", args.pods))
}

/// Creates the share of one client of the placed pods.
async fn create_placed(target: &Target, args: &Args, first: usize) -> Result<()> {
    let mut client = RetryingClient::new(target, first);
    let began = Instant::now();
    for number in (first..args.nodes * args.placed_per_node).step_by(PLACING_CLIENTS) {
        let pod = workloads::placed_pod(number, args.nodes, args.placed_per_node);
        Creation::new(&pod).send(&mut client).await?;
        if args.placed_running {
            client
                .send(Method::PATCH, &format!("{}/status", objects::path(&pod)), RUNNING.into(), &[])
                .await?;
        }
        if (number + 1).is_multiple_of(PODS_PER_REPORT) {
            println!("about {} pods after {:.0?}", number + 1, began.elapsed());
        }
    }
    Ok(())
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
    fn phases(&mut self, duration: Duration) -> Phases<'_> {
        Phases { servers: &mut self.servers, agents: &self.fleet.agents, nodes: self.args.nodes, duration }
    }

    /// Prints the duration of a phase, and the state after it.
    fn end_phase(&mut self, name: &str) -> Result<()> {
        let took = std::mem::replace(&mut self.phase_began, Instant::now()).elapsed().as_secs();
        let memory = memory(&self.servers)?;
        let dead = self.fleet.dead_nodes()?;
        let total = self.began.elapsed().as_secs();
        println!(
            "[{total} s] {name}: {took} s. Nodes ever taken for dead: {dead}. Resident memory: {memory}\n"
        );
        Ok(())
    }

    /// Creates the objects that exist before the measurements.
    async fn populate(&mut self) -> Result<()> {
        let args = self.args;
        let target = &self.servers.target;
        if args.workloads.iter().any(|own| matches!(own, Workload::CsiLimits | Workload::Churn)) {
            let csi_node =
                |number| Creation::new(&objects::csi_node(&workloads::node_name(number), VOLUME_LIMIT));
            let csi_nodes: Vec<_> = (0..args.nodes).map(csi_node).collect();
            create_all(target, &csi_nodes, args.clients, None).await?;
        }
        let placed = args.nodes * args.placed_per_node;
        try_join_all((0..PLACING_CLIENTS).map(|first| create_placed(target, args, first))).await?;
        self.fleet.follow_pods(target, !args.bind_only).await?;
        let state = if args.placed_running { "running" } else { "without a reported status" };
        self.end_phase(&format!("{placed} pods placed, {state}"))
    }

    /// Starts the watches of the agents, and prints their load: first idle, then while endpoints change.
    async fn measure_agents(&mut self, duration: Duration) -> Result<()> {
        lower_priority(&self.servers)?;
        self.fleet.start_watches(&self.servers.target, self.args.placed_per_node > 0).await?;
        let watches: usize = self.fleet.agents.iter().map(|agent| agent.watches.len()).sum();
        self.end_phase(&format!("{watches} watches started"))?;
        tokio::time::sleep(duration.min(Duration::from_secs(10))).await;
        self.phases(duration).measure_cost("idle").await?;
        self.end_phase("idle")?;
        let rate = self.args.endpoint_changes;
        if rate > 0.0 {
            self.fleet.change_endpoints(&self.servers.target, rate);
            self.phases(duration.min(LONGEST_CALLS)).measure_calls().await?;
            self.end_phase(&format!("{rate} changes of endpoints a second, which continue"))?;
        }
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
        let list = RetryingClient::new(&self.servers.target, 0).get(&path).await?;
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
            let mut client = RetryingClient::new(&self.servers.target, number);
            for pod in pods.iter().skip(number).step_by(clients) {
                client.delete(&objects::path(pod)).await?;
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
        let mut client = RetryingClient::new(target, first);
        client.connect().await?;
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
