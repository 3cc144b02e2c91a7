//! The change of the resources that the pods and claims of each namespace request.

use std::collections::BTreeMap;

use api::formats::amounts::{Amounts, amounts};
use api::formats::quantity::Quantity;
use api::json::{Value, get};
use api::meta;
use api::pods::resources::PodResources;

use crate::changes::Changes;
use crate::objects::{CLAIMS, Name, PODS, is_active, is_present};

pub fn find(changes: &Changes) -> Vec<(Name, String)> {
    let mut namespaces = BTreeMap::<String, Amounts>::new();
    for object in changes.written(PODS).chain(changes.written(CLAIMS)) {
        let total = namespaces.entry(meta::namespace(&object.last).to_owned()).or_default();
        for (state, apply) in
            [(&object.new, Quantity::plus as fn(&_, &_) -> _), (&object.old, Quantity::minus)]
        {
            for (resource, amount) in requests(state) {
                let sum = total.entry(resource).or_default();
                *sum = apply(sum, &amount);
            }
        }
    }
    let describe = |(namespace, total): (String, Amounts)| {
        let changed = total.iter().filter(|(_, amount)| !amount.is_zero());
        let parts = Vec::from_iter(changed.map(|(resource, amount)| {
            format!("{resource} {}{amount}", if amount.is_negative() { "" } else { "+" })
        }));
        (!parts.is_empty())
            .then(|| (Name::new("Namespace", "", &namespace), format!("requests {}", parts.join(", "))))
    };
    namespaces.into_iter().filter_map(describe).collect()
}

fn requests(object: &Value) -> Amounts {
    if object["kind"] == "Pod" && is_active(object) {
        let mut requests = PodResources::from_spec(&object["spec"]).requests();
        requests.insert("pods".to_owned(), 1.into());
        requests
    } else if object["kind"] == "PersistentVolumeClaim" && is_present(object) {
        amounts(get(object, "spec.resources.requests"))
    } else {
        Amounts::new()
    }
}
