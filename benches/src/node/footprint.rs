//! Memory and CPU usage of the node's processes.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::measure::{cpu_seconds, proportional, resident};

/// Returns the average resident memory (RSS) of processes in MB. Also prints the proportional memory (PSS).
pub fn average_rss_mb(what: &str, pids: &[u32]) -> Result<f64> {
    ensure!(!pids.is_empty(), "no {what} found");
    let mean = |read: fn(u32) -> Result<u64>| -> Result<f64> {
        let sum: u64 = pids.iter().map(|pid| read(*pid)).sum::<Result<_>>()?;
        Ok(sum as f64 / pids.len() as f64 / 1e6)
    };
    let resident = mean(resident)?;
    let proportional = mean(proportional)?;
    println!(
        "  {what}: resident {resident:.2} MB, proportional {proportional:.2} MB ({} processes)",
        pids.len()
    );
    Ok(resident)
}

/// Returns the CPU usage of the agent over `time` in percent of a core. Also prints that of its shims.
pub async fn cpu_percent(agent: u32, shims: &[u32], time: Duration) -> Result<f64> {
    let used = || -> Result<[f64; 2]> { Ok([cpu_seconds(&[agent])?, cpu_seconds(shims)?]) };
    let before = used()?;
    tokio::time::sleep(time).await;
    let after = used()?;
    let [agent, shims] = [0, 1].map(|n| (after[n] - before[n]) / time.as_secs_f64() * 100.0);
    println!("  over {time:?}: agent {agent:.2} %, all shims {shims:.2} % of a core");
    Ok(agent)
}
