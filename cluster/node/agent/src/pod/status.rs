//! Pod status, generated from the worker's state. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{HostIP, Pod, PodIP, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::spec::{self, Role};
use super::state::{FailureCause, PodState, Run, Stage, Terminated};
use super::{conditions, container_status, qos, restart, total};

/// Generates the pod's status at `now`. Transition times and a terminal phase come from `previous`, the last generated
/// status (or the API's).
pub fn generate(state: &PodState, host_ips: &[String], previous: &PodStatus, now: Timestamp) -> PodStatus {
    let pod = &state.pod;
    // A rejected pod has no container statuses. Clients then show the reason.
    let rejected = state.failure.as_ref().is_some_and(|f| f.cause == FailureCause::Rejected);
    let of = |roles: &[Role]| -> Option<Vec<_>> {
        let mut list: Vec<_> = state
            .containers
            .iter()
            .filter(|c| roles.contains(&c.role) && !rejected)
            .map(|c| container_status::generate(state, c))
            .collect();
        if !roles.contains(&Role::Init) {
            list.sort_by(|a, b| a.name.cmp(&b.name));
        }
        (!list.is_empty()).then_some(list)
    };
    let (phase, reason, message) = phase_of(state, previous);
    let ips = pod_ips(state, host_ips, previous);
    let mut status = PodStatus {
        observed_generation: conditions::observed_generation(state, previous),
        phase: Some(phase.clone()),
        reason,
        message,
        host_ip: host_ips.first().cloned(),
        host_ips: Some(host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: ips.first().cloned(),
        pod_ips: (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect()),
        start_time: Some(Time(state.started_at)),
        qos_class: Some(qos::class(pod).as_str().to_owned()),
        allocated_resources: Some(total::texts(&total::requests(pod))).filter(|r| !r.is_empty() && !rejected),
        resources: applied_resources(state).filter(|_| !rejected),
        init_container_statuses: of(&[Role::Init, Role::Sidecar]),
        container_statuses: of(&[Role::Main]),
        ephemeral_container_statuses: of(&[Role::Ephemeral]),
        ..PodStatus::default()
    };
    // A pod that is being terminated for a failure is no longer ready, although its phase is not yet Failed.
    let phase = if state.failure.is_some() { "Failed" } else { &phase };
    status.conditions = Some(conditions::generate(state, &status, phase, previous, now));
    status
}

/// Resources in force: during a resize of a pod with pod-level resources, still the old ones.
fn applied_resources(state: &PodState) -> Option<ResourceRequirements> {
    match state.resize.in_progress.is_some() && state.resize.applied.pod.is_some() {
        true => resources(&state.resize.applied.put_into(&state.pod)),
        false => resources(&state.pod),
    }
}

/// Resources of the pod's cgroup.
fn resources(pod: &Pod) -> Option<ResourceRequirements> {
    let of = ["cpu", "memory"];
    let mut requests = total::requests(pod);
    requests.retain(|name, _| of.contains(&name.as_str()));
    let mut limits = total::limits(pod);
    limits.retain(|name, _| of.contains(&name.as_str()) && total::is_limited(pod, name));
    let list = |amounts: &total::Amounts| Some(total::texts(amounts)).filter(|l| !l.is_empty());
    let requests = list(&requests);
    let limits = list(&limits);
    let any = requests.is_some() || limits.is_some();
    any.then_some(ResourceRequirements { claims: None, limits, requests })
}

fn pod_ips(state: &PodState, host_ips: &[String], previous: &PodStatus) -> Vec<String> {
    if spec::spec(&state.pod).host_network == Some(true) {
        return host_ips.to_vec();
    }
    if state.ips.is_empty() {
        return previous.pod_ips.iter().flatten().map(|p| p.ip.clone()).collect();
    }
    state.ips.iter().map(ToString::to_string).collect()
}

/// Phase, reason and message.
fn phase_of(state: &PodState, previous: &PodStatus) -> (String, Option<String>, Option<String>) {
    let ended = |phase: Option<&str>| matches!(phase, Some("Succeeded" | "Failed"));
    for known in [Some(previous), state.pod.status.as_ref()].into_iter().flatten() {
        if ended(known.phase.as_deref()) {
            return (known.phase.clone().unwrap_or_default(), known.reason.clone(), known.message.clone());
        }
    }
    // A pod with running containers has not ended: it must not be replaced yet.
    let runs = state.containers.iter().any(|c| c.run.is_active());
    // The devices of a pod that has ended are given to others: they must be unprepared before.
    let is_cleaned_up = matches!(state.stage, Stage::Finished | Stage::Purging | Stage::Gone);
    let holds_devices = !is_cleaned_up && !rules::resource_claims::entries(&state.pod).is_empty();
    let defers_end = holds_devices || state.awaits_successor;
    let unchanged = || (previous.phase.clone().unwrap_or_else(|| "Pending".to_owned()), None, None);
    if let Some(failure) = state.failure.as_ref().filter(|_| !runs && !defers_end) {
        return ("Failed".to_owned(), Some(failure.reason.clone()), Some(failure.message.clone()));
    }
    match phase(state) {
        "Failed" if runs => unchanged(),
        "Failed" | "Succeeded" if defers_end => unchanged(),
        phase => {
            // Another client may have set reason and message for this phase.
            let known = state.pod.status.as_ref().filter(|s| s.phase.as_deref() == Some(phase));
            (phase.to_owned(), known.and_then(|s| s.reason.clone()), known.and_then(|s| s.message.clone()))
        }
    }
}

#[derive(Default)]
struct Count {
    running: u32,
    waiting: u32,
    stopped: u32,
    succeeded: u32,
    restartable: u32,
}

/// Phase derived from the states of the containers.
fn phase(state: &PodState) -> &'static str {
    let final_end = !state.is_live() && state.containers.iter().all(|c| !c.run.is_active());
    let mut pending_init = 0;
    let mut pending_sidecars = 0;
    let mut count = Count::default();
    for (i, c) in state.containers.iter().enumerate() {
        let end = match &c.run {
            Run::Terminated(t) => Some(t),
            Run::Running(_) | Run::Stopping { .. } => None,
            _ => c.last.as_ref(),
        };
        let restarts =
            |t: &Terminated| t.reason == restart::RESTARTING_ALL || restart::restarts(state, i, t.exit_code);
        match c.role {
            Role::Init => match end {
                Some(t) if t.exit_code != 0 && !restarts(t) => return "Failed",
                Some(_) => {}
                None => pending_init += 1,
            },
            Role::Sidecar => match (&c.run, end) {
                (Run::Running(_) | Run::Stopping { .. }, _) => {
                    count.running += 1;
                    pending_sidecars += u32::from(!c.started);
                }
                (_, Some(_)) => {}
                (_, None) => {
                    count.waiting += 1;
                    pending_sidecars += 1;
                }
            },
            Role::Main => match (&c.run, end) {
                (Run::Running(_) | Run::Stopping { .. }, _) => count.running += 1,
                (_, Some(t)) => {
                    count.stopped += 1;
                    count.succeeded += u32::from(t.exit_code == 0);
                    count.restartable += u32::from(!final_end && restarts(t));
                }
                (_, None) => count.waiting += 1,
            },
            Role::Ephemeral => {}
        }
    }
    let begun = state.of_role(Role::Main).any(|i| state.containers[i].created);
    if pending_init > 0 || (pending_sidecars > 0 && !begun) {
        return if final_end { ended_without_running(state) } else { "Pending" };
    }
    by_count(&count, final_end)
}

/// Phase of a pod that was stopped before its main containers ran: Failed if its object is being deleted.
fn ended_without_running(state: &PodState) -> &'static str {
    if state.is_deleting() || state.removed { "Failed" } else { "Pending" }
}

fn by_count(count: &Count, final_end: bool) -> &'static str {
    let final_phase =
        || if count.stopped > 0 && count.stopped == count.succeeded { "Succeeded" } else { "Failed" };
    if count.waiting > 0 {
        return if final_end { "Failed" } else { "Pending" };
    }
    if count.running > 0 {
        return "Running";
    }
    if count.stopped == 0 {
        return "Pending";
    }
    if count.restartable > 0 { "Running" } else { final_phase() }
}
