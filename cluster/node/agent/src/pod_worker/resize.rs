//! Writes a pod's allocated resources to the cgroups of its running containers, and restores them after changes by
//! other programs.

use k8s_openapi::api::core::v1::Container;
use runtime::{Resources, Runtime};

use crate::containers::container_spec;
use crate::pod::spec;
use crate::pod::state::{PodState, Run};

/// Updates the cgroups of the pod and of `containers` (index and id). The pod's cgroup allows the larger of the old and
/// new limits while its containers change.
pub async fn apply(
    runtime: &Runtime,
    state: &PodState,
    containers: &[(usize, String)],
) -> Result<(), String> {
    let uid = state.uid();
    let old = container_spec::pod_resources(&state.resize.applied.put_into(&state.pod));
    let new = container_spec::pod_resources(&state.pod);
    check_usage(runtime, state, containers, &old, &new)?;
    runtime.update_sandbox(uid, &larger(&old, &new)).map_err(|e| e.to_string())?;
    for (i, id) in containers {
        let limits = container_spec::resources(&state.pod, &state.containers[*i].spec);
        runtime.update_resources(id, limits).await.map_err(|e| e.to_string())?;
    }
    runtime.update_sandbox(uid, &new).map_err(|e| e.to_string())
}

/// Restores the limits of the pod and its running containers, unless a resize is in progress.
pub fn repair(runtime: &Runtime, state: &PodState) {
    let resize = &state.resize;
    if !state.is_live() || resize.applying || resize.in_progress.is_some() || resize.requested.is_some() {
        return;
    }
    let of_pod = runtime.repair_sandbox(state.uid(), container_spec::pod_resources(&state.pod));
    let of_containers = state.containers.iter().filter_map(|c| {
        let Run::Running(instance) = &c.run else { return None };
        Some(runtime.repair_container(&instance.id, &container_spec::resources(&state.pod, &c.spec)))
    });
    for repaired in [of_pod].into_iter().chain(of_containers) {
        match repaired {
            Ok(false) => {}
            Ok(true) => tracing::info!(pod = %spec::display(&state.pod), "cgroup had other limits: restored"),
            // The sandbox or container may not exist yet, or have just ended.
            Err(error) => tracing::debug!(pod = %spec::display(&state.pod), %error, "cgroup not checked"),
        }
    }
}

fn larger(a: &Resources, b: &Resources) -> Resources {
    Resources {
        cpu_shares: a.cpu_shares.max(b.cpu_shares),
        cpu_quota: a.cpu_quota.zip(b.cpu_quota).map(|(a, b)| a.max(b)),
        cpu_period: a.cpu_period.or(b.cpu_period),
        memory_limit: a.memory_limit.zip(b.memory_limit).map(|(a, b)| a.max(b)),
        ..Resources::default()
    }
}

/// Rejects a memory limit below the current usage: the kernel would kill processes to enforce it.
fn check_usage(
    runtime: &Runtime,
    state: &PodState,
    containers: &[(usize, String)],
    old: &Resources,
    new: &Resources,
) -> Result<(), String> {
    let mut errors = Vec::new();
    let mut check = |name: String, old: Option<u64>, new: Option<u64>, used: u64| {
        if let Some(limit) = new.filter(|limit| old.is_none_or(|old| *limit < old) && used >= *limit) {
            errors.push(format!(
                "attempting to set {name} memory limit ({limit}) below current usage ({used})"
            ));
        }
    };
    if let Ok(stats) = runtime.sandbox_stats(state.uid()) {
        check("pod".to_owned(), old.memory_limit, new.memory_limit, stats.memory_usage);
    }
    for (i, id) in containers {
        let c = &state.containers[*i];
        let mut before = Container::clone(&c.spec);
        before.resources = Some(c.enacted.clone());
        let limit = |c: &Container| container_spec::resources(&state.pod, c).memory_limit;
        // A container that has just ended uses no memory.
        if let Ok(stats) = runtime.stats(id) {
            let name = format!("container \"{}\"", c.name());
            check(name, limit(&before), limit(&c.spec), stats.memory_usage);
        }
    }
    match errors.as_slice() {
        [] => Ok(()),
        [one] => Err(format!("cannot decrease memory limits: {one}")),
        more => Err(format!("cannot decrease memory limits: [{}]", more.join(", "))),
    }
}
