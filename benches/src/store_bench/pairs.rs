//! Throughput and latency of puts and reads, measured alternately on the store and on etcd.

use std::time::Duration;

use anyhow::Result;

use crate::Options;
use crate::measure::{fsyncs, median};
use crate::store_bench::cluster::{StoreCluster, System, etcd_version};
use crate::store_bench::load::{self, LoadResult, Work};

/// A workload for both clusters.
#[derive(Clone, Copy)]
pub struct Comparison {
    title: &'static str,
    work: Work,
    clients: usize,
}

pub const PUTS: Comparison = Comparison { title: "puts, 256 clients", work: Work::Put, clients: 256 };
pub const SINGLE: Comparison = Comparison { title: "puts, one client", work: Work::Put, clients: 1 };
pub const READS: Comparison =
    Comparison { title: "linearizable reads, 256 clients", work: Work::Get, clients: 256 };

const SLICE: Duration = Duration::from_millis(2500);
/// Number of times that every key is written before the measurement: more writes than the history keeps.
const WARM_UP_ROUNDS: u64 = 25;
const TOY_SLICE: Duration = Duration::from_millis(100);
const FSYNCS: usize = 200;

/// Medians over all measurements of one cluster.
struct Medians {
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    cpu_us: f64,
}

fn medians(slices: &mut [LoadResult]) -> Medians {
    Medians {
        per_second: median(slices.iter().map(|slice| slice.per_second)),
        p50_ms: median(slices.iter_mut().map(|slice| slice.latencies.percentile_ms(0.5))),
        p99_ms: median(slices.iter_mut().map(|slice| slice.latencies.percentile_ms(0.99))),
        cpu_us: median(slices.iter().map(|slice| slice.cpu_each * 1e6)),
    }
}

/// Runs comparisons on one cluster of the store and one of etcd.
pub async fn run(options: &Options, comparisons: &[Comparison]) -> Result<()> {
    let ours = StoreCluster::start(System::Trireme, &options.dir).await?;
    load::warm_up(&ours, options.size(WARM_UP_ROUNDS, 1)).await?;
    let compared = !options.alone && etcd_version().is_some();
    let etcd = if compared { Some(StoreCluster::start(System::Etcd, &options.dir).await?) } else { None };
    if let Some(etcd) = &etcd {
        load::warm_up(etcd, options.size(WARM_UP_ROUNDS, 1)).await?;
    }
    for comparison in comparisons {
        one(options, comparison, &ours, etcd.as_ref()).await?;
    }
    Ok(())
}

async fn one(
    options: &Options,
    comparison: &Comparison,
    ours: &StoreCluster,
    etcd: Option<&StoreCluster>,
) -> Result<()> {
    println!("\n{}", comparison.title);
    let time = options.size(SLICE, TOY_SLICE);
    let mut our_slices = Vec::new();
    let mut etcd_slices = Vec::new();
    let mut fsync_ms = Vec::new();
    let single = comparison.clients == 1;
    for _ in 0..options.pairs {
        if single {
            fsync_ms.push(fsyncs(&options.dir, options.size(FSYNCS, 10))?.percentile_ms(0.5));
        }
        our_slices.push(load::closed_loop(ours, comparison.work, comparison.clients, time).await?);
        if let Some(etcd) = etcd {
            etcd_slices.push(load::closed_loop(etcd, comparison.work, comparison.clients, time).await?);
        }
    }
    let ratios: Vec<f64> =
        our_slices.iter().zip(&etcd_slices).map(|(ours, etcd)| ours.per_second / etcd.per_second).collect();
    let cpu_ratios: Vec<f64> =
        our_slices.iter().zip(&etcd_slices).map(|(ours, etcd)| etcd.cpu_each / ours.cpu_each).collect();
    let p50_ratios: Vec<f64> = our_slices
        .iter_mut()
        .zip(&mut etcd_slices)
        .map(|(ours, etcd)| ours.latencies.percentile_ms(0.5) / etcd.latencies.percentile_ms(0.5))
        .collect();
    let our = medians(&mut our_slices);
    print_side("trireme", &our);
    if single {
        let fsync = median(fsync_ms);
        println!("  append of 1 KiB and fsync, same disk: p50 {fsync:.3} ms");
    }
    if etcd.is_none() {
        return Ok(());
    }
    print_side("etcd", &medians(&mut etcd_slices));
    let all = ratios.iter().map(|ratio| format!("{ratio:.2}")).collect::<Vec<_>>().join(", ");
    println!("  ratios of the {} pairs: {all}", ratios.len());
    if single {
        println!("  p50 relative to etcd: {:.2}x", median(p50_ratios));
    } else {
        println!("  per second, relative to etcd: {:.2}x", median(ratios));
    }
    println!("  per CPU second of the servers, relative to etcd: {:.2}x", median(cpu_ratios));
    Ok(())
}

fn print_side(name: &str, side: &Medians) {
    println!(
        "  {name}: {:.0}/s, p50 {:.3} ms, p99 {:.3} ms, {:.1} us CPU of the three servers each",
        side.per_second, side.p50_ms, side.p99_ms, side.cpu_us
    );
}
