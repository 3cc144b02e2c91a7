//! The scheduling decision for one pod: filter the nodes, score the feasible ones, select the best; preempt if none fits.

use crate::{
    decision::{Attempt, Decision, Failure, Step},
    devices::{
        binding_conditions::{Readiness, least_ready},
        released,
    },
    diagnosis,
    extenders::Question,
    filter::{Filters, Fit},
    plugin_set::{Plugin, PluginSet},
    preemption,
    reason::Reason,
    score,
};
use client::{
    ObjectKey,
    resource_claims::{claim_name, entries},
};
use jiff::Timestamp;

/// Decides what to do for a pod. Deterministic: equal inputs give equal decisions.
pub(crate) fn decide(attempt: Attempt, now: Timestamp) -> Step {
    let Attempt { cluster, profile, pod, .. } = attempt;
    if !profile.has(Plugin::DynamicResources) {
        return place(attempt);
    }
    let is_being_written = |name| cluster.devices.is_being_written(&ObjectKey::new(pod.namespace(), name));
    let is_pending =
        |entry| claim_name(&pod.pod, entry).map_or(true, |name| name.is_some_and(is_being_written));
    if entries(&pod.pod).iter().any(is_pending) {
        return Ok(Decision::WaitForClaims { node: None });
    }
    match least_ready(&pod.pod, &cluster.devices, now) {
        None | Some((Readiness::Ready, _)) => place(attempt),
        Some((Readiness::Pending, _)) => place(attempt).map(|decision| match decision {
            Decision::Bind(node) => Decision::WaitForClaims { node: Some(node) },
            other => other,
        }),
        Some((Readiness::Failed, claim)) => Ok(match released(claim, &pod.pod) {
            Some(claim) => Decision::WriteClaims { node: None, claims: vec![claim] },
            None => {
                let message =
                    format!("binding of the devices of claim {} failed", ObjectKey::from_object(claim));
                Decision::Unschedulable(Failure::new(Plugin::DynamicResources, message))
            }
        }),
    }
}

fn place(attempt: Attempt) -> Step {
    let Attempt { cluster, pod, answers, .. } = attempt;
    let total = cluster.nodes.registered.len();
    if total == 0 {
        let failure =
            Failure::new(PluginSet::from(Plugin::NodeName), "no nodes available to schedule pods".to_owned());
        return Ok(Decision::Unschedulable(failure));
    }
    let filters = match Filters::new(attempt) {
        Ok(filters) => filters,
        Err((plugin, reason)) => {
            let failure = Failure::new(plugin, format!("0/{total} nodes are available: {reason}."));
            return Ok(preemption::not_helpful(attempt, failure));
        }
    };
    let fit = filters.run();
    if let Some(error) = filters.devices.as_ref().and_then(|devices| devices.error.get()) {
        return Ok(Decision::Error(error.clone()));
    }
    if fit.feasible.is_empty() {
        return make_room(&filters, &fit);
    }
    if answers.nodes.is_none() {
        return Err(Question::Nodes(
            fit.feasible.iter().map(|node| cluster.nodes.object(*node).clone()).collect(),
        ));
    }
    let nominated =
        cluster.nominated_node(pod.uid()).and_then(|own| fit.feasible.iter().position(|node| *node == own));
    let position = nominated.unwrap_or_else(|| score::select(&filters, &fit));
    let id = fit.feasible[position];
    let node = cluster.node_name(id).to_owned();
    let claims =
        fit.devices.get(position).map(|devices| devices.reservations(&pod.pod, &node)).unwrap_or_default();
    Ok(match filters.volumes.as_ref().filter(|volumes| volumes.has_unbound_claims()) {
        _ if !claims.is_empty() => Decision::WriteClaims { node: Some(node), claims },
        Some(volumes) => Decision::BindVolumes { node, steps: volumes.steps(cluster.nodes.object(id)) },
        None => Decision::Bind(node),
    })
}

/// Decides for a pod that fits no node: deallocates a claim that keeps it from a node, or preempts.
fn make_room(filters: &Filters, fit: &Fit) -> Step {
    let Attempt { cluster, pod, .. } = filters.attempt;
    let deallocation = filters.devices.as_ref().and_then(|devices| {
        let without_devices = fit.rejected.iter().filter(|(_, reason)| matches!(reason, Reason::Devices(_)));
        let nodes: Vec<_> = without_devices.map(|(node, _)| &**cluster.nodes.object(*node)).collect();
        devices.deallocation(&pod.pod, &nodes)
    });
    match deallocation {
        Some(claim) => Ok(Decision::WriteClaims { node: None, claims: vec![claim] }),
        None => preemption::preempt(filters, &fit.rejected, diagnosis::explain(filters, &fit.rejected)),
    }
}

#[cfg(test)]
mod tests;
