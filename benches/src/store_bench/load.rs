//! Load generator for the store and etcd: closed loop (a fixed number of clients) and open loop (a fixed rate).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::join_all;

use crate::measure::{Latencies, cpu_seconds};
use crate::store_bench::cluster::StoreCluster;
use crate::store_bench::grpc::GrpcChannel;
use crate::store_bench::wire;
use crate::values;

/// Maximum number of connections per member.
const CONNECTIONS: usize = 4;
/// Number of different keys that are written.
pub const KEYS: u64 = 10_000;

/// Operation that clients repeat.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Work {
    Put,
    Get,
}

/// Result of a closed-loop measurement.
pub struct LoadResult {
    pub per_second: f64,
    pub latencies: Latencies,
    /// CPU seconds of all members per operation.
    pub cpu_each: f64,
}

/// Opens `each` connections to every member, ordered for round-robin use.
pub async fn connect(client_addrs: &[SocketAddr], each: usize) -> Result<Vec<GrpcChannel>> {
    let mut channels = Vec::new();
    for _ in 0..each {
        for client_addr in client_addrs {
            channels.push(GrpcChannel::connect(*client_addr).await?);
        }
    }
    Ok(channels)
}

/// Key of write `n`.
pub fn key(n: u64) -> String {
    format!("/core/configmaps/default/bench-{:06}", n % KEYS)
}

/// Runs a closed loop for `time`: each client has one operation in flight. Clients are distributed over all members, as
/// etcd's own client does.
pub async fn closed_loop(
    cluster: &StoreCluster,
    work: Work,
    clients: usize,
    time: Duration,
) -> Result<LoadResult> {
    let channels = connect(&cluster.client_addrs(), CONNECTIONS.min(clients)).await?;
    let pids = cluster.pids();
    let value = values::random(7, values::VALUE_BYTES);
    let counter = Arc::new(AtomicU64::new(0));
    let cpu = cpu_seconds(&pids)?;
    let started = Instant::now();
    let running = (0..clients).map(|client| {
        let channel = channels[client % channels.len()].clone();
        let value = value.clone();
        let counter = counter.clone();
        tokio::spawn(async move {
            let mut latencies = Latencies::default();
            while started.elapsed() < time {
                let key = key(counter.fetch_add(1, Ordering::Relaxed));
                let begun = Instant::now();
                match work {
                    Work::Put => {
                        channel.call(wire::PUT, wire::put_request(&key, &value)).await?;
                    }
                    Work::Get => {
                        let answer = channel.call(wire::RANGE, wire::get_request(&key)).await?;
                        ensure!(wire::read_range(&answer).is_some(), "{key} does not exist");
                    }
                }
                latencies.add(begun.elapsed());
            }
            Ok(latencies)
        })
    });
    let mut latencies = Latencies::default();
    for done in join_all(running).await {
        latencies.join(done??);
    }
    let seconds = started.elapsed().as_secs_f64();
    let count = latencies.len() as f64;
    Ok(LoadResult { per_second: count / seconds, latencies, cpu_each: (cpu_seconds(&pids)? - cpu) / count })
}

/// Writes every key `times` times. Reads then find all keys, and the cluster's history and memory have reached the
/// size of a cluster in use.
pub async fn warm_up(cluster: &StoreCluster, times: u64) -> Result<()> {
    const WRITERS: u64 = 128;
    let channels = connect(&cluster.client_addrs(), 2).await?;
    let value = values::random(7, values::VALUE_BYTES);
    let writers = (0..WRITERS).map(|first| {
        let channel = channels[first as usize % channels.len()].clone();
        let value = value.clone();
        tokio::spawn(async move {
            for n in (first..KEYS * times).step_by(WRITERS as usize) {
                channel.call(wire::PUT, wire::put_request(&key(n), &value)).await?;
            }
            Ok::<_, anyhow::Error>(())
        })
    });
    for done in join_all(writers).await {
        done??;
    }
    Ok(())
}

/// Runs an open loop: writes at a fixed rate, independent of responses. `request` creates write `n`. Latencies are
/// measured from the time at which a write was due, so that queueing counts.
pub async fn open_loop(
    channels: &[GrpcChannel],
    per_second: u64,
    count: u64,
    request: impl Fn(u64) -> bytes::Bytes,
) -> Result<Latencies> {
    const TICK: Duration = Duration::from_millis(1);
    let started = tokio::time::Instant::now();
    let mut running = tokio::task::JoinSet::new();
    let mut latencies = Latencies::default();
    let mut sent = 0;
    while sent < count {
        let due = (started.elapsed().as_secs_f64() * per_second as f64) as u64;
        while sent < due.min(count) {
            let channel = channels[sent as usize % channels.len()].clone();
            let message = request(sent);
            let at = started + Duration::from_secs_f64(sent as f64 / per_second as f64);
            running.spawn(async move {
                channel.call(wire::PUT, message).await?;
                Ok::<_, anyhow::Error>(at.elapsed())
            });
            sent += 1;
        }
        while let Some(done) = running.try_join_next() {
            latencies.add(done??);
        }
        tokio::time::sleep(TICK).await;
    }
    while let Some(done) = running.join_next().await {
        latencies.add(done??);
    }
    Ok(latencies)
}
