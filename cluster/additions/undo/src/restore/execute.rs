//! Executes a plan, one stage after the other.
//!
//! A failure ends it before the next stage, so nothing runs without its restrictions or its data. If only configuration was created
//! until then, that is deleted again. Data is never deleted: after that point, repeating the restore continues it.

use std::collections::HashMap;
use std::time::Duration;

use api::Status;
use api::json::{Value, items};

use super::order::Stage;
use super::step::{Action, Importance, Step};
use super::swap::{self, Reservation};
use super::{bind, write};
use crate::cluster::{Cluster, Polling, concurrently, is_rejection};
use crate::managers::{ROLLBACK, UNDO, has_manager, restoring};
use crate::object::uid;
use crate::outcome::Outcome;
use crate::request::Request;

/// Maximum time to wait until the objects of a failed restore are gone.
const ROLLBACK_WAIT: Duration = Duration::from_secs(30);

/// Executes the steps. Fails only if nothing has changed.
pub(crate) async fn execute(
    cluster: &Cluster,
    steps: &[Step],
    request: &Request,
    mut outcome: Outcome,
) -> Result<Outcome, Status> {
    let mut run = Execution { cluster, written: Vec::new(), failures: Vec::new() };
    let mut is_reversible = true;
    let mut is_stopped = false;
    for stage in steps.chunk_by(|a, b| a.stage == b.stage) {
        is_reversible &= stage.iter().all(can_be_rolled_back);
        if request.swap_volumes && stage[0].stage == Stage::Claims {
            outcome.warnings.extend(run.swap(stage).await);
        } else {
            run.write(stage).await;
        }
        is_stopped = run.failures.iter().any(|(step, status)| stops_restore(step, status, request));
        if is_stopped {
            break;
        }
    }
    if !is_stopped {
        run.finish(steps, |step| step.importance != Importance::Root).await;
        // While the root is unfinished, its deletion stays the default of the next undo.
        if run.failures.iter().all(|(_, status)| is_rejection(status)) {
            run.finish(steps, |step| step.importance == Importance::Root).await;
        }
        let swapped = run.written.iter().map(|(step, _)| *step).collect();
        outcome.warnings.extend(swap::await_pods(cluster, swapped).await);
    } else if is_reversible && run.was_only_rejected() {
        let (step, status) = &run.failures[0];
        match run.roll_back().await {
            Ok(()) => {
                return Err(Status {
                    message: format!("cannot restore {}: {status}", step.label),
                    ..status.clone()
                });
            }
            Err(status) => outcome
                .warnings
                .push(format!("The restored objects could not all be deleted again: {status}.")),
        }
    }
    run.report(steps, &mut outcome);
    Ok(outcome)
}

/// Returns whether deleting the object takes back all effects of the step.
fn can_be_rolled_back(step: &Step) -> bool {
    step.action == Action::Create && step.stage <= Stage::Quotas && step.stage != Stage::Claims
}

fn stops_restore(step: &Step, status: &Status, request: &Request) -> bool {
    let is_needed_later =
        matches!(step.stage, Stage::Scopes | Stage::Policies | Stage::Claims | Stage::Quotas);
    let may_be_left_out = step.importance == Importance::Optional || (request.partial && !is_needed_later);
    !(may_be_left_out && is_rejection(status))
}

struct Execution<'a> {
    cluster: &'a Cluster,
    /// The completed steps with their objects.
    written: Vec<(&'a Step, Value)>,
    failures: Vec<(&'a Step, Status)>,
}

impl<'a> Execution<'a> {
    async fn write(&mut self, stage: &'a [Step]) {
        let writes = concurrently(stage.iter().map(|step| self.write_one(step.clone())).collect());
        let results = writes.await;
        for (step, result) in stage.iter().zip(results) {
            match result {
                Ok(object) => self.written.push((step, object)),
                Err(status) => self.failures.push((step, status)),
            }
        }
    }

    async fn write_one(&self, mut step: Step) -> Result<Value, Status> {
        if let Some(namespace) = self.written_namespace(&step) {
            step.namespace_uid = uid(namespace).to_owned();
        }
        bind::name_copy(&mut step);
        let object = match &step.action {
            Action::Create | Action::Restart | Action::Swap { .. } => {
                write::create(self.cluster, &step).await?
            }
            Action::Replace { uid, content } => write::replace(self.cluster, &step, uid, content, "").await?,
            Action::Finish { uid: planned } => {
                let object = self.cluster.get(&step.path()).await?;
                object.filter(|object| uid(object) == planned).ok_or_else(|| write::changed(&step))?
            }
        };
        bind::bring_data(self.cluster, &step, &object).await?;
        write::await_enforcement(self.cluster, &step).await?;
        Ok(object)
    }

    fn written_namespace(&self, of: &Step) -> Option<&Value> {
        let mut scopes = self.written.iter().take_while(|(step, _)| step.stage == Stage::Scopes);
        scopes
            .find(|(step, _)| step.name.is_namespace() && step.name.name == of.name.namespace)
            .map(|(_, object)| object)
    }

    /// Runs the stage of the claims while their names are reserved. Returns a warning.
    async fn swap(&mut self, stage: &'a [Step]) -> Option<String> {
        let cluster = self.cluster;
        let reservation = Reservation::new(stage);
        match reservation.write(cluster, "").await {
            Ok(()) => tokio::select! {
                () = self.replace_claims(stage) => {}
                never = reservation.renew(cluster) => match never {},
            },
            Err(status) => self.failures.push((&stage[0], status)),
        }
        let status = reservation.release(cluster).await.err()?;
        Some(format!("The reservation of the claims was not deleted, and expires by itself: {status}."))
    }

    /// All pods stop before any gets old data. Otherwise an empty member of a database could overwrite a restored one.
    async fn replace_claims(&mut self, stage: &'a [Step]) {
        for step in stage {
            if let Err(status) = swap::delete_claim(self.cluster, step, "").await {
                return self.failures.push((step, status));
            }
        }
        let stops = concurrently(stage.iter().map(|step| swap::stop_pods(self.cluster, step)).collect());
        let results = stops.await;
        let failures: Vec<_> =
            stage.iter().zip(results).filter_map(|(step, result)| Some((step, result.err()?))).collect();
        if failures.is_empty() {
            self.write(stage).await;
        }
        self.failures.extend(failures);
    }

    /// Sets owners and field managers, now that all objects exist.
    async fn finish(&mut self, steps: &[Step], is_selected: fn(&Step) -> bool) {
        let mut uids: HashMap<_, _> = steps.iter().map(|step| (step.old_uid.as_str(), None)).collect();
        uids.extend(self.written.iter().map(|(step, object)| (step.old_uid.as_str(), Some(uid(object)))));
        let selected: Vec<_> = self.written.iter().filter(|(step, _)| is_selected(step)).collect();
        let writes = concurrently(
            selected
                .iter()
                .map(|(step, object)| write::finish(self.cluster, step, uid(object), &uids))
                .collect(),
        );
        let results = writes.await;
        for ((step, _), result) in selected.into_iter().zip(results) {
            if let Err(status) = result {
                let message = format!("it was written, but its owners and field managers were not: {status}");
                self.failures.push((step, Status { message, ..status }));
            }
        }
    }

    /// Returns whether every write has a known result, and none has met an object of another client.
    fn was_only_rejected(&self) -> bool {
        let is_ours = |(step, object): &(&Step, Value)| {
            // An object without fields has no manager.
            has_manager(object, &restoring(&step.old_uid))
                || items(object, "metadata.managedFields").is_empty()
                || (has_manager(object, UNDO) && self.written_namespace(step).is_some())
        };
        let is_alone = |status: &Status| status.code != 409 || self.written.is_empty();
        self.written.iter().all(is_ours)
            && self.failures.iter().all(|(_, status)| is_rejection(status) && is_alone(status))
    }

    /// Deletes the objects that this restore has created. A namespace takes its contents with it.
    async fn roll_back(&self) -> Result<(), Status> {
        let polling = Polling::new(ROLLBACK_WAIT);
        for (step, object) in self.written.iter().rev() {
            if self.written_namespace(step).is_some() {
                continue;
            }
            self.cluster.delete(&step.path(), Some(uid(object)), ROLLBACK, "").await?;
            while self.cluster.get(&step.path()).await?.is_some_and(|now| uid(&now) == uid(object)) {
                polling.pause_or(|| format!("{} is still being deleted", step.label)).await?;
            }
        }
        Ok(())
    }

    fn report(&self, steps: &[Step], outcome: &mut Outcome) {
        let mut results: HashMap<_, _> = self.written.iter().map(|(step, _)| (&step.name, None)).collect();
        results.extend(self.failures.iter().map(|(step, status)| (&step.name, Some(status))));
        let has_failed_swap = self.failures.iter().any(|(step, _)| step.stage >= Stage::Claims);
        outcome.restored.clear();
        outcome.failed.append(&mut outcome.blocked);
        for step in steps {
            match results.get(&step.name) {
                Some(None) => outcome.restored.push(step.restored()),
                Some(Some(status)) if step.importance == Importance::Optional && is_rejection(status) => {
                    outcome.skip(&step.label, &status.message);
                }
                Some(Some(status)) => outcome.fail(&step.label, &status.message),
                None if has_failed_swap && matches!(step.action, Action::Swap { .. } | Action::Restart) => {
                    outcome.fail(&step.label, "the swap may have deleted it, so its application is down. Repeat the undo to continue");
                }
                None => outcome.fail(&step.label, "not tried after the failure. Repeat the undo to continue"),
            }
        }
    }
}
