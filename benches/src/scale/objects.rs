//! A store that is larger than the memory of its server.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use http::Method;

use crate::api::objects::{config_maps, fill_with, make_namespace, seeded_config_map};
use crate::connection::client::ApiClient;
use crate::control_plane::{AuditLevel, ControlPlane, POLL_INTERVAL};
use crate::measure::{Latencies, anonymous, disk_bytes, unnamed_file_bytes};

const FILL_CLIENTS: usize = 256;
/// Number of clients that read and update random objects.
const CLIENTS: usize = 16;

#[derive(clap::Args)]
pub struct Args {
    /// Program under test [default: the one that cargo builds]. A script can start it with a memory limit.
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of objects.
    #[arg(long, default_value_t = 10_000_000)]
    objects: usize,
    /// Duration of the reads and of the updates in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

pub async fn run(args: Args) -> Result<()> {
    let quota = format!("--quota-backend-bytes={}", (args.objects << 11).max(1 << 30));
    let mut plane = ControlPlane::start_with(args.program.clone(), 1, vec![quota], AuditLevel::Off)?;
    make_namespace(&plane.target).await?;
    println!("| step | result | memory without page cache, MB | disk, MB |\n|---|---|---|---|");
    let began = Instant::now();
    fill_with(FILL_CLIENTS, &plane.target, config_maps(), args.objects, |n| object(n, "0")).await?;
    let rate = args.objects as f64 / began.elapsed().as_secs_f64();
    print_row(&plane, 0, &format!("create {} objects", args.objects), &format!("{rate:.0}/s"))?;
    for method in [Method::GET, Method::PUT] {
        let result = random_requests(&plane, &args, &method).await?;
        print_row(&plane, 0, &format!("{method} of random objects, {CLIENTS} clients"), &result)?;
    }
    let began = Instant::now();
    plane.kill_and_restart(0)?;
    wait_for_object(&plane, 0, args.objects - 1).await?;
    print_row(&plane, 0, "restart after `kill -9`", &format!("{:.1} s", began.elapsed().as_secs_f64()))?;
    let began = Instant::now();
    plane.add_server()?;
    wait_for_object(&plane, 1, args.objects - 1).await?;
    print_row(&plane, 1, "a second server joins", &format!("{:.1} s", began.elapsed().as_secs_f64()))?;
    print_row(&plane, 0, "the first server then", "")
}

/// Names are not created in their order.
fn name(n: usize) -> String {
    format!("o-{:08x}", (n as u32).wrapping_mul(0x9e37_79b1))
}

fn object(n: usize, note: &str) -> Bytes {
    seeded_config_map(&name(n), "many", note, n as u64)
}

fn print_row(plane: &ControlPlane, server: usize, step: &str, result: &str) -> Result<()> {
    let pid = plane.processes[server].id();
    let disk = disk_bytes(&plane.dir.path().join(server.to_string()))? + unnamed_file_bytes(pid)?;
    println!("| {step} | {result} | {} | {} |", anonymous(pid)? / 1_000_000, disk / 1_000_000);
    Ok(())
}

async fn random_requests(plane: &ControlPlane, args: &Args, method: &Method) -> Result<String> {
    let began = Instant::now();
    let client = async |number| {
        let mut client = ApiClient::connect(&plane.target, number).await?;
        let mut latencies = Latencies::default();
        while began.elapsed() < Duration::from_secs(args.seconds) {
            let n = rand::random_range(0..args.objects);
            let sent = Instant::now();
            let note = began.elapsed().as_nanos().to_string();
            let body = if method == Method::PUT { object(n, &note) } else { Bytes::new() };
            client.expect(method.clone(), &format!("{}/{}", config_maps(), name(n)), body, &[]).await?;
            latencies.add(sent.elapsed());
        }
        anyhow::Ok(latencies)
    };
    let mut all = Latencies::default();
    futures::future::try_join_all((0..CLIENTS).map(client)).await?.into_iter().for_each(|own| all.join(own));
    let rate = all.len() as f64 / began.elapsed().as_secs_f64();
    Ok(format!("{rate:.0}/s, p99 {:.1} ms", all.percentile_ms(0.99)))
}

/// Returns when a server answers a linearizable read of object `n`.
async fn wait_for_object(plane: &ControlPlane, server: usize, n: usize) -> Result<()> {
    let mut client = ApiClient::connect(&plane.target, server).await?;
    let path = format!("{}/{}", config_maps(), name(n));
    while client.request(Method::GET, &path, Bytes::new()).await?.0.is_server_error() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    client.expect(Method::GET, &path, Bytes::new(), &[]).await.map(drop)
}
