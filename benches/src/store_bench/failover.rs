//! Write outage after the leader was killed, and during a planned leadership transfer.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::task::JoinSet;

use crate::measure::{Latencies, median};
use crate::store_bench::cluster::{StoreCluster, System, etcd_version};
use crate::store_bench::grpc::GrpcChannel;
use crate::store_bench::{load, wire};
use crate::{Options, values};

/// Interval between write attempts at each member.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Timeout of the first write after a kill.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Duration of writes before and after a leadership transfer.
const TRANSFER_MARGIN: Duration = Duration::from_millis(150);

pub async fn run(options: &Options) -> Result<()> {
    let kills = options.size(50, 2);
    println!("\nleader killed with -9, first acknowledged write, {kills} kills");
    let mut ours = StoreCluster::start(System::Trireme, &options.dir).await?;
    let mut our_times = all_kills(&mut ours, kills).await?;
    print("trireme", &mut our_times);
    let transfers = options.size(20, 2);
    let mut longest = Vec::new();
    for _ in 0..transfers {
        longest.push(transfer(&ours).await?);
    }
    println!("\nplanned leadership transfer, longest write during it, {transfers} transfers");
    println!("  trireme: median {:.1} ms", median(longest.iter().copied()));
    println!("  longest: {:.1} ms", longest.into_iter().fold(0.0, f64::max));
    drop(ours);
    if !options.alone && etcd_version().is_some() {
        let kills = options.size(5, 1);
        let mut etcd = StoreCluster::start(System::Etcd, &options.dir).await?;
        let mut times = all_kills(&mut etcd, kills).await?;
        println!("\nthe same with etcd, {kills} kills");
        print("etcd", &mut times);
        println!("  ratio of the medians: {:.1}x", times.percentile_ms(0.5) / our_times.percentile_ms(0.5));
    }
    Ok(())
}

fn print(name: &str, times: &mut Latencies) {
    println!(
        "  {name}: p50 {:.1} ms, p90 {:.1} ms, max {:.1} ms",
        times.percentile_ms(0.5),
        times.percentile_ms(0.9),
        times.percentile_ms(1.0)
    );
}

async fn all_kills(cluster: &mut StoreCluster, kills: usize) -> Result<Latencies> {
    load::warm_up(cluster, 1).await?;
    let mut times = Latencies::default();
    for _ in 0..kills {
        let leader = cluster.leader().await?;
        times.add(kill(cluster, leader).await?);
        cluster.restart(leader).await?;
    }
    Ok(times)
}

/// Kills the leader. Returns the time until the first write that was sent afterwards is acknowledged.
async fn kill(cluster: &mut StoreCluster, leader: usize) -> Result<Duration> {
    let mut survivors = Vec::new();
    for (index, client_addr) in cluster.client_addrs().into_iter().enumerate() {
        if index != leader {
            survivors.push(GrpcChannel::connect(client_addr).await?);
        }
    }
    let request = wire::put_request("/core/configmaps/default/after", &values::random(1, 1024));
    let killed = Instant::now();
    cluster.members[leader].kill()?;
    tokio::time::timeout(WRITE_TIMEOUT, first_write(&survivors, request))
        .await
        .context("no write acknowledged after the kill")?;
    Ok(killed.elapsed())
}

/// Sends the write to every member repeatedly, until one acknowledges it.
async fn first_write(members: &[GrpcChannel], request: Bytes) {
    let mut attempts = JoinSet::new();
    loop {
        for member in members {
            let member = member.clone();
            let request = request.clone();
            attempts.spawn(async move { member.call(wire::PUT, request).await });
        }
        let next = tokio::time::sleep(RETRY_INTERVAL);
        tokio::pin!(next);
        loop {
            tokio::select! {
                () = &mut next => break,
                Some(done) = attempts.join_next() => if matches!(done, Ok(Ok(_))) { return },
            }
        }
    }
}

/// Transfers leadership while one client per member writes. Returns the longest latency of a write in milliseconds.
async fn transfer(cluster: &StoreCluster) -> Result<f64> {
    let leader = cluster.leader().await?;
    let writing = load::closed_loop(cluster, load::Work::Put, cluster.members.len(), TRANSFER_MARGIN * 2);
    let handing = async {
        tokio::time::sleep(TRANSFER_MARGIN).await;
        cluster.command(leader, "transfer").await
    };
    let (written, handed) = tokio::join!(writing, handing);
    handed?;
    Ok(written?.latencies.percentile_ms(1.0))
}
