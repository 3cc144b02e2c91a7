//! Searches the changes of a rehearsal. Each class of finding has a file; `unknown` names the programs that did not run, and
//! `template` compares pod templates.

mod endpoints;
mod pods;
mod refusals;
mod resources;
mod restarts;
mod template;
pub mod unknown;
mod volumes;

use std::collections::BTreeMap;

use sharing::Filter;

use crate::changes::{Changes, Effect};
use crate::objects::Name;
use crate::report::{Class, Finding};

/// Beginnings of the keys that only mirror other objects, or that each control plane writes for itself.
const DERIVED: [&str; 6] = [
    "/apiregistration.k8s.io/",
    "/core/endpoints/",
    "/discovery.k8s.io/",
    "/flowcontrol.apiserver.k8s.io/",
    "/networking.k8s.io/ipaddresses/",
    "/networking.k8s.io/servicecidrs/",
];

/// Finds the objects of one class, each with a message.
type Find = fn(&Changes, &Filter) -> Vec<(Name, String)>;

const CLASSES: [(Class, Find); 6] = [
    (Class::Volumes, |changes, _| volumes::find(changes)),
    (Class::Endpoints, |changes, _| endpoints::find(changes)),
    (Class::Pods, pods::find),
    (Class::Refusals, refusals::find),
    (Class::Restarts, restarts::find),
    (Class::Resources, |changes, _| resources::find(changes)),
];

pub use refusals::remove_earlier;

/// Returns all findings, worst first.
pub fn find(changes: &Changes, filter: &Filter) -> Vec<Finding> {
    let of_class = |(class, find): (Class, Find)| {
        find(changes, filter).into_iter().map(move |(object, message)| Finding { class, object, message })
    };
    let mut findings = Vec::from_iter(CLASSES.into_iter().flat_map(of_class));
    findings.sort();
    findings.dedup();
    findings
}

/// Returns the objects that differ at the end.
pub fn effects(changes: &Changes) -> BTreeMap<Effect, Vec<Name>> {
    let mut effects = BTreeMap::<Effect, Vec<Name>>::new();
    for object in
        changes.written("/").filter(|object| !DERIVED.iter().any(|start| object.key.starts_with(start)))
    {
        if let Some(effect) = object.effect() {
            effects.entry(effect).or_default().push(Name::from_object(&object.last));
        }
    }
    effects
}
