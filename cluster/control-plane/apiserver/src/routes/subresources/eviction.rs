//! Eviction: a deletion that respects the pod's disruption budget. The transaction that deletes the pod also updates
//! the budget and sets the pod's condition `DisruptionTarget`. A pod may have to wait for its replacement first,
//! or for the move of its local volumes. The decision is made by [`rules::eviction`].

use std::time::Duration;

use api::Status;
use api::annotations::REPLACEMENT_REQUESTED;
use api::json::{Value, json};
use api::json::{has, items, text};
use api::status::Cause;
use api::writes::codec::{OwnKind, decode_as};
use api::writes::delete::{DeleteOptions, Deletion, before_delete};
use http::StatusCode;
use registry::write::{Stored, TxnAdditions, Write, encoded};
use rules::eviction::{
    BUDGET_CAUSE, Budget, Decision, Hold, Moves, Refusal, SEVERAL_BUDGETS, STOPPED_CAUSE, Verdict, decide,
    decide_moves,
};
use rules::volume_transfer::{MOVE_FINALIZER, TRANSFER, Transfer};
use store::Op;

use crate::reply::{self, Reply};
use crate::routes::subresources::set_condition;
use crate::verbs::Call;
use crate::verbs::stored_objects::{BUDGET_PREFIX, StoredObjects, VOLUME_PREFIX};
use registry::failure::Failure;
use registry::storage::View;

const KIND: OwnKind<'_> = OwnKind { group: "policy", version: "v1", kind: "Eviction" };

/// Serves `pods/NAME/eviction`.
pub(crate) async fn evict(call: &Call, replaces_by_default: bool) -> Result<Reply, Status> {
    let (body, content_type) = call.request.read_body().await?;
    let mut eviction = decode_as(&body, content_type, KIND)?;
    if let Some(name) = eviction["metadata"]["name"].as_str().filter(|n| *n != call.name()) {
        return Err(Status::bad_request(format!(
            "name in URL does not match name in Eviction object: {:?} {name:?}",
            call.name()
        )));
    }
    let dry_run = DeleteOptions::parse(&eviction["deleteOptions"])?.dry_run;
    call.admit_unstored(call.name(), dry_run, &mut eviction).await?;
    let mut options = DeleteOptions::parse(&eviction["deleteOptions"])?;
    // A dry run stays one, even if mutating admission has replaced the options.
    options.dry_run |= call.request.query.dry_run()? || dry_run;
    let manager = call.field_manager();
    let mut write = call.write(&manager, None)?;
    write.dry_run |= options.dry_run;
    let write = &write;
    let options = &options;
    let (decision, hold) =
        call.writer().attempt(|view| try_eviction(call, replaces_by_default, write, options, view)).await?;
    let name = call.name();
    let about_moves = report_moves(hold, write, name)?;
    let warning = match decision {
        Decision::Evict => about_moves,
        Decision::EvictUnreplaced(reason) => {
            Some(format!("pod {name} is evicted before a replacement is available: {reason}"))
        }
        // Clients repeat a refused dry run for ever.
        Decision::Request(_) | Decision::Wait(_) if write.dry_run => {
            Some(format!("the eviction of pod {name} would wait for its replacement"))
        }
        Decision::Request(limit) | Decision::Wait(limit) => return Err(waiting(limit)),
    };
    let status =
        json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    let mut reply = reply::value(StatusCode::CREATED, call.accept.without_table(), &status, call.pretty());
    reply::warn(&mut reply, warning.as_slice());
    Ok(reply)
}

/// Evicts or marks the pod, as the returned decision says.
async fn try_eviction(
    call: &Call,
    replaces_by_default: bool,
    write: &Write<'_>,
    options: &DeleteOptions,
    view: View,
) -> Result<(Decision, Hold), Failure> {
    let writer = call.writer();
    let name = call.name();
    let ctx = write.ctx();
    let pod = Stored::read(&view, &write.key(name))?;
    let key = format!("{}/{name}", call.namespace());
    let value = pod.as_ref().map(|pod| &pod.value).unwrap_or_default();
    let Moves { hold, records } = decide_moves(&StoredObjects(&view), &key, value, ctx.now)?;
    let pod = match pod {
        Some(pod) => pod,
        None if hold == Hold::None => return Err(write.not_found(name).into()),
        None => return Ok((Decision::Evict, hold)),
    };
    if !matches!(hold, Hold::None | Hold::Stop(_)) {
        if !records.is_empty() {
            before_delete(write.storage, &pod.value, options, &ctx)?;
            let additions = with_records(call, &view, &records, TxnAdditions::default())?;
            writer.overwrite_with(write, &pod.object, pod.value.clone(), additions).await?;
        }
        return Ok((Decision::Evict, hold));
    }
    let Verdict { decision, budget } =
        decide(&StoredObjects(&view), &pod.value, replaces_by_default, ctx.now)?;
    let mut updated = pod.value.clone();
    if matches!(decision, Decision::Request(_) | Decision::Wait(_)) {
        // Checks the options and their preconditions.
        before_delete(write.storage, &pod.value, options, &ctx)?;
        if matches!(decision, Decision::Request(_)) {
            updated["metadata"]["annotations"][REPLACEMENT_REQUESTED] = api::meta::micro_time(ctx.now).into();
            // Like a status, the mark is written even if the store is full, so that its time limit begins.
            writer.overwrite(&Write { subresource: Some("status"), ..*write }, &pod.object, updated).await?;
        }
        return Ok((decision, hold));
    }
    let mut additions = with_records(call, &view, &records, budget_update(call, &view, budget, ctx.now)?)?;
    if items(&pod.value, "spec.volumes").iter().any(|volume| has(volume, "persistentVolumeClaim")) {
        // A view from before the cordon would leave the volumes behind.
        let node = Stored::read(&view, &format!("/core/nodes/{}", text(&pod.value, "spec.nodeName")))?;
        additions.guards.extend(node.map(|node| node.guard()));
    }
    if hold != Hold::None {
        add_move_finalizer(&mut updated);
    }
    set_disruption_target(&mut updated, ctx.now);
    match before_delete(write.storage, &updated, options, &ctx)? {
        Deletion::Remove => _ = writer.remove_with(write, &view, &pod, additions).await?,
        Deletion::Update(next) => _ = writer.overwrite_with(write, &pod.object, next, additions).await?,
        Deletion::Pending if updated == pod.value => {}
        Deletion::Pending => _ = writer.overwrite_with(write, &pod.object, updated, additions).await?,
    }
    Ok((decision, hold))
}

/// Returns the refusal for a move of volumes, or the warning of a dry run.
fn report_moves(hold: Hold, write: &Write<'_>, name: &str) -> Result<Option<String>, Status> {
    let (reason, message) = match hold {
        Hold::None => return Ok(None),
        _ if write.dry_run => {
            return Ok(Some(format!("the eviction of pod {name} would wait for the move of local volumes")));
        }
        Hold::Replaced => return Err(write.not_found(name)),
        Hold::Failed(why) => return Err(Status::failure(500, "", format!("Cannot evict pod: {why}."))),
        Hold::Wait(why) => ("VolumeMovePending", format!("Cannot evict pod yet: {why}.")),
        Hold::Stop(why) => (STOPPED_CAUSE, format!("The pod is stopping, and {why}.")),
    };
    let cause = Cause { reason: reason.into(), message: message.clone(), field: String::new() };
    Err(Status::too_many_requests(message, 0).with_cause(cause))
}

/// Adds the updates of the volumes that get these records.
fn with_records(
    call: &Call,
    view: &View,
    records: &[Transfer],
    mut additions: TxnAdditions,
) -> Result<TxnAdditions, Status> {
    for record in records {
        let serving = call.writer().served.get();
        let kind = serving.registry.get("", "v1", "persistentvolumes").ok_or_else(Status::no_such_path)?;
        let key = format!("{VOLUME_PREFIX}{}", record.volume);
        let mut stored = Stored::read(view, &key)?.expect("the volume was found in this view");
        stored.value["metadata"]["annotations"][TRANSFER] = record.encode().into();
        additions.guards.push(stored.guard());
        additions.ops.push(Op::Put(encoded(kind, key, &stored.value)?));
    }
    Ok(additions)
}

/// Keeps the pod's object on its node, for tools that drain until a node has no pods.
fn add_move_finalizer(pod: &mut Value) {
    let mut finalizers = items(pod, "metadata.finalizers").to_vec();
    if finalizers.iter().all(|own| own.as_str() != Some(MOVE_FINALIZER)) {
        finalizers.push(MOVE_FINALIZER.into());
        pod["metadata"]["finalizers"] = finalizers.into();
    }
}

/// Returns the refusal while a replacement starts. Because of `Retry-After`, client-go repeats the request ten times by itself.
fn waiting(limit: Duration) -> Status {
    let message = format!(
        "Cannot evict pod yet: its replacement is starting. The eviction is allowed when that is available, or in at most {} s.",
        limit.as_secs()
    );
    let cause = Cause { reason: "ReplacementPending".into(), message: message.clone(), field: String::new() };
    Status::too_many_requests(message, 1).with_cause(cause)
}

/// Sets the pod's condition for an eviction. A Job's podFailurePolicy, for example, can ignore such failures.
fn set_disruption_target(pod: &mut Value, now: jiff::Timestamp) {
    const KIND: &str = "DisruptionTarget";
    let conditions = pod["status"]["conditions"].as_array();
    let known = conditions.and_then(|c| c.iter().find(|c| c["type"] == KIND && c["status"] == "True"));
    let since = match known {
        Some(known) => known["lastTransitionTime"].clone(),
        None => api::meta::time(now).into(),
    };
    let condition = json!({
        "type": KIND, "status": "True", "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
        "lastProbeTime": null, "lastTransitionTime": since,
    });
    set_condition(pod, condition);
}

/// Returns the update of the disruption budget, or 429 if it allows no disruption.
fn budget_update(
    call: &Call,
    view: &View,
    budget: Budget,
    now: jiff::Timestamp,
) -> Result<TxnAdditions, Status> {
    let (name, is_counted) = match budget {
        Budget::Unaffected => return Ok(TxnAdditions::default()),
        Budget::Refuses(refusal) => return Err(refused(refusal)),
        Budget::Exempts(name) => (name, false),
        Budget::Counts(name) => (name, true),
    };
    let key = format!("{BUDGET_PREFIX}{}/{name}", call.namespace());
    let stored = Stored::read(view, &key)?.expect("the budget was found in this view");
    let mut additions = TxnAdditions { guards: vec![stored.guard()], ops: Vec::new() };
    if is_counted {
        let mut next = stored.value;
        let allowed = next["status"]["disruptionsAllowed"].as_i64().unwrap_or(0);
        next["status"]["disruptionsAllowed"] = (allowed - 1).into();
        next["status"]["disruptedPods"][call.name()] = api::meta::time(now).into();
        let serving = call.writer().served.get();
        let kind =
            serving.registry.get("policy", "v1", "poddisruptionbudgets").ok_or_else(Status::no_such_path)?;
        additions.ops.push(Op::Put(encoded(kind, key, &next)?));
    }
    Ok(additions)
}

fn refused(refusal: Refusal) -> Status {
    let (message, retry_s) = match refusal {
        Refusal::Several(_) => return Status::failure(500, "", SEVERAL_BUDGETS),
        Refusal::Unprocessed(name) => {
            (format!("The disruption budget {name} is still being processed by the server."), 10)
        }
        Refusal::Exhausted { name, failure: Some(why), .. } => {
            let refusal = "does not allow evicting pods currently because it failed sync";
            (format!("The disruption budget {name} {refusal}: {why}"), 0)
        }
        Refusal::Exhausted { name, healthy, desired, .. } if healthy > desired => {
            (format!("The disruption budget {name} does not allow evicting pods currently"), 0)
        }
        Refusal::Exhausted { name, healthy, desired, .. } => (
            format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently"),
            0,
        ),
    };
    Status::too_many_requests("Cannot evict pod as it would violate the pod's disruption budget.", retry_s)
        .with_cause(Cause { reason: BUDGET_CAUSE.into(), message, field: String::new() })
}
