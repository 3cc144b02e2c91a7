//! Evicts the pods of a ResourceClaim if a driver or a DeviceTaintRule gives one of its devices a `NoExecute` taint that is not tolerated.

use crate::{
    caches::{BY_POOL, Caches},
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, name, namespace, remaining, uid, uid_precondition},
        pods::is_active,
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    node::eviction::add_disruption_target,
};
use client::{
    EventType, ObjectKey, Recorder,
    newer_kinds::{DeviceTaintRule, DeviceTaintRuleSpec},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::Pod,
    resource::v1::{DeviceRequestAllocationResult, DeviceTaint, ResourceClaim, ResourceSlice},
};
use parking_lot::Mutex;
use rules::resource_claims::{allocated_devices, consumers, tolerates};
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

/// UIDs of the pods that were evicted during this term of leadership, by the name of the rule.
#[derive(Clone, Default)]
pub(super) struct EvictedPods(Arc<Mutex<HashMap<String, BTreeSet<String>>>>);

impl EvictedPods {
    pub fn count(&self, rule: &str) -> usize {
        self.0.lock().get(rule).map_or(0, BTreeSet::len)
    }

    pub fn forget(&self, rule: &str) {
        self.0.lock().remove(rule);
    }

    fn add(&self, rule: &DeviceTaintRule, pod: &Pod) {
        self.0
            .lock()
            .entry(name(&rule.metadata).to_owned())
            .or_default()
            .insert(uid(&pod.metadata).to_owned());
    }
}

pub(super) async fn run(context: ControllerContext, evicted: EvictedPods) {
    let claims = context.caches.resource_claims.clone();
    let of_slices = mapped_keys(&context.caches.resource_slices, move |change| {
        claims
            .by_index(BY_POOL, &change.latest().spec.pool.name)
            .into_iter()
            .map(|claim| ObjectKey::from_object(&*claim))
    });
    let claims = context.caches.resource_claims.clone();
    let of_rules = mapped_keys(&context.caches.device_taint_rules, move |change| {
        let rule = &change.latest().spec;
        let mut claims = claims.list();
        claims.retain(|claim| time_left_by_rule(claim, rule, Timestamp::now()).is_some());
        claims.into_iter().map(|claim| ObjectKey::from_object(&*claim))
    });
    let sources = vec![changed_keys(&context.caches.resource_claims), of_slices, of_rules];
    let recorder = context.recorder("device-taint-eviction-controller");
    run_controller(context.clone(), TaintEviction { context, recorder, evicted }, sources).await;
}

/// Returns the time until a taint evicts the users of a device; `None` if they stay.
fn until_eviction(
    allocated: &DeviceRequestAllocationResult,
    taint: &DeviceTaint,
    now: Timestamp,
) -> Option<Duration> {
    if taint.effect != "NoExecute" {
        return None;
    }
    let tolerations =
        allocated.tolerations.iter().flatten().filter(|toleration| tolerates(toleration, taint));
    let seconds: Vec<i64> =
        tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<_>>()?;
    let tolerated =
        Duration::from_secs(seconds.into_iter().min().unwrap_or(0).clamp(0, i32::MAX.into()) as u64);
    Some(
        remaining(taint.time_added.as_ref().map_or(now, |added| added.0), tolerated, now).unwrap_or_default(),
    )
}

/// Like [`until_eviction`], for the taints in the slices of the device's pool.
fn time_left(
    allocated: &DeviceRequestAllocationResult,
    pool: &[Arc<ResourceSlice>],
    now: Timestamp,
) -> Option<Duration> {
    let slices = || pool.iter().map(|slice| &slice.spec).filter(|slice| slice.driver == allocated.driver);
    let newest = slices().map(|slice| slice.pool.generation).max()?;
    let mut devices = slices()
        .filter(|slice| slice.pool.generation == newest)
        .flat_map(|slice| slice.devices.iter().flatten());
    let device = devices.find(|device| device.name == allocated.device)?;
    device.taints.iter().flatten().filter_map(|taint| until_eviction(allocated, taint, now)).min()
}

/// Like [`until_eviction`], for a rule and all devices of a claim.
pub(super) fn time_left_by_rule(
    claim: &ResourceClaim,
    rule: &DeviceTaintRuleSpec,
    now: Timestamp,
) -> Option<Duration> {
    let devices = allocated_devices(claim).iter();
    let selected = devices.filter(|device| rule.selects(&device.driver, &device.pool, &device.device));
    selected.filter_map(|device| until_eviction(device, &rule.taint, now)).min()
}

/// Returns the active pods for which a claim is reserved.
pub(super) fn users(caches: &Caches, claim: &ResourceClaim) -> Vec<Arc<Pod>> {
    let namespace = namespace(&claim.metadata);
    let pods = consumers(claim).iter().filter_map(|consumer| {
        caches
            .pods
            .get(namespace, &consumer.name)
            .filter(|pod| uid(&pod.metadata) == consumer.uid && is_active(pod))
    });
    pods.collect()
}

struct TaintEviction {
    context: ControllerContext,
    recorder: Recorder,
    evicted: EvictedPods,
}

impl Controller for TaintEviction {
    fn name(&self) -> &'static str {
        "device-taint-eviction-controller"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let caches = &self.context.caches;
        let now = Timestamp::now();
        let Some(claim) = caches.resource_claims.get(&key.namespace, &key.name) else { return Ok(None) };
        let devices = allocated_devices(&claim).iter();
        let rules = caches.device_taint_rules.list();
        let left = devices
            .filter_map(|device| {
                time_left(device, &caches.resource_slices.by_index(BY_POOL, &device.pool), now)
            })
            .chain(rules.iter().filter_map(|rule| time_left_by_rule(&claim, &rule.spec, now)))
            .min();
        if left != Some(Duration::ZERO) {
            return Ok(left);
        }
        let api = api_in(&self.context.client, &key.namespace);
        for pod in users(caches, &claim) {
            for rule in &rules {
                if time_left_by_rule(&claim, &rule.spec, now) == Some(Duration::ZERO) {
                    self.evicted.add(rule, &pod);
                }
            }
            self.recorder.event_for(
                &*pod,
                EventType::Normal,
                "DeviceTaintManagerEviction",
                "Marking for deletion",
            );
            let message = "Device Taint manager: deleting due to NoExecute taint";
            add_disruption_target(&api, &pod, "DeletionByDeviceTaintManager", message, None).await?;
            ignore_not_found(api.delete(name(&pod.metadata), &uid_precondition(&pod.metadata)).await)?;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START, at, object};
    use serde_json::json;

    #[test]
    fn only_a_current_taint_that_is_not_tolerated_evicts() {
        let slice = |(generation, effect): (usize, &str)| {
            let devices =
                json!([{ "name": "gpu", "taints": [{ "key": "k", "effect": effect, "timeAdded": START }] }]);
            let pool = json!({ "name": "p", "generation": generation, "resourceSliceCount": 1 });
            Arc::new(object(json!({ "spec": { "driver": "d", "pool": pool, "devices": devices } })))
        };
        // Effect in each generation of the pool, toleration, seconds left.
        for (effects, toleration, expected) in [
            ("NoExecute", json!({ "key": "other" }), Some(0)),
            ("NoSchedule", json!({ "key": "other" }), None),
            ("NoExecute None", json!({ "key": "other" }), None),
            ("NoExecute", json!({ "operator": "Exists" }), None),
            ("NoExecute", json!({ "key": "k", "tolerationSeconds": 60 }), Some(50)),
        ] {
            let pool: Vec<_> = effects.split(' ').enumerate().map(slice).collect();
            let device = json!({ "request": "r", "driver": "d", "pool": "p", "device": "gpu", "tolerations": [toleration] });
            assert_eq!(
                time_left(&object(device), &pool, at(10)),
                expected.map(Duration::from_secs),
                "{effects} {toleration}"
            );
        }
    }
}
