//! Status and events of one reconciliation.

use crate::common::objects::time;
use client::EventType;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus,
};

pub(super) const ABLE_TO_SCALE: &str = "AbleToScale";
pub(super) const SCALING_ACTIVE: &str = "ScalingActive";
pub(super) const SCALING_LIMITED: &str = "ScalingLimited";
/// Tells a target that its autoscaler has scaled to zero from one that a user has stopped.
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// Type, reason and message.
pub(super) type Event = (EventType, &'static str, String);

/// The next status, beginning with the stored one, and the events so far.
pub(super) struct Report {
    pub status: HorizontalPodAutoscalerStatus,
    stored: HorizontalPodAutoscalerStatus,
    events: Vec<Event>,
    now: Timestamp,
}

impl Report {
    pub fn new(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let stored = autoscaler.status.clone().unwrap_or_default();
        let status = HorizontalPodAutoscalerStatus {
            observed_generation: autoscaler.metadata.generation,
            ..stored.clone()
        };
        Self { status, stored, events: Vec::new(), now }
    }

    /// Sets a condition. Its time changes only if its status differs from the stored one.
    pub fn condition(&mut self, kind: &str, is_true: bool, reason: &str, message: impl Into<String>) {
        let status = if is_true { "True" } else { "False" };
        let stored = self.stored.conditions.iter().flatten().find(|c| c.type_ == kind && c.status == status);
        let condition = HorizontalPodAutoscalerCondition {
            type_: kind.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_transition_time: stored.map_or(time(self.now), |stored| stored.last_transition_time.clone()),
        };
        let conditions = self.status.conditions.get_or_insert_default();
        match conditions.iter_mut().find(|c| c.type_ == kind) {
            Some(found) => *found = condition,
            None => conditions.push(condition),
        }
    }

    /// Returns whether the stored status says that the autoscaler has scaled its target to zero.
    pub fn was_scaled_to_zero(&self) -> bool {
        self.stored.conditions.iter().flatten().any(|c| c.type_ == SCALED_TO_ZERO && c.status == "True")
    }

    /// Sets the condition `ScaledToZero`. An autoscaler that never scales to zero does not have it.
    pub fn set_scaled_to_zero(&mut self, is_zero: bool) {
        if is_zero {
            self.condition(
                SCALED_TO_ZERO,
                true,
                "ScaledToZero",
                "the HPA controller scaled the workload to zero",
            );
        } else if self.was_scaled_to_zero() {
            let message = "the HPA controller did not scale the workload to zero";
            self.condition(SCALED_TO_ZERO, false, "NotScaledToZero", message);
        }
    }

    pub fn set_last_scale_time(&mut self, at: Timestamp) {
        // The API stores whole seconds.
        self.status.last_scale_time = Timestamp::from_second(at.as_second()).ok().and_then(time);
    }

    pub fn event(&mut self, kind: EventType, reason: &'static str, message: impl Into<String>) {
        self.events.push((kind, reason, message.into()));
    }

    pub fn warn(&mut self, reason: &'static str, message: impl Into<String>) {
        self.event(EventType::Warning, reason, message);
    }

    /// Returns the status to write (`None` if it is up to date) and the events.
    pub fn finish(self) -> (Option<HorizontalPodAutoscalerStatus>, Vec<Event>) {
        ((self.status != self.stored).then_some(self.status), self.events)
    }
}
