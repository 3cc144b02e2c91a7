//! Tests of every controller with a crash after each write, missed events and stale caches, in the manner of Sieve (Sun et al.,
//! OSDI 2022). A scenario first runs undisturbed. Its writes determine the faults; each fault is one further run, which must end
//! in the same state, and must not create or delete more objects.
//!
//! - `scenario`: format and steps; `fault`: kinds of faults; `injector`: their injection; `nodes`: model of the nodes
//! - `state`: comparable end states; `run`: one run; this file: all runs

mod fault;
mod injector;
mod nodes;
mod run;
mod scenario;
mod state;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use self::fault::Fault;
use self::run::{Reference, run};
use self::scenario::Scenario;
use crate::isolation::{self, Batch, Outcome, Run};

/// Name of the undisturbed run.
const NO_FAULT: &str = "none";

/// Runs the scenarios with these names, or all, and prints their violations. `only`: name or kind of the faults. Returns whether
/// there is no violation.
pub fn check(
    batch: &Batch<'_>,
    names: &[String],
    only: Option<&str>,
    wants_timeline: bool,
) -> Result<bool, String> {
    let mut runs = BTreeMap::<&str, usize>::new();
    let mut failed = 0;
    for scenario in select(names)? {
        let failed_before = failed;
        run_scenario(batch, &scenario, only, wants_timeline, &mut |fault, outcome| {
            *runs.entry(fault.map_or(NO_FAULT, Fault::kind_name)).or_default() += 1;
            if wants_timeline || failed == failed_before {
                outcome.timeline.iter().for_each(|line| println!("{line}"));
            }
            let scenario = &scenario.name;
            let fault = fault.map_or(NO_FAULT.to_owned(), Fault::name);
            for violation in &outcome.violations {
                println!("{scenario}, {fault}: {violation}");
                println!(
                    "  reproduce with: cargo run -p chaos-controllers -- faults {scenario} --fault {fault}"
                );
            }
            failed += usize::from(!outcome.violations.is_empty());
            ControlFlow::Continue(())
        });
    }
    runs.iter().for_each(|(kind, runs)| println!("{kind}: {runs}"));
    println!(
        "{} runs, {failed} failed, {:.1?} of CPU time",
        runs.values().sum::<usize>(),
        isolation::cpu_time()
    );
    Ok(failed == 0)
}

/// Returns the first violation that a fault of this kind causes in a scenario.
pub fn first_violation(batch: &Batch<'_>, name: &str, kind: &str) -> Result<Option<String>, String> {
    let mut first = None;
    for scenario in select(&[name.to_owned()])? {
        run_scenario(batch, &scenario, Some(kind), false, &mut |fault, outcome| {
            let violation = outcome.violations.first().and_then(|violation| violation.lines().next());
            first = fault
                .zip(violation)
                .map(|(fault, violation)| format!("{name}, {}: {violation}", fault.name()));
            if first.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
    Ok(first)
}

/// Returns the scenarios with these names, or all. Fails unless every controller has a scenario.
fn select(names: &[String]) -> Result<Vec<Scenario>, String> {
    let mut scenarios = scenario::load()?;
    let names_of_all = || controllers::names().chain([rolls::NAME]);
    let used: Vec<&str> =
        scenarios.iter().flat_map(|scenario| &scenario.controllers).map(String::as_str).collect();
    if let Some(name) = names_of_all().find(|name| !used.contains(name)) {
        return Err(format!(
            "the controller {name} has no scenario: add one in chaos-tests/chaos-controllers/scenarios"
        ));
    }
    if let Some(name) = used.iter().find(|name| !names_of_all().any(|known| known == **name)) {
        return Err(format!("a scenario names the unknown controller {name}"));
    }
    if let Some(name) = names.iter().find(|name| !scenarios.iter().any(|scenario| scenario.name == **name)) {
        return Err(format!("unknown scenario {name}"));
    }
    scenarios.retain(|scenario| names.is_empty() || names.contains(&scenario.name));
    Ok(scenarios)
}

/// Runs a scenario undisturbed and, if that succeeds, with its faults.
fn run_scenario(
    batch: &Batch<'_>,
    scenario: &Scenario,
    only: Option<&str>,
    wants_timeline: bool,
    receive: &mut dyn FnMut(Option<&Fault>, Outcome) -> ControlFlow<()>,
) {
    let shows_undisturbed = wants_timeline && only.is_none_or(|only| only == NO_FAULT);
    let undisturbed: Run<'_> = (0, Box::new(|| run(batch, scenario, None, shows_undisturbed)));
    let mut reference = None;
    isolation::run_all(&mut std::iter::once(undisturbed), 1, &mut |_, mut outcome| {
        let found: Option<Reference> = api::json::from_value(outcome.result.take()).ok();
        if found
            .as_ref()
            .is_some_and(|found| !found.faults.iter().any(|fault| fault.kind == fault::Kind::Crash))
        {
            outcome.violations.push("the controllers write: they have done nothing".to_owned());
        }
        reference = found.filter(|_| outcome.violations.is_empty());
        receive(None, outcome)
    });
    let Some(reference) = &reference else { return };
    let is_chosen =
        |fault: &&Fault| only.is_none_or(|only| only == fault.kind_name() || only == fault.name());
    let faults: Vec<&Fault> = reference.faults.iter().filter(is_chosen).collect();
    let mut runs = faults.iter().map(|fault| -> Run<'_> {
        (0, Box::new(move || run(batch, scenario, Some((fault, reference)), wants_timeline)))
    });
    isolation::run_all(&mut runs, batch.jobs, &mut |position, outcome| {
        receive(Some(faults[position]), outcome)
    });
}
