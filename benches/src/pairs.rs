//! Trireme beside Kubernetes: both control planes run at the same time, and are measured alternately, so that other load
//! on the machine affects both. A second program of Trireme can be the third control plane.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::api::loops::Measurement;
use crate::api::objects::make_namespace;
use crate::api::{chart_load, charts};
use crate::control_plane::{AuditLevel, ControlPlane};
use crate::measure::{anonymous, cpu_seconds, median, proportional, resident};

const SERVERS: usize = 3;
/// Position of Kubernetes among the control planes: after the program under test, and before that of `--before`.
const KUBERNETES: usize = 1;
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
    /// Also measures this program of Trireme, such as a build from before a change.
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Number of paired measurements of each kind of request.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pairs: u16,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    #[command(flatten)]
    size: charts::Size,
    /// Audit level of both sides.
    #[arg(long, value_enum, default_value_t = AuditLevel::Metadata)]
    audit: AuditLevel,
}

pub async fn run(args: Args) -> Result<()> {
    let mut planes = Vec::from(args.programs.start(args.audit).await?);
    let mut columns = vec!["request", "measurement", "Trireme", "Kubernetes", "ratio"];
    if args.before.is_some() {
        let before = ControlPlane::start_with(args.before.clone(), SERVERS, Vec::new(), args.audit)?;
        make_namespace(&before.target).await?;
        planes.push(before);
        columns.extend(["Trireme before", "ratio before"]);
    }
    println!("| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
    compare_idle(&planes).await?;
    compare_charts(&args, &planes).await
}

async fn compare_charts(args: &Args, planes: &[ControlPlane]) -> Result<()> {
    for plane in planes {
        chart_load::prepare(&plane.target, args.size).await?;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    compare_memory(planes, "the objects for these requests")?;
    let mut cpu_times = Vec::new();
    for (name, request) in charts::STEADY.into_iter().chain(charts::GROWING) {
        let time = Duration::from_secs(args.seconds);
        let measure = async |plane: &ControlPlane| {
            chart_load::measure(&plane.target, &plane.pids(), request, args.size, time).await
        };
        cpu_times.push(compare(args, planes, name, measure).await?);
    }
    print_row(
        &format!("geometric mean of these {}", cpu_times.len()),
        "CPU, us",
        0,
        &geometric_means(&cpu_times),
    );
    let mut growth = Vec::new();
    for plane in planes {
        let before = plane.megabytes(anonymous)?;
        chart_load::add_definitions(&plane.target, args.size).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        growth.push(plane.megabytes(anonymous)? - before);
    }
    let name = format!("{} large definitions", args.size.definitions());
    print_row(&name, "growth of memory, MB", 0, &medians(&[growth]));
    Ok(())
}

/// Prints the CPU time of each control plane without requests.
async fn compare_idle(planes: &[ControlPlane]) -> Result<()> {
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
    let row = |name: &str, combine: fn(f64, f64) -> f64| {
        let mut rest = percents.iter().copied();
        let figures: Vec<f64> =
            planes.iter().map(|plane| rest.by_ref().take(plane.processes.len()).fold(0.0, combine)).collect();
        print_row("none", &format!("CPU of {name}, % of a core"), 2, &medians(&[figures]));
    };
    row("all processes", |sum, next| sum + next);
    row("the busiest process", f64::max);
    Ok(())
}

fn compare_memory(planes: &[ControlPlane], objects: &str) -> Result<()> {
    let row = |name: &str, measure: fn(u32) -> Result<u64>| -> Result<()> {
        let figures = planes.iter().map(|plane| plane.megabytes(measure)).collect::<Result<Vec<_>>>()?;
        print_row(objects, &format!("{name}, MB"), 0, &medians(&[figures]));
        Ok(())
    };
    row("resident memory", resident)?;
    row("shared pages counted once (PSS)", proportional)?;
    row("without pages of files", anonymous)
}

/// Measures the control planes in turn, and prints the results. Returns their CPU times.
async fn compare(
    args: &Args,
    planes: &[ControlPlane],
    name: &str,
    measure: impl AsyncFn(&ControlPlane) -> Result<Measurement>,
) -> Result<Vec<Figure>> {
    let mut rounds: Vec<Vec<Measurement>> = Vec::new();
    for _ in 0..args.pairs {
        let mut round = Vec::new();
        for plane in planes {
            round.push(measure(plane).await?);
        }
        rounds.push(round);
    }
    let figures = |value: fn(&Measurement) -> f64| {
        let values: Vec<Vec<f64>> = rounds.iter().map(|round| round.iter().map(value).collect()).collect();
        medians(&values)
    };
    let cpu_times = figures(|measured| measured.cpu_us);
    print_row(name, "per second", 0, &figures(|measured| measured.per_second));
    print_row(name, "CPU, us", 0, &cpu_times);
    print_row(name, "p99, ms", 0, &figures(|measured| measured.p99_ms));
    Ok(cpu_times)
}

/// Result of one control plane.
struct Figure {
    value: f64,
    /// Ratio to the result of Kubernetes.
    ratio: f64,
}

/// Returns the medians of each control plane. Each round has a value for each of them.
fn medians(rounds: &[Vec<f64>]) -> Vec<Figure> {
    let figure = |plane: usize| Figure {
        value: median(rounds.iter().map(|round| round[plane])),
        ratio: median(rounds.iter().map(|round| round[plane] / round[KUBERNETES])),
    };
    (0..rounds[0].len()).map(figure).collect()
}

fn geometric_means(rows: &[Vec<Figure>]) -> Vec<Figure> {
    let root = |product: f64| product.powf(1.0 / rows.len() as f64);
    let figure = |plane: usize| Figure {
        value: root(rows.iter().map(|row| row[plane].value).product()),
        ratio: root(rows.iter().map(|row| row[plane].ratio).product()),
    };
    (0..rows[0].len()).map(figure).collect()
}

fn print_row(name: &str, measurement: &str, decimals: usize, figures: &[Figure]) {
    println!("| {name} | {measurement} | {} |", cells(decimals, figures).join(" | "));
}

fn cells(decimals: usize, figures: &[Figure]) -> Vec<String> {
    let value = |figure: &Figure| format!("{:.decimals$}", figure.value);
    let ratio = |figure: &Figure| {
        if figure.ratio < 1.0 {
            format!("1/{:.1}", 1.0 / figure.ratio)
        } else {
            format!("{:.1}x", figure.ratio)
        }
    };
    let mut cells = vec![value(&figures[0]), value(&figures[KUBERNETES]), ratio(&figures[0])];
    cells.extend(figures[KUBERNETES + 1..].iter().flat_map(|before| [value(before), ratio(before)]));
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_programs_are_compared_with_kubernetes() {
        let rows = [medians(&[vec![1.0, 2.0, 4.0]]), medians(&[vec![4.0, 32.0, 64.0]])];
        let means = geometric_means(&rows);
        assert_eq!(cells(0, &means), ["2", "8", "1/4.0", "16", "2.0x"]);
        assert_eq!(cells(1, &means[..2]), ["2.0", "8.0", "1/4.0"]);
    }
}
