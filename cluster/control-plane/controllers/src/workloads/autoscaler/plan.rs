//! Decision of an autoscaler: the highest proposal of its metrics, stabilized and limited.

use super::{
    behavior::{Revisions, tolerance},
    calculate::{Calculator, Replicas},
    proposal::{Failure, Proposal, error_prefix, propose},
    report::{ABLE_TO_SCALE, Report, SCALING_ACTIVE, SCALING_LIMITED},
    sample::Measurement,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    autoscaling::v2::{HorizontalPodAutoscalerSpec, MetricStatus},
    core::v1::Pod,
};
use std::sync::Arc;

/// A change of the target.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rescale {
    pub replicas: i32,
    pub reason: String,
}

/// Position of the target's replicas in the autoscaler's range.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Bounds {
    /// A user has scaled the target to zero, which switches the autoscaler off.
    Disabled,
    Outside(Rescale),
    /// Metrics decide.
    Within,
}

/// Input of a decision.
pub(super) struct Snapshot<'a> {
    pub spec: &'a HorizontalPodAutoscalerSpec,
    pub replicas: Replicas,
    pub pods: &'a [Arc<Pod>],
    /// One for each of `spec.metrics`.
    pub measured: Vec<Result<Measurement, String>>,
}

/// Decides what needs no metrics, after the target's scale was read.
pub(super) fn check_bounds(spec: &HorizontalPodAutoscalerSpec, current: i32, report: &mut Report) -> Bounds {
    let message = "the HPA controller was able to get the target's current scale";
    report.condition(ABLE_TO_SCALE, true, "SucceededGetScale", message);
    report.status.current_replicas = Some(current).filter(|replicas| *replicas != 0);
    report.status.current_metrics = None;
    let min = spec.min_replicas.unwrap_or(1);
    let outside = |replicas, reason: &str| Bounds::Outside(Rescale { replicas, reason: reason.into() });
    if current == 0 && !report.was_scaled_to_zero() {
        let message = "scaling is disabled since the replica count of the target is zero";
        report.condition(SCALING_ACTIVE, false, "ScalingDisabled", message);
        report.status.desired_replicas = 0;
        Bounds::Disabled
    } else if current > spec.max_replicas {
        outside(spec.max_replicas, "Current number of replicas above Spec.MaxReplicas")
    } else if current < min {
        outside(min, "Current number of replicas below Spec.MinReplicas")
    } else {
        Bounds::Within
    }
}

/// Decides from the metrics; `None` if the target stays as it is.
pub(super) fn plan(
    snapshot: Snapshot<'_>,
    history: &mut Revisions,
    report: &mut Report,
    now: Timestamp,
) -> Option<Rescale> {
    let spec = snapshot.spec;
    let current = snapshot.replicas.spec;
    let Proposal { replicas: recommended, description, .. } = highest_proposal(snapshot, report, now)?;
    let message = format!("the HPA was able to successfully calculate a replica count from {description}");
    report.condition(SCALING_ACTIVE, true, "ValidMetricFound", message);
    let (stable, stabilized) = history.stabilize(spec, current, recommended, now);
    let (reason, message) =
        stabilized.unwrap_or(("ReadyForNewScale", "recommended size matches current size"));
    report.condition(ABLE_TO_SCALE, true, reason, message);
    let (replicas, limited) = history.limit(spec, current, stable, now);
    let (reason, message) =
        limited.unwrap_or(("DesiredWithinRange", "the desired count is within the acceptable range"));
    report.condition(SCALING_LIMITED, limited.is_some(), reason, message);
    if replicas == current {
        report.status.desired_replicas = current;
        return None;
    }
    let reason = if replicas > current {
        format!("{description} above target")
    } else {
        "All metrics below target".into()
    };
    Some(Rescale { replicas, reason })
}

/// Returns the proposal with the most replicas. While a metric is unusable, the others must not remove replicas.
fn highest_proposal(snapshot: Snapshot<'_>, report: &mut Report, now: Timestamp) -> Option<Proposal> {
    let Snapshot { spec, replicas, pods, measured } = snapshot;
    let calculator = Calculator { replicas, pods, tolerance: tolerance(spec), now };
    let mut highest = None::<Proposal>;
    let mut failures = Vec::new();
    let mut statuses = Vec::new();
    for (metric, measured) in spec.metrics.iter().flatten().zip(measured) {
        match propose(metric, measured, &calculator) {
            Ok(proposal) => {
                statuses.push(proposal.status.clone());
                if highest
                    .as_ref()
                    .is_none_or(|highest| highest.replicas == 0 || proposal.replicas > highest.replicas)
                {
                    highest = Some(proposal);
                }
            }
            Err(failure) => {
                // Clients match statuses and metrics by position.
                statuses.push(MetricStatus::default());
                report.warn(failure.reason, failure.message.clone());
                failures.push((failure, error_prefix(metric)));
            }
        }
    }
    let count = statuses.len();
    report.status.current_metrics = Some(statuses);
    let highest = highest.filter(|highest| failures.is_empty() || highest.replicas >= replicas.spec);
    if let (None, Some((Failure { reason, message, subject }, prefix))) = (&highest, failures.first()) {
        let text = format!("the HPA was unable to compute the replica count: {message}");
        report.condition(SCALING_ACTIVE, false, reason, text);
        let text = format!(
            "invalid metrics ({} invalid out of {count}), first error is: failed to get {subject} metric value: {prefix}{message}",
            failures.len()
        );
        report.warn("FailedComputeMetricsReplicas", text);
    }
    highest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
    use serde_json::json;

    /// Returns an autoscaler with the external metrics `a` and `b`, of which each replica should have 1.
    fn autoscaler() -> HorizontalPodAutoscaler {
        let metric = |name| json!({"type": "External", "external": {"metric": {"name": name}, "target": {"type": "AverageValue", "averageValue": "1"}}});
        let rules = json!({"stabilizationWindowSeconds": 0, "policies": [{"type": "Pods", "value": 9, "periodSeconds": 1}]});
        object(json!({"spec": {"minReplicas": 2, "maxReplicas": 8, "metrics": [metric("a"), metric("b")],
            "behavior": {"scaleUp": rules, "scaleDown": rules}}}))
    }

    fn decide(
        autoscaler: &HorizontalPodAutoscaler,
        values: [Option<i64>; 2],
        second: i64,
    ) -> (Option<Rescale>, Report) {
        let measured =
            values.map(|value| value.map(|v| Measurement::Total(v * 1000)).ok_or("down".to_owned()));
        let (spec, replicas) = (&autoscaler.spec, Replicas { spec: 4, status: 4 });
        let mut report = Report::new(autoscaler, at(second));
        assert_eq!(check_bounds(spec, 4, &mut report), Bounds::Within);
        let snapshot = Snapshot { spec, replicas, pods: &[], measured: measured.into() };
        (plan(snapshot, &mut Revisions::default(), &mut report, at(second)), report)
    }

    #[test]
    fn bounds_need_no_metrics() {
        let autoscaler = autoscaler();
        let check = |current| check_bounds(&autoscaler.spec, current, &mut Report::new(&autoscaler, at(0)));
        assert_eq!([0, 2, 8].map(check), [Bounds::Disabled, Bounds::Within, Bounds::Within]);
        assert!(matches!(check(1), Bounds::Outside(Rescale { replicas: 2, .. })));
        assert!(matches!(check(9), Bounds::Outside(Rescale { replicas: 8, .. })));
    }

    #[test]
    fn only_a_target_that_the_autoscaler_has_stopped_is_started_again() {
        let to_minimum =
            Rescale { replicas: 2, reason: "Current number of replicas below Spec.MinReplicas".into() };
        for (min, condition, expected) in [
            (0, "True", Bounds::Within),
            (0, "False", Bounds::Disabled),
            (2, "True", Bounds::Outside(to_minimum)),
            (2, "False", Bounds::Disabled),
        ] {
            let mut autoscaler = autoscaler();
            autoscaler.spec.min_replicas = Some(min);
            let conditions = json!([{"type": "ScaledToZero", "status": condition}]);
            autoscaler.status = Some(object(json!({"desiredReplicas": 0, "conditions": conditions})));
            let found = check_bounds(&autoscaler.spec, 0, &mut Report::new(&autoscaler, at(0)));
            assert_eq!(found, expected, "{min} {condition}");
        }
    }

    #[test]
    fn the_highest_metric_decides_and_a_failed_one_prevents_scaling_down() {
        let valid = "ReadyForNewScale ValidMetricFound DesiredWithinRange";
        let failed = "SucceededGetScale FailedGetExternalMetric";
        for (values, expected, reasons) in [
            ([Some(3), Some(6)], Some((6, "external metric b(nil) above target")), valid),
            ([Some(3), Some(1)], Some((3, "All metrics below target")), valid),
            ([Some(4), Some(1)], None, valid),
            (
                [Some(50), None],
                Some((8, "external metric a(nil) above target")),
                "ReadyForNewScale ValidMetricFound TooManyReplicas",
            ),
            ([Some(2), None], None, failed),
            ([None, None], None, failed),
        ] {
            let (rescale, report) = decide(&autoscaler(), values, 0);
            assert_eq!(rescale.as_ref().map(|r| (r.replicas, r.reason.as_str())), expected, "{values:?}");
            let found: Vec<_> =
                report.status.conditions.iter().flatten().filter_map(|c| c.reason.clone()).collect();
            assert_eq!(found.join(" "), reasons, "{values:?}");
            let shown: Vec<_> =
                report.status.current_metrics.iter().flatten().map(|m| m.external.is_some()).collect();
            assert_eq!(shown, values.map(|value| value.is_some()));
        }
    }

    #[test]
    fn failures_are_events_and_an_unchanged_status_is_not_written() {
        let mut autoscaler = autoscaler();
        let (status, events) = decide(&autoscaler, [Some(1), None], 0).1.finish();
        let summary = "invalid metrics (1 invalid out of 2), first error is: failed to get b external metric value: \
            failed to get b external metric: down";
        let events: Vec<_> = events.iter().map(|(_, reason, message)| (*reason, message.as_str())).collect();
        assert_eq!(events, [("FailedGetExternalMetric", "down"), ("FailedComputeMetricsReplicas", summary)]);
        autoscaler.status = Some(status.unwrap());
        assert_eq!(decide(&autoscaler, [Some(1), None], 15).1.finish().0, None);
    }
}
