//! A large list of pods: its duration, and the memory growth of the servers during it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;

use super::Bench;
use super::objects::{fill, pod, pods};
use crate::connection::client::ApiClient;
use crate::measure::resident;

/// Interval between two measurements of the memory.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

pub async fn run(bench: &Bench) -> Result<()> {
    let begun = Instant::now();
    fill(&bench.target, pods(), bench.args.pods, pod).await?;
    println!("{} pods created in {:.1} s", bench.args.pods, begun.elapsed().as_secs_f64());
    let done = Arc::new(AtomicBool::new(false));
    let before = resident_memory(&bench.args.pids)?;
    let pids = bench.args.pids.clone();
    let ended = done.clone();
    let sampling = std::thread::spawn(move || {
        let mut most = vec![0; pids.len()];
        while !ended.load(Ordering::Relaxed) {
            for (most, now) in most.iter_mut().zip(resident_memory(&pids)?) {
                *most = now.max(*most);
            }
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        Ok::<_, anyhow::Error>(most)
    });
    let mut client = ApiClient::connect(&bench.target, 0).await?;
    let begun = Instant::now();
    let answer = client.open(Method::GET, &pods(), Bytes::new()).await?;
    ensure!(answer.status().is_success(), "{}", answer.status());
    let mut body = answer.into_body();
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        bytes += frame?.into_data().map_or(0, |data| data.len());
    }
    let seconds = begun.elapsed().as_secs_f64();
    done.store(true, Ordering::Relaxed);
    let most = sampling.join().map_err(|_| anyhow::anyhow!("measuring the memory panicked"))??;
    let growth = most.iter().zip(&before).map(|(most, before)| most.saturating_sub(*before)).max();
    println!(
        "list of {} pods: {:.0} MB in {seconds:.2} s; largest memory growth of a server: {:.1} MB",
        bench.args.pods,
        bytes as f64 / 1e6,
        growth.unwrap_or(0) as f64 / 1e6,
    );
    Ok(())
}

fn resident_memory(pids: &[u32]) -> Result<Vec<u64>> {
    pids.iter().map(|pid| resident(*pid)).collect()
}
