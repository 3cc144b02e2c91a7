//! Stabilization and rate limits: `spec.behavior`, or Kubernetes' rules for autoscalers without it.
//!
//! The history is in the leader's memory. A new leader assumes the case that changes least: the current number of
//! replicas was recommended just now, and the change at `status.lastScaleTime` used up the allowance of every policy.

use super::{calculate::Tolerance, sample::thousandths};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};

/// Default stabilization window for scaling down, in seconds.
const SCALE_DOWN_WINDOW_S: i32 = 300;
/// Longest period that a policy can have, in seconds.
const MAX_PERIOD_S: i32 = 1800;
const DEFAULT_TOLERANCE: f64 = 0.1;

/// Reason and message of a condition.
pub(super) type Explanation = (&'static str, &'static str);

const UP_STABILIZED: Explanation = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: Explanation = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const UP_LIMIT: Explanation =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const DOWN_LIMIT: Explanation =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY: Explanation =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: Explanation =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

/// Recent recommendations and changes of one autoscaler, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Revisions {
    recommendations: Vec<(Timestamp, i32)>,
    /// Added (positive) or removed replicas.
    changes: Vec<(Timestamp, i32)>,
    /// Time of the last change before this history began. Its size is unknown.
    earlier_change: Option<Timestamp>,
}

impl Revisions {
    pub fn new(earlier_change: Option<Timestamp>) -> Self {
        Self { earlier_change, ..Self::default() }
    }

    /// Starts the stabilization windows when the target is first read, even if it has no metrics yet.
    pub fn start(&mut self, current: i32, now: Timestamp) {
        if self.recommendations.is_empty() {
            self.recommendations.push((now, current));
        }
    }

    pub fn record_change(&mut self, change: i32, now: Timestamp) {
        self.changes.retain(|(at, _)| is_within(*at, MAX_PERIOD_S, now));
        self.changes.push((now, change));
    }

    pub fn last_scale_time(&self) -> Option<Timestamp> {
        self.changes.last().map(|(at, _)| *at)
    }

    /// Records a recommendation. Returns the number of replicas that all recommendations in the stabilization windows
    /// agree to, with the reason if it is another one.
    pub fn stabilize(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        recommended: i32,
        now: Timestamp,
    ) -> (i32, Option<Explanation>) {
        let (up, down) = rules(spec);
        let up_s = up.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(0);
        let down_s = down.and_then(|rules| rules.stabilization_window_seconds).unwrap_or(SCALE_DOWN_WINDOW_S);
        self.recommendations.retain(|(at, _)| is_within(*at, up_s.max(down_s), now));
        let within = |seconds| {
            let recent = self.recommendations.iter().filter(move |(at, _)| is_within(*at, seconds, now));
            recent.map(|(_, replicas)| *replicas)
        };
        let lowest = within(up_s).fold(recommended, i32::min);
        let highest = within(down_s).fold(recommended, i32::max);
        self.recommendations.push((now, recommended));
        let stable = if spec.behavior.is_some() { current.clamp(lowest, highest) } else { highest };
        let reason = if stable < recommended { UP_STABILIZED } else { DOWN_STABILIZED };
        (stable, (stable != recommended).then_some(reason))
    }

    /// Applies the bounds and rate limits. Returns the number of replicas, with the reason if it is not `desired`.
    /// `current` must be within the bounds.
    pub fn limit(
        &self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        desired: i32,
        now: Timestamp,
    ) -> (i32, Option<Explanation>) {
        let (up, down) = rules(spec);
        let min = spec.min_replicas.unwrap_or(1);
        let max = spec.max_replicas;
        if desired > current {
            let most = match up {
                Some(rules) => current.saturating_add(self.allowance(rules, current, 1, now)),
                None => current.saturating_mul(2).max(4),
            };
            let (most, reason) = if most < max { (most, UP_LIMIT) } else { (max, TOO_MANY) };
            (desired.min(most), (desired > most).then_some(reason))
        } else {
            let least = down.map_or(0, |rules| current - self.allowance(rules, current, -1, now));
            let (least, reason) = if least > min { (least, DOWN_LIMIT) } else { (min, TOO_FEW) };
            (desired.max(least), (desired < least).then_some(reason))
        }
    }

    /// Returns the number of replicas that may be added (`direction` 1) or removed (-1) now.
    fn allowance(&self, rules: &HPAScalingRules, current: i32, direction: i64, now: Timestamp) -> i32 {
        let of_policy = |policy: &HPAScalingPolicy| {
            if self.earlier_change.is_some_and(|at| is_within(at, policy.period_seconds, now)) {
                return 0;
            }
            let changes = self.changes.iter().filter(|(at, _)| is_within(*at, policy.period_seconds, now));
            let changed: i64 = changes.map(|(_, change)| i64::from(*change)).sum();
            let at_start = (i64::from(current) - changed).max(0);
            let value = i64::from(policy.value);
            let whole = if policy.type_ == "Percent" {
                at_start.saturating_mul(value).saturating_add(99) / 100
            } else {
                value
            };
            (whole - direction * changed).clamp(0, i32::MAX.into()) as i32
        };
        let allowances = rules.policies.iter().flatten().map(of_policy);
        match rules.select_policy.as_deref() {
            Some("Disabled") => None,
            Some("Min") => allowances.min(),
            _ => allowances.max(),
        }
        .unwrap_or(0)
    }
}

pub(super) fn tolerance(spec: &HorizontalPodAutoscalerSpec) -> Tolerance {
    let fraction = |rules: Option<&HPAScalingRules>| {
        let quantity = rules.and_then(|rules| thousandths(rules.tolerance.as_ref()?));
        quantity.map_or(DEFAULT_TOLERANCE, |thousandths| thousandths as f64 / 1000.0)
    };
    let (up, down) = rules(spec);
    Tolerance { up: fraction(up), down: fraction(down) }
}

/// Returns the rules for scaling up and down. The API sets both in every `behavior`.
fn rules(spec: &HorizontalPodAutoscalerSpec) -> (Option<&HPAScalingRules>, Option<&HPAScalingRules>) {
    spec.behavior
        .as_ref()
        .map_or((None, None), |behavior| (behavior.scale_up.as_ref(), behavior.scale_down.as_ref()))
}

fn is_within(at: Timestamp, seconds: i32, now: Timestamp) -> bool {
    seconds > 0 && now.duration_since(at) < SignedDuration::from_secs(seconds.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use serde_json::{Value, json};

    /// Second, recommendation; resulting replicas and reason.
    type Step = (i64, i32, i32, &'static str);

    fn check(behavior: Value, mut history: Revisions, mut current: i32, steps: &[Step]) {
        let spec = object(json!({"minReplicas": 2, "maxReplicas": 100, "behavior": behavior}));
        history.start(current, at(0));
        for &(second, recommended, expected, reason) in steps {
            let (stable, stabilized) = history.stabilize(&spec, current, recommended, at(second));
            let (replicas, limited) = history.limit(&spec, current, stable, at(second));
            assert_eq!(
                (replicas, limited.or(stabilized).unwrap_or_default().0),
                (expected, reason),
                "at {second}"
            );
            if replicas != current {
                history.record_change(replicas - current, at(second));
            }
            current = replicas;
        }
    }

    fn both(window: i32, select: &str, policies: &[(&str, i32, i32)]) -> Value {
        let policies = policies
            .iter()
            .map(|(kind, value, period)| json!({"type": kind, "value": value, "periodSeconds": period}));
        let rules = json!({"stabilizationWindowSeconds": window, "selectPolicy": select, "policies": policies.collect::<Vec<_>>()});
        json!({"scaleUp": rules, "scaleDown": rules})
    }

    #[test]
    fn without_behavior_replicas_double_and_shrink_after_five_minutes() {
        let steps = [
            (0, 9, 4, "ScaleUpLimit"),
            (15, 9, 8, "ScaleUpLimit"),
            (30, 9, 9, ""),
            (100, 5, 9, "ScaleDownStabilized"),
            (329, 1, 9, "ScaleDownStabilized"),
            (330, 1, 5, "ScaleDownStabilized"),
            (400, 1, 2, "TooFewReplicas"),
        ];
        check(Value::Null, Revisions::default(), 2, &steps);
        // The first metrics arrive after the window.
        check(Value::Null, Revisions::default(), 9, &[(300, 3, 3, "")]);
        check(Value::Null, Revisions::default(), 60, &[(0, i32::MAX, 100, "TooManyReplicas")]);
    }

    #[test]
    fn policies_limit_the_change_in_their_period() {
        let policies = [("Pods", 4, 60), ("Percent", 10, 60)];
        let down =
            [(0, 2, 72, "ScaleDownLimit"), (59, 2, 72, "ScaleDownLimit"), (60, 2, 64, "ScaleDownLimit")];
        check(both(0, "Max", &policies), Revisions::default(), 80, &down);
        check(both(0, "Min", &policies), Revisions::default(), 80, &[(0, 2, 76, "ScaleDownLimit")]);
        let up =
            [(0, 13, 13, ""), (15, 50, 14, "ScaleUpLimit"), (30, 9, 9, ""), (45, 50, 14, "ScaleUpLimit")];
        check(both(0, "Max", &policies), Revisions::default(), 10, &up);
        let disabled = [(0, 50, 10, "ScaleUpLimit"), (15, 3, 10, "ScaleDownLimit")];
        check(both(0, "Disabled", &policies), Revisions::default(), 10, &disabled);
    }

    #[test]
    fn windows_delay_changes_in_both_directions() {
        let steps = [
            (0, 20, 10, "ScaleUpStabilized"),
            (30, 15, 10, "ScaleUpStabilized"),
            (60, 20, 15, "ScaleUpStabilized"),
            (90, 3, 15, "ScaleDownStabilized"),
            (120, 3, 3, ""),
        ];
        check(both(60, "Max", &[("Pods", 100, 1)]), Revisions::default(), 10, &steps);
    }

    #[test]
    fn a_new_leader_waits_for_a_whole_window_and_period() {
        let held = [(0, 2, 50, "ScaleDownStabilized"), (299, 2, 50, "ScaleDownStabilized"), (300, 2, 2, "")];
        check(Value::Null, Revisions::new(Some(at(-9000))), 50, &held);
        let limited =
            [(0, 2, 50, "ScaleDownLimit"), (49, 90, 50, "ScaleUpLimit"), (50, 2, 49, "ScaleDownLimit")];
        check(both(0, "Max", &[("Pods", 1, 60)]), Revisions::new(Some(at(-10))), 50, &limited);
    }

    #[test]
    fn tolerance_is_set_for_each_direction() {
        let found = tolerance(&object(json!({"behavior": {"scaleUp": {"tolerance": "10m"}}})));
        assert_eq!((found.up, found.down), (0.01, 0.1));
    }
}
