//! Expansion of a local volume. The space is promised first, then the quota is raised, and only then does the claim show the
//! new size. Each step can be repeated, and none makes a volume smaller.

use super::{space::SpaceGate, usage::quota_problem};
use crate::{
    common::objects::{api_in, name, namespace, update_status},
    context::ControllerContext,
};
use api::accessors::Conditions;
use client::{Api, EventType, Recorder};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::PostParams;
use rules::volume_usage::{RESIZE_ERROR, with_condition};
use rules::volumes::{capacity, is_reserved_for, requested};
use std::time::Duration;

/// Delay before a refused expansion is checked again.
const RETRY: Duration = Duration::from_secs(10);

/// Expands the volume to the request of its claim. Returns a delay if that is not possible yet.
pub(super) async fn expand(
    context: &ControllerContext,
    recorder: &Recorder,
    space: &SpaceGate,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Result<Option<Duration>, kube::Error> {
    if !is_reserved_for(volume, claim) {
        return Ok(None);
    }
    let mut volume = volume.clone();
    if capacity(&volume) < requested(claim) {
        let size = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.clone());
        volume.spec.get_or_insert_default().capacity = size;
        let _turns = match space.reserve(context, &volume).await {
            Ok(turns) => turns,
            Err(error) => return refuse(context, recorder, claim, error.to_string()).await,
        };
        let api: Api<PersistentVolume> = Api::all(context.client.clone());
        let written = api.replace(name(&volume.metadata), &PostParams::default(), &volume).await?;
        context.caches.volumes.record_write(written);
    }
    if let Some(problem) = quota_problem(&context.client, &volume).await {
        return refuse(context, recorder, claim, problem).await;
    }
    let mut expanded = claim.clone();
    let status = expanded.status.get_or_insert_default();
    status.capacity = volume.spec.and_then(|spec| spec.capacity);
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| condition.type_ != RESIZE_ERROR);
    }
    write_status(context, &expanded).await?;
    recorder.event_for(claim, EventType::Normal, "VolumeResizeSuccessful", "Resize volume succeeded");
    Ok(None)
}

async fn refuse(
    context: &ControllerContext,
    recorder: &Recorder,
    claim: &PersistentVolumeClaim,
    why: String,
) -> Result<Option<Duration>, kube::Error> {
    const REASON: &str = "VolumeResizeFailed";
    if claim.condition(RESIZE_ERROR).and_then(|old| old.message.as_ref()) != Some(&why) {
        let refused = with_condition(claim, RESIZE_ERROR, REASON, why.clone(), Time(Timestamp::now()));
        write_status(context, &refused).await?;
        recorder.event_for(claim, EventType::Warning, REASON, why);
    }
    Ok(Some(RETRY))
}

async fn write_status(context: &ControllerContext, claim: &PersistentVolumeClaim) -> Result<(), kube::Error> {
    let api = api_in(&context.client, namespace(&claim.metadata));
    update_status(&api, &context.caches.claims, claim).await
}
