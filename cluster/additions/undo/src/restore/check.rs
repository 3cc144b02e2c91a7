//! Checks the steps of a plan with dry runs on the server.

use api::Status;
use api::json::{Value, json, text};

use super::compare::content;
use super::order::Stage;
use super::prepare::release_address;
use super::step::{Action, Importance, Step};
use super::{bind, swap, write};
use crate::cluster::{Cluster, DRY_RUN, concurrently, is_rejection};
use crate::managers::RESTORE;
use crate::object::encoded;
use crate::outcome::Outcome;
use crate::request::Need;

/// Returns the steps that the server accepts, and adds the others to `outcome`. Fails if it rejects the root.
pub(super) async fn check(
    cluster: &Cluster,
    planned: Vec<Step>,
    outcome: &mut Outcome,
) -> Result<Vec<Step>, Status> {
    let checks =
        concurrently(planned.iter().map(|step| check_step(cluster, step.clone(), &planned)).collect());
    let results = checks.await;
    let mut steps: Vec<Step> = Vec::new();
    let mut rejected = Vec::new();
    for (step, result) in planned.iter().zip(results) {
        let is_stopped = |by: &Step| {
            by.name.namespace == step.name.namespace && by.stopped_pods().contains(&step.name.name)
        };
        let is_restart = step.action == Action::Restart;
        match result {
            _ if is_restart && !steps.iter().any(is_stopped) => {}
            Ok((step, refusal)) => {
                if let Some(status) = refusal {
                    outcome.block(step.data_label(), status.message, Need::Partial);
                }
                steps.push(step);
                continue;
            }
            // A pod that cannot be created again must not be stopped.
            Err(status) if step.importance == Importance::Root || is_restart || !is_rejection(&status) => {
                return Err(Status {
                    message: format!("cannot restore {}: {status}", step.name.with_namespace()),
                    ..status
                });
            }
            Err(status) if step.importance == Importance::Optional => {
                outcome.skip(&step.label, status.message)
            }
            Err(status) if status.is_unknown_path() => {
                let definition = api::status::qualified(&step.name.resource, &step.name.group);
                let version = text(&step.object, "apiVersion");
                outcome.block(
                    &step.label,
                    format!("its kind is not served in {version}: first run trireme undo crd/{definition}"),
                    Need::Partial,
                );
            }
            Err(status) => outcome.block(&step.label, status.message, Need::Partial),
        }
        rejected.push(step.old_uid.as_str());
    }
    steps.retain_mut(|step| {
        let owners = step.owners.len();
        step.owners.retain(|owner| !rejected.contains(&text(owner, "uid")));
        step.notes.extend(
            (step.owners.len() < owners)
                .then(|| "without its blocked owner, also after a later undo".to_owned()),
        );
        // The ReplicaSet of a rejected Deployment would run its pods.
        let is_orphan = step.owners.len() < owners && step.importance == Importance::Optional;
        if is_orphan {
            outcome.skip(&step.label, "its controller is blocked");
        }
        !is_orphan
    });
    Ok(steps)
}

/// Returns the step as the server accepts it, and the reason if that is without its volume.
async fn check_step(
    cluster: &Cluster,
    mut step: Step,
    plan: &[Step],
) -> Result<(Step, Option<Status>), Status> {
    match &step.action {
        Action::Replace { uid, content } => {
            drop(write::replace(cluster, &step, uid, content, DRY_RUN).await?)
        }
        Action::Finish { .. } => {
            cluster
                .send("PATCH", &format!("{}?fieldManager={RESTORE}{DRY_RUN}", step.path()), Some(&json!({})))
                .await?;
        }
        Action::Create | Action::Restart | Action::Swap { .. } => {
            check_creation(cluster, &mut step, plan).await?
        }
    }
    swap::check(cluster, &step).await?;
    match bind::check(cluster, &step).await {
        Err(status) if step.action == Action::Create && is_rejection(&status) && !bind::is_copy(&step) => {
            step.wait_for_volume();
            Ok((step, Some(status)))
        }
        checked => checked.map(|()| (step, None)),
    }
}

/// Also gives up the addresses of a Service that are no longer free.
async fn check_creation(cluster: &Cluster, step: &mut Step, plan: &[Step]) -> Result<(), Status> {
    let mut options = DRY_RUN.to_owned();
    let mut scopes = plan.iter().take_while(|other| other.stage == Stage::Scopes);
    if let Some(namespace) =
        scopes.find(|other| other.name.is_namespace() && other.name.name == step.name.namespace)
    {
        let object = content(&namespace.name, &namespace.object);
        let parts = ["labels", "annotations"]
            .into_iter()
            .filter_map(|part| Some((part, object["metadata"].get(part)?.clone())));
        options = format!("{options}&assumedNamespace={}", encoded(&parts.collect::<Value>().to_string()));
    }
    loop {
        let Err(status) = write::post(cluster, step, &options).await else { return Ok(()) };
        if write::exceeds_quota(&status) && !swap::fits_quotas(cluster, step).await? {
            return Err(status);
        }
        if is_resolved_by_plan(&status, step, plan) {
            return Ok(());
        }
        let causes = status
            .details
            .iter()
            .flat_map(|details| &details.causes)
            .filter(|_| step.name.is_core("services"));
        let released: Vec<_> =
            causes.filter_map(|cause| release_address(&mut step.object, &cause.field)).collect();
        if released.is_empty() {
            return Err(status);
        }
        step.notes.extend(released);
    }
}

/// Returns whether a dry run has only failed because the earlier steps have not been executed.
fn is_resolved_by_plan(status: &Status, step: &Step, plan: &[Step]) -> bool {
    let mut earlier = plan.iter().filter(|other| other.stage < step.stage && other.action == Action::Create);
    let definition = api::status::qualified(&step.name.resource, &step.name.group);
    let lacks = |name: &str| status.message.contains(&format!("\"{name}\" not found"));
    let is_default_account = step.name.is_core("serviceaccounts") && step.name.name == "default";
    let has_predecessor = step.action != Action::Create || is_default_account;
    (has_predecessor && (status.reason == "AlreadyExists" || write::exceeds_quota(status)))
        || earlier.any(|other| match other.name.is_namespace() {
            // A webhook may look up the namespace itself.
            true => lacks(&other.name.name) || status.message.contains("no params found"),
            false => lacks(&other.name.name) || (status.is_unknown_path() && other.name.name == definition),
        })
}
