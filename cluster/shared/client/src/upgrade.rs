//! Annotations that keep, across an upgrade, what a removed rule of an earlier release has done.
//!
//! The earlier release leaves a trace where it has applied its rule: the reason of a pod's condition, or the format of a routing
//! table. Tenants cannot write these. A controller that finds such a trace first annotates, and then overwrites the trace. So:
//! - A crash in between only repeats the step, and an annotation that a user removes does not come back.
//! - Nothing is annotated in a new or imported cluster. An old backup has the traces, and is upgraded like its cluster.
//! - The earlier release ignores the annotations, and keeps its rule whenever it leads. What it then allows is annotated, too.

use crate::{Api, Cache, Cacheable, EventType, Recorder, error_message};
use base::Backoff;
use kube::{
    Resource, ResourceExt,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::{collections::BTreeMap, time::Duration};

const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(20));

/// Annotations for one object.
pub struct Kept {
    pub annotations: BTreeMap<&'static str, String>,
    /// For the event and the log: what they keep, and how to end that.
    pub explanation: String,
    /// Writes through the subresource `status`, so that no webhook changes a template and restarts pods.
    pub uses_status: bool,
}

impl Kept {
    /// Annotates the object unless it is gone, and reports that in an event and in the log.
    pub async fn write<K: Cacheable + Resource<DynamicType = ()>>(
        &self,
        api: Api<K>,
        cache: &Cache<K>,
        recorder: &Recorder,
        object: &K,
    ) -> Result<(), kube::Error> {
        let patch = Patch::Merge(json!({"metadata": {"uid": object.uid(), "annotations": self.annotations}}));
        let name = object.name_any();
        let written = match self.uses_status {
            true => api.patch_status(&name, &PatchParams::default(), &patch).await,
            false => api.patch(&name, &PatchParams::default(), &patch).await,
        };
        let keys = Vec::from_iter(self.annotations.keys().copied()).join(" and ");
        match written {
            Ok(written) => cache.record_write(written),
            Err(kube::Error::Api(status)) if status.is_not_found() => return Ok(()),
            Err(error) => {
                let message = format!("The upgrade cannot set {keys}: {}", error_message(&error));
                recorder.event_for(object, EventType::Warning, "UpgradeIncomplete", message);
                return Err(error);
            }
        }
        let message = format!("The upgrade has set {keys}. {}", self.explanation);
        tracing::warn!(kind = %K::kind(&()), namespace = object.namespace(), name, annotations = ?self.annotations, "{message}");
        recorder.event_for(object, EventType::Warning, "AnnotatedByUpgrade", message);
        Ok(())
    }
}

/// Repeats a step of the upgrade until it succeeds.
pub async fn complete<F: Future<Output = Result<(), kube::Error>>>(step: &str, attempt: impl Fn() -> F) {
    let mut backoff = BACKOFF;
    while let Err(error) = attempt().await {
        tracing::error!(step, error = error_message(&error), "cannot complete the upgrade, retrying");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
