//! Creates the pods of ReplicaSets, DaemonSets and Jobs, with the Events of Kubernetes.

use client::{Api, EventType, Recorder};
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kube::api::PostParams;

use crate::common::api_errors::{error_message, is_namespace_terminating};
use crate::common::objects::name;

/// Returns the created pod, which the caller records in its cache.
pub(super) async fn create_pod(
    pods: &Api<Pod>,
    recorder: &Recorder,
    owner: &ObjectReference,
    pod: &Pod,
) -> Result<Pod, kube::Error> {
    let result = pods.create(&PostParams::default(), pod).await;
    match &result {
        Ok(created) => recorder.event(
            owner,
            EventType::Normal,
            "SuccessfulCreate",
            format!("Created pod: {}", name(&created.metadata)),
        ),
        Err(error) if is_namespace_terminating(error) => {}
        Err(error) => recorder.event(
            owner,
            EventType::Warning,
            "FailedCreate",
            format!("Error creating: {}", error_message(error)),
        ),
    }
    result
}
