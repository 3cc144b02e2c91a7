//! `chaos-tests cluster`: runs seeds, and shrinks the schedules of those that fail.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use faults::fault::Fault;
use faults::report::Report;
use faults::{StopRequest, schedule};
use test_support::{debian, releases};

use crate::kinds::{self, FIREWALL, SITE, UPGRADE, UPLINK_KINDS};
use crate::trial::{Outcome, Trial};
use crate::{lab, shrink, user};

/// Each seed that this divides begins with an upgrade.
const UPGRADE_EVERY: u64 = 6;
/// Each seed that this divides has a firewall between its nodes.
const FIREWALL_EVERY: u64 = 5;
/// Each other seed that leaves the remainder 3 has a node behind NAT.
const SITE_EVERY: u64 = 4;
/// Faults that ended at most this many seconds before a violation are suspected first.
const SUSPECT: f64 = 30.0;

#[derive(clap::Parser, Debug)]
pub struct Options {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds, each on a new cluster.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Time in which faults are injected, for each seed.
    #[arg(long = "for", value_name = "DURATION", default_value = "10m")]
    duration: jiff::SignedDuration,
    /// Kinds of faults, separated by commas [default: all].
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    fault: Vec<String>,
    /// Runs the schedule in this file, instead of drawing one.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "fault", "duration"])]
    schedule: Option<PathBuf>,
    /// Number of clusters that run at the same time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
    /// Most runs in the search for the smallest schedule that fails.
    #[arg(long, value_name = "RUNS", default_value_t = 8)]
    shrink: usize,
    /// Path of the `trireme` program [default: it is built].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Tests the previous release, which is built from the repository's history.
    #[arg(long, conflicts_with = "program")]
    previous_release: bool,
    /// Leaves out the backups and moves of a volume, whose last round prolongs a run.
    #[arg(long)]
    no_volume_backups: bool,
    /// Directory for reports and logs, and for the schedules of failures.
    #[arg(long, value_name = "DIR", default_value = "target/chaos")]
    report_dir: PathBuf,
    /// Prints the schedules, and runs nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Runs of one program.
struct Batch<'a> {
    options: &'a Options,
    program: PathBuf,
    stop: StopRequest,
}

/// Returns whether all seeds have passed.
pub fn run(options: &Options) -> Result<bool> {
    let seeds = options.seed..options.seed + options.seeds;
    let schedules: Vec<Vec<Fault>> =
        seeds.clone().map(|seed| options.schedule_of(seed)).collect::<Result<_>>()?;
    if options.dry_run {
        seeds.zip(&schedules).for_each(|(seed, schedule)| println!("# seed {seed}\n{}", as_yaml(schedule)));
        return Ok(true);
    }
    ensure!(rustix::process::geteuid().is_root(), "this command needs root");
    for (program, package) in
        [("nft", "nftables"), ("ip", "iproute2"), ("mkfs.ext4", "e2fsprogs"), ("losetup", "mount")]
    {
        debian::installed(program, package);
    }
    std::fs::create_dir_all(&options.report_dir)
        .with_context(|| format!("create {}", options.report_dir.display()))?;
    let program = match &options.program {
        Some(path) => path.canonicalize().with_context(|| format!("open {}", path.display()))?,
        None if options.previous_release => releases::previous(),
        None => test_support::program(),
    };
    let batch = Batch { options, program, stop: StopRequest::on_signals()? };
    let next = AtomicU64::new(0);
    let passed = AtomicU64::new(0);
    let work = || {
        while let index = next.fetch_add(1, Ordering::Relaxed)
            && let Some(schedule) = schedules.get(index as usize).filter(|_| !batch.stop.is_set())
        {
            let seed = options.seed + index;
            let result = batch
                .run_seed(seed, schedule)
                .inspect_err(|error| println!("seed {seed}: not tested: {error:#}"));
            passed.fetch_add(u64::from(result.unwrap_or(false)), Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| (0..options.jobs).for_each(|_| drop(scope.spawn(work))));
    let passed = passed.into_inner();
    println!("{passed} of {} seeds passed. Reports: {}", options.seeds, options.report_dir.display());
    Ok(passed == options.seeds)
}

impl Options {
    fn schedule_of(&self, seed: u64) -> Result<Vec<Fault>> {
        let all = kinds::all();
        let hosts = lab::hosts();
        if let Some(path) = &self.schedule {
            let read =
                || Ok::<Vec<Fault>, anyhow::Error>(serde_saphyr::from_str(&std::fs::read_to_string(path)?)?);
            let mut faults = read().with_context(|| format!("read {}", path.display()))?;
            faults.sort_by_key(|fault| fault.at);
            return schedule::validate(&faults, &all, &hosts).map(|()| faults);
        }
        let (of_uplink, kinds): (Vec<_>, Vec<_>) = schedule::select(&all, &self.fault)?
            .into_iter()
            .partition(|kind| UPLINK_KINDS.iter().any(|other| other.name == kind.name));
        let (settings, kinds): (Vec<_>, Vec<_>) =
            kinds.into_iter().partition(|kind| [UPGRADE, FIREWALL, SITE].contains(&kind.name));
        let is_due = |name: &str, every: u64| {
            settings.iter().any(|kind| kind.name == name)
                && (seed.is_multiple_of(every) || !self.fault.is_empty())
        };
        let first = |kind: &str, hosts| Fault { at: 0, kind: kind.to_owned(), hosts, seconds: 0, value: 0 };
        let mut faults = Vec::new();
        if is_due(UPGRADE, UPGRADE_EVERY) && !self.previous_release {
            faults.push(first(UPGRADE, hosts.all()));
        }
        if is_due(FIREWALL, FIREWALL_EVERY) {
            faults.push(first(FIREWALL, Vec::new()));
        }
        let has_site = match self.fault.is_empty() {
            true => seed % SITE_EVERY == 3 && faults.is_empty() && !self.previous_release,
            false => !of_uplink.is_empty() || settings.iter().any(|kind| kind.name == SITE),
        };
        ensure!(!has_site || faults.is_empty(), "a site cannot be combined with {UPGRADE} or {FIREWALL}");
        let seconds = self.duration.as_secs().unsigned_abs();
        faults.extend(schedule::draw(seed, seconds, &kinds, &hosts));
        if has_site {
            kinds::site::add_to(&mut faults, seed, seconds, &of_uplink);
        }
        ensure!(!faults.is_empty(), "seed {seed} has no fault: set a longer --for");
        Ok(faults)
    }
}

impl Batch<'_> {
    fn trial(&self, seed: u64, schedule: &[Fault], logs: &Path) -> Result<Outcome> {
        let upgrades = schedule.iter().any(|fault| fault.kind == UPGRADE);
        let first_program = if upgrades { releases::previous() } else { self.program.clone() };
        let seed = self.options.schedule.is_none().then_some(seed);
        let shows_progress = self.options.seeds == 1;
        Trial {
            program: &self.program,
            first_program,
            is_previous_release: self.options.previous_release,
            has_ledger: !self.options.no_volume_backups,
            schedule,
            seed,
            shows_progress,
            logs,
            stop: &self.stop,
        }
        .run()
    }

    fn run_seed(&self, seed: u64, schedule: &[Fault]) -> Result<bool> {
        let dir = &self.options.report_dir;
        let name = format!("seed-{seed}");
        let Outcome { report, required_share, rounds } = self.trial(seed, schedule, &dir.join(&name))?;
        report.save(dir, &name)?;
        if !report.passed || self.options.seeds == 1 {
            println!("\n{}\n", report.text());
        }
        let faults = report.faults.iter().filter(|fault| !fault.skipped).count();
        let verdict = if report.passed { "passed" } else { "FAILED" };
        println!(
            "seed {seed}: {verdict}: {faults} faults in {:.0} s; {:.0} % of the calls had to succeed; rounds: {}",
            report.seconds,
            100.0 * required_share,
            user::summary(&rounds)
        );
        let Some(first) = report.problems.first() else { return Ok(true) };
        let smallest = shrink::shrink(
            schedule,
            &suspects(schedule, &report, first.at),
            self.options.shrink,
            |candidate| {
                println!("seed {seed}: trying {} faults", candidate.len());
                let outcome = (!self.stop.is_set())
                    .then(|| self.trial(seed, candidate, &dir.join(format!("{name}-smaller"))));
                matches!(outcome, Some(Ok(outcome)) if outcome.report.problems.iter().any(|problem| problem.rule == first.rule))
            },
        );
        let path = dir.join(format!("{name}.yaml"));
        let text = as_yaml(&smallest);
        std::fs::write(&path, &text)?;
        println!(
            "seed {seed}: the smallest schedule found that breaks {} (--schedule {}):\n{text}",
            first.rule,
            path.display()
        );
        Ok(false)
    }
}

/// Returns the entries of the schedule that were in effect shortly before `at`. The report has one record for each, in their order.
fn suspects(schedule: &[Fault], report: &Report, at: f64) -> Vec<Fault> {
    let recent = schedule
        .iter()
        .zip(&report.faults)
        .filter(|(_, record)| !record.skipped && record.from <= at)
        .filter(|(_, record)| at <= record.to + SUSPECT || [FIREWALL, SITE].contains(&&*record.kind));
    recent.map(|(fault, _)| fault.clone()).collect()
}

fn as_yaml(schedule: &[Fault]) -> String {
    let line = |Fault { at, kind, hosts, seconds, value }: &Fault| {
        format!(
            "- {{at: {at}, kind: {kind}, hosts: [{}], seconds: {seconds}, value: {value}}}\n",
            hosts.join(", ")
        )
    };
    schedule.iter().map(line).collect()
}
