//! Deliberate bugs in the controllers and in the fencing protocol, each of which a simulation must detect.

use controllers::sabotage as in_controllers;
use fencing::sabotage as in_fencing;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Suite {
    Nodes,
    Faults,
}

/// Scenario, and kind of the faults.
pub type Place = (&'static str, &'static str);

/// Sabotages that `faults` must detect. `nodes` must detect all others.
const IN_SCENARIOS: [(&str, Place); 4] = [
    ("job-pods-released-first", ("job-completes", "crash")),
    ("replaced-objects-ignored", ("endpoints", "gap")),
    ("own-writes-not-recorded", ("replicaset", "delay")),
    ("caches-not-confirmed", ("replicationcontroller", "stale-restart")),
];

/// Sabotages of the crate `fencing` that `nodes` must detect. Its model check detects all of them.
const OF_FENCING: [&str; 3] = ["one-witness-promises", "one-witness-consents", "released-while-stopping"];

/// Enables the sabotage with this name, and no other.
pub fn choose(name: &str) -> Result<(), String> {
    let of_fencing =
        in_fencing::SABOTAGES.iter().find(|(known, _)| *known == name && OF_FENCING.contains(known));
    let of_controllers = in_controllers::SABOTAGES.iter().find(|(known, _)| *known == name);
    if of_fencing.is_none() && of_controllers.is_none() {
        return Err(format!(
            "unknown sabotage {name:?}: choose all, {}",
            names().collect::<Vec<_>>().join(", ")
        ));
    }
    in_fencing::choose(of_fencing.map(|(_, sabotage)| *sabotage));
    in_controllers::choose(of_controllers.map(|(_, sabotage)| *sabotage));
    Ok(())
}

/// Enables each sabotage of a suite in turn, and prints the violation that `detect` finds. Returns whether each has one.
pub fn detect_all(
    suite: Suite,
    detect: &dyn Fn(Place) -> Result<Option<String>, String>,
) -> Result<bool, String> {
    let mut missed = 0;
    for name in names() {
        let place = IN_SCENARIOS.iter().find(|(known, _)| *known == name).map(|(_, place)| *place);
        if place.is_some() == (suite == Suite::Faults) {
            choose(name)?;
            let violation = detect(place.unwrap_or_default())?;
            missed += usize::from(violation.is_none());
            println!("{name}: {}", violation.as_deref().unwrap_or("NOT DETECTED"));
        }
    }
    println!("{missed} sabotages not detected, {:.1?} of CPU time", crate::isolation::cpu_time());
    Ok(missed == 0)
}

fn names() -> impl Iterator<Item = &'static str> {
    in_controllers::SABOTAGES.iter().map(|(name, _)| *name).chain(OF_FENCING)
}
