//! Measurements of a cluster with simulated agents: its steady cost, the loss of a server, and the loss of connections.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::Method;
use rustix::process::{Pid, Signal, getpriority_process, kill_process, setpriority_process};
use serde_json::Value;

use super::agents::Agent;
use super::calls::Calls;
use super::objects::{self, Creation, object};
use super::requests::RetryingClient;
use super::workloads::Workload;
use crate::control_plane::{ControlPlane, POLL_INTERVAL, START_TIMEOUT};
use crate::measure::{cpu_seconds, peak_resident, resident, written_bytes};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(20);
const RECONNECTION_TIMEOUT: Duration = Duration::from_secs(240);

pub struct Phases<'a> {
    pub servers: &'a mut ControlPlane,
    pub agents: &'a [Agent],
    pub nodes: usize,
    /// Shortest duration of a measurement.
    pub duration: Duration,
}

/// Describes the resident memory of each server.
pub fn memory(servers: &ControlPlane) -> Result<String> {
    let describe =
        |pid| Ok(format!("{} MB (peak {})", resident(pid)? / 1_000_000, peak_resident(pid)? / 1_000_000));
    Ok(servers.pids().into_iter().map(describe).collect::<Result<Vec<_>>>()?.join(", "))
}

/// Gives the simulation precedence over the servers. Real agents have their own cores, and do not answer late because of a server.
pub fn lower_priority(servers: &ControlPlane) -> Result<()> {
    let nice = getpriority_process(None)? + 5;
    for pid in servers.pids() {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let id = Pid::from_raw(thread?.file_name().to_string_lossy().parse()?);
            match setpriority_process(id, nice) {
                // The thread has ended.
                Err(rustix::io::Errno::SRCH) => {}
                result => result?,
            }
        }
    }
    Ok(())
}

impl Phases<'_> {
    /// Prints the cost of the current load.
    pub async fn measure_cost(&self, title: &str) -> Result<()> {
        let mut client = RetryingClient::new(&self.servers.target, 0);
        let pids = self.servers.pids();
        let mut totals = async || {
            let revision = client.revision().await?;
            let watches = self.agents.iter().flat_map(|agent| &agent.watches);
            let events: u64 = watches.map(|counts| counts.events.load(Relaxed)).sum();
            let bytes = pids.iter().copied().map(written_bytes).sum::<Result<u64>>()? / pids.len() as u64;
            let own = cpu_seconds(&[std::process::id()])?;
            anyhow::Ok([cpu_seconds(&pids)?, own, revision as f64, events as f64, bytes as f64])
        };
        let before = totals().await?;
        let began = Instant::now();
        tokio::time::sleep(self.duration).await;
        let after = totals().await?;
        let seconds = began.elapsed().as_secs_f64();
        let [cores, own, writes, events, bytes] = std::array::from_fn(|n| (after[n] - before[n]) / seconds);
        println!(
            "{title}: {cores:.3} cores of the servers, {own:.3} of the simulation, {writes:.1} writes/s,"
        );
        println!("{events:.0} events/s, {:.0} MB a day to the disk of a server", bytes * 86_400.0 / 1e6);
        Ok(())
    }

    /// Prints the latency of API calls, and the cost meanwhile.
    pub async fn measure_calls(&self) -> Result<()> {
        let calls = Calls::start(&self.servers.target, self.nodes);
        self.measure_cost("with API calls").await?;
        println!("{}", calls.finish().await?);
        Ok(())
    }

    /// Closes the connections of all watches at once. Those of the heartbeats stay open.
    pub async fn reconnect_all(&self) -> Result<()> {
        let calls = Calls::start(&self.servers.target, self.nodes);
        let began = Instant::now();
        for agent in self.agents {
            expect_reconnection(agent);
            agent.servers.switch();
        }
        self.observe_reconnection(began, self.agents.len()).await;
        println!("{}", calls.finish().await?);
        Ok(())
    }

    /// Kills the scheduler's leader, and prints the time until another server has bound a new pod.
    pub async fn fail_over(&mut self) -> Result<()> {
        let target = self.servers.target.clone();
        let leader = self.holder("kube-scheduler").await?;
        let has_controllers = self.holder("kube-controller-manager").await? == leader;
        let metrics =
            RetryingClient::new(&target, leader).send(Method::GET, "/metrics", Bytes::new(), &[]).await?;
        let has_store = String::from_utf8_lossy(&metrics).contains("\netcd_server_is_leader 1");
        println!(
            "server-{leader} leads the scheduler; the controllers: {has_controllers}; the store: {has_store}"
        );
        let mut client = RetryingClient::new(&target, leader + 1);
        client.connect().await?;
        let pid = Pid::from_raw(self.servers.processes[leader].id().try_into()?)
            .context("a server's process ID")?;
        let calls = Calls::start(&target, self.nodes);
        // All clients have begun by then.
        tokio::time::sleep(self.duration.min(Duration::from_secs(3))).await;
        let is_affected = |agent: &&Agent| agent.servers.current().as_ref() == Some(&target.servers[leader]);
        let affected: Vec<&Agent> = self.agents.iter().filter(is_affected).collect();
        affected.iter().copied().for_each(expect_reconnection);
        let began = Instant::now();
        kill_process(pid, Signal::KILL)?;
        let (bound, ()) =
            tokio::join!(bind_pod(&mut client, began), self.observe_reconnection(began, affected.len()));
        drop(self.servers.processes.remove(leader));
        println!("{}", calls.finish().await?);
        bound
    }

    /// Returns the number of the server that holds a Lease.
    async fn holder(&self, name: &str) -> Result<usize> {
        let path = objects::path(&object("Lease", "kube-system", name, Value::Null));
        let lease = RetryingClient::new(&self.servers.target, 0).get(&path).await?;
        let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
        let found =
            (0..self.servers.processes.len()).find(|number| holder.starts_with(&format!("server-{number}_")));
        found.with_context(|| format!("unexpected holder of the Lease {name}: {holder:?}"))
    }

    /// Prints the time until all watches are open, and the longest time for which an agent had no acknowledged heartbeat.
    async fn observe_reconnection(&self, began: Instant, affected: usize) {
        let watches = || self.agents.iter().flat_map(|agent| &agent.watches);
        let mut silence = Duration::ZERO;
        let mut reconnected = None;
        let mut gets_pods = false;
        let mut next_report = REPORT_INTERVAL;
        while began.elapsed() < if reconnected.is_some() { self.duration } else { RECONNECTION_TIMEOUT } {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            silence = self.agents.iter().map(|agent| (agent.silence)()).fold(silence, Duration::max);
            if !gets_pods && self.agents.iter().all(Agent::is_watching_pods) {
                println!("{affected} agents get their pods again after {:.1?}", began.elapsed());
                gets_pods = true;
            }
            if reconnected.is_none() && watches().all(|counts| counts.is_open.load(Relaxed)) {
                reconnected = Some(began.elapsed());
            }
            if reconnected.is_none() && began.elapsed() >= next_report {
                let closed = watches().filter(|counts| !counts.is_open.load(Relaxed)).count();
                println!("{closed} watches are still closed after {next_report:?}");
                next_report += REPORT_INTERVAL;
            }
        }
        match reconnected {
            Some(time) => println!("{affected} agents have reopened all watches after {time:.1?}"),
            None => {
                println!(
                    "some of {affected} agents have NOT reopened their watches after {RECONNECTION_TIMEOUT:?}"
                )
            }
        }
        let repeated: u64 = watches().map(|counts| counts.lists.borrow().saturating_sub(1)).sum();
        println!("repeated lists so far: {repeated}; oldest acknowledged heartbeat: {silence:.1?}");
    }
}

fn expect_reconnection(agent: &Agent) {
    agent.watches.iter().for_each(|counts| counts.is_open.store(false, Relaxed));
}

async fn bind_pod(client: &mut RetryingClient, began: Instant) -> Result<()> {
    let pod = Workload::Basic.pod("failover", 0, 1).0;
    Creation::new(&pod).send(client).await?;
    let created = began.elapsed().as_secs_f64();
    while !client.get(&objects::path(&pod)).await?["spec"]["nodeName"].is_string() {
        ensure!(began.elapsed() < START_TIMEOUT, "no pod is bound after the failover");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let bound = began.elapsed().as_secs_f64();
    println!(
        "first binding after kill -9 of the scheduler's server: {bound:.2} s (first write: {created:.2} s)"
    );
    Ok(())
}
