//! Trireme beside Kubernetes: both control planes run at the same time, and are measured alternately, so that other load
//! on the machine affects both.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use crate::api::Protocol;
use crate::api::loops::{self, Measurement, Work};
use crate::api::objects::make_namespace;
use crate::control_plane::{AuditLevel, ControlPlane};
use crate::measure::{anonymous, median, proportional, resident};

const SERVERS: usize = 3;

#[derive(clap::Args)]
pub struct Args {
    /// Directory with etcd, kube-apiserver, kube-controller-manager and kube-scheduler.
    #[arg(long, value_name = "DIR")]
    kubernetes: PathBuf,
    /// Program under test [default: the one that cargo builds].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Number of paired measurements of each kind of request.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pairs: u16,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Number of clients, except for lists.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Audit level of both sides.
    #[arg(long, value_enum, default_value_t = AuditLevel::Metadata)]
    audit: AuditLevel,
    #[command(flatten)]
    protocol: Protocol,
}

pub async fn run(args: Args) -> Result<()> {
    let planes = [
        ControlPlane::start_with(args.program.clone(), SERVERS, Vec::new(), args.audit)?,
        ControlPlane::start_kubernetes(&args.kubernetes, SERVERS, args.audit).await?,
    ];
    for plane in &planes {
        make_namespace(&plane.target).await?;
    }
    println!("| request | measurement | Trireme | Kubernetes | ratio |\n|---|---|---|---|---|");
    // Creates come last: the faster side gets more objects from them.
    compare(&args, &planes, "get", Work::Get).await?;
    compare(&args, &planes, "list of 5,000", Work::List).await?;
    compare(&args, &planes, "read-modify-write", Work::Update).await?;
    compare_memory(&planes, "resident memory", resident)?;
    compare_memory(&planes, "shared pages counted once (PSS)", proportional)?;
    compare_memory(&planes, "without pages of files", anonymous)?;
    compare(&args, &planes, "create", Work::Create).await
}

fn compare_memory(planes: &[ControlPlane; 2], name: &str, measure: fn(u32) -> Result<u64>) -> Result<()> {
    let megabytes = |plane: &ControlPlane| {
        plane.pids().into_iter().map(measure).sum::<Result<u64>>().map(|bytes| bytes as f64 / 1e6)
    };
    let (own, theirs) = (megabytes(&planes[0])?, megabytes(&planes[1])?);
    println!("| all of the above | {name}, MB | {own:.0} | {theirs:.0} | 1/{:.1} |", theirs / own);
    Ok(())
}

/// Prints the medians of both sides, and of their ratios.
async fn compare(args: &Args, planes: &[ControlPlane; 2], name: &str, work: Work) -> Result<()> {
    for plane in planes {
        loops::prepare(&plane.target, work).await?;
    }
    let measure = async |plane: &ControlPlane| {
        let time = Duration::from_secs(args.seconds);
        let target = args.protocol.apply(&plane.target);
        loops::measure(&target, &plane.pids(), work, work.clients(args.clients), time).await
    };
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
