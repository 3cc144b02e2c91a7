//! Delivery time of watch events: from sending a write to decoding its event at the watcher, commit included.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::future::join_all;

use crate::measure::{Latencies, cpu_seconds};
use crate::store_bench::cluster::{StoreCluster, System, etcd_version};
use crate::store_bench::grpc::ResponseStream;
use crate::store_bench::wire::WatchResponse;
use crate::store_bench::{load, wire};
use crate::{Options, values};

const PREFIX: &str = "/core/pods/";
/// Number of watch connections per member.
const CONNECTIONS: usize = 8;
/// Hexadecimal digits of the timestamp at the start of each value.
const TIMESTAMP_DIGITS: usize = 16;
/// Maximum delivery time of the last event.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Reference for the timestamps in values.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Parameters of a measurement.
#[derive(Clone, Copy)]
struct WatchLoad {
    watchers: usize,
    /// Writes per second.
    per_second: u64,
    time: Duration,
}

/// Result of a measurement.
struct Delivery {
    latencies: Latencies,
    /// p99 of the write latency, milliseconds.
    write_p99: f64,
    /// CPU usage of all members, in cores.
    cpu: f64,
}

/// Measures 1,000 watchers of all objects.
pub async fn all_objects(options: &Options) -> Result<()> {
    let parameters = WatchLoad {
        watchers: options.size(1000, 10),
        per_second: 100,
        time: options.size(Duration::from_secs(8), Duration::from_secs(1)),
    };
    println!(
        "\n{} watchers of all objects, {} writes per second",
        parameters.watchers, parameters.per_second
    );
    let ours = StoreCluster::start(System::Trireme, &options.dir).await?;
    let delivery = measure_and_print(&ours, parameters, "trireme").await?;
    drop(ours);
    if !options.alone && etcd_version().is_some() {
        let etcd = StoreCluster::start(System::Etcd, &options.dir).await?;
        let theirs = measure_and_print(&etcd, parameters, "etcd").await?;
        println!("  CPU of the servers, etcd relative to trireme: {:.2}x", theirs.cpu / delivery.cpu);
    }
    Ok(())
}

async fn measure_and_print(cluster: &StoreCluster, parameters: WatchLoad, name: &str) -> Result<Delivery> {
    let mut delivery = measure(cluster, parameters).await?;
    println!(
        "  {name}: {} deliveries, nothing lost, p50 {:.2} ms, p99 {:.2} ms, max {:.2} ms; writes p99 {:.2} ms; \
         {:.3} cores of the three servers",
        delivery.latencies.len(),
        delivery.latencies.percentile_ms(0.5),
        delivery.latencies.percentile_ms(0.99),
        delivery.latencies.percentile_ms(1.0),
        delivery.write_p99,
        delivery.cpu,
    );
    Ok(delivery)
}

async fn measure(cluster: &StoreCluster, parameters: WatchLoad) -> Result<Delivery> {
    LazyLock::force(&EPOCH);
    let streams = open_watches(&cluster.client_addrs(), parameters).await?;
    let writes = parameters.per_second * parameters.time.as_secs();
    let watching: Vec<_> = streams.into_iter().map(|stream| tokio::spawn(follow(stream, writes))).collect();
    let channels = load::connect(&cluster.client_addrs(), 1).await?;
    let value = values::random(3, values::VALUE_BYTES);
    let request = move |n: u64| {
        let key = format!("{PREFIX}default/pod-{:06}", n % load::KEYS);
        wire::put_request(&key, &with_timestamp(&value))
    };
    let cpu = cpu_seconds(&cluster.pids())?;
    let mut written = load::open_loop(&channels, parameters.per_second, writes, request).await?;
    let seconds = parameters.time.as_secs_f64();
    let cpu = (cpu_seconds(&cluster.pids())? - cpu) / seconds;
    let mut latencies = Latencies::default();
    let done = tokio::time::timeout(DELIVERY_TIMEOUT, join_all(watching)).await;
    for delivery in done.context("events were not delivered in time")? {
        latencies.join(delivery??);
    }
    Ok(Delivery { latencies, write_p99: written.percentile_ms(0.99), cpu })
}

/// Opens all watches and waits until they are created.
async fn open_watches(client_addrs: &[SocketAddr], parameters: WatchLoad) -> Result<Vec<ResponseStream>> {
    let channels = load::connect(client_addrs, CONNECTIONS).await?;
    let mut streams = Vec::new();
    for watcher in 0..parameters.watchers {
        let request = wire::watch_request(PREFIX);
        streams.push(channels[watcher % channels.len()].stream(wire::WATCH, request)?);
    }
    for stream in &mut streams {
        let first = stream.next().await?;
        ensure!(matches!(wire::read_watched(&first), WatchResponse::Created), "a watch was not created");
    }
    Ok(streams)
}

/// Reads `expected` events of a watch and checks their order.
async fn follow(mut stream: ResponseStream, expected: u64) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    let mut last = 0;
    while (latencies.len() as u64) < expected {
        let message = stream.next().await?;
        let WatchResponse::Events(events) = wire::read_watched(&message) else { bail!("the watch ended") };
        for (revision, value) in events {
            ensure!(revision > last, "revision {revision} after {last}");
            last = revision;
            latencies.add(age(value)?);
        }
    }
    Ok(latencies)
}

fn with_timestamp(value: &[u8]) -> Bytes {
    let mut out = format!("{:0TIMESTAMP_DIGITS$x}", EPOCH.elapsed().as_nanos()).into_bytes();
    out.extend_from_slice(&value[TIMESTAMP_DIGITS..]);
    Bytes::from(out)
}

fn age(value: &[u8]) -> Result<Duration> {
    let stamp = std::str::from_utf8(value.get(..TIMESTAMP_DIGITS).context("value without a timestamp")?)?;
    let written = Duration::from_nanos(u64::from_str_radix(stamp, 16)?);
    Ok(EPOCH.elapsed().saturating_sub(written))
}
