//! Next pod to create, replace or delete, by ordinal.

use super::{
    claims::{RetentionPolicy, cancels_deletion, claim_name, new_claim},
    identity::{POD_NAME_LABEL, claim_templates, identity_labels, ordinal},
};
use crate::{
    common::{
        objects::{
            ClaimedObjects, Labels, claim_objects, controller_of, labels, name, namespace, owner_reference,
            scaled_value, selector,
        },
        pods::{self, is_available, is_deleting, is_ready, is_terminal, next_available, phase},
    },
    workloads::revisions::HASH_LABEL,
};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::{StatefulSet, StatefulSetStatus},
    core::v1::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume},
};
use rules::rolls::stamp;
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Names of the two revisions of a rollout (equal if there is none), and the older template.
pub(crate) struct Revisions {
    pub current: String,
    pub current_template: PodTemplateSpec,
    pub update: String,
}

pub(crate) struct Snapshot<'a> {
    pub set: &'a StatefulSet,
    /// Pods that the set controls or may adopt.
    pub pods: &'a [Arc<Pod>],
    /// Finds volume claims of the namespace by name.
    pub claims: &'a (dyn Fn(&str) -> Option<Arc<PersistentVolumeClaim>> + Sync),
    pub revisions: Revisions,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub claimed: ClaimedObjects<Pod>,
    /// Missing claims of pods, each with the name of its pod.
    pub volumes: Vec<(PersistentVolumeClaim, String)>,
    /// Claims whose owners change, each with the name of its pod unless that is surplus. To be written before pods are deleted.
    pub updated_volumes: Vec<(PersistentVolumeClaim, Option<String>)>,
    /// Reasons and messages of events.
    pub warnings: Vec<(&'static str, String)>,
    /// Adopted pods without the labels of their identity, with those labels.
    pub unlabelled: Vec<(Arc<Pod>, Labels)>,
    pub create: Vec<Pod>,
    pub delete: Vec<Arc<Pod>>,
    pub status: Option<StatefulSetStatus>,
    /// Names of revisions that pods use.
    pub revisions_in_use: BTreeSet<String>,
    pub again_after: Option<Duration>,
}

/// Plans the next step; `None` for an invalid StatefulSet.
pub(crate) fn plan(snapshot: &Snapshot, now: Timestamp) -> Option<Plan> {
    let set = snapshot.set;
    let spec = set.spec.as_ref()?;
    let selector = selector(&spec.selector).filter(|s| !s.is_empty())?;
    let mut claimed = claim_objects(&set.metadata, &selector, snapshot.pods);
    if set.metadata.deletion_timestamp.is_none() {
        let is_misnamed =
            |pod: &&Arc<Pod>| ordinal(set, pod).is_none() && controller_of(&pod.metadata).is_some();
        claimed.release.extend(claimed.owned.iter().filter(is_misnamed).cloned());
    }
    claimed.owned.retain(|pod| ordinal(set, pod).is_some());
    claimed.adopt.retain(|pod| ordinal(set, pod).is_some());
    let by_ordinal: BTreeMap<i32, Arc<Pod>> =
        claimed.owned.iter().filter_map(|pod| Some((ordinal(set, pod)?, pod.clone()))).collect();
    let step = Step::new(snapshot, by_ordinal, now);
    let again_after = next_available(claimed.owned.iter().map(|pod| &**pod), step.min_ready, now);
    let mut create = Vec::new();
    let mut delete = Vec::new();
    let mut volumes = Vec::new();
    let mut updated_volumes = Vec::new();
    let mut warnings = Vec::new();
    if set.metadata.deletion_timestamp.is_none() {
        step.plan_pods(&mut create, &mut delete);
        warnings = step.warnings(&create);
        create.retain(|number| !step.has_terminating_claim(*number));
        volumes = step.missing_claims(&create);
        updated_volumes = step.claims_with_other_owners();
    }
    let status = step.status(&delete);
    Some(Plan {
        warnings,
        volumes,
        updated_volumes,
        unlabelled: step.unlabelled_pods(),
        create: create.into_iter().map(|ordinal| step.new_pod(ordinal)).collect(),
        delete,
        status: (set.status.as_ref() != Some(&status)).then_some(status),
        revisions_in_use: revisions_in_use(&claimed.owned, &snapshot.revisions),
        claimed,
        again_after,
    })
}

fn revisions_in_use(pods: &[Arc<Pod>], revisions: &Revisions) -> BTreeSet<String> {
    let of_pods = pods.iter().filter_map(|pod| labels(&pod.metadata).get(HASH_LABEL).cloned());
    of_pods.chain([revisions.current.clone(), revisions.update.clone()]).collect()
}

fn revision_of(pod: &Pod) -> &str {
    labels(&pod.metadata).get(HASH_LABEL).map_or("", String::as_str)
}

fn is_running_and_ready(pod: &Pod) -> bool {
    phase(pod) == "Running" && is_ready(pod)
}

struct Step<'a> {
    snapshot: &'a Snapshot<'a>,
    pods: BTreeMap<i32, Arc<Pod>>,
    now: Timestamp,
    /// First ordinal, and the one after the last.
    first: i32,
    end: i32,
    /// Pods from this ordinal on should have the new revision.
    partition: i32,
    /// Missing pods from this ordinal on are created with the new revision.
    first_updated: i32,
    /// Strategy `OnDelete`: pods of another revision are replaced only after a user deleted them.
    is_on_delete: bool,
    in_order: bool,
    min_ready: i32,
}

impl<'a> Step<'a> {
    fn new(snapshot: &'a Snapshot<'a>, pods: BTreeMap<i32, Arc<Pod>>, now: Timestamp) -> Self {
        let spec = snapshot.set.spec.clone().unwrap_or_default();
        let first = spec.ordinals.and_then(|o| o.start).unwrap_or(0);
        let strategy = spec.update_strategy.unwrap_or_default();
        let is_on_delete = strategy.type_.as_deref() == Some("OnDelete");
        // Without `rollingUpdate`, the pods that a rollout has not reached return with the current revision.
        let status =
            snapshot.set.status.as_ref().filter(|_| !is_on_delete && strategy.rolling_update.is_none());
        let not_reached = status.and_then(|status| status.current_replicas);
        // The partition counts pods, regardless of the first ordinal.
        let partition = strategy.rolling_update.and_then(|rolling| rolling.partition).unwrap_or(0);
        Self {
            snapshot,
            pods,
            now,
            first,
            end: first.saturating_add(spec.replicas.unwrap_or(1)),
            partition: first.saturating_add(partition),
            first_updated: first.saturating_add(not_reached.unwrap_or(partition)),
            is_on_delete,
            in_order: spec.pod_management_policy.as_deref() != Some("Parallel"),
            min_ready: spec.min_ready_seconds.unwrap_or(0),
        }
    }

    /// Returns whether the set has a pod with this ordinal.
    fn is_wanted(&self, number: i32) -> bool {
        (self.first..self.end).contains(&number)
    }

    /// Returns whether the pod is available and not being deleted.
    fn is_available_pod(&self, pod: &Pod) -> bool {
        is_running_and_ready(pod) && !is_deleting(pod) && is_available(pod, self.min_ready, self.now)
    }

    /// Plans one step: create missing pods from the first ordinal up, delete surplus ones and replace old ones
    /// from the last down.
    fn plan_pods(&self, create: &mut Vec<i32>, delete: &mut Vec<Arc<Pod>>) {
        let burst = LazyCell::new(|| {
            pods::burst_size(&(&self.snapshot.set.spec, &self.snapshot.revisions.current_template))
        });
        for number in self.first..self.end {
            let waits = match self.pods.get(&number) {
                // Creating these triggers the next reconciliation.
                None if !create.is_empty() && create.len() >= *burst => return,
                None => {
                    create.push(number);
                    true
                }
                Some(pod)
                    if (is_terminal(pod) || self.blocks_next_roll(number, pod)) && !is_deleting(pod) =>
                {
                    delete.push(pod.clone());
                    true
                }
                Some(pod) => !self.is_available_pod(pod),
            };
            if waits && self.in_order {
                return;
            }
        }
        if self.scale_down(delete) && !self.is_on_delete {
            self.update(delete);
        }
    }

    /// Returns whether the pod is a failing one of an unfinished roll for a change of configuration, which another roll has
    /// replaced. Ordered pod management would wait for it forever, although the configuration has been corrected.
    /// A pod that is only unready stays: it may be a database in recovery.
    fn blocks_next_roll(&self, number: i32, pod: &Pod) -> bool {
        let wanted = self.snapshot.set.spec.as_ref().and_then(|spec| stamp(spec.template.metadata.as_ref()?));
        let finished = self.snapshot.revisions.current_template.metadata.as_ref().and_then(stamp);
        let is_replaced = wanted.is_some() && ![None, wanted, finished].contains(&stamp(&pod.metadata));
        let is_old = revision_of(pod) != self.snapshot.revisions.update;
        is_replaced
            && is_old
            && self.in_order
            && !self.is_on_delete
            && number >= self.partition
            && !is_ready(pod)
            && pods::cannot_start(pod)
    }

    /// Deletes pods with surplus ordinals, the last first. With ordered pod management, one at a time; an
    /// unavailable pod is deleted only if no earlier one is unavailable. Returns whether there is nothing to wait
    /// for.
    fn scale_down(&self, delete: &mut Vec<Arc<Pod>>) -> bool {
        let surplus = || self.pods.iter().filter(|(number, _)| !self.is_wanted(**number));
        // With ordered pod management, all other pods are available at this point.
        let broken = surplus().find(|(_, pod)| !self.is_available_pod(pod)).map(|(number, _)| *number);
        for (number, pod) in surplus().rev() {
            let can_delete = !self.in_order || self.is_available_pod(pod) || broken == Some(*number);
            if can_delete && !is_deleting(pod) {
                delete.push(pod.clone());
            }
            if self.in_order {
                return false;
            }
        }
        true
    }

    /// Replaces pods of other revisions, the last first. It waits while the maximum number of unavailable pods is
    /// being updated, but not for broken pods of old revisions: replacing those repairs them.
    fn update(&self, delete: &mut Vec<Arc<Pod>>) {
        let strategy = self.snapshot.set.spec.as_ref().and_then(|spec| spec.update_strategy.clone());
        let limit = strategy.and_then(|s| s.rolling_update).and_then(|rolling| rolling.max_unavailable);
        let limit = limit.map_or(1, |limit| scaled_value(&limit, self.end - self.first, false).max(1));
        let is_available = |number: &i32| self.pods.get(number).is_some_and(|pod| self.is_available_pod(pod));
        let mut unavailable = (self.first..self.end).filter(|number| !is_available(number)).count();
        let mut updating = 0;
        for number in (self.first.max(self.partition)..self.end).rev() {
            let old = self.pods.get(&number).filter(|pod| {
                revision_of(pod) != self.snapshot.revisions.update && !is_deleting(pod) && !is_terminal(pod)
            });
            match old {
                None if is_available(&number) => continue,
                None => {}
                Some(_) if is_available(&number) && updating > 0 && unavailable >= limit as usize => return,
                Some(pod) => {
                    unavailable += usize::from(is_available(&number));
                    delete.push(pod.clone());
                }
            }
            updating += 1;
            if updating >= limit {
                return;
            }
        }
    }

    /// Returns the claims of one pod: their templates and names.
    fn claims(&self, number: i32) -> impl Iterator<Item = (&PersistentVolumeClaim, String)> {
        let set = self.snapshot.set;
        claim_templates(set).map(move |template| (template, claim_name(set, template, number)))
    }

    /// Returns the existing claims of one pod.
    fn existing_claims(&self, number: i32) -> impl Iterator<Item = Arc<PersistentVolumeClaim>> {
        self.claims(number).filter_map(|(_, claim_name)| (self.snapshot.claims)(&claim_name))
    }

    /// Returns whether a claim of the pod is being deleted, or will be with an earlier pod. The pod cannot start with
    /// it: the next claim must be created first.
    fn has_terminating_claim(&self, number: i32) -> bool {
        let policy = RetentionPolicy::new(self.snapshot.set);
        let pod_name = format!("{}-{number}", name(&self.snapshot.set.metadata));
        self.existing_claims(number).any(|claim| {
            claim.metadata.deletion_timestamp.is_some() || policy.is_deleted_soon(&claim, &pod_name)
        })
    }

    /// Returns the missing claims of new pods, and of pending pods whose claim was deleted.
    fn missing_claims(&self, create: &[i32]) -> Vec<(PersistentVolumeClaim, String)> {
        let set = self.snapshot.set;
        let waits = |pod: &Pod| phase(pod) == "Pending" && !is_deleting(pod);
        let waiting = self.pods.iter().filter(|(number, pod)| self.is_wanted(**number) && waits(pod));
        let numbers = create.iter().chain(waiting.map(|(number, _)| number));
        let claims = numbers.flat_map(|number| self.claims(*number).map(move |claim| (number, claim)));
        claims
            .filter(|(_, (_, claim_name))| (self.snapshot.claims)(claim_name).is_none())
            .map(|(number, (template, claim_name))| {
                (new_claim(set, template, claim_name), format!("{}-{number}", name(&set.metadata)))
            })
            .collect()
    }

    /// Returns the pods without the labels of their identity.
    fn unlabelled_pods(&self) -> Vec<(Arc<Pod>, Labels)> {
        let has_name = |pod: &Pod| labels(&pod.metadata).get(POD_NAME_LABEL) == pod.metadata.name.as_ref();
        let unlabelled = self.pods.iter().filter(|(_, pod)| !has_name(pod) && !is_deleting(pod));
        let is_deleted = self.snapshot.set.metadata.deletion_timestamp.is_some();
        let with_labels =
            |(number, pod): (&i32, &Arc<Pod>)| (pod.clone(), identity_labels(name(&pod.metadata), *number));
        unlabelled.filter(|_| !is_deleted).map(with_labels).collect()
    }

    /// Returns the claims of existing pods whose owners differ from the retention policy. Ordered pod management stops at
    /// the first unavailable pod, except for changes that save a claim.
    fn claims_with_other_owners(&self) -> Vec<(PersistentVolumeClaim, Option<String>)> {
        let set = self.snapshot.set;
        let policy = RetentionPolicy::new(set);
        let is_unavailable =
            |number: &i32| self.pods.get(number).is_none_or(|pod| !self.is_available_pod(pod));
        let stop = (self.first..self.end).find(is_unavailable).filter(|_| self.in_order);
        let mut changes = Vec::new();
        for (&number, pod) in &self.pods {
            let is_wanted = self.is_wanted(number);
            let is_reached = stop.is_none_or(|stop| {
                is_wanted && (number < stop || (number == stop && phase(pod) == "Pending"))
            });
            for claim in self.existing_claims(number) {
                let updated = policy.update_owners(&claim, set, pod, !is_wanted);
                if let Some(updated) =
                    updated.filter(|updated| is_reached || cancels_deletion(&claim, updated))
                {
                    changes.push((updated, pod.metadata.name.clone().filter(|_| is_wanted)));
                }
            }
        }
        changes
    }

    /// Returns the warnings about the claims of missing and pending pods.
    fn warnings(&self, missing: &[i32]) -> Vec<(&'static str, String)> {
        let set = self.snapshot.set;
        let set_name = name(&set.metadata);
        let mut warnings = Vec::new();
        for number in missing {
            for claim in
                self.existing_claims(*number).filter(|claim| claim.metadata.deletion_timestamp.is_some())
            {
                let message = format!(
                    "Create Pod {set_name}-{number} in StatefulSet {set_name} failed error: pvc {} is being deleted",
                    name(&claim.metadata)
                );
                warnings.push(("FailedCreate", message));
            }
        }
        let policy = RetentionPolicy::new(set);
        for (number, pod) in self.pods.iter().filter(|(_, pod)| phase(pod) == "Pending") {
            for claim in self.existing_claims(*number).filter(|claim| policy.has_conflict(claim, set, pod)) {
                // The spelling is that of Kubernetes.
                let message = format!(
                    "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, \
                     the retention policy is ignored for this claim",
                    name(&claim.metadata)
                );
                warnings.push(("ConflictingController", message));
            }
        }
        warnings
    }

    fn status(&self, delete: &[Arc<Pod>]) -> StatefulSetStatus {
        let set = self.snapshot.set;
        let old = set.status.clone().unwrap_or_default();
        let revisions = &self.snapshot.revisions;
        let desired = self.end - self.first;
        let number = |keep: &dyn Fn(&Pod) -> bool| self.pods.values().filter(|pod| keep(pod)).count() as i32;
        let positive = |n: i32| (n != 0).then_some(n);
        let of = |revision: &str| number(&|pod| revision_of(pod) == revision && !is_deleting(pod));
        let ready = number(&is_running_and_ready);
        let mut current = revisions.current.clone();
        let updated = of(&revisions.update);
        if !self.is_on_delete && updated == desired && ready == desired && self.pods.len() as i32 == desired {
            current.clone_from(&revisions.update);
        }
        // A replaced pod may be gone before the next step. If it still counted, it would return with the current revision.
        let replaced = delete
            .iter()
            .filter(|pod| current != revisions.update && revision_of(pod) == current && !is_terminal(pod))
            .count();
        StatefulSetStatus {
            replicas: self.pods.len() as i32,
            ready_replicas: positive(ready),
            available_replicas: Some(number(&|pod| {
                is_running_and_ready(pod) && is_available(pod, self.min_ready, self.now)
            })),
            current_replicas: positive(of(&current) - replaced as i32),
            updated_replicas: positive(updated),
            current_revision: Some(current),
            update_revision: Some(revisions.update.clone()),
            observed_generation: set.metadata.generation,
            collision_count: Some(old.collision_count.unwrap_or(0)),
            conditions: old.conditions,
        }
    }

    fn new_pod(&self, number: i32) -> Pod {
        let set = self.snapshot.set;
        let revisions = &self.snapshot.revisions;
        let is_new = number >= self.first_updated || revisions.current == revisions.update;
        let template = match is_new {
            true => set.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default(),
            false => revisions.current_template.clone(),
        };
        let revision = if is_new { &revisions.update } else { &revisions.current };
        let pod_name = format!("{}-{number}", name(&set.metadata));
        let mut pod = pods::from_template(
            &template,
            name(&set.metadata),
            namespace(&set.metadata),
            owner_reference(set),
        );
        pod.metadata.name = Some(pod_name.clone());
        let own = pod.metadata.labels.get_or_insert_default();
        own.extend(identity_labels(&pod_name, number));
        own.insert(HASH_LABEL.into(), revision.clone());
        let spec = pod.spec.get_or_insert_default();
        spec.hostname = Some(pod_name);
        spec.subdomain = set.spec.as_ref().and_then(|spec| spec.service_name.clone());
        for (index, (template, claim_name)) in self.claims(number).enumerate() {
            let volume_name = name(&template.metadata).to_owned();
            let volumes = spec.volumes.get_or_insert_default();
            volumes.retain(|volume| volume.name != volume_name);
            volumes.insert(
                index.min(volumes.len()),
                Volume {
                    name: volume_name,
                    persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                        claim_name,
                        read_only: None,
                    }),
                    ..Volume::default()
                },
            );
        }
        pod
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object, pod};
    use crate::workloads::stateful_set::identity::has_claim;
    use serde_json::{Value, json};

    fn set(replicas: i32, extra: Value) -> StatefulSet {
        let mut value = json!({
            "metadata": { "name": "db", "namespace": "ns", "uid": "ss-uid" },
            "spec": { "replicas": replicas, "serviceName": "peers", "selector": { "matchLabels": { "app": "web" } },
                "template": { "metadata": { "labels": { "app": "web" } }, "spec": { "containers": [] } } },
        });
        for (key, part) in extra.as_object().unwrap() {
            value["spec"][key] = part.clone();
        }
        object(value)
    }

    /// `NUMBER:REVISION`, followed by `!` when it is not ready, `x` when it is being deleted, `f` when it failed,
    /// `p` when it has not started yet.
    fn member(text: &str) -> Arc<Pod> {
        let (number, state) = text.split_once(':').unwrap();
        let revision = state.trim_end_matches(['!', 'x', 'f', 'p']);
        let mut has = json!({ "owner": "ss-uid", "kind": "StatefulSet", "ready": true,
            "labels": { "app": "web", "controller-revision-hash": revision } });
        if state.ends_with('!') {
            has.as_object_mut().unwrap().remove("ready");
        }
        if state.ends_with('x') {
            has["deleting"] = json!(true);
        }
        if state.ends_with('f') {
            has["phase"] = json!("Failed");
        }
        if state.ends_with('p') {
            has["phase"] = json!("Pending");
        }
        pod(&format!("db-{number}"), has)
    }

    /// Created and deleted pods, as `+0 -3`.
    fn decide(set: &StatefulSet, members: &str) -> String {
        let (plan, _) = full(set, members);
        let created = plan.create.iter().map(|pod| format!("+{}", name(&pod.metadata)));
        let deleted = plan.delete.iter().map(|pod| format!("-{}", name(&pod.metadata)));
        created.chain(deleted).collect::<Vec<_>>().join(" ").replace("db-", "")
    }

    fn full(set: &StatefulSet, members: &str) -> (Plan, StatefulSetStatus) {
        full_with(set, members, None)
    }

    /// Like `full`, with `claim` as the result of every lookup of a claim.
    fn full_with(
        set: &StatefulSet,
        members: &str,
        claim: Option<PersistentVolumeClaim>,
    ) -> (Plan, StatefulSetStatus) {
        let claim = claim.map(Arc::new);
        let claims = |_: &str| claim.clone();
        let pods: Vec<_> = members.split_whitespace().map(member).collect();
        let template = set.spec.as_ref().unwrap().template.clone();
        let revisions = Revisions { current: "old".into(), current_template: template, update: "new".into() };
        let plan = plan(&Snapshot { set, pods: &pods, claims: &claims, revisions }, at(100)).unwrap();
        let status = plan.status.clone().unwrap_or_default();
        (plan, status)
    }

    #[test]
    fn one_at_a_time_and_in_order() {
        let three = set(3, json!({}));
        for (members, expected) in [
            ("", "+0"),
            ("0:new!", ""),
            ("0:new", "+1"),
            ("0:new 2:new", "+1"),
            ("0:new 1:newf 2:new", "-1"),
            ("0:new 1:newx 2:new", ""),
            ("0:new 1:new 2:new", ""),
            // Scaling down, from the back.
            ("0:new 1:new 2:new 3:new 4:new", "-4"),
            ("0:new 1:new 2:new 3:new 4:newx", ""),
            // It halts at an unavailable pod, unless that is the first one.
            ("0:new 1:new 2:new 3:new 4:new!", "-4"),
            ("0:new 1:new 2:new 3:new! 4:new", "-4"),
            ("0:new 1:new 2:new 3:new! 4:new!", ""),
            ("0:new 1:new! 2:new 3:new 4:new", ""),
            // Rolling out, from the back.
            ("0:old 1:old 2:old", "-2"),
            ("0:old 1:old 2:new!", ""),
            ("0:old 1:old 2:new", "-1"),
            ("0:old 1:old", "+2"),
            // A broken pod halts the rollout.
            ("0:old! 1:old 2:old", ""),
        ] {
            assert_eq!(decide(&three, members), expected, "{members}");
        }
        assert_eq!(
            decide(&set(0, json!({})), "0:new! 1:new! 2:new!"),
            "",
            "required by the conformance tests of Kubernetes"
        );
    }

    #[test]
    fn the_next_roll_replaces_a_failing_pod_and_waits_for_a_slow_one() {
        let stamped = |stamp: &str| json!({ api::annotations::ROLLED_FOR: stamp });
        let set = set(1, json!({ "template": { "metadata": { "annotations": stamped("2") } } }));
        for (state, deleted) in [
            (json!({ "running": {} }), 0),
            (json!({ "waiting": { "reason": "ContainerCreating" } }), 0),
            (json!({ "waiting": { "reason": "CrashLoopBackOff" } }), 1),
            (json!({ "waiting": { "reason": "CreateContainerConfigError" } }), 1),
        ] {
            let mut pod = serde_json::to_value(&*member("0:stuck!")).unwrap();
            pod["metadata"]["annotations"] = stamped("1");
            pod["status"]["containerStatuses"] = json!([{ "name": "c", "restartCount": 1, "state": state }]);
            let revisions = Revisions {
                current: "old".into(),
                current_template: PodTemplateSpec::default(),
                update: "new".into(),
            };
            let snapshot =
                Snapshot { set: &set, pods: &[Arc::new(object(pod))], claims: &|_| None, revisions };
            assert_eq!(plan(&snapshot, at(100)).unwrap().delete.len(), deleted, "{state}");
        }
    }

    #[test]
    fn in_parallel() {
        let three = set(3, json!({ "podManagementPolicy": "Parallel" }));
        assert_eq!(decide(&three, ""), "+0 +1 +2");
        assert_eq!(decide(&three, "0:new! 5:new 6:new"), "+1 +2 -6 -5");
        // A rollout replaces one pod at a time, and reaches broken ones.
        for (members, expected) in [
            ("0:old! 1:old 2:old", "-2"),
            ("0:old! 1:old! 2:old!", "-2"),
            ("0:old! 1:old 2:new!", ""),
            ("0:old! 1:old 2:new", "-1"),
            ("0:old! 1:new 2:new", "-0"),
            ("0:old 1:old 2:oldf", "-2"),
            ("0:old 1:old", "+2"),
        ] {
            assert_eq!(decide(&three, members), expected, "{members}");
        }
    }

    #[test]
    fn several_pods_may_be_unavailable_in_a_rollout() {
        let limited = |limit: Value| {
            let strategy = json!({ "rollingUpdate": { "maxUnavailable": limit } });
            set(4, json!({ "podManagementPolicy": "Parallel", "updateStrategy": strategy }))
        };
        for (limit, members, expected) in [
            (json!(2), "0:old 1:old 2:old 3:old", "-3 -2"),
            (json!(2), "0:old 1:old 2:old 3:new!", "-2"),
            (json!(2), "0:old! 1:old 2:old 3:old", "-3"),
            (json!(2), "0:old! 1:old! 2:old 3:old", "-3"),
            (json!("49%"), "0:old 1:old 2:old 3:old", "-3"),
            (json!("10%"), "0:old 1:old 2:old 3:old", "-3"),
        ] {
            assert_eq!(decide(&limited(limit.clone()), members), expected, "{limit} {members}");
        }
    }

    #[test]
    fn a_partition_keeps_the_old_revision() {
        let strategy = json!({ "updateStrategy": { "rollingUpdate": { "partition": 2 } } });
        let three = set(3, strategy);
        assert_eq!(decide(&three, "0:old 1:old 2:old"), "-2");
        assert_eq!(decide(&three, "0:old 1:old 2:new"), "");
        let (plan, _) = full(&three, "0:old 2:new");
        assert_eq!(revision_of(&plan.create[0]), "old");
        // It is counted from the first number.
        let later =
            json!({ "ordinals": { "start": 5 }, "updateStrategy": { "rollingUpdate": { "partition": 2 } } });
        assert_eq!(decide(&set(3, later.clone()), "5:old 6:old 7:old"), "-7");
        assert_eq!(decide(&set(3, later), "5:old 6:old 7:new"), "");
    }

    #[test]
    fn with_on_delete_only_deleted_pods_get_the_new_revision() {
        let on_delete = set(3, json!({ "updateStrategy": { "type": "OnDelete" } }));
        assert_eq!(decide(&on_delete, "0:old 1:old 2:old"), "");
        let (plan, status) = full(&on_delete, "0:new 1:new 2:new");
        assert_eq!((plan.delete.len(), status.current_revision.as_deref()), (0, Some("old")));
        let (plan, _) = full(&on_delete, "0:old 2:old");
        assert_eq!((name(&plan.create[0].metadata), revision_of(&plan.create[0])), ("db-1", "new"));
    }

    #[test]
    fn a_deleted_claim_is_created_again() {
        let templates = json!([{ "metadata": { "name": "data" }, "spec": {} }]);
        let one = set(1, json!({ "volumeClaimTemplates": templates }));
        let existing = json!({ "metadata": { "name": "data-db-0" } });
        let terminating =
            json!({ "metadata": { "name": "data-db-0", "deletionTimestamp": crate::testing::START } });
        // Number of created pods and claims.
        for (members, claim, expected) in [
            ("", None, (1, 1)),
            ("", Some(&existing), (1, 0)),
            ("", Some(&terminating), (0, 0)),
            ("0:newp", None, (0, 1)),
            ("0:newp", Some(&terminating), (0, 0)),
            ("0:new", None, (0, 0)),
            ("0:new 1:newp", None, (0, 0)),
        ] {
            let (plan, _) = full_with(&one, members, claim.cloned().map(object));
            assert_eq!((plan.create.len(), plan.volumes.len()), expected, "{members:?} {claim:?}");
        }
        for (claim, expected) in
            [("data-db-0", true), ("data-db-x", false), ("data-db", false), ("db-0", false)]
        {
            assert_eq!(has_claim(&one, claim), expected, "{claim}");
        }
    }

    #[test]
    fn claims_of_surplus_pods_are_deleted_with_them() {
        let extra = json!({ "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": {} }],
            "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" } });
        let claim = object(json!({ "metadata": { "name": "data" } }));
        let (plan, _) = full_with(&set(1, extra.clone()), "0:new 1:new", Some(claim));
        let [(claim, None)] = plan.updated_volumes.as_slice() else { panic!("{:?}", plan.updated_volumes) };
        let owner = &claim.metadata.owner_references.as_ref().unwrap()[0];
        assert_eq!((plan.delete.len(), &*owner.kind, &*owner.name), (1, "Pod", "db-1"));
        // Scaled up again before the garbage collector has deleted the claim.
        let (plan, _) = full_with(&set(2, extra), "0:new", Some(claim.clone()));
        assert_eq!(plan.create.len(), 0);
    }

    #[test]
    fn pods_have_stable_names_and_volumes() {
        let claims = json!([{ "metadata": { "name": "data" }, "spec": {} }]);
        let (plan, _) = full(&set(1, json!({ "volumeClaimTemplates": claims })), "");
        let spec = plan.create[0].spec.as_ref().unwrap();
        assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("db-0"), Some("peers")));
        let volume = &spec.volumes.as_ref().unwrap()[0];
        assert_eq!(volume.persistent_volume_claim.as_ref().unwrap().claim_name, "data-db-0");
        assert_eq!(plan.volumes[0].1, "db-0");
        assert_eq!(plan.create[0].metadata.generate_name.as_deref(), Some("db-"));
        assert_eq!(plan.volumes[0].0.metadata.name.as_deref(), Some("data-db-0"));
        assert_eq!(labels(&plan.create[0].metadata)["apps.kubernetes.io/pod-index"], "0");
    }

    #[test]
    fn adopted_pods_get_the_labels_of_their_identity() {
        let (plan, _) = full(&set(2, json!({})), "0:new 1:newx");
        let [(pod, labels)] = plan.unlabelled.as_slice() else { panic!("{:?}", plan.unlabelled) };
        let mut labelled = (**pod).clone();
        labelled.metadata.labels.get_or_insert_default().extend(labels.clone());
        assert_eq!(labelled.metadata.labels.as_ref().unwrap()[POD_NAME_LABEL], "db-0");
        let set = set(2, json!({}));
        let revisions = Revisions {
            current: "new".into(),
            current_template: PodTemplateSpec::default(),
            update: "new".into(),
        };
        let snapshot = Snapshot { set: &set, pods: &[Arc::new(labelled)], claims: &|_| None, revisions };
        assert!(super::plan(&snapshot, at(100)).unwrap().unlabelled.is_empty());
    }

    #[test]
    fn counts() {
        let (_, status) = full(&set(3, json!({})), "0:old 1:new! 2:new");
        let counted =
            (status.replicas, status.ready_replicas, status.current_replicas, status.updated_replicas);
        assert_eq!(counted, (3, Some(2), Some(1), Some(2)));
        assert_eq!(status.current_revision.as_deref(), Some("old"));
        let (_, status) = full(&set(2, json!({})), "0:new 1:new");
        assert_eq!((status.current_revision.as_deref(), status.current_replicas), (Some("new"), Some(2)));
    }

    #[test]
    fn one_step_creates_a_limited_number_of_pods() {
        let (plan, _) = full(&set(i32::MAX, json!({ "podManagementPolicy": "Parallel" })), "");
        assert_eq!(plan.create.len(), pods::BURST_REPLICAS);
        let claims = json!([{ "metadata": { "name": "data", "annotations": { "a": "x".repeat(1 << 20) } } }]);
        let large =
            set(i32::MAX, json!({ "podManagementPolicy": "Parallel", "volumeClaimTemplates": claims }));
        assert_eq!(full(&large, "").0.create.len(), 7);
    }

    #[test]
    fn without_a_partition_pods_keep_their_revision_until_the_rollout_reaches_them() {
        for (before, after, expected) in
            [("0:old 1:old 2:new!", "1:old 2:new!", "old"), ("0:old 1:old 2:old", "0:old 1:old", "new")]
        {
            let mut three = set(3, json!({ "updateStrategy": { "type": "RollingUpdate" } }));
            three.status = Some(full(&three, before).1);
            assert_eq!(revision_of(&full(&three, after).0.create[0]), expected, "{before}");
        }
    }

    #[test]
    fn a_terminating_pod_counts_while_it_is_ready() {
        let (_, status) = full(&set(1, json!({})), "0:newx");
        assert_eq!(
            (status.ready_replicas, status.available_replicas, status.updated_replicas),
            (Some(1), Some(1), None)
        );
    }

    #[test]
    fn an_unavailable_pod_delays_new_owners_of_claims_but_not_their_removal() {
        let extra = json!({ "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": {} }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" } });
        let one = set(1, extra);
        for (members, owners, expected) in
            [("0:new! 1:new", json!([]), 0), ("0:newx", json!([owner_reference(&*member("0:newx"))]), 1)]
        {
            let claim = object(json!({ "metadata": { "name": "data", "ownerReferences": owners } }));
            assert_eq!(full_with(&one, members, Some(claim)).0.updated_volumes.len(), expected, "{members}");
        }
    }

    #[test]
    fn a_pod_without_an_ordinal_is_released() {
        let (plan, status) = full(&set(1, json!({})), "0:new copy:new");
        let released: Vec<_> = plan.claimed.release.iter().map(|pod| name(&pod.metadata)).collect();
        assert_eq!((released, status.replicas, plan.delete.len()), (vec!["db-copy"], 1, 0));
    }
}
