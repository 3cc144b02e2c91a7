//! The replacement of a deleted pod: its claims, and the scheduler's decisions up to its binding.

use client::ObjectKey;
use k8s_openapi::api::{
    core::v1::{Pod, PodSpec, PodStatus, Volume},
    resource::v1::ResourceClaim,
};
use kube::ResourceExt;
use rules::{
    resource_claims::claim_names,
    volumes::{BIND_COMPLETED, SELECTED_NODE, claim_of, class_of_claim, volume_name, waits_for_consumer},
};
use scheduler::{
    decision::{Decision, Failure},
    devices::released,
    gang::{GangAttempt, min_count},
    simulator::Simulator,
    state::{ClusterState, pod_info::PodInfo},
};
use std::sync::Arc;

/// Decisions for one pod. Each but the last deallocates a claim, or preempts.
const MAX_DECISIONS: usize = 64;

/// The nodes with the best score, the chosen one first; and the victims of a preemption.
type Placed = (Vec<String>, Vec<Arc<PodInfo>>);

/// Removes a pod from its node, and frees its devices.
pub(super) fn release(cluster: &mut ClusterState, pod: &PodInfo) {
    cluster.remove_pod(pod.uid());
    for name in claim_names(&pod.pod) {
        let claim = cluster.devices.claim(&ObjectKey::new(pod.namespace(), name));
        write_claims(cluster, claim.and_then(|claim| released(claim, &pod.pod)));
    }
    if let Some(key) = &pod.extended_claim {
        cluster.devices.replace_claim(key, None);
    }
}

/// Counts a copy of a pod on its node while the replacement, which takes the pod's uid, is scheduled. Returns the copy. It
/// keeps the ResourceClaims that both pods name.
pub(super) fn keep_running(cluster: &mut ClusterState, pod: &PodInfo, node: &str) -> Arc<PodInfo> {
    let uid = format!("old-{}", pod.uid());
    for name in
        pod.spec().resource_claims.iter().flatten().filter_map(|claim| claim.resource_claim_name.as_deref())
    {
        let Some(mut claim) = cluster.devices.claim(&ObjectKey::new(pod.namespace(), name)).cloned() else {
            continue;
        };
        let consumers = claim.status.iter_mut().flat_map(|status| status.reserved_for.iter_mut().flatten());
        consumers
            .filter(|consumer| consumer.uid == pod.uid())
            .for_each(|consumer| consumer.uid.clone_from(&uid));
        write_claims(cluster, [claim]);
    }
    let mut copy = Pod::clone(&pod.pod);
    copy.metadata.uid = Some(uid);
    let copy = PodInfo::new(Arc::new(copy));
    cluster.put_pod(node, copy.clone());
    copy
}

/// Returns the pod as its controller creates it, with new claims for its ephemeral volumes. `next` has its requirements, if they are known.
pub(super) fn create(cluster: &mut ClusterState, old: &PodInfo, next: Option<PodSpec>) -> Arc<PodInfo> {
    let mut pod = Pod::clone(&old.pod);
    let resource_claim_statuses = pod.status.take().and_then(|status| status.resource_claim_statuses);
    pod.status = Some(PodStatus { resource_claim_statuses, ..PodStatus::default() });
    let spec = pod.spec.get_or_insert_default();
    if let Some(next) = next {
        // These differ between the pods of one template.
        *spec = PodSpec { volumes: spec.volumes.take(), hostname: spec.hostname.take(), ..next };
    }
    spec.node_name = None;
    spec.volumes.get_or_insert_default().retain(|volume| renew_claim(cluster, old, volume));
    PodInfo::new(Arc::new(pod))
}

/// Unbinds the claim of an ephemeral volume. Returns false if the new one is bound before scheduling, to an unknown volume.
fn renew_claim(cluster: &mut ClusterState, pod: &PodInfo, volume: &Volume) -> bool {
    let Some((name, true)) = claim_of(&pod.pod, volume) else { return true };
    let key = ObjectKey::new(pod.namespace(), name);
    let Some(mut claim) = cluster.storage.claim(&key).map(|claim| (**claim).clone()) else { return true };
    let waits = cluster.storage.class(class_of_claim(&claim)).is_some_and(|class| waits_for_consumer(class));
    cluster.storage.set_volume(volume_name(&claim), None, &mut cluster.nodes);
    claim.annotations_mut().retain(|key, _| key != SELECTED_NODE && key != BIND_COMPLETED);
    claim.spec.get_or_insert_default().volume_name = None;
    claim.status = None;
    cluster.storage.set_claim(&key, Some(Arc::new(claim)), &mut cluster.nodes);
    waits
}

/// Schedules one of the `waiting` pods, and counts it on its node.
///
/// # Errors
/// The reason why it stays pending.
pub(super) fn place(
    simulator: &mut Simulator,
    pod: &Arc<PodInfo>,
    waiting: &[Arc<PodInfo>],
) -> Result<Placed, String> {
    check_gang(simulator, pod, waiting)?;
    let mut preempted = Vec::new();
    for _ in 0..MAX_DECISIONS {
        let decision = simulator.decision(pod);
        let best = simulator.best_nodes(pod.pod.shared().clone());
        let node = decision.reserved_node().map(str::to_owned);
        let cluster = &mut simulator.cluster;
        match decision {
            Decision::BindVolumes { steps, .. } => {
                steps.iter().for_each(|step| _ = cluster.storage.assume(step, &mut cluster.nodes));
            }
            Decision::WriteClaims { claims, .. } => write_claims(cluster, claims),
            Decision::Preempt { victims, .. } => {
                victims.iter().for_each(|victim| release(cluster, victim));
                preempted.extend(victims);
            }
            Decision::Unschedulable(Failure { message, advice, .. }) => {
                return Err(if advice.is_empty() { message } else { advice });
            }
            Decision::Error(message) | Decision::ExtenderError(message) => return Err(message),
            Decision::Bind(_) | Decision::WaitForClaims { .. } | Decision::WaitForGang { .. } => {}
        }
        if let Some(node) = node {
            cluster.put_pod(&node, pod.clone());
            let mut others: Vec<_> = best.into_iter().filter(|other| *other != node).collect();
            others.sort();
            return Ok(([node].into_iter().chain(others).collect(), preempted));
        }
    }
    Err("it waits for its ResourceClaims".to_owned())
}

/// Checks that enough pods of the pod's gang fit at once.
fn check_gang(simulator: &mut Simulator, pod: &PodInfo, waiting: &[Arc<PodInfo>]) -> Result<(), String> {
    let Some(key) = pod.group() else { return Ok(()) };
    let group = simulator.cluster.groups.get(&key).ok_or("its PodGroup does not exist")?;
    let needed = min_count(group).saturating_sub(simulator.cluster.group_size(&key));
    let is_member =
        |own: &&Arc<PodInfo>| own.group() == pod.group() && own.scheduler_name() == pod.scheduler_name();
    let members: Vec<_> = waiting.iter().filter(is_member).cloned().collect();
    let mut attempt = GangAttempt::new(key, needed, &members);
    while let Some(member) = attempt.next_pod(&mut simulator.cluster) {
        let decision = simulator.decision(&member);
        attempt.record(&mut simulator.cluster, member, decision);
    }
    attempt.finish(&mut simulator.cluster).map(drop).map_err(|failure| failure.message)
}

fn write_claims(cluster: &mut ClusterState, claims: impl IntoIterator<Item = ResourceClaim>) {
    for claim in claims {
        cluster.devices.replace_claim(&ObjectKey::from_object(&claim), Some(Arc::new(claim)));
    }
}
