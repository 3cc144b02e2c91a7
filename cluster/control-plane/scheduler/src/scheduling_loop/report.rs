//! Reports why pods are pending: events, and the conditions of pods and PodGroups.

use super::{SchedulingLoop, requests};
use crate::{
    scheduling_loop::condition::{group_condition, unscheduled_condition},
    state::{nodes::hash, pod_info::PodInfo},
};
use client::{EventType, ObjectKey};
use jiff::Timestamp;
use serde_json::json;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Time within which an equal failure of a pod records no further event.
const EVENT_INTERVAL: Duration = Duration::from_secs(60);

impl SchedulingLoop {
    /// Releases the resources reserved for a pod whose volumes were not provisioned, and reports the reason.
    pub(super) fn on_volume_failure(&mut self, pod: &Arc<PodInfo>, reason: &str) {
        self.release(pod.uid());
        self.report_failure(pod, "Unschedulable", format!("binding volumes: {reason}"), "");
    }

    /// Records events, and writes the PodScheduled condition and the nominated node.
    pub(super) fn report_failure(&mut self, pod: &Arc<PodInfo>, reason: &str, message: String, advice: &str) {
        self.record_failure(pod, &message, advice);
        let nominated = self.cluster.nominated_node(pod.uid()).map(|node| self.cluster.node_name(node));
        let mut status = json!({ "nominatedNodeName": nominated });
        let stored = pod.pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
        match unscheduled_condition(&pod.pod, reason, message, Timestamp::now()) {
            Some(condition) => status["conditions"] = json!([condition]),
            None if nominated == stored => return,
            None => {}
        }
        let client = self.client.clone();
        let pod = pod.pod.shared().clone();
        self.reports.spawn(async move {
            if let Err(error) = requests::patch_status(&client, &pod, status).await {
                tracing::debug!(pod = ?pod.metadata.name, %error, "cannot update the PodScheduled condition");
            }
        });
    }

    fn record_failure(&mut self, pod: &PodInfo, message: &str, advice: &str) {
        let own = hash(message);
        let now = Instant::now();
        if let Some(queued) = self.queue.get_mut(pod.uid()) {
            if queued.last_event.is_some_and(|(last, at)| last == own && now < at + EVENT_INTERVAL) {
                return;
            }
            queued.last_event = Some((own, now));
        }
        let recorder = self.recorder(pod, "Scheduling");
        recorder.event_for(&*pod.pod, EventType::Warning, "FailedScheduling", message);
        if !advice.is_empty() {
            recorder.event_for(&*pod.pod, EventType::Normal, "SchedulingAdvice", advice);
        }
    }

    /// Writes the PodGroupScheduled condition: false with the message of a failure, else true.
    pub(super) fn report_group(&mut self, key: &ObjectKey, failure: Option<&str>) {
        let Some(group) = self.cluster.groups.get(key).cloned() else { return };
        let Some(condition) = group_condition(&group, failure, Timestamp::now()) else { return };
        let client = self.client.clone();
        self.reports.spawn(async move {
            if let Err(error) = requests::patch_group_status(&client, &group, condition).await {
                tracing::debug!(group = ?group.metadata.name, %error, "cannot update the PodGroupScheduled condition");
            }
        });
    }
}
