//! Number of pods to create, pods to delete, and the status.

mod replacement;

use super::rank::rank;
use crate::common::{
    api_errors::error_message,
    objects::{ClaimedObjects, claim_objects, controller_of, labels, name, owner_reference, selector, time},
    pods::{
        extra_replica_for, is_active, is_available, is_deleting, is_ready, is_terminal, next_available,
        replacement_backoff,
    },
};
use api::selector::LabelSelector;
use jiff::Timestamp;
use k8s_openapi::{
    api::{
        apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus},
        core::v1::{
            Pod, PodTemplateSpec, ReplicationController, ReplicationControllerCondition,
            ReplicationControllerStatus,
        },
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::api::ObjectMeta;
use replacement::Replacements;
use std::{sync::Arc, time::Duration};

/// Common fields of ReplicaSets and ReplicationControllers.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub meta: ObjectMeta,
    pub reference: OwnerReference,
    pub replicas: i32,
    pub min_ready_seconds: i32,
    /// Deadline of its Deployment, which limits the time that an eviction waits for a replacement.
    pub progress_deadline_seconds: Option<i32>,
    pub selector: LabelSelector,
    pub template: PodTemplateSpec,
    pub status: Status,
}

/// Status of both kinds.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Status {
    pub replicas: i32,
    pub fully_labeled: i32,
    pub ready: i32,
    pub available: i32,
    /// Only for ReplicaSets.
    pub terminating: Option<i32>,
    pub observed_generation: Option<i64>,
    pub conditions: Vec<ReplicaSetCondition>,
}

impl Owner {
    /// Returns `None` for an invalid object, which is ignored.
    pub fn from_replica_set(set: &ReplicaSet) -> Option<Self> {
        let spec = set.spec.as_ref()?;
        let status = set.status.clone().unwrap_or_default();
        Some(Self {
            meta: set.metadata.clone(),
            reference: owner_reference(set),
            replicas: spec.replicas.unwrap_or(1),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
            progress_deadline_seconds: None,
            selector: selector(&spec.selector).filter(|s| !s.is_empty())?,
            template: spec.template.clone().unwrap_or_default(),
            status: Status {
                replicas: status.replicas,
                fully_labeled: status.fully_labeled_replicas.unwrap_or(0),
                ready: status.ready_replicas.unwrap_or(0),
                available: status.available_replicas.unwrap_or(0),
                terminating: status.terminating_replicas,
                observed_generation: status.observed_generation,
                conditions: status.conditions.unwrap_or_default(),
            },
        })
    }

    /// Returns `None` for an invalid object, which is ignored.
    pub fn from_replication_controller(rc: &ReplicationController) -> Option<Self> {
        let spec = rc.spec.as_ref()?;
        let status = rc.status.clone().unwrap_or_default();
        let conditions = status.conditions.unwrap_or_default().into_iter().map(|c| ReplicaSetCondition {
            last_transition_time: c.last_transition_time,
            message: c.message,
            reason: c.reason,
            status: c.status,
            type_: c.type_,
        });
        Some(Self {
            meta: rc.metadata.clone(),
            reference: owner_reference(rc),
            replicas: spec.replicas.unwrap_or(1),
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
            progress_deadline_seconds: None,
            selector: Some(LabelSelector::from_labels(spec.selector.as_ref()?)).filter(|s| !s.is_empty())?,
            template: spec.template.clone().unwrap_or_default(),
            status: Status {
                replicas: status.replicas,
                fully_labeled: status.fully_labeled_replicas.unwrap_or(0),
                ready: status.ready_replicas.unwrap_or(0),
                available: status.available_replicas.unwrap_or(0),
                terminating: None,
                observed_generation: status.observed_generation,
                conditions: conditions.collect(),
            },
        })
    }
}

impl Status {
    pub fn into_replica_set(self) -> ReplicaSetStatus {
        ReplicaSetStatus {
            replicas: self.replicas,
            fully_labeled_replicas: Some(self.fully_labeled),
            ready_replicas: Some(self.ready),
            available_replicas: Some(self.available),
            terminating_replicas: self.terminating,
            observed_generation: self.observed_generation,
            conditions: (!self.conditions.is_empty()).then_some(self.conditions),
        }
    }

    pub fn into_replication_controller(self) -> ReplicationControllerStatus {
        let conditions = self.conditions.into_iter().map(|c| ReplicationControllerCondition {
            last_transition_time: c.last_transition_time,
            message: c.message,
            reason: c.reason,
            status: c.status,
            type_: c.type_,
        });
        ReplicationControllerStatus {
            replicas: self.replicas,
            fully_labeled_replicas: Some(self.fully_labeled),
            ready_replicas: Some(self.ready),
            available_replicas: Some(self.available),
            observed_generation: self.observed_generation,
            conditions: Some(conditions.collect()),
        }
    }
}

/// Planned actions for one owner.
#[derive(Debug)]
pub(crate) struct Plan {
    pub claimed: ClaimedObjects<Pod>,
    /// Number of pods to create.
    pub create: usize,
    /// Pods to delete.
    pub delete: Vec<Arc<Pod>>,
    /// Pods to evict, because their replacements are available.
    pub evict: Vec<Arc<Pod>>,
    /// Pods that no longer wait for a replacement.
    pub unmark: Vec<Arc<Pod>>,
    /// Time until the plan changes, as when a ready pod becomes available.
    pub again_after: Option<Duration>,
    /// Counts of the current pods, before any creation or deletion.
    counted: Status,
}

/// Plans the actions for `owner`, given the pods that it may claim, and the pods `related` to it (those of all
/// ReplicaSets of its Deployment, including its own).
pub(crate) fn plan(owner: &Owner, candidates: &[Arc<Pod>], related: &[Arc<Pod>], now: Timestamp) -> Plan {
    let running: Vec<Arc<Pod>> = candidates.iter().filter(|pod| !is_terminal(pod)).cloned().collect();
    let mut claimed = claim_objects(&owner.meta, &owner.selector, &running);
    let terminating = claimed.owned.iter().filter(|pod| is_deleting(pod)).count() as i32;
    claimed.owned.retain(|pod| is_active(pod));
    claimed.release.retain(|pod| is_active(pod));
    let active = &claimed.owned;
    let counted = count(owner, active, terminating, now);
    let desired = usize::try_from(owner.replicas).unwrap_or(0);
    let is_own = |pod: &Pod| controller_of(&pod.metadata).is_some_and(|by| by.uid == owner.reference.uid);
    let backoffs: Vec<Duration> =
        candidates.iter().filter(|pod| is_own(pod)).filter_map(|pod| replacement_backoff(pod, now)).collect();
    let mut create = 0;
    let mut replacements = Replacements::default();
    if owner.meta.deletion_timestamp.is_none() {
        let mut ranked = rank(active, related, now);
        // The node controller has added such a pod, and deletes it or its original (`node/failover/mod.rs`).
        let is_original = |original: &str| active.iter().any(|pod| name(&pod.metadata) == original);
        ranked.retain(|pod| {
            owner.reference.kind != "ReplicaSet" || !extra_replica_for(pod).is_some_and(is_original)
        });
        replacements = replacement::plan(owner, ranked, now);
        create = desired.saturating_sub(replacements.counted + backoffs.len());
    }
    let Replacements { surplus: delete, evict, unmark, again_after, .. } = replacements;
    let waiting =
        active.iter().filter(|pod| !is_available(pod, owner.min_ready_seconds, now)).map(|pod| &**pod);
    let again_after = next_available(waiting, owner.min_ready_seconds, now)
        .into_iter()
        .chain(backoffs)
        .chain(again_after)
        .min();
    Plan { claimed, create, delete, evict, unmark, again_after, counted }
}

fn count(owner: &Owner, active: &[Arc<Pod>], terminating: i32, now: Timestamp) -> Status {
    let template = owner.template.metadata.clone().unwrap_or_default();
    let template = LabelSelector::from_labels(labels(&template));
    let number = |keep: &dyn Fn(&Pod) -> bool| active.iter().filter(|pod| keep(pod)).count() as i32;
    Status {
        replicas: active.len() as i32,
        fully_labeled: number(&|pod| template.matches_labels(labels(&pod.metadata))),
        ready: number(&is_ready),
        available: number(&|pod| is_available(pod, owner.min_ready_seconds, now)),
        terminating: Some(terminating),
        observed_generation: owner.meta.generation,
        conditions: owner.status.conditions.clone(),
    }
}

impl Plan {
    /// Returns the status to write, given the error of the plan's execution, if any; `None` if it is unchanged.
    pub fn status(&self, owner: &Owner, failure: Option<&kube::Error>, now: Timestamp) -> Option<Status> {
        let mut status = self.counted.clone();
        if owner.reference.kind == "ReplicationController" {
            status.terminating = None;
        }
        let known = status.conditions.iter().any(|c| c.type_ == "ReplicaFailure");
        match failure {
            None => status.conditions.retain(|c| c.type_ != "ReplicaFailure"),
            Some(error) if !known => {
                let reason = if self.create > 0 { "FailedCreate" } else { "FailedDelete" };
                status.conditions.push(ReplicaSetCondition {
                    type_: "ReplicaFailure".into(),
                    status: "True".into(),
                    reason: Some(reason.into()),
                    message: Some(error_message(error)),
                    last_transition_time: time(now),
                });
            }
            Some(_) => {}
        }
        (status != owner.status).then_some(status)
    }
}

#[cfg(test)]
mod tests;
