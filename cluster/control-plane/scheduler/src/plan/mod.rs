//! The scheduling decision for one pod: filter the nodes, score the feasible ones, select the best; preempt if none fits.

use crate::{
    decision::{Attempt, Decision, Failure, Step},
    devices::{
        binding_conditions::{Readiness, least_ready},
        discarded, extended, released,
    },
    evaluation::{
        diagnosis,
        filter::{Filters, Fit},
        score,
    },
    extenders::Question,
    plugin_set::{Plugin, PluginSet},
    preemption,
    reason::Reason,
    trace::Trace,
};
use client::ObjectKey;
use jiff::Timestamp;
use rules::resource_claims::{claim_name, consumers, entries, has_finalizer};

/// Decides what to do for a pod. Deterministic: equal inputs give equal decisions.
pub(crate) fn decide(attempt: Attempt, now: Timestamp, trace: &mut Trace) -> Step {
    let Attempt { cluster, profile, pod, .. } = attempt;
    if !profile.has(Plugin::DynamicResources) {
        return place(attempt, trace);
    }
    let decision = place_with_claims(attempt, now, trace)?;
    let fits_no_node =
        matches!(decision, Decision::Unschedulable(_) | Decision::Preempt { .. } | Decision::Error(_));
    let key = pod.extended_claim.as_ref().filter(|_| fits_no_node);
    Ok(match key.and_then(|key| discarded(key, &pod.pod, &cluster.devices)) {
        Some(claim) => Decision::WriteClaims { node: None, claims: vec![claim] },
        None => decision,
    })
}

fn place_with_claims(attempt: Attempt, now: Timestamp, trace: &mut Trace) -> Step {
    let Attempt { cluster, pod, .. } = attempt;
    let key = pod.extended_claim.as_ref();
    let extended =
        key.and_then(|key| extended::stored_claim(key, &pod.pod, &cluster.devices)).map(|own| &**own);
    // A controller is about to remove the finalizer. Then the claim can be created again.
    let is_leaving = extended.is_some_and(|own| {
        own.metadata.deletion_timestamp.is_some() && has_finalizer(own) && consumers(own).is_empty()
    });
    let is_being_written = |name| cluster.devices.is_being_written(&ObjectKey::new(pod.namespace(), name));
    let is_pending =
        |entry| claim_name(&pod.pod, entry).map_or(true, |name| name.is_some_and(is_being_written));
    if entries(&pod.pod).iter().any(is_pending)
        || is_leaving
        || key.is_some_and(|key| cluster.devices.is_being_written(key))
    {
        return Ok(Decision::WaitForClaims { node: None });
    }
    match least_ready(&pod.pod, extended, &cluster.devices, now) {
        None | Some((Readiness::Ready, _)) => place(attempt, trace),
        Some((Readiness::Pending, _)) => place(attempt, trace).map(|decision| match decision {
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

fn place(attempt: Attempt, trace: &mut Trace) -> Step {
    let Attempt { cluster, pod, answers, .. } = attempt;
    let total = cluster.nodes.registered.len();
    if total == 0 {
        let failure =
            Failure::new(PluginSet::from(Plugin::NodeName), "no nodes available to schedule pods".to_owned());
        return Ok(Decision::Unschedulable(failure));
    }
    let status =
        |filters: &Result<_, _>| if filters.is_ok() { "Success" } else { "UnschedulableAndUnresolvable" };
    let filters = match trace.time("PreFilter", || Filters::new(attempt), status) {
        Ok(filters) => filters,
        Err((plugin, reason)) => {
            let failure = Failure::new(plugin, format!("0/{total} nodes are available: {reason}."));
            return Ok(preemption::not_helpful(attempt, failure));
        }
    };
    let error = || filters.devices.as_ref().and_then(|devices| devices.error.get());
    let fit = trace.time("Filter", || filters.run(), |_| if error().is_some() { "Error" } else { "Success" });
    trace.filtered = filters.evaluations(&fit);
    if let Some(error) = error() {
        return Ok(Decision::Error(error.clone()));
    }
    if fit.feasible.is_empty() {
        let status = |step: &Step| {
            if matches!(step, Ok(Decision::Preempt { .. })) { "Success" } else { "Unschedulable" }
        };
        return trace.time("PostFilter", || make_room(&filters, &fit), status);
    }
    if answers.nodes.is_none() {
        return Err(Question::Nodes(
            fit.feasible.iter().map(|node| cluster.nodes.object(*node).clone()).collect(),
        ));
    }
    let position = select_node(&filters, &fit, trace);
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

/// Returns a position in the feasible nodes: that of the nominated node, or else of the highest score.
fn select_node(filters: &Filters, fit: &Fit, trace: &mut Trace) -> usize {
    let Attempt { cluster, pod, .. } = filters.attempt;
    let nominated =
        cluster.nominated_node(pod.uid()).and_then(|own| fit.feasible.iter().position(|node| *node == own));
    nominated.or((fit.feasible.len() == 1).then_some(0)).unwrap_or_else(|| {
        trace.scored = fit.feasible.len();
        trace.time("Score", || score::select(filters, fit), |_| "Success")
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
