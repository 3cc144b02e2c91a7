//! Next step of a Deployment.

use super::{
    revision::{annotate, annotate_size, is_earlier_roll, new_replica_set, revision_of, split_by_template},
    rollout::{
        Sizes, desired, is_recreate, is_scaling_event, max_replicas, scale_down_old, scale_proportionally,
        scale_up_new, size,
    },
    status,
};
use crate::common::{
    objects::{ClaimedObjects, claim_objects, name, selector, uid},
    pods::is_terminal,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{Deployment, DeploymentStatus, ReplicaSet},
    core::v1::Pod,
};
use std::{sync::Arc, time::Duration};

/// Input of a decision.
pub(crate) struct Snapshot<'a> {
    pub deployment: &'a Deployment,
    /// ReplicaSets that the Deployment controls or may adopt.
    pub replica_sets: &'a [Arc<ReplicaSet>],
    /// Returns the pods of a ReplicaSet, by its uid.
    pub owned_pods: &'a (dyn Fn(&str) -> Vec<Arc<Pod>> + Sync),
}

/// ReplicaSet to write.
#[derive(Debug)]
pub(crate) struct Update {
    pub set: ReplicaSet,
    /// Message of the event `ScalingReplicaSet`, if the size changes.
    pub event: Option<String>,
}

/// Planned actions, executed in this order.
#[derive(Debug)]
pub(crate) struct Plan {
    pub claimed: ClaimedObjects<ReplicaSet>,
    /// ReplicaSet of a new revision.
    pub create: Option<ReplicaSet>,
    pub update: Vec<Update>,
    /// Revisions beyond the history limit.
    pub delete: Vec<Arc<ReplicaSet>>,
    /// Revision to store in the Deployment's annotation.
    pub revision: Option<String>,
    pub status: Option<DeploymentStatus>,
    /// Time until the progress deadline.
    pub again_after: Option<Duration>,
}

impl Plan {
    /// Returns whether the step adds pods to the ReplicaSets `before`.
    pub fn grows(&self, before: &[Arc<ReplicaSet>]) -> bool {
        let mut written = self.create.iter().chain(self.update.iter().map(|update| &update.set));
        written.any(|set| {
            let old = before.iter().find(|old| old.metadata.name == set.metadata.name);
            size(set) > old.map_or(0, |old| size(old))
        })
    }
}

/// Plans the next step; `None` for a Deployment with an empty selector.
pub(crate) fn plan(snapshot: &Snapshot, now: Timestamp) -> Option<Plan> {
    let deployment = snapshot.deployment;
    let selector = selector(&deployment.spec.as_ref()?.selector).filter(|s| !s.is_empty())?;
    let claimed = claim_objects(&deployment.metadata, &selector, snapshot.replica_sets);
    let (new, old) = split_by_template(deployment, &claimed.owned);
    let status = deployment.status.clone().unwrap_or_default();
    let mut step = Step {
        snapshot,
        now,
        new,
        old,
        create: None,
        update: Vec::new(),
        delete: Vec::new(),
        status,
        is_rollout: false,
    };
    let mut revision = None;
    if deployment.metadata.deletion_timestamp.is_none() {
        status::update_paused(deployment, &mut step.status, now);
        revision = step.advance();
    }
    let mut status = status::count(deployment, step.new.as_ref(), &step.all(), &step.status, now);
    if step.is_rollout {
        status::update_progress(deployment, step.new.as_ref(), &step.all(), &mut status, now);
    }
    let again_after = status::time_until_deadline(deployment, &status, now).filter(|_| step.is_rollout);
    Some(Plan {
        claimed,
        create: step.create,
        update: step.update,
        delete: step.delete,
        revision,
        status: (Some(&status) != deployment.status.as_ref()).then_some(status),
        again_after,
    })
}

/// Step under construction.
struct Step<'a> {
    snapshot: &'a Snapshot<'a>,
    now: Timestamp,
    /// ReplicaSet of the current template; it may not have been created yet.
    new: Option<Arc<ReplicaSet>>,
    /// Other ReplicaSets, oldest first.
    old: Vec<Arc<ReplicaSet>>,
    create: Option<ReplicaSet>,
    update: Vec<Update>,
    delete: Vec<Arc<ReplicaSet>>,
    status: DeploymentStatus,
    /// Part of a rollout, which the condition Progressing reports.
    is_rollout: bool,
}

impl Step<'_> {
    fn all(&self) -> Vec<Arc<ReplicaSet>> {
        self.new.iter().chain(&self.old).cloned().collect()
    }

    /// Plans the step; returns the revision to store in the Deployment's annotation, if it changes.
    fn advance(&mut self) -> Option<String> {
        let deployment = self.snapshot.deployment;
        let paused = deployment.spec.as_ref().and_then(|spec| spec.paused).unwrap_or(false);
        if paused || is_scaling_event(deployment, &self.all()) {
            let revision = self.update_new_replica_set();
            let sizes = scale_proportionally(deployment, self.new.as_ref(), &self.old);
            self.scale(&sizes);
            if paused {
                self.clean_up(|_| true);
            }
            return revision;
        }
        self.is_rollout = true;
        if is_recreate(deployment) { self.recreate() } else { self.rolling_update() }
    }

    fn rolling_update(&mut self) -> Option<String> {
        let revision = self.update_new_replica_set().or_else(|| self.create_new_replica_set());
        let deployment = self.snapshot.deployment;
        let Some(new) = self.new.clone() else { return revision };
        let grown = scale_up_new(deployment, &self.all(), size(&new));
        if grown != size(&new) && self.create.is_none() {
            self.scale(&Sizes::from([(name(&new.metadata).to_owned(), grown)]));
            return revision;
        }
        let shrunk = scale_down_old(deployment, &new, &self.old);
        if self.create.is_none() && !shrunk.is_empty() {
            self.scale(&shrunk);
            return revision;
        }
        self.clean_up_rollout();
        revision
    }

    fn recreate(&mut self) -> Option<String> {
        let revision = self.update_new_replica_set();
        let down: Sizes = self
            .old
            .iter()
            .filter(|set| size(set) > 0)
            .map(|set| (name(&set.metadata).to_owned(), 0))
            .collect();
        if !down.is_empty() {
            self.scale(&down);
            return revision;
        }
        let running = |set: &Arc<ReplicaSet>| {
            status::actual(set) > 0
                || (self.snapshot.owned_pods)(uid(&set.metadata)).iter().any(|pod| !is_terminal(pod))
        };
        if self.old.iter().any(running) {
            return revision;
        }
        let revision = revision.or_else(|| self.create_new_replica_set());
        if let Some(new) = self.new.clone()
            && size(&new) != desired(self.snapshot.deployment)
        {
            self.scale(&Sizes::from([(name(&new.metadata).to_owned(), desired(self.snapshot.deployment))]));
        }
        self.clean_up_rollout();
        revision
    }

    fn next_revision(&self) -> i64 {
        self.old.iter().map(|set| revision_of(&set.metadata)).max().unwrap_or(0) + 1
    }

    /// Updates the annotations of an existing new ReplicaSet.
    fn update_new_replica_set(&mut self) -> Option<String> {
        let deployment = self.snapshot.deployment;
        let new = self.new.clone()?;
        let mut set = (*new).clone();
        let min_ready = deployment.spec.as_ref().and_then(|spec| spec.min_ready_seconds);
        let mut changed = annotate(&mut set, deployment, self.next_revision());
        if let Some(spec) = &mut set.spec
            && spec.min_ready_seconds.unwrap_or(0) != min_ready.unwrap_or(0)
        {
            spec.min_ready_seconds = min_ready;
            changed = true;
        }
        if changed {
            self.update_set(set.clone(), None);
        }
        if status::deadline(deployment).is_some() && status::lacks_progress_of(&self.status, &set) {
            let message = format!("Found new replica set {:?}", name(&set.metadata));
            status::set(&mut self.status, "Progressing", "True", "FoundNewReplicaSet", &message, self.now);
        }
        let revision = revision_of(&set.metadata);
        (revision != revision_of(&deployment.metadata)).then(|| revision.to_string())
    }

    /// Creates the ReplicaSet of a new revision if there is none.
    fn create_new_replica_set(&mut self) -> Option<String> {
        if self.new.is_some() {
            return None;
        }
        let deployment = self.snapshot.deployment;
        let revision = self.next_revision();
        let mut set = new_replica_set(deployment, revision);
        if let Some(spec) = &mut set.spec {
            spec.replicas = Some(scale_up_new(deployment, &self.old, 0));
        }
        annotate_size(&mut set, desired(deployment), max_replicas(deployment));
        if status::deadline(deployment).is_some() {
            let message = format!("Created new replica set {:?}", name(&set.metadata));
            status::set(&mut self.status, "Progressing", "True", "NewReplicaSetCreated", &message, self.now);
        }
        self.new = Some(Arc::new(set.clone()));
        self.create = Some(set);
        Some(revision.to_string())
    }

    /// Sets new sizes, and the size of the Deployment for which they were calculated.
    fn scale(&mut self, sizes: &Sizes) {
        let deployment = self.snapshot.deployment;
        for set in self.all() {
            let Some(to) = sizes.get(name(&set.metadata)).copied() else { continue };
            let from = size(&set);
            let mut set = (*set).clone();
            let annotated = annotate_size(&mut set, desired(deployment), max_replicas(deployment));
            if from == to && !annotated {
                continue;
            }
            if let Some(spec) = &mut set.spec {
                spec.replicas = Some(to);
            }
            let direction = if to > from { "up" } else { "down" };
            let event = (from != to).then(|| {
                format!("Scaled {direction} replica set {} from {from} to {to}", name(&set.metadata))
            });
            self.update_set(set, event);
        }
    }

    fn update_set(&mut self, set: ReplicaSet, event: Option<String>) {
        let same = |other: &ReplicaSet| uid(&other.metadata) == uid(&set.metadata);
        let shared = Arc::new(set.clone());
        for known in self.new.iter_mut().chain(self.old.iter_mut()) {
            if same(known) {
                *known = shared.clone();
            }
        }
        match self.update.iter_mut().find(|update| same(&update.set)) {
            Some(update) => {
                update.event = event.or(update.event.take());
                update.set = set;
            }
            None => self.update.push(Update { set, event }),
        }
    }

    fn clean_up_rollout(&mut self) {
        let deployment = self.snapshot.deployment;
        let status = status::count(deployment, self.new.as_ref(), &self.all(), &self.status, self.now);
        let is_complete = status::is_complete(deployment, &status);
        // An incomplete rollout keeps the revisions for a rollback. Those of stuck rolls are all alike, and would pile up.
        self.clean_up(|set| is_complete || is_earlier_roll(set, deployment));
    }

    /// Deletes the oldest revisions beyond the limit that have no pods any more, among those that `counts` selects.
    fn clean_up(&mut self, counts: impl Fn(&ReplicaSet) -> bool) {
        let limit = self.snapshot.deployment.spec.as_ref().and_then(|spec| spec.revision_history_limit);
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { return };
        let mut old: Vec<_> =
            self.old.iter().filter(|set| set.metadata.deletion_timestamp.is_none() && counts(set)).collect();
        old.sort_by_key(|set| revision_of(&set.metadata));
        let surplus = old.len().saturating_sub(limit);
        let idle = |set: &ReplicaSet| {
            let status = set.status.clone().unwrap_or_default();
            status.replicas == 0 && size(set) == 0 && status.observed_generation >= set.metadata.generation
        };
        self.delete = old.into_iter().take(surplus).filter(|set| idle(set)).cloned().collect();
    }
}

#[cfg(test)]
mod tests;
