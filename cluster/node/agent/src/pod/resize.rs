//! In-place resize: resources requested by a pod, allocated by the node, and applied to the containers. Part of
//! `state_machine::step`.
//!
//! `PodState::pod` carries the *allocated* resources, so that everything derived from it (cgroups, environment, status)
//! follows them. The requests of a newer version of the object wait in `Resize::requested` until the node allocates
//! them. Then they are written to the cgroups of running containers, or applied by new instances where `resizePolicy`
//! requires a restart.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::json;

use super::backoff::after;
use super::effect::Effect;
use super::resources::{AllocatedResources, ResizeCondition};
use super::spec::{self, Role};
use super::state::{ContainerState, PodState, RestartMode, Run};
use super::{qos, termination};

/// Delay before a failed cgroup update is retried, in seconds.
const RETRY_S: i64 = 10;

type ResourceList = BTreeMap<String, Quantity>;

/// Returns the newest version `pod` of the object with the resources allocated so far. Requests changed ones from the
/// node.
pub fn keep_allocated(state: &mut PodState, pod: Arc<Pod>, fx: &mut Vec<Effect>) -> Arc<Pod> {
    let allocated = AllocatedResources::of_pod(&state.pod);
    if AllocatedResources::of_pod(&pod) == allocated {
        state.resize.requested = None;
        state.resize.pending = None;
        return pod;
    }
    let unchanged = Arc::new(allocated.put_into(&pod));
    if state.is_live() {
        state.resize.requested = Some(pod);
        fx.push(Effect::RequestResize);
    }
    unchanged
}

/// Handles the node's decision about the resources requested by `generation` of the object.
pub fn decided(
    state: &mut PodState,
    generation: Option<i64>,
    result: Result<(), String>,
    fx: &mut Vec<Effect>,
) {
    let requested = state.resize.requested.clone().filter(|pod| pod.metadata.generation == generation);
    let Some(requested) = requested else { return };
    match result {
        Ok(()) => {
            state.resize.requested = None;
            state.resize.pending = None;
            state.resize.in_progress = Some(ResizeCondition { reason: None, message: None, generation });
            event(false, "ResizeStarted", "Pod resize started", &requested, None, fx);
            state.update_pod(requested);
            fx.push(Effect::ResourcesReleased);
        }
        Err(message) => {
            let known = state.resize.pending.as_ref().is_some_and(|c| c.generation == generation);
            if !known {
                event(true, "ResizeDeferred", "Pod resize Deferred", &requested, Some(&message), fx);
            }
            let deferred = ResizeCondition { reason: Some("Deferred"), message: Some(message), generation };
            state.resize.pending = Some(deferred);
        }
    }
}

/// Restores allocated and applied resources from the pod's status, after a restart of the agent.
pub fn restore(state: &mut PodState) {
    let newest = state.pod.clone();
    let Some(status) = &newest.status else { return };
    let mut allocated = AllocatedResources::of_pod(&newest);
    for known in status.init_container_statuses.iter().chain(&status.container_statuses).flatten() {
        let (Some(enacted), Some(i)) = (&known.resources, state.by_name(&known.name)) else { continue };
        state.containers[i].enacted = enacted.clone();
        if let Some(requested) = allocated.containers.get_mut(&known.name) {
            let before = ResourceRequirements {
                claims: requested.claims.clone(),
                limits: enacted.limits.clone(),
                requests: known.allocated_resources.clone(),
            };
            if !is_same(requested, &before) {
                *requested = before;
            }
        }
    }
    if let (Some(requested), Some(reported)) = (&mut allocated.pod, &status.resources) {
        let overhead = spec::spec(&newest).overhead.as_ref();
        restore_pod_level(&mut requested.requests, reported.requests.as_ref(), overhead);
        restore_pod_level(&mut requested.limits, reported.limits.as_ref(), overhead);
    }
    for c in &mut state.containers {
        c.enacted_pod_level.clone_from(&allocated.pod);
    }
    state.resize.pending = condition(status, "PodResizePending");
    state.resize.in_progress = condition(status, "PodResizeInProgress");
    if allocated != AllocatedResources::of_pod(&newest) {
        state.update_pod(Arc::new(allocated.put_into(&newest)));
        state.resize.requested = Some(newest.clone());
    }
    state.resize.applied = allocated;
}

/// Sets pod-level CPU and memory to the amounts in force. The status has those of the pod's cgroup, which include the
/// overhead, and sums of the containers where the pod has no amount of its own.
fn restore_pod_level(
    requested: &mut Option<ResourceList>,
    reported: Option<&ResourceList>,
    overhead: Option<&ResourceList>,
) {
    let Some(requested) = requested else { return };
    let amount =
        |list: Option<&ResourceList>, name: &str| list?.get(name).map(api::formats::quantity::Quantity::from);
    for name in ["cpu", "memory"] {
        let Some(wanted) = amount(Some(requested), name).filter(|wanted| !wanted.is_zero()) else { continue };
        let Some(total) = amount(reported, name) else {
            requested.remove(name);
            continue;
        };
        let in_force = amount(overhead, name).map(|overhead| total.minus(&overhead)).unwrap_or(total);
        if in_force.milli_value() != wanted.milli_value() {
            requested.insert(name.to_owned(), (&in_force).into());
        }
    }
}

fn condition(status: &PodStatus, kind: &str) -> Option<ResizeCondition> {
    let c = status.condition(kind)?;
    let reason = ["Deferred", "Error"].into_iter().find(|r| c.reason.as_deref() == Some(r));
    Some(ResizeCondition { reason, message: c.message.clone(), generation: c.observed_generation })
}

/// Returns whether both are the same quantities, regardless of notation.
fn is_same(a: &ResourceRequirements, b: &ResourceRequirements) -> bool {
    let amounts = |list: &Option<ResourceList>| -> Vec<(String, i64)> {
        list.iter()
            .flatten()
            .map(|(name, q)| (name.clone(), api::formats::quantity::Quantity::from(q).milli_value()))
            .collect()
    };
    amounts(&a.limits) == amounts(&b.limits) && amounts(&a.requests) == amounts(&b.requests)
}

/// Applies allocated resources where they are not in force yet: by cgroup updates, or by restarts.
pub fn apply(state: &mut PodState, now: Timestamp, fx: &mut Vec<Effect>) {
    if state.resize.applying || state.resize.retry_at.is_some_and(|t| now < t) {
        return;
    }
    state.resize.retry_at = None;
    let allocated = AllocatedResources::of_pod(&state.pod);
    let mut containers = Vec::new();
    for i in 0..state.containers.len() {
        let c = &state.containers[i];
        let Run::Running(instance) = &c.run else { continue };
        let is_changed =
            c.role != Role::Ephemeral && c.enacted != c.spec.resources.clone().unwrap_or_default();
        // Containers without limits of their own have those of the pod.
        if !is_changed && c.enacted_pod_level == allocated.pod {
            continue;
        }
        if requires_restart(&state.pod, c) {
            let message = format!("Container {} resize requires restart", c.name());
            state.containers[i].replace(RestartMode::Immediately);
            let grace_s = spec::grace_s(&state.pod);
            termination::stop_one(state, i, grace_s, Some(message), now, fx);
        } else {
            containers.push((i, instance.id.clone()));
        }
    }
    // A container that is restarted for its resources holds them until it has ended. Only then can they be taken from
    // the pod's cgroup.
    let is_restarting =
        |c: &ContainerState| matches!(c.run, Run::Stopping { .. }) && c.restart == RestartMode::Immediately;
    if state.containers.iter().any(is_restarting) {
        return;
    }
    if !containers.is_empty() || state.resize.applied != allocated {
        state.resize.applying = true;
        fx.push(Effect::Resize { containers });
    } else if state.resize.in_progress.take().is_some() {
        event(false, "ResizeCompleted", "Pod resize completed", &state.pod, None, fx);
    }
}

/// Handles the result of a cgroup update to `allocated`, in which `containers` were updated, too.
pub fn applied(
    state: &mut PodState,
    allocated: AllocatedResources,
    containers: &[(usize, String)],
    result: Result<(), String>,
    now: Timestamp,
    fx: &mut Vec<Effect>,
) {
    state.resize.applying = false;
    match result {
        Ok(()) => {
            for (i, id) in containers {
                let c = &mut state.containers[*i];
                if c.run.instance().is_none_or(|instance| instance.id != *id) {
                    continue;
                }
                c.enacted_pod_level.clone_from(&allocated.pod);
                if let Some(resources) = allocated.containers.get(c.name()) {
                    c.enacted = resources.clone();
                }
            }
            state.resize.applied = allocated;
        }
        Err(message) => {
            state.resize.retry_at = Some(after(now, RETRY_S));
            let before = state.resize.in_progress.take();
            let generation = before.as_ref().map_or(state.pod.metadata.generation, |c| c.generation);
            let failed =
                ResizeCondition { reason: Some("Error"), message: Some(message.clone()), generation };
            if before.as_ref() != Some(&failed) {
                event(true, "ResizeError", "Pod resize error", &state.pod, Some(&message), fx);
            }
            state.resize.in_progress = Some(failed);
        }
    }
}

/// Returns whether `resizePolicy` requires a restart for a resource that changed, also by a limit that the container
/// inherits from its pod.
fn requires_restart(pod: &Pod, c: &ContainerState) -> bool {
    let new = &*c.spec;
    let old = Container { resources: Some(c.enacted.clone()), ..Container::default() };
    let policies = new.resize_policy.iter().flatten().filter(|p| p.restart_policy == "RestartContainer");
    let differs = |name: &str| {
        qos::request_milli(new, name) != qos::request_milli(&old, name)
            || qos::effective_limit_milli(pod, new, name)
                != qos::inherited_limit_milli(c.enacted_pod_level.as_ref(), &old, name)
    };
    policies.into_iter().any(|p| differs(&p.resource_name))
}

/// Event about a resize, with the pod's resources as JSON for programs to read.
fn event(
    warning: bool,
    reason: &'static str,
    text: &str,
    pod: &Pod,
    error: Option<&str>,
    fx: &mut Vec<Effect>,
) {
    let s = spec::spec(pod);
    let list = |all: &[Container]| -> Vec<_> {
        all.iter()
            .map(|c| json!({"name": c.name, "resources": c.resources.clone().unwrap_or_default()}))
            .collect()
    };
    let mut summary = json!({"containers": list(&s.containers), "generation": pod.metadata.generation});
    if let Some(init) = s.init_containers.as_deref().filter(|i| !i.is_empty()) {
        summary["initContainers"] = list(init).into();
    }
    if let Some(error) = error {
        summary["error"] = error.into();
    }
    fx.push(Effect::Event { warning, reason, message: format!("{text}: {summary}"), container: None });
}
