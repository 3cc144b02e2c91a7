//! HorizontalPodAutoscalers: set the number of replicas of a target from metrics.
//!
//! - `target`: the scale subresource of any kind; `kinds`: resources by kind; `metrics`: the three metrics APIs;
//!   `sample`: their values
//! - `calculate`: replicas that one metric asks for; `proposal`: the same with status and Kubernetes' texts
//! - `behavior`: stabilization and rate limits; `plan`: the decision; `report`: status and events

mod behavior;
mod calculate;
mod kinds;
mod metrics;
mod plan;
mod proposal;
mod report;
mod sample;
mod target;

use crate::{
    common::{
        api_errors::{error_message, has_status_code},
        indexes::selectable,
        objects::{api_in, labels, namespace, uid, update_status},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
};
use api::selector::LabelSelector;
use behavior::Revisions;
use client::{EventType, ObjectKey, Recorder};
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::{
    autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler},
    core::v1::Pod,
};
use kinds::Kinds;
use metrics::MetricsClient;
use parking_lot::Mutex;
use plan::{Bounds, Rescale};
use report::{ABLE_TO_SCALE, Report, SCALING_ACTIVE};
use std::{collections::HashMap, sync::Arc, time::Duration};
use target::Target;

/// Time between two decisions of an autoscaler.
const SYNC_PERIOD: Duration = Duration::from_secs(15);

pub(crate) async fn run(context: ControllerContext) {
    // Changes of the status are this controller's own writes.
    let changed = mapped_keys(&context.caches.autoscalers, |change| {
        let is_same = change.old.as_ref().zip(change.new.as_ref());
        let is_same =
            is_same.is_some_and(|(old, new)| old.spec == new.spec && old.metadata.uid == new.metadata.uid);
        (!is_same).then(|| change.key.clone())
    });
    let controller = AutoscalerController {
        recorder: context.recorder("horizontal-pod-autoscaler"),
        kinds: Kinds::new(context.client.clone()),
        states: Mutex::default(),
        context: context.clone(),
    };
    run_controller(context, controller, vec![changed]).await;
}

struct AutoscalerController {
    context: ControllerContext,
    recorder: Recorder,
    kinds: Kinds,
    /// By namespace.
    states: Mutex<HashMap<Arc<str>, StatesByName>>,
}

type StatesByName = HashMap<Arc<str>, State>;

/// State of one autoscaler in this term of leadership.
struct State {
    uid: String,
    target: CrossVersionObjectReference,
    /// Selector of the target's pods, as last read.
    selector: Option<LabelSelector>,
    history: Revisions,
}

impl Controller for AutoscalerController {
    fn name(&self) -> &'static str {
        "horizontalpodautoscaler"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let cache = &self.context.caches.autoscalers;
        let Some(autoscaler) = cache.get(&key.namespace, &key.name) else {
            self.states.lock().retain(|namespace, states| {
                if *namespace == key.namespace {
                    states.remove(&key.name);
                }
                !states.is_empty()
            });
            return Ok(None);
        };
        let autoscaler = &*autoscaler;
        let mut report = Report::new(autoscaler, Timestamp::now());
        let delay = self.scale(autoscaler, &mut report).await;
        // An earlier write of the status may have failed.
        if let Some(at) = self.with_state(autoscaler, |state| state.history.last_scale_time()) {
            report.set_last_scale_time(at);
        }
        let (status, events) = report.finish();
        for (kind, reason, message) in events {
            self.recorder.event_for(autoscaler, kind, reason, message);
        }
        if let Some(status) = status {
            let changed = HorizontalPodAutoscaler { status: Some(status), ..autoscaler.clone() };
            match update_status(&api_in(&self.context.client, &key.namespace), cache, &changed).await {
                Err(error) if has_status_code(&error, 409) || has_status_code(&error, 404) => {
                    return Err(error);
                }
                // Not retried early: each attempt would be another decision.
                Err(error) => {
                    self.recorder.event_for(
                        autoscaler,
                        EventType::Warning,
                        "FailedUpdateStatus",
                        error_message(&error),
                    );
                }
                Ok(()) => return Ok(Some(delay)),
            }
        }
        Ok(Some(SYNC_PERIOD))
    }
}

impl AutoscalerController {
    /// Decides and changes the target. Failures become conditions and events; the next period retries.
    /// Returns the time from the write of the status to the next decision.
    async fn scale(&self, autoscaler: &HorizontalPodAutoscaler, report: &mut Report) -> Duration {
        let spec = &autoscaler.spec;
        let client = &self.context.client;
        let space = namespace(&autoscaler.metadata);
        let target = Target::read(client, &self.kinds, space, &spec.scale_target_ref).await;
        let selector = target.as_ref().ok().and_then(|target| target.selector().ok());
        self.with_state(autoscaler, |state| state.selector = selector.filter(|s| !s.is_empty()));
        let target = match target {
            Ok(target) => target,
            Err(why) => {
                let message =
                    format!("the HPA controller was unable to get the target's current scale: {why}");
                report.condition(ABLE_TO_SCALE, false, "FailedGetScale", message);
                report.warn("FailedGetScale", why);
                return SYNC_PERIOD;
            }
        };
        let current = target.replicas().spec;
        self.with_state(autoscaler, |state| state.history.start(current, Timestamp::now()));
        let rescale = match plan::check_bounds(spec, current, report) {
            Bounds::Disabled => None,
            Bounds::Outside(rescale) => Some(rescale),
            Bounds::Within => self.decide(autoscaler, &target, report).await,
        };
        let stops_target = rescale.as_ref().is_some_and(|rescale| rescale.replicas == 0);
        if current > 0 {
            report.set_scaled_to_zero(stops_target);
        }
        // The condition is stored first. If it were lost, the target would stay at zero like one that a user has stopped.
        if stops_target && !report.was_scaled_to_zero() {
            return Duration::ZERO;
        }
        if let Some(rescale) = rescale {
            self.rescale(autoscaler, &target, rescale, report).await;
        }
        SYNC_PERIOD
    }

    async fn rescale(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
        Rescale { replicas, reason }: Rescale,
        report: &mut Report,
    ) {
        let current = target.replicas().spec;
        match target.write(replicas).await {
            Ok(()) => {
                report.set_scaled_to_zero(replicas == 0);
                let now = Timestamp::now();
                self.with_state(autoscaler, |state| state.history.record_change(replicas - current, now));
                report.status.desired_replicas = replicas;
                let message = format!("the HPA controller was able to update the target scale to {replicas}");
                report.condition(ABLE_TO_SCALE, true, "SucceededRescale", message);
                report.event(
                    EventType::Normal,
                    "SuccessfulRescale",
                    format!("New size: {replicas}; reason: {reason}"),
                );
            }
            Err(error) => {
                // After any other error, the write may have stopped the target.
                let is_refused = matches!(&error, kube::Error::Api(status) if status.code < 500);
                if is_refused && replicas == 0 {
                    report.set_scaled_to_zero(false);
                }
                let why = error_message(&error);
                let message = format!("the HPA controller was unable to update the target scale: {why}");
                report.condition(ABLE_TO_SCALE, false, "FailedUpdateScale", message);
                report.warn("FailedRescale", format!("New size: {replicas}; reason: {reason}; error: {why}"));
            }
        }
    }

    /// Reads the metrics and plans with them.
    async fn decide(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
        report: &mut Report,
    ) -> Option<Rescale> {
        let pods = match self.pods_of(autoscaler, target, report) {
            Ok(pods) => pods,
            Err(why) => {
                report.warn("FailedComputeMetricsReplicas", why);
                return None;
            }
        };
        let client = MetricsClient {
            client: &self.context.client,
            kinds: &self.kinds,
            namespace: namespace(&autoscaler.metadata),
            pod_selector: target.selector_text(),
        };
        let spec = &autoscaler.spec;
        let measured = join_all(spec.metrics.iter().flatten().map(|metric| client.measure(metric))).await;
        let snapshot = plan::Snapshot { spec, replicas: target.replicas(), pods: &pods, measured };
        self.with_state(autoscaler, |state| {
            plan::plan(snapshot, &mut state.history, report, Timestamp::now())
        })
    }

    /// Returns the pods of the target. Fails if its selector is unusable, or shares pods with another autoscaler.
    fn pods_of(
        &self,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
        report: &mut Report,
    ) -> Result<Vec<Arc<Pod>>, String> {
        let refuse = |report: &mut Report, reason: &'static str, why: String| {
            report.condition(SCALING_ACTIVE, false, reason, why.clone());
            report.warn(reason, why.clone());
            why
        };
        let selector = target.selector().map_err(|why| refuse(report, "InvalidSelector", why))?;
        if selector.is_empty() {
            report.condition(
                SCALING_ACTIVE,
                false,
                "InvalidSelector",
                "the HPA target's scale is missing a selector",
            );
            report.warn("SelectorRequired", "selector is required");
            return Err("selector is required".into());
        }
        let space = namespace(&autoscaler.metadata);
        let mut pods = selectable(&self.context.caches.pods, space, &selector);
        pods.retain(|pod| selects(&selector, pod));
        let states = self.states.lock();
        let shares_pods =
            |state: &State| state.selector.iter().any(|s| pods.iter().any(|pod| selects(s, pod)));
        let sharing = states.get(space).into_iter().flatten().filter(|(_, state)| shares_pods(state));
        let mut sharing: Vec<String> = sharing.map(|(name, _)| format!("{space}/{name}")).collect();
        if sharing.len() > 1 {
            sharing.sort();
            let selector = target.selector_text();
            let names = sharing.join(" ");
            let why = format!("pods by selector {selector} are controlled by multiple HPAs: [{names}]");
            return Err(refuse(report, "AmbiguousSelector", why));
        }
        Ok(pods)
    }

    /// Calls `access` with the state of the autoscaler. A new object or target starts with a new state.
    fn with_state<T>(&self, autoscaler: &HorizontalPodAutoscaler, access: impl FnOnce(&mut State) -> T) -> T {
        let spec = &autoscaler.spec;
        let last_scale = autoscaler.status.as_ref().and_then(|status| status.last_scale_time.as_ref());
        let new = || State {
            uid: uid(&autoscaler.metadata).to_owned(),
            target: spec.scale_target_ref.clone(),
            selector: None,
            history: Revisions::new(last_scale.map(|time| time.0)),
        };
        let key = ObjectKey::from_object(autoscaler);
        let mut states = self.states.lock();
        let state = states.entry(key.namespace).or_default().entry(key.name).or_insert_with(new);
        if state.uid != uid(&autoscaler.metadata) || state.target != spec.scale_target_ref {
            *state = new();
        }
        access(state)
    }
}

fn selects(selector: &LabelSelector, pod: &Pod) -> bool {
    selector.matches_by(|key| labels(&pod.metadata).get(key).map(String::as_str))
}
