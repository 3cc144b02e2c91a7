//! Simulation of the decisions that can stop or double a pod. One seed is one cluster with its faults.
//!
//! - `plan`: cluster and faults of a seed; `conditions`: effects of the active faults; `world`: shared state
//! - `servers`: the controllers; `agent`: an agent; `machine`: its containers and files; `workload`: pods, scheduler, users
//! - `invariants`; `run`: one seed; this file: many seeds

mod agent;
mod conditions;
mod invariants;
mod machine;
mod plan;
mod run;
mod servers;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use self::plan::Plan;
use crate::isolation::{self, Batch, Outcome, Run};

/// Number of failed seeds whose timelines are printed.
const TIMELINES: usize = 3;

/// Runs a cluster without faults in this process, so that its children find lazy variables initialized.
pub fn warm_up(batch: &Batch<'_>) {
    let plan = Plan { faults: Vec::new(), ..Plan::new(0) };
    let outcome = isolation::run_here((0, Box::new(|| run::run(0, plan, batch.pki, batch.dir, false))));
    assert!(outcome.violations.is_empty(), "a run without faults fails: {outcome:#?}");
}

/// Runs the seeds and prints their violations. Returns whether there are none.
pub fn check(batch: &Batch<'_>, seeds: Range<u64>, wants_timeline: bool) -> bool {
    let mut failed = 0;
    let mut checksum = 0_u64;
    let mut counts = BTreeMap::<String, u64>::new();
    run_seeds(batch, seeds.clone(), wants_timeline, &mut |seed, outcome| {
        failed += usize::from(!outcome.violations.is_empty());
        if wants_timeline || failed <= TIMELINES {
            outcome.timeline.iter().for_each(|line| println!("{line}"));
        }
        for violation in &outcome.violations {
            println!("seed {seed}: {violation}");
            println!("  reproduce with: cargo run -p chaos-controllers -- nodes --seeds 1 --seed {seed}");
        }
        checksum = checksum.rotate_left(1) ^ outcome.result.as_u64().unwrap_or_default();
        outcome.counts.into_iter().for_each(|(event, times)| *counts.entry(event).or_default() += times);
        ControlFlow::Continue(())
    });
    counts.iter().for_each(|(event, times)| println!("{event}: {times}"));
    println!("checksum: {checksum:016x}");
    println!("{} seeds, {failed} failed, {:.1?} of CPU time", seeds.count(), isolation::cpu_time());
    failed == 0
}

/// Returns the first seed with a violation, and that violation.
pub fn first_violation(batch: &Batch<'_>, seeds: Range<u64>) -> Option<String> {
    let mut first = None;
    run_seeds(batch, seeds, false, &mut |seed, outcome| {
        first = outcome.violations.first().map(|violation| format!("seed {seed}: {violation}"));
        if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    first
}

fn run_seeds(
    batch: &Batch<'_>,
    seeds: Range<u64>,
    wants_timeline: bool,
    receive: &mut dyn FnMut(u64, Outcome) -> ControlFlow<()>,
) {
    let mut runs = seeds.clone().map(|seed| -> Run<'_> {
        (seed, Box::new(move || run::run(seed, Plan::new(seed), batch.pki, batch.dir, wants_timeline)))
    });
    isolation::run_all(&mut runs, batch.jobs, &mut |position, outcome| {
        receive(seeds.start + position as u64, outcome)
    });
}
