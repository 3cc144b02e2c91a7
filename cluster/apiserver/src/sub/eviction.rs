//! Eviction: a deletion that respects the pod's disruption budget. The transaction that deletes the pod also updates
//! the budget and sets the pod's condition `DisruptionTarget`. A pod may have to wait for its replacement first
//! (`replacement.rs`).

use std::time::Duration;

use api::Status;
use api::annotations::REPLACEMENT_REQUESTED;
use api::codec::{OwnKind, decode_as};
use api::delete::{DeleteOptions, Deletion, before_delete};
use api::json::{Value, json};
use api::selector::LabelSelector;
use api::status::Cause;
use http::StatusCode;
use registry::write::{Stored, TxnAdditions, Write, encoded};
use store::Op;

use crate::reply::{self, Reply};
use crate::sub::replacement::{self, Decision, ready_since};
use crate::sub::set_condition;
use crate::verbs::Call;
use registry::failure::Failure;
use registry::storage::View;

const BUDGET_PREFIX: &str = "/policy/poddisruptionbudgets/";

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
    options.dry_run |= call.request.query.dry_run()?;
    let manager = call.field_manager();
    let mut write = call.write(&manager, None)?;
    write.dry_run |= options.dry_run;
    let write = &write;
    let options = &options;
    let decision =
        call.writer().attempt(|view| try_eviction(call, replaces_by_default, write, options, view)).await?;
    let name = call.name();
    let warning = match decision {
        Decision::Evict => None,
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
) -> Result<Decision, Failure> {
    let writer = call.writer();
    let name = call.name();
    let ctx = write.ctx();
    let pod = Stored::read(&view, &write.key(name))?.ok_or_else(|| write.not_found(name))?;
    let decision = replacement::decide(&view, &pod.value, replaces_by_default, ctx.now)?;
    let mut updated = pod.value.clone();
    if matches!(decision, Decision::Request(_) | Decision::Wait(_)) {
        // Checks the options and their preconditions.
        before_delete(write.storage, &pod.value, options, &ctx)?;
        if matches!(decision, Decision::Request(_)) {
            updated["metadata"]["annotations"][REPLACEMENT_REQUESTED] = api::meta::micro_time(ctx.now).into();
            // Like a status, the mark is written even if the store is full, so that its time limit begins.
            writer.overwrite(&Write { subresource: Some("status"), ..*write }, &pod.object, updated).await?;
        }
        return Ok(decision);
    }
    let budget_update = budget_update(call, &view, &pod.value, options)?;
    set_disruption_target(&mut updated, ctx.now);
    match before_delete(write.storage, &updated, options, &ctx)? {
        Deletion::Remove => _ = writer.remove_with(write, &view, &pod, budget_update).await?,
        Deletion::Update(next) => _ = writer.overwrite_with(write, &pod.object, next, budget_update).await?,
        Deletion::Pending if updated == pod.value => {}
        Deletion::Pending => _ = writer.overwrite_with(write, &pod.object, updated, budget_update).await?,
    }
    Ok(decision)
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
    pod: &Value,
    options: &DeleteOptions,
) -> Result<TxnAdditions, Failure> {
    let phase = pod["status"]["phase"].as_str().unwrap_or_default();
    let ignores_budget = matches!(phase, "Succeeded" | "Failed" | "Pending" | "")
        || pod["metadata"]["deletionTimestamp"].is_string();
    if ignores_budget {
        return Ok(TxnAdditions::default());
    }
    let budgets = matching_budgets(view, pod)?;
    let [budget] = budgets.as_slice() else {
        return match budgets.is_empty() {
            true => Ok(TxnAdditions::default()),
            false => Err(Failure::Final(Status::internal(
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ))),
        };
    };
    if ready_since(pod).is_none() && may_evict_unready(&budget.value) {
        return Ok(TxnAdditions { guards: vec![budget.guard()], ops: Vec::new() });
    }
    let next = record_disruption(budget, pod, options)?;
    let serving = call.writer().served.get();
    let kind =
        serving.registry.get("policy", "v1", "poddisruptionbudgets").ok_or_else(Status::no_such_path)?;
    let op = Op::Put(encoded(kind, budget.object.key.to_string(), &next)?);
    Ok(TxnAdditions { guards: vec![budget.guard()], ops: vec![op] })
}

fn matching_budgets(view: &View, pod: &Value) -> Result<Vec<Stored>, Status> {
    let namespace = pod["metadata"]["namespace"].as_str().unwrap_or_default();
    let labels = pod["metadata"]["labels"].as_object();
    let label = |key: &str| labels.and_then(|l| l.get(key)).and_then(Value::as_str);
    let mut found = Vec::new();
    for object in view.range(&format!("{BUDGET_PREFIX}{namespace}/"), None) {
        let budget = Stored::parse(object)?;
        // An invalid selector matches nothing. Validation refuses it when the budget is created.
        let selector = LabelSelector::from_value(&budget.value["spec"]["selector"]).ok().flatten();
        if selector.is_some_and(|s| s.matches_by(label)) {
            found.push(budget);
        }
    }
    Ok(found)
}

/// Returns whether the budget's unhealthyPodEvictionPolicy allows the eviction of a pod that is not ready.
fn may_evict_unready(budget: &Value) -> bool {
    let status = &budget["status"];
    let number = |name: &str| status[name].as_i64().unwrap_or(0);
    budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
        || (number("currentHealthy") >= number("desiredHealthy") && number("desiredHealthy") > 0)
}

/// Returns the budget after one more disruption.
fn record_disruption(budget: &Stored, pod: &Value, options: &DeleteOptions) -> Result<Value, Status> {
    let name = budget.value["metadata"]["name"].as_str().unwrap_or_default();
    let status = &budget.value["status"];
    let number = |name: &str| status[name].as_i64().unwrap_or(0);
    let refused = |cause: String, retry: u32| {
        let message = "Cannot evict pod as it would violate the pod's disruption budget.";
        let status = Status::too_many_requests(message, retry);
        let cause = Cause { reason: "DisruptionBudget".into(), message: cause, field: String::new() };
        match options.dry_run {
            true => Status { code: 429, ..status.with_cause(cause) },
            false => status.with_cause(cause),
        }
    };
    if number("observedGeneration") < budget.value["metadata"]["generation"].as_i64().unwrap_or(0) {
        let cause = format!("The disruption budget {name} is still being processed by the server.");
        return Err(refused(cause, 10));
    }
    if number("disruptionsAllowed") <= 0 {
        let cause = format!(
            "The disruption budget {name} needs {} healthy pods and has {} currently",
            number("desiredHealthy"),
            number("currentHealthy")
        );
        return Err(refused(cause, 0));
    }
    let mut next = budget.value.clone();
    next["status"]["disruptionsAllowed"] = (number("disruptionsAllowed") - 1).into();
    let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    next["status"]["disruptedPods"][pod_name] = now.into();
    Ok(next)
}
