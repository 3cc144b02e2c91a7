//! Reports the progress of evictions in the condition `EvictionInProgress` of DeviceTaintRules.

use super::taint_eviction::{EvictedPods, time_left_by_rule, users};
use crate::{
    caches::Caches,
    common::objects::{set_condition, update_status},
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
};
use client::{ObjectKey, newer_kinds::DeviceTaintRule};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use rules::resource_claims::allocated_devices;
use std::{collections::BTreeSet, time::Duration};

const CONDITION: &str = "EvictionInProgress";
/// Interval of the report while pods wait for their eviction.
const INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(context: ControllerContext, evicted: EvictedPods) {
    let rules = context.caches.device_taint_rules.clone();
    let of_claims = mapped_keys(&context.caches.resource_claims, move |change| {
        let mut rules = rules.list();
        rules.retain(|rule| time_left_by_rule(change.latest(), &rule.spec, Timestamp::now()).is_some());
        rules.into_iter().map(|rule| ObjectKey::from_object(&*rule))
    });
    let sources = vec![changed_keys(&context.caches.device_taint_rules), of_claims];
    run_controller(context.clone(), Reporter { context, evicted }, sources).await;
}

/// Objects that a rule affects, or would with the effect `NoExecute`.
#[derive(Default)]
struct Affected {
    published_devices: usize,
    allocated_devices: usize,
    pods: usize,
    namespaces: usize,
    evicted_pods: usize,
}

fn affected(caches: &Caches, rule: &DeviceTaintRule) -> Affected {
    let mut rule = rule.spec.clone();
    let claims = caches.resource_claims.list();
    let slices = caches.resource_slices.list();
    "NoExecute".clone_into(&mut rule.taint.effect);
    let tainted = claims.iter().filter(|claim| time_left_by_rule(claim, &rule, Timestamp::now()).is_some());
    let pods: BTreeSet<_> =
        tainted.flat_map(|claim| users(caches, claim)).map(|pod| ObjectKey::from_object(&*pod)).collect();
    let published = slices.iter().map(|slice| &slice.spec).flat_map(|slice| {
        slice
            .devices
            .iter()
            .flatten()
            .filter(|device| rule.selects(&slice.driver, &slice.pool.name, &device.name))
    });
    let allocated = claims.iter().flat_map(|claim| allocated_devices(claim));
    Affected {
        published_devices: published.count(),
        allocated_devices: allocated
            .filter(|device| rule.selects(&device.driver, &device.pool, &device.device))
            .count(),
        pods: pods.len(),
        namespaces: pods.iter().map(|pod| &pod.namespace).collect::<BTreeSet<_>>().len(),
        evicted_pods: 0,
    }
}

/// Returns the reason and the message, in Kubernetes' words.
fn describe(effect: &str, affected: &Affected) -> (&'static str, String) {
    let count = |n: usize, one: &str, more: &str| format!("{n} {}", if n == 1 { one } else { more });
    let namespaces = count(affected.namespaces, "namespace", "different namespaces");
    let (reason, mut message) = match effect {
        "NoExecute" if affected.pods > 0 => {
            let pods = count(affected.pods, "pod needs", "pods need");
            ("PodsPendingEviction", format!("{pods} to be evicted in {namespaces}."))
        }
        "NoExecute" if affected.evicted_pods > 0 => ("Completed", String::new()),
        "NoExecute" => ("NotStarted", String::new()),
        "None" => {
            let published = count(affected.published_devices, "published device", "published devices");
            let allocated = count(affected.allocated_devices, "allocated device", "allocated devices");
            let pods = count(affected.pods, "pod", "pods");
            let message = format!(
                "{published} selected. {allocated} selected. {pods} would be evicted in {namespaces} if the effect was \
                 NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to trigger an update."
            );
            ("NoEffect", message)
        }
        _ => ("OtherEffect", "Eviction only happens for the NoExecute effect.".to_owned()),
    };
    if affected.evicted_pods > 0 {
        message += &format!(
            " {} evicted since starting the controller.",
            count(affected.evicted_pods, "pod", "pods")
        );
    }
    (reason, message.trim_start().to_owned())
}

struct Reporter {
    context: ControllerContext,
    evicted: EvictedPods,
}

impl Controller for Reporter {
    fn name(&self) -> &'static str {
        "device-taint-rule-status"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let ControllerContext { caches, client, .. } = &self.context;
        let Some(rule) = caches.device_taint_rules.get("", &key.name) else {
            self.evicted.forget(&key.name);
            return Ok(None);
        };
        let effect = rule.spec.taint.effect.as_str();
        let generation = rule.metadata.generation;
        let mut conditions = rule.status.conditions.iter().flatten();
        if effect != "NoExecute"
            && conditions.any(|old| old.type_ == CONDITION && old.observed_generation == generation)
        {
            return Ok(None);
        }
        let mut affected = affected(caches, &rule);
        affected.evicted_pods = self.evicted.count(&key.name);
        let (reason, message) = describe(effect, &affected);
        let is_pending = reason == "PodsPendingEviction";
        let condition = Condition {
            type_: CONDITION.to_owned(),
            status: if is_pending { "True" } else { "False" }.to_owned(),
            reason: reason.to_owned(),
            message,
            last_transition_time: Time(Timestamp::now()),
            observed_generation: generation,
        };
        let mut next = (*rule).clone();
        set_condition(next.status.conditions.get_or_insert_default(), condition);
        if next != *rule {
            update_status(&client::Api::all(client.clone()), &caches.device_taint_rules, &next).await?;
        }
        Ok(is_pending.then_some(INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_describes_the_progress() {
        // Effect, waiting pods, evicted pods, reason, start of the message.
        for (effect, pods, evicted_pods, reason, start) in [
            ("NoExecute", 0, 0, "NotStarted", ""),
            ("NoExecute", 1, 0, "PodsPendingEviction", "1 pod needs to be evicted in 1 namespace."),
            (
                "NoExecute",
                2,
                1,
                "PodsPendingEviction",
                "2 pods need to be evicted in 2 different namespaces. 1 pod evicted",
            ),
            ("NoExecute", 0, 2, "Completed", "2 pods evicted since"),
            (
                "None",
                1,
                0,
                "NoEffect",
                "0 published devices selected. 0 allocated devices selected. 1 pod would be",
            ),
            ("NoSchedule", 1, 0, "OtherEffect", "Eviction only"),
        ] {
            let found =
                describe(effect, &Affected { pods, namespaces: pods, evicted_pods, ..Affected::default() });
            assert!(found.0 == reason && found.1.starts_with(start), "{found:?}");
        }
    }
}
