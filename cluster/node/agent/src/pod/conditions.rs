//! Pod conditions that the agent owns. Pure.

use api::accessors::Conditions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::spec;
use super::state::{FailureCause, PodState};

/// Conditions that every pod has, written only by the agent.
const ALWAYS: [&str; 5] =
    ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];
/// Conditions that are present only while they apply, written only by the agent.
const OPTIONAL: [&str; 3] = ["PodResizePending", "PodResizeInProgress", "AllContainersRestarting"];

/// Returns whether only the agent writes this condition.
pub fn is_owned(kind: &str) -> bool {
    ALWAYS.contains(&kind) || OPTIONAL.contains(&kind)
}

/// Generation of the object that this status reflects. A version with other resource requests counts only when the node
/// has decided about them: until then no condition shows that the resize is not done.
pub fn observed_generation(state: &PodState, previous: &PodStatus) -> Option<i64> {
    let newest = state.pod.metadata.generation;
    let decided = state.resize.pending.as_ref().map(|c| c.generation);
    let open = state.is_live() && state.resize.requested.is_some() && decided != Some(newest);
    if open { previous.observed_generation.or(newest) } else { newest }
}

/// Status, reason and message of a condition.
struct Value {
    status: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl Value {
    fn is_true() -> Self {
        Value { status: true, reason: None, message: None }
    }

    fn is_false(reason: &'static str, message: String) -> Self {
        Value { status: false, reason: Some(reason), message: (!message.is_empty()).then_some(message) }
    }
}

/// Generates all owned conditions. `new` already contains the container statuses.
pub fn generate(
    state: &PodState,
    new: &PodStatus,
    phase: &str,
    previous: &PodStatus,
    now: Timestamp,
) -> Vec<PodCondition> {
    let sandbox = Value { status: state.has_sandbox(), reason: None, message: None };
    let values = [
        sandbox,
        initialized(state, new, phase, previous),
        ready(state, new, phase),
        containers_ready(state, new, phase),
        Value::is_true(),
    ];
    let disrupted = state.failure.as_ref().and_then(|f| match &f.cause {
        FailureCause::Disrupted(message) => Some(message.clone()),
        FailureCause::OwnLimit | FailureCause::Rejected => None,
    });
    let disrupted = disrupted.map(|message| {
        let reason = Some("TerminationByKubelet");
        ("DisruptionTarget", Value { status: true, reason, message: Some(message) })
    });
    let generation = observed_generation(state, previous);
    let all = ALWAYS.into_iter().zip(values).chain(disrupted);
    let mut list: Vec<_> = all.map(|(kind, v)| build(kind, v, generation, previous, now)).collect();
    if spec::can_restart_all(&state.pod) {
        list.push(build("AllContainersRestarting", restarting(state, phase), None, previous, now));
    }
    let resize =
        [("PodResizePending", &state.resize.pending), ("PodResizeInProgress", &state.resize.in_progress)];
    for (kind, condition) in resize {
        if let Some(c) = condition.as_ref().filter(|_| state.is_live()) {
            let v = Value { status: true, reason: c.reason, message: c.message.clone() };
            list.push(build(kind, v, c.generation, previous, now));
        }
    }
    list
}

fn restarting(state: &PodState, phase: &str) -> Value {
    match phase {
        "Failed" => Value::is_false("PodFailed", String::new()),
        "Succeeded" => Value::is_false("PodCompleted", String::new()),
        _ if state.restarting_all => Value {
            status: true,
            reason: Some("RestartAllContainersStarted"),
            message: Some("container exited with restart policy rule".to_owned()),
        },
        _ => Value { status: false, reason: None, message: None },
    }
}

fn build(
    kind: &str,
    v: Value,
    generation: Option<i64>,
    previous: &PodStatus,
    now: Timestamp,
) -> PodCondition {
    let value = if v.status { "True" } else { "False" };
    let before = previous.condition(kind).filter(|c| c.status == value);
    PodCondition {
        type_: kind.to_owned(),
        status: value.to_owned(),
        reason: v.reason.map(str::to_owned),
        message: v.message,
        observed_generation: generation,
        last_transition_time: before.and_then(|c| c.last_transition_time.clone()).or(Some(Time(now))),
        last_probe_time: None,
    }
}

fn container<'a>(statuses: &'a Option<Vec<ContainerStatus>>, name: &str) -> Option<&'a ContainerStatus> {
    statuses.iter().flatten().find(|s| s.name == name)
}

fn list(names: &[&str]) -> String {
    format!("[{}]", names.join(" "))
}

fn initialized(state: &PodState, new: &PodStatus, phase: &str, previous: &PodStatus) -> Value {
    if phase == "Succeeded" {
        return Value { status: true, reason: Some("PodCompleted"), message: None };
    }
    let begun = new.container_statuses.iter().flatten().any(|s| {
        let now = s.state.as_ref();
        s.last_state.as_ref().is_some_and(|l| l.terminated.is_some())
            || now.is_some_and(|n| n.running.is_some() || n.terminated.is_some())
    });
    // An initialized pod stays so while its init containers run again.
    let before = previous.is_true("Initialized");
    if begun || before {
        return Value::is_true();
    }
    let incomplete: Vec<&str> = spec::spec(&state.pod)
        .init_containers
        .iter()
        .flatten()
        .filter(|c| {
            let sidecar = spec::is_sidecar(c);
            let status = container(&new.init_container_statuses, &c.name);
            !status.is_some_and(|s| if sidecar { s.started == Some(true) } else { s.ready })
        })
        .map(|c| c.name.as_str())
        .collect();
    if incomplete.is_empty() {
        return Value::is_true();
    }
    let message = format!("containers with incomplete status: {}", list(&incomplete));
    Value::is_false("ContainersNotInitialized", message)
}

fn containers_ready(state: &PodState, new: &PodStatus, phase: &str) -> Value {
    match phase {
        "Failed" => return Value::is_false("PodFailed", String::new()),
        "Succeeded" => return Value::is_false("PodCompleted", String::new()),
        _ => {}
    }
    let pod_spec = spec::spec(&state.pod);
    let sidecars = pod_spec.init_containers.iter().flatten().filter(|c| spec::is_sidecar(c));
    let unready: Vec<&str> = sidecars
        .map(|c| (c, container(&new.init_container_statuses, &c.name)))
        .chain(pod_spec.containers.iter().map(|c| (c, container(&new.container_statuses, &c.name))))
        .filter(|(_, status)| !status.is_some_and(|s| s.ready))
        .map(|(c, _)| c.name.as_str())
        .collect();
    if unready.is_empty() {
        return Value::is_true();
    }
    Value::is_false("ContainersNotReady", format!("containers with unready status: {}", list(&unready)))
}

fn ready(state: &PodState, new: &PodStatus, phase: &str) -> Value {
    let containers = containers_ready(state, new, phase);
    if !containers.status {
        return containers;
    }
    let current = state.pod.status.clone().unwrap_or_default();
    let mut missing = Vec::new();
    for gate in spec::spec(&state.pod).readiness_gates.iter().flatten() {
        let kind = &gate.condition_type;
        match current.condition(kind) {
            None => {
                missing.push(format!(
                    "corresponding condition of pod readiness gate \"{kind}\" does not exist."
                ));
            }
            Some(c) if c.status != "True" => missing.push(format!(
                "the status of pod readiness gate \"{kind}\" is not \"True\", but {}",
                c.status
            )),
            Some(_) => {}
        }
    }
    if missing.is_empty() {
        return Value::is_true();
    }
    Value::is_false("ReadinessGatesNotReady", missing.join(", "))
}
