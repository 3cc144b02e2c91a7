//! Benchmarks of the store.
//!
//! | file | content |
//! |---|---|
//! | `pairs.rs` | throughput and latency of puts and reads, compared with etcd |
//! | `watch.rs` | delivery time of watch events |
//! | `failover.rs` | write outage after a leader failure and during a leadership transfer |
//! | `load.rs`, `grpc.rs`, `frames.rs`, `wire.rs` | load generator for the store and etcd |
//! | `cluster.rs`, `member.rs` | clusters of the store and of etcd |

mod cluster;
mod failover;
mod frames;
mod grpc;
mod load;
pub(crate) mod member;
mod pairs;
mod watch;
mod wire;

use std::time::Duration;

use anyhow::Result;

use crate::Options;
use cluster::etcd_version;

/// Benchmark of the store.
#[derive(clap::Subcommand)]
pub enum StoreBenchmark {
    /// Runs all store benchmarks.
    All(Options),
    /// Measures puts per second with 256 clients, compared with etcd.
    Puts(Options),
    /// Measures the latency of puts with one client, compared with etcd and with fsyncs of the same disk.
    Single(Options),
    /// Measures linearizable reads per second with 256 clients, compared with etcd.
    Reads(Options),
    /// Measures the delivery time of events with 1,000 watchers of all objects and 100 writes per second.
    WatchAll(Options),
    /// Measures write outages after leader failures and during leadership transfers.
    Failover(Options),
}

/// Runs a benchmark and prints its results.
pub async fn run(benchmark: StoreBenchmark) -> Result<()> {
    println!("{}", environment());
    match benchmark {
        StoreBenchmark::All(options) => all(&options).await,
        StoreBenchmark::Puts(options) => pairs::run(&options, &[pairs::PUTS]).await,
        StoreBenchmark::Single(options) => pairs::run(&options, &[pairs::SINGLE]).await,
        StoreBenchmark::Reads(options) => pairs::run(&options, &[pairs::READS]).await,
        StoreBenchmark::WatchAll(options) => watch::all_objects(&options).await,
        StoreBenchmark::Failover(options) => failover::run(&options).await,
    }
}

async fn all(options: &Options) -> Result<()> {
    pairs::run(options, &[pairs::PUTS, pairs::SINGLE, pairs::READS]).await?;
    watch::all_objects(options).await?;
    failover::run(options).await
}

fn environment() -> String {
    let etcd = etcd_version();
    let etcd = etcd.unwrap_or_else(|| "etcd not installed (Debian: apt-get install etcd-server)".to_owned());
    format!("{}; {etcd}", machine())
}

/// Date, number of cores, and load average.
pub fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').next().unwrap_or("?").to_owned();
    format!("{}; {cores} cores, load {load}", date(now.as_secs()))
}

/// Converts seconds since the Unix epoch to an ISO 8601 date.
fn date(seconds: u64) -> String {
    let days = seconds / 86_400 + 719_468;
    let era = days / 146_097;
    let day_of_era = days % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    format!("{year}-{month:02}-{day:02}")
}
