//! The checks. With `--nocapture` they print their numbers of states, and the counterexample for each broken rule.

use fencing::sabotage::{SABOTAGES, Sabotage};

use crate::check;
use crate::scope::Fault::{NodeRestart, WitnessRestart};
use crate::scope::{Clocks, ONE_TICK, Rule, Scope, THREE_TICKS, TWO_TICKS};

const BASE: Scope = Scope {
    name: "one witness",
    terms: &[(ONE_TICK, &[1])],
    clocks: Clocks::EXACT,
    faults: &[],
    records_kills: false,
    broken: None,
};
const SLOW_NODE: Scope = Scope {
    name: "slow node",
    terms: &[(TWO_TICKS, &[1])],
    clocks: Clocks::JUST_BEFORE,
    records_kills: true,
    ..BASE
};
const FAST_NODE: Scope = Scope { name: "fast node", clocks: Clocks::FAST_NODE, ..SLOW_NODE };
const LONG_GRACE: Scope = Scope { name: "long grace period", terms: &[(THREE_TICKS, &[1])], ..BASE };
const RESTARTS: Scope =
    Scope { name: "restarts", terms: &[(TWO_TICKS, &[1])], faults: &[NodeRestart, WitnessRestart], ..BASE };
const MAJORITY: Scope = Scope { name: "three witnesses", terms: &[(TWO_TICKS, &[1, 2, 3])], ..BASE };
const NEW_WITNESSES: Scope = Scope {
    name: "new witnesses",
    terms: &[(ONE_TICK, &[1]), (ONE_TICK, &[2, 3])],
    faults: &[NodeRestart],
    ..BASE
};
const NEW_LIMITS: Scope = Scope {
    name: "new limits",
    terms: &[(ONE_TICK, &[1]), (TWO_TICKS, &[1])],
    faults: &[NodeRestart],
    ..BASE
};

fn assert_safe(scope: Scope) {
    let outcome = check(scope, None);
    println!("{}: {} states", scope.name, outcome.states);
    assert!(outcome.counterexample.is_none(), "{}: {:#?}", scope.name, outcome.counterexample);
    assert!(outcome.unreached.is_empty(), "{} never reaches {:?}", scope.name, outcome.unreached);
}

fn assert_unsafe(name: &str, scope: Scope, sabotage: Option<Sabotage>) {
    let outcome = check(scope, sabotage);
    let steps = outcome.counterexample.unwrap_or_else(|| panic!("{name} is not detected in {}", scope.name));
    println!("{name}, after {} states: {}", outcome.states, steps.join("; "));
}

#[test]
fn no_container_of_a_released_pod_runs() {
    for scope in [BASE, SLOW_NODE, FAST_NODE, LONG_GRACE, RESTARTS, MAJORITY, NEW_WITNESSES, NEW_LIMITS] {
        assert_safe(scope);
    }
}

#[test]
#[ignore = "release: takes minutes"]
fn four_nodes_with_all_faults_are_safe() {
    assert_safe(Scope {
        name: "all faults",
        terms: &[(ONE_TICK, &[1, 2, 3]), (ONE_TICK, &[1, 2])],
        ..RESTARTS
    });
}

#[test]
fn every_sabotage_breaks_the_invariant() {
    for (name, sabotage) in SABOTAGES {
        let scope = match sabotage {
            Sabotage::OneWitnessPromises | Sabotage::OneWitnessConsents => MAJORITY,
            Sabotage::UnknownPodStarts | Sabotage::RestartEndsPromises => RESTARTS,
            Sabotage::EarlierTermsDropped => NEW_LIMITS,
            Sabotage::ReleasedWhileStopping => LONG_GRACE,
            Sabotage::DriftIgnored => SLOW_NODE,
            _ => BASE,
        };
        assert_unsafe(name, scope, Some(*sabotage));
    }
}

#[test]
fn every_rule_and_assumption_is_needed() {
    for (rule, scope) in [
        (Rule::GuardBeforeWrite, BASE),
        (Rule::DeliveredInTime, BASE),
        (Rule::ConditionalWrite, BASE),
        (Rule::ConditionalRelease, BASE),
        (Rule::PromiseCountsFromRequest, BASE),
        (Rule::MarkerBeforeWrite, RESTARTS),
        (Rule::StartGateDelivers, BASE),
        (Rule::StartGateChecks, BASE),
        (Rule::ListedPodIsInherited, RESTARTS),
        (Rule::GuardSurvives, BASE),
    ] {
        assert_unsafe(&format!("{rule:?}"), Scope { broken: Some(rule), ..scope }, None);
    }
}
