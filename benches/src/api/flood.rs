//! Priority and fairness: latency of eight clients while another one floods the servers with creates, or with lists
//! of 1 MB, compared with the latency before each flood.
//!
//! Threads of the lowest priority keep all cores busy during the measurement without flood, too. On some virtual
//! machines disk writes take ten times longer while the cores are busy, whatever the load.
//!
//! All clients are service accounts, because administrators are exempt from priority and fairness. The flood's client
//! runs in threads of the lowest priority, so that its own CPU usage does not affect the result.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use http::Method;
use rand::RngExt;

use super::Bench;
use super::account::account;
use super::objects::{config_map, config_maps, fill};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::measure::{Latencies, median};

/// Number of measured clients, with one connection each.
const PEERS: usize = 8;
/// Maximum pause between two requests of a measured client.
const MAX_PAUSE: Duration = Duration::from_millis(10);
/// Number of ConfigMaps of 1 KiB in one list.
const LISTED: usize = 1000;
/// Number of measurements without and with flood. The result is the median of their ratios.
const PAIRS: usize = 3;
/// Percentiles that are compared.
const PERCENTILES: [f64; 2] = [0.5, 0.99];

#[derive(Clone, Copy, Debug)]
enum Flood {
    Creates,
    Lists,
}

pub async fn run(bench: &Bench) -> Result<()> {
    fill(&bench.target, config_maps(), LISTED, |n| config_map(&format!("f-{n}"), "flood", "0")).await?;
    let mut peers = Vec::new();
    for n in 0..PEERS {
        peers.push(account(&bench.target, &format!("peer-{n}"), "edit").await?);
    }
    let flooder = account(&bench.target, "flood", "edit").await?;
    let time = bench.time() / 2;
    for flood in [Flood::Creates, Flood::Lists] {
        let mut times = <[[Vec<[f64; 2]>; 2]; 2]>::default();
        for pair in 0..PAIRS {
            let background = BackgroundLoad::start();
            let baseline = measure_peers(&peers, time).await?;
            drop(background);
            let target = flooder.clone();
            let clients = bench.args.clients;
            let stop = Arc::new(AtomicBool::new(false));
            let ended = stop.clone();
            let flooding = std::thread::spawn(move || flood_with(flood, &target, clients, pair, &ended));
            let flooded = measure_peers(&peers, time).await;
            stop.store(true, Ordering::Relaxed);
            let done = flooding.join().map_err(|_| anyhow::anyhow!("the flood panicked"))??;
            println!(
                "flood of {flood:?}, {clients} clients: {:.0} responses/s, {:.0} rejections/s",
                done.responses as f64 / time.as_secs_f64(),
                done.rejections as f64 / time.as_secs_f64(),
            );
            for ((times, mut baseline), mut flooded) in times.iter_mut().zip(baseline).zip(flooded?) {
                for (times, part) in times.iter_mut().zip(PERCENTILES) {
                    times.push([baseline.percentile_ms(part), flooded.percentile_ms(part)]);
                }
            }
        }
        for (what, times) in ["reads", "writes"].into_iter().zip(times) {
            let ratio =
                |times: &[[f64; 2]]| median(times.iter().map(|[baseline, flooded]| flooded / baseline));
            let [p50, p99] = times.each_ref().map(|times| {
                let [baseline, flooded] = [0, 1].map(|at: usize| median(times.iter().map(|pair| pair[at])));
                format!("{baseline:.2} -> {flooded:.2} ms, {:.2}x", ratio(times))
            });
            println!("  {what} of other clients: p50 {p50}; p99 {p99}");
        }
    }
    Ok(())
}

/// Keeps all cores busy with threads of the lowest priority until it is dropped.
struct BackgroundLoad(Arc<AtomicBool>);

impl BackgroundLoad {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let stop = stop.clone();
            std::thread::spawn(move || {
                let _ = rustix::process::nice(19);
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        Self(stop)
    }
}

impl Drop for BackgroundLoad {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs the measured clients for `time`: reads, and half as many writes. Returns the latencies of both.
async fn measure_peers(peers: &[Target], time: Duration) -> Result<[Latencies; 2]> {
    let running: Vec<_> =
        peers.iter().enumerate().map(|(n, peer)| tokio::spawn(run_peer(peer.clone(), n, time))).collect();
    let mut latencies = <[Latencies; 2]>::default();
    for peer in running {
        for (all, one) in latencies.iter_mut().zip(peer.await??) {
            all.join(one);
        }
    }
    Ok(latencies)
}

async fn run_peer(target: Target, n: usize, time: Duration) -> Result<[Latencies; 2]> {
    let mut client = ApiClient::connect(&target, n).await?;
    let path = format!("{}/f-{n}", config_maps());
    let mut latencies = <[Latencies; 2]>::default();
    let begun = Instant::now();
    for turn in 0_usize.. {
        if begun.elapsed() > time {
            break;
        }
        let writes = turn % 3 == 0;
        // Change the value each time: an update without changes is not written.
        let (method, body) = match writes {
            true => (Method::PUT, config_map(&format!("f-{n}"), "flood", &turn.to_string())),
            false => (Method::GET, Bytes::new()),
        };
        let sent = Instant::now();
        client.expect(method, &path, body, &[]).await?;
        latencies[usize::from(writes)].add(sent.elapsed());
        let pause = rand::rng().random_range(Duration::ZERO..MAX_PAUSE);
        tokio::time::sleep(pause).await;
    }
    Ok(latencies)
}

#[derive(Default)]
struct FloodCounts {
    responses: usize,
    rejections: usize,
}

/// Floods the servers: each connection sends its next request at once, or after one second if it was rejected with 429.
fn flood_with(
    flood: Flood,
    target: &Target,
    clients: usize,
    pair: usize,
    stop: &Arc<AtomicBool>,
) -> Result<FloodCounts> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .on_thread_start(|| {
            // On Linux this affects the calling thread only. The result is still valid if it fails.
            let _ = rustix::process::nice(19);
        })
        .enable_all()
        .build()?;
    let done = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    runtime.block_on(async {
        let mut running = Vec::new();
        for n in 0..clients {
            let mut client = ApiClient::connect(target, n).await?;
            let stop = stop.clone();
            let done = done.clone();
            running.push(tokio::spawn(async move {
                for turn in 0_usize.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let name = format!("flood-{}-{pair}-{n}-{turn}", std::process::id());
                    let (method, path, body) = match flood {
                        Flood::Creates => (Method::POST, config_maps(), config_map(&name, "flooded", "0")),
                        Flood::Lists => {
                            (Method::GET, format!("{}?limit={LISTED}", config_maps()), Bytes::new())
                        }
                    };
                    let (code, answer) = client.request(method, &path, body).await?;
                    match code.as_u16() {
                        200..300 => drop(done[0].fetch_add(1, Ordering::Relaxed)),
                        429 => {
                            done[1].fetch_add(1, Ordering::Relaxed);
                            tokio::time::sleep(Duration::from_secs(1)).await;
                        }
                        _ => anyhow::bail!("{path}: {code} {}", String::from_utf8_lossy(&answer)),
                    }
                }
                anyhow::Ok(())
            }));
        }
        for client in running {
            client.await??;
        }
        anyhow::Ok(())
    })?;
    let [responses, rejections] = [0, 1].map(|at: usize| done[at].load(Ordering::Relaxed));
    Ok(FloodCounts { responses, rejections })
}
