//! Trireme beside Kubernetes: both control planes run at the same time, and are measured alternately, so that other load
//! on the machine affects both.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::api::loops::{self, Measurement, PREPARED_OBJECTS, Work};
use crate::api::objects::{config_map, config_maps, fill, make_namespace};
use crate::api::{Protocol, chart_load, charts};
use crate::connection::target::Target;
use crate::control_plane::{AuditLevel, ControlPlane};
use crate::measure::{anonymous, cpu_seconds, median, proportional, resident};

const SERVERS: usize = 3;
/// Number of objects for which the target of memory is set.
const MEMORY_OBJECTS: usize = 13_000;
/// Time for the controllers to finish their start, and duration of the measurement of idle CPU time. The kernel reports that
/// in steps of 10 ms, which are 0.05 %.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const IDLE_TIME: Duration = Duration::from_secs(20);

/// Programs of the two control planes.
#[derive(clap::Args)]
pub struct Programs {
    /// Directory with etcd, kube-apiserver, kube-controller-manager and kube-scheduler.
    #[arg(long, value_name = "DIR")]
    kubernetes: PathBuf,
    /// Program under test [default: the one that cargo builds].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

impl Programs {
    /// Starts Trireme and Kubernetes, each with the namespace of the benchmarks.
    pub async fn start(&self, audit: AuditLevel) -> Result<[ControlPlane; 2]> {
        let planes = [
            ControlPlane::start_with(self.program.clone(), SERVERS, Vec::new(), audit)?,
            ControlPlane::start_kubernetes(&self.kubernetes, SERVERS, audit).await?,
        ];
        for plane in &planes {
            make_namespace(&plane.target).await?;
        }
        Ok(planes)
    }
}

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    programs: Programs,
    /// Number of paired measurements of each kind of request.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pairs: u16,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Measures ConfigMaps of 1 KiB instead of pods, Deployments and custom resources.
    #[arg(long)]
    config_maps: bool,
    #[command(flatten)]
    size: charts::Size,
    /// Number of clients for ConfigMaps, except for lists.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Audit level of both sides.
    #[arg(long, value_enum, default_value_t = AuditLevel::Metadata)]
    audit: AuditLevel,
    #[command(flatten)]
    protocol: Protocol,
}

pub async fn run(args: Args) -> Result<()> {
    let planes = args.programs.start(args.audit).await?;
    println!("| request | measurement | Trireme | Kubernetes | ratio |\n|---|---|---|---|---|");
    compare_idle(&planes).await?;
    if args.config_maps {
        compare_config_maps(&args, &planes).await
    } else {
        compare_charts(&args, &planes).await
    }
}

async fn compare_charts(args: &Args, planes: &[ControlPlane; 2]) -> Result<()> {
    for plane in planes {
        chart_load::prepare(&plane.target, args.size).await?;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    compare_memory(planes, "the objects for these requests")?;
    for (name, request) in charts::STEADY.into_iter().chain(charts::GROWING) {
        let time = Duration::from_secs(args.seconds);
        let measure = async |plane: &ControlPlane| {
            chart_load::measure(&plane.target, &plane.pids(), request, args.size, time).await
        };
        compare(args, planes, name, measure).await?;
    }
    let mut growth = [0.0; 2];
    for (plane, growth) in planes.iter().zip(&mut growth) {
        let before = plane.megabytes(anonymous)?;
        chart_load::add_definitions(&plane.target, args.size).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        *growth = plane.megabytes(anonymous)? - before;
    }
    let ([own, theirs], count) = (growth, args.size.definitions());
    println!(
        "| {count} large definitions | growth of memory, MB | {own:.0} | {theirs:.0} | 1/{:.1} |",
        theirs / own
    );
    Ok(())
}

async fn compare_config_maps(args: &Args, planes: &[ControlPlane; 2]) -> Result<()> {
    let compare = async |name: &str, work: Work| {
        for plane in planes {
            loops::prepare(&plane.target, work).await?;
        }
        let measure = async |plane: &ControlPlane| {
            let target = args.protocol.apply(&plane.target);
            let time = Duration::from_secs(args.seconds);
            loops::measure(&target, &plane.pids(), work, work.clients(args.clients), time).await
        };
        compare(args, planes, name, measure).await
    };
    // Creates come last: the faster side gets more objects from them.
    compare("get", Work::Get).await?;
    compare("list of 5,000", Work::List).await?;
    compare("read-modify-write", Work::Update).await?;
    compare_memory(planes, &format!("{PREPARED_OBJECTS} objects"))?;
    for plane in planes {
        fill_for_memory(&plane.target).await?;
    }
    compare_memory(planes, &format!("{MEMORY_OBJECTS} objects"))?;
    compare("create", Work::Create).await
}

/// Adds objects to those of [`loops::prepare`], up to [`MEMORY_OBJECTS`].
pub async fn fill_for_memory(target: &Target) -> Result<()> {
    let object = |n| config_map(&format!("m-{n}"), "memory", "0");
    fill(target, config_maps(), MEMORY_OBJECTS - PREPARED_OBJECTS, object).await
}

/// Prints the CPU time of both sides without requests.
async fn compare_idle(planes: &[ControlPlane; 2]) -> Result<()> {
    let used = || -> Result<Vec<f64>> {
        planes.iter().flat_map(ControlPlane::pids).map(|pid| cpu_seconds(&[pid])).collect()
    };
    tokio::time::sleep(SETTLE_TIME).await;
    let before = used()?;
    let started = Instant::now();
    tokio::time::sleep(IDLE_TIME).await;
    let after = used()?;
    let seconds = started.elapsed().as_secs_f64();
    let percents: Vec<f64> =
        after.iter().zip(before).map(|(after, before)| (after - before) / seconds * 100.0).collect();
    let (own, theirs) = percents.split_at(SERVERS);
    let row = |name: &str, combine: fn(f64, f64) -> f64| {
        let [own, theirs] = [own, theirs].map(|side| side.iter().copied().fold(0.0, combine));
        println!("| none | CPU of {name}, % of a core | {own:.2} | {theirs:.2} | 1/{:.1} |", theirs / own);
    };
    row("all processes", |sum, next| sum + next);
    row("the busiest process", f64::max);
    Ok(())
}

fn compare_memory(planes: &[ControlPlane; 2], objects: &str) -> Result<()> {
    let row = |name: &str, measure: fn(u32) -> Result<u64>| -> Result<()> {
        let own = planes[0].megabytes(measure)?;
        let theirs = planes[1].megabytes(measure)?;
        println!("| {objects} | {name}, MB | {own:.0} | {theirs:.0} | 1/{:.1} |", theirs / own);
        Ok(())
    };
    row("resident memory", resident)?;
    row("shared pages counted once (PSS)", proportional)?;
    row("without pages of files", anonymous)
}

/// Prints the medians of both sides, and of their ratios.
async fn compare(
    args: &Args,
    planes: &[ControlPlane; 2],
    name: &str,
    measure: impl AsyncFn(&ControlPlane) -> Result<Measurement>,
) -> Result<()> {
    let mut pairs = Vec::new();
    for _ in 0..args.pairs {
        pairs.push([measure(&planes[0]).await?, measure(&planes[1]).await?]);
    }
    let row = |measurement: &str, figure: fn(&Measurement) -> f64| {
        let side = |side: usize| median(pairs.iter().map(|pair| figure(&pair[side])));
        let ratio = median(pairs.iter().map(|[own, theirs]| figure(own) / figure(theirs)));
        let ratio = if ratio < 1.0 { format!("1/{:.1}", 1.0 / ratio) } else { format!("{ratio:.1}x") };
        println!("| {name} | {measurement} | {:.0} | {:.0} | {ratio} |", side(0), side(1));
    };
    row("per second", |measured| measured.per_second);
    row("CPU, us", |measured| measured.cpu_us);
    row("p99, ms", |measured| measured.p99_ms);
    Ok(())
}
