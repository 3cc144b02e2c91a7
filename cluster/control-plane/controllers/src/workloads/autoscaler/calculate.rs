//! Number of replicas that one metric asks for: the current number times the ratio of value and target.
//!
//! Pods without a usable sample dampen the change. They count as idle when the others ask for more replicas; when the
//! others ask for fewer, those without a sample count as busy.

use super::sample::{Sample, Samples, thousandths};
use crate::common::{
    objects::name,
    pods::{is_deleting, is_ready, phase},
};
use api::accessors::Conditions;
use api::pods::resources::PodResources;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use std::{sync::Arc, time::Duration};

/// Time after the start of a pod in which only CPU samples from its time as a ready pod count.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_secs(300);
/// A pod whose readiness last changed this soon after its start has never been ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);
/// Shorter CPU samples may show a single burst: they are reported, but cause no change. The built-in metrics API
/// returns one when a server was not asked about a node recently.
const MIN_CPU_WINDOW: Duration = Duration::from_secs(5);

const NO_PODS: &str = "no pods returned by selector while calculating replica count";

/// Replicas of a target.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replicas {
    pub spec: i32,
    pub status: i32,
}

/// Deviations from the target that cause no change, as fractions of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub down: f64,
    pub up: f64,
}

impl Tolerance {
    fn covers(self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// Target of a metric of pods.
#[derive(Clone, Copy, Debug)]
pub(super) enum PodTarget<'a> {
    /// Thousandths for each pod.
    Average(i64),
    /// Percent of the requests of the pods, or of one of their containers.
    Utilization { percent: i32, container: Option<&'a str> },
}

/// Replicas that a metric asks for, and its current value.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Calculated {
    pub replicas: i32,
    /// Thousandths, in the form of the target: total or average.
    pub value: i64,
    /// Percent of the requests.
    pub utilization: Option<i32>,
}

/// Inputs that all metrics of an autoscaler share.
pub(super) struct Calculator<'a> {
    pub replicas: Replicas,
    pub pods: &'a [Arc<Pod>],
    pub tolerance: Tolerance,
    pub now: Timestamp,
}

/// A pod's value, and the value at which it is fully used: its request, or the target.
#[derive(Clone, Copy)]
struct Load {
    value: i128,
    capacity: i128,
}

/// Pods by the state of their samples. The last two have the value 0.
#[derive(Default)]
struct Groups {
    measured: Vec<Load>,
    /// With a CPU sample shorter than [`MIN_CPU_WINDOW`].
    brief: Vec<Load>,
    missing: Vec<Load>,
    unready: Vec<Load>,
}

impl Calculator<'_> {
    /// Calculates a metric with one value for each pod. `resource` is empty for custom metrics.
    pub fn per_pod(
        &self,
        samples: &Samples,
        resource: &str,
        target: PodTarget<'_>,
    ) -> Result<Calculated, String> {
        if self.pods.is_empty() {
            return Err(NO_PODS.into());
        }
        let Groups { measured, brief, mut missing, unready } = self.group(samples, resource, target)?;
        let shown = if measured.is_empty() { &brief } else { &measured };
        if shown.is_empty() {
            return Err("did not receive metrics for targeted pods (pods might be unready)".into());
        }
        let (ratio, mut calculated) = self.average(shown, target)?;
        if measured.is_empty() {
            return Ok(calculated);
        }
        missing.extend(brief.iter().map(|load| Load { value: 0, ..*load }));
        let mut loads = measured;
        let complete = loads.len();
        if ratio > 1.0 {
            loads.extend(missing.into_iter().chain(unready));
        } else {
            let percent = match target {
                PodTarget::Utilization { percent, .. } => i128::from(percent.max(100)),
                PodTarget::Average(_) => 100,
            };
            loads.extend(missing.iter().map(|load| Load { value: load.capacity * percent / 100, ..*load }));
        }
        let (dampened, _) = self.average(&loads, target)?;
        let replicas = ceil(dampened * loads.len() as f64);
        let reverses = (ratio > 1.0) != (dampened > 1.0)
            || (loads.len() > complete && (dampened > 1.0) != (replicas > self.replicas.spec));
        if !self.tolerance.covers(dampened) && !reverses {
            calculated.replicas = replicas;
        }
        Ok(calculated)
    }

    /// Calculates a metric with one value, which should equal `target`.
    pub fn total(&self, value: i64, target: i64) -> Result<Calculated, String> {
        let ratio = value as f64 / target as f64;
        let replicas = if self.replicas.spec == 0 {
            ceil(ratio)
        } else if self.tolerance.covers(ratio) {
            self.replicas.spec
        } else if self.pods.is_empty() {
            return Err(format!("unable to calculate ready pods: {NO_PODS}"));
        } else {
            ceil(
                ratio
                    * self.pods.iter().filter(|pod| phase(pod) == "Running" && is_ready(pod)).count() as f64,
            )
        };
        Ok(Calculated { replicas, value, utilization: None })
    }

    /// Calculates a metric with one value, of which each replica should have `target`.
    pub fn shared(&self, value: i64, target: i64) -> Calculated {
        let existing = f64::from(self.replicas.status);
        let needed = value as f64 / target as f64;
        let replicas =
            if self.tolerance.covers(needed / existing) { self.replicas.status } else { ceil(needed) };
        Calculated { replicas, value: (value as f64 / existing.max(1.0)).ceil() as i64, utilization: None }
    }

    fn group(&self, samples: &Samples, resource: &str, target: PodTarget<'_>) -> Result<Groups, String> {
        let mut groups = Groups::default();
        let mut failure = None;
        for pod in self.pods.iter().filter(|pod| !is_deleting(pod) && phase(pod) != "Failed") {
            let capacity = match target {
                PodTarget::Average(value) => value,
                PodTarget::Utilization { container, .. } => {
                    request(pod, resource, container).unwrap_or_else(|why| {
                        failure.get_or_insert(why);
                        0
                    })
                }
            };
            let is_cpu = resource == "cpu";
            let (group, value) = match samples.get(name(&pod.metadata)) {
                _ if phase(pod) == "Pending" => (&mut groups.unready, 0),
                None => (&mut groups.missing, 0),
                Some(sample) if is_cpu && self.is_starting(pod, sample) => (&mut groups.unready, 0),
                Some(sample) if is_cpu && !sample.window.is_zero() && sample.window < MIN_CPU_WINDOW => {
                    (&mut groups.brief, sample.value)
                }
                Some(sample) => (&mut groups.measured, sample.value),
            };
            group.push(Load { value: value.into(), capacity: capacity.into() });
        }
        // Without any sample, the caller reports that instead of a missing request.
        let has_samples = !groups.measured.is_empty() || !groups.brief.is_empty();
        failure.filter(|_| has_samples).map_or(Ok(groups), Err)
    }

    /// Returns whether the CPU sample may contain the work of the pod's start.
    fn is_starting(&self, pod: &Pod, sample: &Sample) -> bool {
        let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let (Some(started), Some(ready)) = (started, pod.condition("Ready")) else { return true };
        let changed = ready.last_transition_time.as_ref().map_or(started.0, |time| time.0);
        if self.now.duration_since(started.0) < CPU_INITIALIZATION {
            ready.status == "False"
                || sample.at.duration_since(changed).as_secs_f64() < sample.window.as_secs_f64()
        } else {
            ready.status == "False" && changed.duration_since(started.0) < INITIAL_READINESS_DELAY
        }
    }

    /// Returns the ratio of value and target, and the values with unchanged replicas. `loads` must not be empty.
    fn average(&self, loads: &[Load], target: PodTarget<'_>) -> Result<(f64, Calculated), String> {
        let total: i128 = loads.iter().map(|load| load.value).sum();
        let value = (total / loads.len() as i128) as i64;
        let (ratio, utilization) = match target {
            PodTarget::Average(target) => (value as f64 / target as f64, None),
            PodTarget::Utilization { percent, .. } => {
                let requested: i128 = loads.iter().map(|load| load.capacity).sum();
                let used =
                    (total * 100).checked_div(requested).ok_or("no metrics returned matched known pods")?;
                let used = used.clamp(0, i32::MAX.into()) as i32;
                (f64::from(used) / f64::from(percent), Some(used))
            }
        };
        Ok((ratio, Calculated { replicas: self.replicas.spec, value, utilization }))
    }
}

/// Rounds up to a number of replicas.
fn ceil(replicas: f64) -> i32 {
    (replicas.ceil() as i32).max(0)
}

/// Returns the request of the pod or of one container, in thousandths.
fn request(pod: &Pod, resource: &str, container: Option<&str>) -> Result<i64, String> {
    let pod_name = name(&pod.metadata);
    let spec = pod.spec.iter();
    if container.is_none() && spec.clone().any(|spec| spec.resources.is_some()) {
        let resources = PodResources::from(pod);
        if resources.has_pod_level_requests() {
            let request = resources.requests().get(resource).map(|request| request.milli_value());
            return request
                .ok_or_else(|| format!("missing pod-level request for {resource} in Pod {pod_name}"));
        }
    }
    let init = spec.clone().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars = init.filter(|c| c.restart_policy.as_deref() == Some("Always"));
    let all = spec.flat_map(|spec| &spec.containers).chain(sidecars);
    let mut sum = None;
    for counted in all.filter(|c| container.is_none_or(|name| c.name == name)) {
        let request =
            counted.resources.as_ref().and_then(|r| thousandths(r.requests.as_ref()?.get(resource)?));
        let missing =
            || format!("missing request for {resource} in container {} of Pod {pod_name}", counted.name);
        sum = Some(request.ok_or_else(missing)?.saturating_add(sum.unwrap_or(0)));
    }
    sum.ok_or_else(|| format!("container {} not found in Pod {pod_name}", container.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use serde_json::json;

    const NOW: i64 = 1000;
    const HALF: PodTarget<'_> = PodTarget::Utilization { percent: 50, container: None };

    /// Returns pods that request one CPU, and their samples. A word is `[STATE:]MILLICORES`; `-` has no sample.
    fn pods(words: &str) -> (Vec<Arc<Pod>>, Samples) {
        let mut pods = Vec::new();
        let mut samples = Samples::new();
        for (number, word) in words.split_whitespace().enumerate() {
            let (state, value) = word.split_once(':').unwrap_or(("", word));
            let (phase, started, ready, changed) = match state {
                "pending" => ("Pending", 0, "False", 0),
                "failed" => ("Failed", 0, "False", 0),
                "never-ready" => ("Running", 0, "False", 1),
                "was-ready" => ("Running", 0, "False", 500),
                "just-ready" => ("Running", NOW - 60, "True", NOW - 10),
                "young" => ("Running", NOW - 60, "True", NOW - 20),
                _ => ("Running", 0, "True", 1),
            };
            let name = format!("p{number}");
            pods.push(Arc::new(object(json!({
                "metadata": {"name": name, "deletionTimestamp": (state == "deleting").then(|| at(0).to_string())},
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1", "memory": "1"}}}]},
                "status": {"phase": phase, "startTime": at(started).to_string(),
                    "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": at(changed).to_string()}]},
            }))));
            let window = Duration::from_secs(if state == "brief" { 1 } else { 15 });
            samples.extend(value.parse().ok().map(|value| (name, Sample { value, at: at(NOW), window })));
        }
        (pods, samples)
    }

    fn calculator(spec: i32, pods: &[Arc<Pod>]) -> Calculator<'_> {
        let tolerance = Tolerance { down: 0.1, up: 0.1 };
        Calculator { replicas: Replicas { spec, status: spec }, pods, tolerance, now: at(NOW) }
    }

    #[test]
    fn utilization_of_cpu() {
        // Current replicas, pods; replicas and utilization.
        for (current, words, expected) in [
            (2, "1000 1000", (4, 100)),
            (4, "100 100 100 200", (1, 12)),
            (2, "540 550", (2, 54)),
            (2, "560 560", (3, 56)),
            (2, "0 0", (0, 0)),
            // Without a sample: idle on the way up, fully used on the way down.
            (3, "1000 1000 -", (4, 100)),
            (3, "700 - -", (3, 70)),
            (4, "100 100 100 -", (3, 10)),
            (2, "300 -", (2, 30)),
            // Unready: idle on the way up, left out on the way down.
            (3, "1000 pending:- never-ready:9000", (3, 100)),
            (3, "3000 just-ready:9000 pending:-", (6, 300)),
            (3, "200 200 never-ready:9000", (1, 20)),
            (2, "young:1000 was-ready:1000", (4, 100)),
            (2, "1000 failed:0 deleting:0 1000", (4, 100)),
            // More pods than replicas, as in a rollout: a low load must not add replicas.
            (2, "300 300 300 300 300 -", (2, 30)),
            (2, "brief:9000 brief:9000", (2, 900)),
            (2, "1500 brief:9000", (3, 150)),
        ] {
            let (pods, samples) = pods(words);
            let found = calculator(current, &pods).per_pod(&samples, "cpu", HALF).unwrap();
            assert_eq!((found.replicas, found.utilization.unwrap()), expected, "{words}");
        }
    }

    #[test]
    fn averages_of_other_metrics_ignore_readiness() {
        for (current, words, expected) in [
            (2, "never-ready:1000 brief:500", (3, 750)),
            (4, "100 100 100 -", (2, 100)),
            (2, "9223372036854775807 9223372036854775807", (i32::MAX, i64::MAX)),
        ] {
            let (pods, samples) = pods(words);
            let found = calculator(current, &pods).per_pod(&samples, "", PodTarget::Average(500)).unwrap();
            assert_eq!((found.replicas, found.value), expected, "{words}");
        }
    }

    #[test]
    fn unusable_pods_are_errors() {
        let sidecar = PodTarget::Utilization { percent: 50, container: Some("side") };
        for (words, resource, target, expected) in [
            ("", "cpu", HALF, NO_PODS),
            ("- pending:5", "cpu", HALF, "did not receive metrics for targeted pods (pods might be unready)"),
            ("-", "disk", HALF, "did not receive metrics for targeted pods (pods might be unready)"),
            ("5", "disk", HALF, "missing request for disk in container c of Pod p0"),
            ("5", "cpu", sidecar, "container side not found in Pod p0"),
        ] {
            let (pods, samples) = pods(words);
            assert_eq!(calculator(1, &pods).per_pod(&samples, resource, target), Err(expected.into()));
        }
    }

    #[test]
    fn requests_include_sidecars_and_prefer_the_pod_level() {
        let container = |name, cpu, policy: Option<&str>| json!({"name": name, "restartPolicy": policy, "resources": {"requests": {"cpu": cpu}}});
        let mut pod: Pod = object(json!({"spec": {"containers": [container("c", "1", None)],
            "initContainers": [container("init", "7", None), container("side", "100m", Some("Always"))]}}));
        assert_eq!((request(&pod, "cpu", None), request(&pod, "cpu", Some("side"))), (Ok(1100), Ok(100)));
        pod.spec.as_mut().unwrap().resources = Some(object(json!({"requests": {"cpu": "8"}})));
        assert_eq!((request(&pod, "cpu", None), request(&pod, "cpu", Some("c"))), (Ok(8000), Ok(1000)));
    }

    #[test]
    fn metrics_with_one_value() {
        let (pods, _) = pods("- - pending:-");
        let calculator = calculator(3, &pods);
        assert_eq!([105, 300, 40].map(|value| calculator.total(value, 100).unwrap().replicas), [3, 6, 1]);
        let shared = [320, 701, -5].map(|value| calculator.shared(value, 100)).map(|c| (c.replicas, c.value));
        assert_eq!(shared, [(3, 107), (8, 234), (0, -1)]);
        let none = Calculator { replicas: Replicas { spec: 1, status: 0 }, pods: &[], ..calculator };
        assert_eq!(none.shared(250, 100), Calculated { replicas: 3, value: 250, utilization: None });
        assert!(none.total(300, 100).is_err());
        let zero = Calculator { replicas: Replicas { spec: 0, status: 0 }, ..none };
        assert_eq!([0, 1, 100, 250].map(|value| zero.total(value, 100).unwrap().replicas), [0, 1, 1, 3]);
        assert_eq!([0, 1, 100, 250].map(|value| zero.shared(value, 100).replicas), [0, 1, 1, 3]);
    }
}
