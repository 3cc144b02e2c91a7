//! Continuous writes: memory and disk usage over a day, and node heartbeats.

use std::time::Duration;

use anyhow::Result;
use tokio_util::sync::CancellationToken;

use crate::cluster::{StoreCluster, System};
use crate::measure::{cpu_seconds, disk_bytes, resident, unnamed_file_bytes};
use crate::store_bench::{SteadyOptions, print_result};
use crate::{Options, load, values, wire};

/// Writes of one day at 1,000 per second.
const DAY_WRITES: f64 = 86_400_000.0;
/// Default length of the history (`store::Limits`). Memory grows until it is full.
const HISTORY_EVENTS: u64 = 200_000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const LEASE_BYTES: usize = 400;

/// Memory and disk usage of all members, bytes.
#[derive(Clone, Copy, Default)]
struct Usage {
    memory: f64,
    disk: f64,
}

/// Compares peak memory and disk usage in the two halves of a continuous load, and extrapolates to a day of 1,000
/// writes/s.
pub async fn run(options: &SteadyOptions) -> Result<()> {
    let toy = options.common.toy;
    let rate = if toy { 500 } else { options.rate };
    let before = if toy { 200 } else { HISTORY_EVENTS * 5 / 4 };
    let count = if toy { 500 } else { rate * options.seconds };
    println!("\nsteady writes: {count} at {rate}/s, after the first {before} that fill the history");
    let ours = StoreCluster::start(System::Trireme, &options.common.dir).await?;
    let channels = load::connect(&ours.client_addrs(), 2).await?;
    let value = values::random(9, values::VALUE_BYTES);
    let request = move |n: u64| wire::put_request(&load::key(n), &value, None);
    load::open_loop(&channels, rate, before, &request).await?;
    let end = CancellationToken::new();
    let sampling = sample_until(&ours, &end);
    let writing = async {
        let written = load::open_loop(&channels, rate, count, &request).await;
        end.cancel();
        written
    };
    let (samples, written) = tokio::join!(sampling, writing);
    let samples = samples?;
    let mut written = written?;
    println!("  writes p50 {:.2} ms, p99 {:.2} ms", written.percentile_ms(0.5), written.percentile_ms(0.99));
    let (first, second) = samples.split_at(samples.len() / 2);
    let peak = |part: &[Usage], of: fn(&Usage) -> f64| part.iter().map(of).fold(0.0, f64::max);
    for (name, of) in [("memory", (|s| s.memory) as fn(&Usage) -> f64), ("disk", |s| s.disk)] {
        let was = peak(first, of);
        let is = peak(second, of);
        let day = (is - was) / (count as f64 / 2.0) * DAY_WRITES;
        println!(
            "  {name} of the three members: peak {:.1} MiB in the first half, {:.1} MiB in the second; \
             extrapolated to a day of 1,000 writes/s: {:+.1} MiB",
            was / 1048576.0,
            is / 1048576.0,
            day / 1048576.0
        );
        print_result(&format!("{name}, second half relative to first"), is / was, "x", 1.05, false);
    }
    Ok(())
}

async fn sample_until(cluster: &StoreCluster, end: &CancellationToken) -> Result<Vec<Usage>> {
    let mut samples = vec![];
    while !end.is_cancelled() {
        let mut sample = Usage::default();
        for (index, pid) in cluster.pids().into_iter().enumerate() {
            sample.memory += resident(pid)? as f64;
            sample.disk += (disk_bytes(&cluster.data_dir(index))? + unnamed_file_bytes(pid)?) as f64;
        }
        samples.push(sample);
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    Ok(samples)
}

/// Measures lease renewals: one per second and node.
pub async fn heartbeats(options: &Options) -> Result<()> {
    let nodes: u64 = options.size(10_000, 100);
    let seconds = options.size(10, 1);
    println!("\n{nodes} node heartbeats per second, leases of {LEASE_BYTES} bytes");
    let ours = StoreCluster::start(System::Trireme, &options.dir).await?;
    let channels = load::connect(&ours.client_addrs(), 4).await?;
    let value = values::random(5, LEASE_BYTES);
    let request = move |n: u64| {
        let node = format!("node-{:05}", n % nodes);
        wire::put_request(&format!("/coordination/leases/kube-node-lease/{node}"), &value, None)
    };
    let cpu = cpu_seconds(&ours.pids())?;
    let started = std::time::Instant::now();
    let mut renewals = load::open_loop(&channels, nodes, nodes * seconds, request).await?;
    let time = started.elapsed().as_secs_f64();
    let cpu = (cpu_seconds(&ours.pids())? - cpu) / time;
    let rate = renewals.len() as f64 / time;
    println!(
        "  {rate:.0}/s, p50 {:.2} ms, p99 {:.2} ms, {cpu:.2} cores of the three servers, {:.1} us CPU each",
        renewals.percentile_ms(0.5),
        renewals.percentile_ms(0.99),
        cpu / rate * 1e6
    );
    print_result("heartbeats per second", rate, "", nodes as f64 * 0.97, true);
    Ok(())
}
