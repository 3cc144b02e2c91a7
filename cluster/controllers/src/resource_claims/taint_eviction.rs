//! Evicts the pods of a ResourceClaim if a driver gives one of its devices a `NoExecute` taint that is not tolerated.

use crate::{
    api_errors::ignore_not_found,
    caches::BY_POOL,
    context::ControllerContext,
    controller::{Controller, changed_keys, mapped_keys, run_controller},
    node::eviction::add_disruption_target,
    objects::{api_in, remaining, uid, uid_precondition},
    pods::is_active,
};
use async_trait::async_trait;
use client::{
    EventType, ObjectKey, Recorder,
    resource_claims::{allocated_devices, consumers, tolerates},
};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceRequestAllocationResult, DeviceTaint, ResourceSlice};
use std::{sync::Arc, time::Duration};

pub(super) async fn run(context: ControllerContext) {
    let claims = context.caches.resource_claims.clone();
    let of_slices = mapped_keys(&context.caches.resource_slices, move |change| {
        claims
            .by_index(BY_POOL, &change.latest().spec.pool.name)
            .into_iter()
            .map(|claim| ObjectKey::from_object(&*claim))
    });
    let sources = vec![changed_keys(&context.caches.resource_claims), of_slices];
    let recorder = context.recorder("device-taint-eviction-controller");
    run_controller(context.clone(), TaintEviction { context, recorder }, sources).await;
}

/// Returns the time until the users of a device are evicted, given the slices of its pool; `None` if they stay.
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
    let until_eviction = |taint: &DeviceTaint| {
        let tolerations =
            allocated.tolerations.iter().flatten().filter(|toleration| tolerates(toleration, taint));
        let seconds: Vec<i64> =
            tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<_>>()?;
        let tolerated =
            Duration::from_secs(seconds.into_iter().min().unwrap_or(0).clamp(0, i32::MAX.into()) as u64);
        Some(
            remaining(taint.time_added.as_ref().map_or(now, |added| added.0), tolerated, now)
                .unwrap_or_default(),
        )
    };
    device
        .taints
        .iter()
        .flatten()
        .filter(|taint| taint.effect == "NoExecute")
        .filter_map(until_eviction)
        .min()
}

struct TaintEviction {
    context: ControllerContext,
    recorder: Recorder,
}

#[async_trait]
impl Controller for TaintEviction {
    fn name(&self) -> &'static str {
        "device-taint-eviction-controller"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let (caches, now) = (&self.context.caches, Timestamp::now());
        let Some(claim) = caches.resource_claims.get(&key.namespace, &key.name) else { return Ok(None) };
        let devices = allocated_devices(&claim).iter();
        let left = devices
            .filter_map(|device| {
                time_left(device, &caches.resource_slices.by_index(BY_POOL, &device.pool), now)
            })
            .min();
        if left != Some(Duration::ZERO) {
            return Ok(left);
        }
        let api = api_in(&self.context.client, &key.namespace);
        for consumer in consumers(&claim) {
            let pod = caches.pods.get(&key.namespace, &consumer.name);
            let Some(pod) = pod.filter(|pod| uid(&pod.metadata) == consumer.uid && is_active(pod)) else {
                continue;
            };
            self.recorder.event_for(
                &*pod,
                EventType::Normal,
                "DeviceTaintManagerEviction",
                "Marking for deletion",
            );
            let message = "Device Taint manager: deleting due to NoExecute taint";
            add_disruption_target(&api, &pod, "DeletionByDeviceTaintManager", message, None).await?;
            ignore_not_found(api.delete(&consumer.name, &uid_precondition(&pod.metadata)).await)?;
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
