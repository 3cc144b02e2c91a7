//! Many watches with bookmarks, over HTTP/2.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::api::objects::{config_map, config_maps, fill, make_namespace};
use crate::api::watch::note;
use crate::connection::client::{ApiClient, connect_tls};
use crate::connection::target::Target;
use crate::control_plane::ControlPlane;
use crate::measure::{Latencies, anonymous, cpu_seconds};

const WATCHES_PER_CONNECTION: usize = 100;
const WATCHES_PER_OBJECT: usize = 10;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum delivery time of the last events.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub struct Args {
    /// Program under test [default: the one that cargo builds].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of connections, with 100 watches each.
    #[arg(long, default_value_t = 500)]
    connections: usize,
    /// Number of writes in each measurement, 100 a second.
    #[arg(long, default_value_t = 2000)]
    writes: usize,
}

pub async fn run(args: Args) -> Result<()> {
    let plane = ControlPlane::start(args.program.clone(), 3, "50s")?;
    let watches = args.connections * WATCHES_PER_CONNECTION;
    let objects = watches / WATCHES_PER_OBJECT;
    make_namespace(&plane.target).await?;
    fill(&plane.target, config_maps(), objects, |n| config_map(&format!("w-{n}"), "watch", "")).await?;
    let epoch = Instant::now();
    println!(
        "| watches | write p99, ms | CPU of the servers, cores | memory of the servers, MB |\n|---|---|---|---|"
    );
    measure(&plane, "none", args.writes, objects, epoch).await?;

    let (sender, mut delivered) = mpsc::unbounded_channel();
    let mut readers = JoinSet::new();
    let began = Instant::now();
    for connection in 0..args.connections {
        for body in open(&plane.target, connection, objects).await? {
            readers.spawn(read(body, epoch, sender.clone()));
        }
    }
    let opened_s = began.elapsed().as_secs_f64();
    measure(&plane, &watches.to_string(), args.writes, objects, epoch).await?;
    let mut latencies = Latencies::default();
    while latencies.len() < args.writes * WATCHES_PER_OBJECT {
        let latency = tokio::time::timeout(DRAIN_TIMEOUT, delivered.recv()).await.ok().flatten();
        latencies.add(latency.context("events were lost")?);
    }
    ensure!(readers.try_join_next().is_none(), "a watch has ended");
    readers.abort_all();
    measure(&plane, "while all of them close", args.writes / 10, objects, epoch).await?;
    let p50 = latencies.percentile_ms(0.5);
    let p99 = latencies.percentile_ms(0.99);
    println!(
        "\nopened in {opened_s:.1} s; all {} events delivered, p50 {p50:.1} ms, p99 {p99:.1} ms",
        latencies.len()
    );
    Ok(())
}

/// Updates objects in turn, and prints the cost. The note of each is the time since `epoch` in microseconds.
async fn measure(
    plane: &ControlPlane,
    name: &str,
    writes: usize,
    objects: usize,
    epoch: Instant,
) -> Result<()> {
    let mut client = ApiClient::connect(&plane.target, 0).await?;
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    let mut latencies = Latencies::default();
    let cpu = cpu_seconds(&plane.pids())?;
    let began = Instant::now();
    for n in 0..writes {
        // From the planned time, so that a stall counts for all writes that it delays.
        let due = ticks.tick().await.into_std();
        let object = format!("w-{}", n % objects);
        let body = config_map(&object, "watch", &(due - epoch).as_micros().to_string());
        client.expect(Method::PUT, &format!("{}/{object}", config_maps()), body, &[]).await?;
        latencies.add(due.elapsed());
    }
    let cores = (cpu_seconds(&plane.pids())? - cpu) / began.elapsed().as_secs_f64();
    let memory = plane.pids().into_iter().map(anonymous).sum::<Result<u64>>()? / 1_000_000;
    println!("| {name} | {:.1} | {cores:.2} | {memory} |", latencies.percentile_ms(0.99));
    Ok(())
}

/// Opens the watches of one connection. They start without initial events.
async fn open(target: &Target, connection: usize, objects: usize) -> Result<Vec<Incoming>> {
    let target = target.with_http2();
    let server = &target.servers[connection % target.servers.len()];
    let stream = TokioIo::new(connect_tls(&target, server).await?);
    let (mut sender, driver) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
    // Its errors end the watches.
    tokio::spawn(async move { drop(driver.await) });
    let options =
        "watch=true&allowWatchBookmarks=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan";
    let mut bodies = Vec::new();
    for n in (connection * WATCHES_PER_CONNECTION..).take(WATCHES_PER_CONNECTION) {
        let url = format!(
            "https://{server}{}?{options}&fieldSelector=metadata.name%3Dw-{}",
            config_maps(),
            n % objects
        );
        let response = sender.send_request(Request::get(url).body(Empty::<Bytes>::new())?).await?;
        ensure!(response.status().is_success(), "watch refused: {}", response.status());
        bodies.push(response.into_body());
    }
    Ok(bodies)
}

/// Reports the delivery time of each event.
async fn read(mut body: Incoming, epoch: Instant, delivered: mpsc::UnboundedSender<Duration>) -> Result<()> {
    let mut rest = Vec::new();
    while let Some(frame) = body.frame().await {
        rest.extend_from_slice(&frame?.into_data().unwrap_or_default());
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            if let Some((sent, _)) = note(&rest[..end]) {
                delivered.send(epoch.elapsed().saturating_sub(Duration::from_micros(sent)))?;
            }
            rest.drain(..=end);
        }
    }
    Ok(())
}
