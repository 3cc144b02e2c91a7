//! Benchmarks that need a cluster.

use std::time::Duration;

use anyhow::{Context, Result};

use super::cluster::{LocalNode, NodeCluster};
use super::pods::{PodDriver, names};
use super::table::{self, Table};
use super::{Args, NodeBenchmark, exec, footprint, leftovers};
use crate::measure::Latencies;

/// Number of pods in `burst`. A node allows 110, system pods included.
const BURST_PODS: usize = 100;

pub async fn run(
    args: &Args,
    cluster: &NodeCluster,
    benchmarks: &[NodeBenchmark],
    table: &mut Table,
) -> Result<()> {
    if let Some(local_node) = &cluster.local_node {
        println!("\nidle node, before its first pod");
        settle(args).await;
        table.add(&table::AGENT_IDLE, footprint::average_rss_mb("agent", &[local_node.agent])?);
    }
    let mut pods = PodDriver::watch(args, &cluster.target).await?;
    for benchmark in benchmarks {
        match benchmark {
            NodeBenchmark::Pod => pod_latency(args, &mut pods, table).await?,
            NodeBenchmark::Exec => exec_latency(args, cluster, &mut pods, table).await?,
            NodeBenchmark::Burst => burst(args, cluster.local_node.as_ref(), &mut pods, table).await?,
            NodeBenchmark::Leftovers => match &cluster.local_node {
                Some(local_node) => leftovers::run(args, local_node, &mut pods, table).await?,
                None => println!(
                    "\nleftovers are not measured: the cluster was not started by `trireme local up`"
                ),
            },
            NodeBenchmark::Ingresses => super::ingresses::run(args, cluster).await?,
            _ => {}
        }
    }
    Ok(())
}

async fn pod_latency(args: &Args, pods: &mut PodDriver, table: &mut Table) -> Result<()> {
    let count = args.size(200, 3);
    println!("\none pod at a time, {count} pods");
    let mut up = Latencies::default();
    let mut down = Latencies::default();
    for name in names("one", count) {
        up.add(pods.run(std::slice::from_ref(&name)).await?);
        down.add(pods.remove(&[name]).await?);
    }
    println!("  create to Running: {}", shown(&mut up));
    println!("  delete to gone: {}", shown(&mut down));
    table.add(&table::RUNNING_P50, up.percentile_ms(0.5));
    table.add(&table::RUNNING_P99, up.percentile_ms(0.99));
    table.add(&table::GONE_P50, down.percentile_ms(0.5));
    Ok(())
}

async fn exec_latency(
    args: &Args,
    cluster: &NodeCluster,
    pods: &mut PodDriver,
    table: &mut Table,
) -> Result<()> {
    let count = args.size(300, 3);
    println!("\n{count} times `true` in a container");
    let pod = names("exec", 1);
    pods.run(&pod).await?;
    exec::wait_until_possible(&cluster.target, &pod[0]).await.context("exec")?;
    let mut latencies = Latencies::default();
    for n in 0..count {
        latencies.add(exec::run_true(&cluster.target, n, &pod[0]).await.context("exec")?);
    }
    pods.remove(&pod).await?;
    println!("  {}", shown(&mut latencies));
    table.add(&table::EXEC_P50, latencies.percentile_ms(0.5));
    Ok(())
}

async fn burst(
    args: &Args,
    local_node: Option<&LocalNode>,
    pods: &mut PodDriver,
    table: &mut Table,
) -> Result<()> {
    let count = args.size(BURST_PODS, 4);
    println!("\n{count} pods at once");
    let names = names("burst", count);
    let took = pods.run(&names).await?.as_secs_f64();
    println!("  all Running after {took:.2} s");
    table.add(&table::BURST, count as f64 / took);
    if let Some(local_node) = local_node {
        settle(args).await;
        let shims = local_node.shims()?;
        table.add(&table::AGENT_BUSY, footprint::average_rss_mb("agent", &[local_node.agent])?);
        table.add(&table::SHIM, footprint::average_rss_mb("shims", &shims)?);
        let time = args.size(Duration::from_secs(30), Duration::from_secs(1));
        table.add(&table::AGENT_CPU, footprint::cpu_percent(local_node.agent, &shims, time).await?);
    }
    let took = pods.remove(&names).await?.as_secs_f64();
    println!("  all gone {took:.2} s after they were deleted");
    Ok(())
}

/// Waits until startup work has ended and its memory is freed, so that idle usage is measured.
async fn settle(args: &Args) {
    tokio::time::sleep(args.size(Duration::from_secs(10), Duration::ZERO)).await;
}

fn shown(latencies: &mut Latencies) -> String {
    let at = [0.5, 0.9, 0.99, 1.0].map(|part| latencies.percentile_ms(part));
    format!("p50 {:.1} ms, p90 {:.1} ms, p99 {:.1} ms, longest {:.1} ms", at[0], at[1], at[2], at[3])
}
