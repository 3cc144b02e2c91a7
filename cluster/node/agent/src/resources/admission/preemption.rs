//! Selects the pods to preempt for a critical one: as few as possible, guaranteed ones last. Pure.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{AdmittedPod, Shortage};
use crate::pod::qos::Class;

/// Amounts still missing, by resource.
type Needs = Vec<(String, i64)>;

/// Returns the uids of the pods to preempt for `own`. The error names what even all of them together could not free.
pub fn victims(
    own: &AdmittedPod,
    pods: &[Arc<AdmittedPod>],
    missing: &[Shortage],
) -> Result<Vec<String>, String> {
    let needs: Needs = missing.iter().map(|s| (s.resource.clone(), s.missing())).collect();
    let of = |class: Class| -> Vec<&AdmittedPod> {
        pods.iter().map(|p| &**p).filter(|p| p.class == class && can_preempt(own, p)).collect()
    };
    let best_effort = of(Class::BestEffort);
    let burstable = of(Class::Burstable);
    let guaranteed = of(Class::Guaranteed);
    let all = [best_effort.clone(), burstable.clone(), guaranteed.clone()].concat();
    let left = remaining(&needs, &all);
    if !left.is_empty() {
        return Err(text(&left));
    }
    // Pods of a class are preempted only for what the classes below it cannot free, even if all their pods end.
    let first = fewest(guaranteed, remaining(&needs, &[best_effort.clone(), burstable.clone()].concat()));
    let second = fewest(burstable, remaining(&needs, &[best_effort, first.clone()].concat()));
    let third = fewest(of(Class::BestEffort), remaining(&needs, &[first.clone(), second.clone()].concat()));
    Ok([third, second, first].concat().into_iter().map(|p| p.uid.clone()).collect())
}

fn can_preempt(own: &AdmittedPod, other: &AdmittedPod) -> bool {
    (own.critical && !other.critical) || own.priority > other.priority
}

/// Amounts still missing after `ended` have ended.
fn remaining(needs: &Needs, ended: &[&AdmittedPod]) -> Needs {
    let left = |(resource, amount): &(String, i64)| {
        let freed: i64 = ended.iter().map(|p| p.request(resource)).sum();
        (*amount > freed).then(|| (resource.clone(), amount - freed))
    };
    needs.iter().filter_map(left).collect()
}

/// Repeatedly selects the pod that leaves the least missing; among equals the smaller one.
fn fewest(mut from: Vec<&AdmittedPod>, mut needs: Needs) -> Vec<&AdmittedPod> {
    let mut taken = Vec::new();
    while !needs.is_empty() {
        let order = |a: &&&AdmittedPod, b: &&&AdmittedPod| {
            let by_need =
                missing_share(&needs, a).partial_cmp(&missing_share(&needs, b)).unwrap_or(Ordering::Equal);
            by_need.then_with(|| size(a).cmp(&size(b)))
        };
        let Some(best) = from.iter().min_by(order).copied() else { break };
        from.retain(|p| p.uid != best.uid);
        needs = remaining(&needs, &[best]);
        taken.push(best);
    }
    taken
}

/// Measure of what is missing after `pod` has ended, with equal weight for every resource.
fn missing_share(needs: &Needs, pod: &AdmittedPod) -> f64 {
    let share = |(resource, amount): &(String, i64)| {
        let left = (amount - pod.request(resource)).max(0);
        (left as f64 / *amount as f64).powi(2)
    };
    needs.iter().map(share).sum()
}

fn size(pod: &AdmittedPod) -> (i64, i64) {
    (pod.request("memory"), pod.request("cpu"))
}

fn text(needs: &Needs) -> String {
    let list: String = needs.iter().map(|(r, amount)| format!("(res: {r}, q: {amount}), ")).collect();
    format!("[{list}]")
}
