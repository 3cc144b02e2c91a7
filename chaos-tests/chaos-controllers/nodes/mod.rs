//! Simulation of the decisions that can stop or double a pod. One seed is one cluster with its faults.
//!
//! - `plan`: cluster and faults of a run; `cases`, `seeds`, `sweep`: fixed plans, random ones, and pairs of faults
//! - `conditions`: effects of the active faults; `world`: shared state; `workload`: pods, scheduler, users; `fleet`: a larger Deployment
//! - `servers`: the controllers; `agent`: an agent; `machine`: its containers and files; `guard`: the guard of a pod
//! - `invariants`; `run`: one run; this file: many runs

mod agent;
mod cases;
mod conditions;
mod fleet;
mod guard;
mod invariants;
mod machine;
mod plan;
mod run;
pub mod seeds;
mod servers;
pub mod sweep;
mod workload;
mod world;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use self::plan::{Plan, Trial};
use crate::isolation::{self, Batch, Outcome, Run};

/// Number of failed runs whose timelines are printed.
const TIMELINES: usize = 3;

/// Runs a cluster without faults in this process, so that its children find lazy variables initialized.
pub fn warm_up(batch: &Batch<'_>) {
    let plan = Plan::calm(2);
    let outcome = isolation::run_here((0, Box::new(|| run::run(0, plan, batch.pki, false))));
    assert!(outcome.violations.is_empty(), "a run without faults fails: {outcome:#?}");
}

/// Runs the trials, which the summary calls `noun`, and prints their violations. Returns whether there are none.
pub fn check(batch: &Batch<'_>, trials: &[Trial], noun: &str, wants_timeline: bool) -> bool {
    let mut failed = 0;
    let mut checksum = 0_u64;
    let mut counts = BTreeMap::<String, u64>::new();
    run_trials(batch, trials, wants_timeline, &mut |trial, outcome| {
        failed += usize::from(!outcome.violations.is_empty());
        if wants_timeline || failed <= TIMELINES {
            outcome.timeline.iter().for_each(|line| println!("{line}"));
        }
        for violation in &outcome.violations {
            println!("{}: {violation}", trial.name);
            println!("  reproduce with: cargo run -p chaos-controllers -- {}", trial.arguments);
        }
        checksum = checksum.rotate_left(1) ^ outcome.result.as_u64().unwrap_or_default();
        outcome.counts.into_iter().for_each(|(event, times)| *counts.entry(event).or_default() += times);
        ControlFlow::Continue(())
    });
    counts.iter().for_each(|(event, times)| println!("{event}: {times}"));
    println!("checksum: {checksum:016x}");
    println!("{} {noun}, {failed} failed, {:.1?} of CPU time", trials.len(), isolation::cpu_time());
    failed == 0
}

/// Returns the first trial with a violation, and that violation.
pub fn first_violation(batch: &Batch<'_>, trials: &[Trial]) -> Option<String> {
    let mut first = None;
    run_trials(batch, trials, false, &mut |trial, outcome| {
        first = outcome.violations.first().map(|violation| format!("{}: {violation}", trial.name));
        if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    first
}

fn run_trials(
    batch: &Batch<'_>,
    trials: &[Trial],
    wants_timeline: bool,
    receive: &mut dyn FnMut(&Trial, Outcome) -> ControlFlow<()>,
) {
    let mut runs = trials.iter().cloned().map(|Trial { seed, plan, .. }| -> Run<'_> {
        (seed, Box::new(move || run::run(seed, plan, batch.pki, wants_timeline)))
    });
    isolation::run_all(&mut runs, batch.jobs, &mut |position, outcome| receive(&trials[position], outcome));
}
