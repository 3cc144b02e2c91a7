//! Decides for each deleted object whether and how it comes back. Pure.

mod storage;

use std::collections::{HashMap, HashSet};

use api::json::{Value, items, set, text};
use api::{Status, meta};

use super::beside::{Destination, TAKES_TRAFFIC, TakesTraffic};
use super::compare::{content, difference};
use super::order::{Stage, is_restriction, stages};
use super::prepare::{controller, creatable, drop_addresses, is_automatic, reason_for_loss, reason_to_skip};
use super::snapshot::Snapshot;
use super::step::{Action, Importance, Step};
use super::volume::{self, Problem};
use crate::deleted::{Deleted, DeletedObject};
use crate::managers::{self, RESTORE, has_manager, restoring};
use crate::object::{ObjectName, uid};
use crate::outcome::{Outcome, comparable};
use crate::request::{Existing, Need, Request};

const TERMINATING: &str = "is still being deleted: try again when it is gone";

/// The reason why an object has no step.
enum Omission {
    /// It exists as it was.
    InPlace,
    Skipped(String),
    Lost(String),
    Blocked(String, Need),
}

impl From<Problem> for Omission {
    fn from(problem: Problem) -> Self {
        match problem {
            Problem::Lost(reason) => Self::Lost(reason),
            Problem::Blocked(reason) => obstacle(reason),
        }
    }
}

fn obstacle(reason: impl ToString) -> Omission {
    Omission::Blocked(reason.to_string(), Need::Partial)
}

/// Returns the steps in their order, and adds all that is left out to `outcome`. Fails if the root cannot be restored.
pub(super) fn plan(
    deleted: &Deleted,
    destination: &Destination<'_>,
    snapshot: &Snapshot,
    request: &Request,
    outcome: &mut Outcome,
) -> Result<Vec<Step>, Status> {
    let successor =
        |one: &DeletedObject| snapshot.objects.get(&destination.name_of(&one.name)?)?.as_ref().ok();
    let successors =
        deleted.objects.iter().filter_map(|one| Some((uid(&one.old), successor(one)?))).collect();
    let root = deleted.root();
    outcome.before = successor(root).cloned().map(comparable).unwrap_or_default();
    outcome.after = outcome.before.clone();
    let mut planner =
        Planner { root, objects: &deleted.objects, destination, snapshot, request, successors, outcome };
    let mut steps = Vec::new();
    for (one, stage) in deleted.objects.iter().zip(stages(&deleted.objects)) {
        let label = planner.label(&destination.name_of(&one.name).unwrap_or_else(|| one.name.clone()));
        match planner.step(one, stage) {
            Ok(step) => steps.push(step),
            Err(Omission::InPlace) => {}
            Err(Omission::Blocked(reason, Need::Partial)) if one.name == root.name => {
                return Err(Status::bad_request(format!(
                    "cannot restore {}: {reason}",
                    one.name.with_namespace()
                )));
            }
            Err(Omission::Blocked(reason, need)) => planner.outcome.block(label, reason, need),
            Err(Omission::Skipped(reason)) => planner.outcome.skip(label, reason),
            Err(Omission::Lost(reason)) => planner.outcome.fail(label, reason),
        }
    }
    planner.resolve_owners(&mut steps);
    planner.add_restarts(&mut steps);
    for missing in &deleted.missing {
        match missing.is_recoverable || is_restriction(&missing.resource) {
            true if is_rollout_record(&missing.resource) => outcome.skip(&missing.label, &missing.reason),
            true => outcome.block(&missing.label, &missing.reason, Need::Partial),
            false => outcome.fail(&missing.label, &missing.reason),
        }
    }
    steps.sort_by(|a, b| (a.stage, &a.label).cmp(&(b.stage, &b.label)));
    Ok(steps)
}

fn is_rollout_record(resource: &str) -> bool {
    matches!(resource, "replicasets.apps" | "controllerrevisions.apps")
}

/// Returns whether an interrupted restore has created the object. The manager of release 0.3 has no UID.
fn is_unfinished(current: &Value, step: &Step) -> bool {
    has_manager(current, &restoring(&step.old_uid)) || has_manager(current, RESTORE)
}

struct Planner<'a> {
    root: &'a DeletedObject,
    objects: &'a [DeletedObject],
    destination: &'a Destination<'a>,
    snapshot: &'a Snapshot,
    request: &'a Request,
    /// By the UID of a deleted object, the object that has its place now.
    successors: HashMap<&'a str, &'a Value>,
    outcome: &'a mut Outcome,
}

impl<'a> Planner<'a> {
    fn label(&self, name: &ObjectName) -> String {
        if self.root.name.tenant().is_empty() { name.with_namespace() } else { name.to_string() }
    }

    /// Returns the step that creates an object as it was.
    fn creation(&self, name: ObjectName, old: &Value, stage: Stage) -> Step {
        let (object, note) = creatable(&name, old);
        let is_optional = is_rollout_record(&api::status::qualified(&name.resource, &name.group))
            && controller(old).is_some();
        Step {
            label: self.label(&name),
            name,
            stage,
            importance: match uid(old) == uid(&self.root.old) {
                true => Importance::Root,
                false if is_optional => Importance::Optional,
                false => Importance::Required,
            },
            action: Action::Create,
            object,
            old_uid: uid(old).to_owned(),
            namespace_uid: String::new(),
            volume: None,
            owners: items(old, "metadata.ownerReferences").to_vec(),
            managers: managers::of_deleted(old),
            notes: note.into_iter().map(str::to_owned).collect(),
        }
    }

    fn step(&mut self, one: &DeletedObject, stage: Stage) -> Result<Step, Omission> {
        let is_root = one.name == self.root.name;
        let skipped =
            |reason: &str| if is_root { obstacle(reason) } else { Omission::Skipped(reason.to_owned()) };
        if is_automatic(&one.name, &one.old) {
            return Err(Omission::InPlace);
        }
        if let Some(reason) = reason_to_skip(&one.name, &one.old) {
            return Err(skipped(reason));
        }
        if let Some(reason) = reason_for_loss(&one.name, &one.old) {
            return Err(Omission::Lost(reason));
        }
        let name = self.destination.name_of(&one.name).ok_or_else(|| skipped("it gets no other name"))?;
        let mut step = self.creation(name, &one.old, stage);
        step.notes.extend(
            self.destination
                .adapt(&step.name, &mut step.object)
                .map_err(|TakesTraffic| skipped(TAKES_TRAFFIC))?
                .map(str::to_owned),
        );
        step.namespace_uid = self.namespace_uid(one, &step)?;
        let current = self
            .snapshot
            .objects
            .get(&step.name)
            .map(|found| found.as_ref().map_err(obstacle))
            .transpose()?;
        let has_controller =
            controller(&one.old).is_some_and(|owner| self.successors.contains_key(text(owner, "uid")));
        match (volume::name_for(&one.name, &one.old), current) {
            (Some(volume), _) if step.name.is_claim() => {
                self.plan_claim(&mut step, &one.old, volume, current)?
            }
            (Some(_), _) => self.plan_volume(&mut step, &one.old, current)?,
            (None, Some(current)) => self.plan_existing(&mut step, current)?,
            (None, None) if step.importance == Importance::Optional && has_controller => {
                return Err(skipped("its controller exists, and has its own revisions"));
            }
            (None, None) if self.has_other_release(&one.old) => {
                return Err(skipped("Helm has installed this release again"));
            }
            (None, None) => {}
        }
        if is_root && current.is_none() {
            self.outcome.after = step.object.clone();
        }
        Ok(step)
    }

    /// Returns whether the object is a record of Helm, and its release has a later installation that stays.
    fn has_other_release(&self, old: &Value) -> bool {
        let is_record = |secret: &Value| text(secret, "type") == "helm.sh/release.v1";
        let is_other = |one: &DeletedObject| {
            let differs =
                self.successors.get(uid(&one.old)).is_some_and(|now| now["data"] != one.old["data"]);
            is_record(&one.old)
                && text(&one.old, "metadata.labels.name") == text(old, "metadata.labels.name")
                && differs
        };
        is_record(old)
            && self.request.existing != Some(Existing::Replace)
            && self.objects.iter().any(is_other)
    }

    /// Checks that the namespace is the one from which the object was deleted, and returns its UID.
    fn namespace_uid(&mut self, one: &DeletedObject, step: &Step) -> Result<String, Omission> {
        if !one.is_of_earlier_namespace {
            return Ok(one.namespace_uid.clone());
        }
        let name = step.name.tenant();
        let is_in_root = self.root.name.tenant() == one.name.tenant();
        let Some(namespace) = self.snapshot.namespaces.get(name) else {
            return match step.name.is_namespace() || (self.root.name.is_namespace() && is_in_root) {
                true => Ok(String::new()),
                false => Err(obstacle(format!(
                    "its namespace does not exist: restore that with trireme undo namespace/{name}"
                ))),
            };
        };
        if meta::is_deleting(&namespace.object) {
            return Err(obstacle(format!("the namespace {name} {TERMINATING}")));
        }
        if !namespace.uids.contains(&one.namespace_uid) {
            let creator = if namespace.creator.is_empty() { "an unknown user" } else { &namespace.creator };
            let time = text(&namespace.object, "metadata.creationTimestamp");
            let fact = format!("namespace {name} is not the deleted one: {creator} created it at {time}");
            let reason = format!("the {fact}, and it may belong to another tenant");
            let warning = format!("The {fact}.");
            match (step.importance, self.request.into_new_namespace) {
                (_, true) if !self.outcome.warnings.contains(&warning) => self.outcome.warnings.push(warning),
                // The plan goes on, so that one refusal names all options that are needed.
                (Importance::Root, false) => self.outcome.block(&step.label, reason, Need::IntoNewNamespace),
                (_, false) if !is_in_root => {
                    let need = if self.request.partial { Need::Partial } else { Need::IntoNewNamespace };
                    return Err(Omission::Blocked(reason, need));
                }
                _ => {}
            }
        }
        Ok(uid(&namespace.object).to_owned())
    }

    fn plan_existing(&mut self, step: &mut Step, current: &Value) -> Result<(), Omission> {
        if meta::is_deleting(current) {
            return Err(obstacle(format!("it {TERMINATING}")));
        }
        if is_automatic(&step.name, current) {
            return Ok(());
        }
        let may_differ = step.importance == Importance::Optional;
        let differences = if may_differ { None } else { difference(&step.name, &step.object, current) };
        let Some(fields) = differences else {
            step.action = Action::Finish { uid: uid(current).to_owned() };
            return if is_unfinished(current, step) { Ok(()) } else { Err(Omission::InPlace) };
        };
        let existing = content(&step.name, current);
        if step.importance == Importance::Root && self.request.existing != Some(Existing::Keep) {
            (self.outcome.before, self.outcome.after) = (existing.clone(), content(&step.name, &step.object));
        }
        match self.request.existing {
            None => {
                return Err(Omission::Blocked(format!("it exists, and differs in {fields}"), Need::Existing));
            }
            Some(Existing::Keep) if is_unfinished(current, step) => {
                step.notes.push(format!("it keeps its present {fields}"));
                step.action = Action::Finish { uid: uid(current).to_owned() };
            }
            Some(Existing::Keep) => {
                return Err(Omission::Skipped(format!("it exists, and keeps its present {fields}")));
            }
            Some(Existing::Replace) => {
                if step.name.is_core("services") {
                    drop_addresses(&mut step.object);
                }
                step.notes.push(format!("it exists, and gets its old {fields}"));
                if step.name.is_core("secrets") || step.name.is_core("configmaps") {
                    step.notes.push("restart the pods that have read it".to_owned());
                }
                step.action = Action::Replace { uid: uid(current).to_owned(), content: existing };
            }
        }
        Ok(())
    }

    /// Keeps the references to owners that exist or come back. Another object with the name of an owner does not count.
    fn resolve_owners(&self, steps: &mut [Step]) {
        let planned: HashSet<_> = steps.iter().map(|step| step.old_uid.clone()).collect();
        for Step { owners, notes, .. } in steps {
            owners.retain_mut(|owner| {
                let old = text(owner, "uid");
                if planned.contains(old)
                    || (self.snapshot.owners.contains(old) && !self.destination.is_beside())
                {
                    return true;
                }
                let successor =
                    self.successors.get(old).filter(|successor| !meta::is_deleting(successor)).copied();
                match successor {
                    Some(successor) => set(owner, "uid", uid(successor)),
                    None => notes.push(format!(
                        "without its owner {}/{}",
                        text(owner, "kind").to_lowercase(),
                        text(owner, "name")
                    )),
                }
                successor.is_some()
            });
        }
    }

    /// Adds the pods that a swap deletes, and that no controller replaces.
    fn add_restarts(&self, steps: &mut Vec<Step>) {
        for pod in self.snapshot.pods.iter().filter(|pod| controller(pod).is_none()) {
            let name = ObjectName::core("pods", meta::namespace(pod), meta::name(pod));
            let swap = steps.iter().find(|step| {
                step.name.namespace == name.namespace && step.stopped_pods().contains(&name.name)
            });
            let Some(namespace_uid) = swap.map(|step| step.namespace_uid.clone()) else { continue };
            if let Some(step) = steps.iter_mut().find(|step| step.name == name) {
                step.action = Action::Restart;
            } else if reason_to_skip(&name, pod).is_none() {
                let notes = vec!["created again after the swap".to_owned()];
                steps.push(Step {
                    action: Action::Restart,
                    namespace_uid,
                    notes,
                    ..self.creation(name, pod, Stage::Pods)
                });
            }
        }
    }
}
