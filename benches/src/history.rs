//! Cost of the history of objects: the same writes on servers with and without it, measured alternately.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use crate::api::loops::{self, Measurement, Work};
use crate::api::objects;
use crate::control_plane::{AuditLevel, ControlPlane};
use crate::measure::median;

const CLIENTS: usize = 16;
const TIME: Duration = Duration::from_secs(2);
/// Number of objects that one measurement deletes.
const DELETIONS: usize = 8000;

#[derive(clap::Args)]
pub struct Args {
    /// Starts servers of this program [default: the one that cargo builds].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of paired measurements.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u8).range(1..))]
    pairs: u8,
    /// Measures only this kind of write.
    #[arg(long, value_parser = ["update", "delete", "create"])]
    only: Option<String>,
}

/// Prints the ratios of the servers with a history to those without.
pub async fn run(args: Args) -> Result<()> {
    let start = |retention: &str| {
        let options = vec![format!("--history-retention={retention}")];
        ControlPlane::start_with(args.program.clone(), 3, options, AuditLevel::Off)
    };
    let sides = [start("7d")?, start("0s")?];
    for side in &sides {
        objects::make_namespace(&side.target).await?;
        loops::prepare(&side.target, Work::Update).await?;
    }
    for (name, work) in [("update", Work::Update), ("delete", Work::Delete), ("create", Work::Create)] {
        if args.only.as_deref().is_some_and(|only| only != name) {
            continue;
        }
        let mut pairs = Vec::new();
        for pair in 0..usize::from(args.pairs) {
            // Each side goes first in half of the pairs.
            let first = pair % 2;
            let mut measured = [measure(&sides[first], work).await?, measure(&sides[1 - first], work).await?];
            measured.rotate_left(first);
            pairs.push(measured);
        }
        let ratio =
            |figure: fn(&Measurement) -> f64| median(pairs.iter().map(|[on, off]| figure(on) / figure(off)));
        println!(
            "{name}: {:.3} times the requests a second, {:.3} times the CPU time, {:.3} times the median latency",
            ratio(|measured| measured.per_second),
            ratio(|measured| measured.cpu_us),
            ratio(|measured| measured.p50_ms),
        );
    }
    Ok(())
}

async fn measure(servers: &ControlPlane, work: Work) -> Result<Measurement> {
    match work {
        Work::Delete => loops::measure_deletions(&servers.target, &servers.pids(), CLIENTS, DELETIONS).await,
        _ => loops::measure(&servers.target, &servers.pids(), work, CLIENTS, TIME).await,
    }
}
