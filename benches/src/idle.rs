//! Disk writes, CPU time and memory of a cluster that nobody uses.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::Method;
use serde_json::Value;

use crate::connection::client::{ApiClient, read};
use crate::connection::target::Target;
use crate::lab::{Lab, LabOptions};
use crate::measure::{cpu_seconds, proportional, resident, written_bytes};

const PROCESSES: [&str; 6] = ["server-1", "server-2", "server-3", "node-1", "node-2", "node-3"];
/// The virtual IP is a free address in the network namespaces of the cluster.
const UP: &str = "local up --servers=3 --nodes=3 \
                  --server-arg=--virtual-ip=10.200.0.10 --server-arg=--listen=0.0.0.0:6443";
/// Longest wait for the writes that follow the start of a cluster.
const SETTLE: Duration = Duration::from_secs(90);
const SECONDS_PER_DAY: f64 = 86_400.0;

#[derive(clap::Args)]
pub struct Args {
    /// Duration of each of the two measurements. Nodes write their status every 300 s, so use a multiple of that.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    #[command(flatten)]
    lab: LabOptions,
}

pub async fn run(args: Args) -> Result<()> {
    let lab = Lab::new(args.lab, &["cluster"])?;
    let port = test_support::ports::free_address().port();
    lab.trireme(&format!("{UP} --port={port}"), "cluster")?;
    let dir = lab.dir.path().join("cluster");
    tokio::select! {
        result = measure_both(&dir, Duration::from_secs(args.seconds)) => result,
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
}

async fn measure_both(dir: &Path, time: Duration) -> Result<()> {
    let pids = PROCESSES.iter().map(|name| pid(dir, name)).collect::<Result<Vec<_>>>()?;
    ensure!(written_bytes(pids[0])? > 0, "the kernel counts no writes in {}: set --dir", dir.display());
    tokio::time::sleep(SETTLE.min(time)).await;
    measure("without clients", &pids, time).await?;

    let mut client =
        ApiClient::connect(&Target::from_kubeconfig(&dir.join("admin.kubeconfig"), &[])?, 0).await?;
    let path =
        format!("/apis/coordination.k8s.io/v1/leases?watch=true&timeoutSeconds={}", time.as_secs() + 60);
    let watch = client.open(Method::GET, &path, Bytes::new()).await?;
    tokio::select! {
        result = measure("with a watch of all Leases", &pids, time) => result,
        ended = read(watch) => bail!("the watch of Leases ended early, with the status {}", ended?.0),
    }
}

fn pid(dir: &Path, process: &str) -> Result<u32> {
    let record: Value = serde_json::from_slice(&std::fs::read(dir.join(format!("run/{process}.json")))?)?;
    Ok(u32::try_from(record["pid"].as_u64().with_context(|| format!("no process ID of {process}"))?)?)
}

async fn measure(title: &str, pids: &[u32], time: Duration) -> Result<()> {
    let used = |pid: &u32| -> Result<(u64, f64)> { Ok((written_bytes(*pid)?, cpu_seconds(&[*pid])?)) };
    let before = pids.iter().map(used).collect::<Result<Vec<_>>>()?;
    let begun = Instant::now();
    tokio::time::sleep(time).await;
    let seconds = begun.elapsed().as_secs_f64();
    println!(
        "\n| {seconds:.0} s {title} | MB written a day | % of a core | RSS, MB | PSS, MB |\n|---|---|---|---|---|"
    );
    for ((name, pid), (bytes_before, cpu_before)) in PROCESSES.iter().zip(pids).zip(before) {
        let (bytes, cpu) = used(pid)?;
        let [written, rss, pss] =
            [bytes - bytes_before, resident(*pid)?, proportional(*pid)?].map(|n| n as f64 / 1e6);
        let daily = written / seconds * SECONDS_PER_DAY;
        let percent = (cpu - cpu_before) / seconds * 100.0;
        println!("| {name} | {daily:.1} | {percent:.2} | {rss:.0} | {pss:.0} |");
    }
    Ok(())
}
