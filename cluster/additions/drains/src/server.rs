//! Evictions in an API server: marks the pod or its volumes, and refuses the eviction until they are ready.

use std::sync::Arc;
use std::time::Duration;

use api::Status;
use api::annotations::{MOVE_ON_DRAIN, REPLACEMENT_REQUESTED};
use api::json::{Value, has, items, text};
use api::status::Cause;
use api::well_known::TRANSFER_ANNOTATION;
use api::writes::delete::before_delete;
use apiserver::{Eviction, EvictionHandler, EvictionOutcome, StoredObjects};
use futures::future::BoxFuture;
use jiff::Timestamp;
use registry::failure::Failure;
use registry::storage::View;
use registry::write::{Stored, TxnAdditions, Write, encoded};
use rules::eviction::STOPPED_CAUSE;
use rules::volume_transfer::{MOVE_FINALIZER, Transfer};
use store::Op;

use crate::moves::{Hold, Moves, cordon_warning, decide_moves};
use crate::replacement::{self, Decision};

/// Adds drains to a server. `replaces_by_default`: its setting `--replace-before-eviction`.
pub fn register(config: &mut apiserver::Config, replaces_by_default: bool) {
    config.extensions.evictions = Some(Arc::new(Drains { replaces_by_default }));
}

struct Drains {
    replaces_by_default: bool,
}

impl EvictionHandler for Drains {
    fn evict<'a>(&'a self, eviction: &'a Eviction<'a>) -> BoxFuture<'a, Result<EvictionOutcome, Failure>> {
        Box::pin(async move {
            let (decision, hold) = evict_or_mark(eviction, self.replaces_by_default).await?;
            Ok(report(decision, hold, eviction.write, eviction.name))
        })
    }

    fn cordon_warning(&self, view: &View, node: &str, now: Timestamp) -> Option<String> {
        // An unreadable volume must not prevent a cordon.
        cordon_warning(&StoredObjects(view), node, now)
            .unwrap_or_else(|_| Some(format!("the volumes could not be checked for {MOVE_ON_DRAIN}")))
    }
}

/// Evicts or marks the pod, as the returned decision says.
async fn evict_or_mark(
    eviction: &Eviction<'_>,
    replaces_by_default: bool,
) -> Result<(Decision, Hold), Failure> {
    let Eviction { writer, write, options, ref view, name } = *eviction;
    let ctx = write.ctx();
    let pod = eviction.pod()?;
    let key = format!("{}/{name}", write.namespace);
    let value = pod.as_ref().map(|pod| &pod.value).unwrap_or_default();
    let Moves { hold, records } = decide_moves(&StoredObjects(view), &key, value, ctx.now)?;
    let pod = match pod {
        Some(pod) => pod,
        None if hold == Hold::None => return Err(write.not_found(name).into()),
        None => return Ok((Decision::Evict, hold)),
    };
    if !matches!(hold, Hold::None | Hold::Stop(_)) {
        if !records.is_empty() {
            before_delete(write.storage, &pod.value, options, &ctx)?;
            let additions = volume_updates(eviction, &records)?;
            writer.overwrite_with(write, &pod.object, pod.value.clone(), additions).await?;
        }
        return Ok((Decision::Evict, hold));
    }
    let decision = replacement::decide(&StoredObjects(view), &pod.value, replaces_by_default, ctx.now)?;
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
    let mut additions = volume_updates(eviction, &records)?;
    if items(&pod.value, "spec.volumes").iter().any(|volume| has(volume, "persistentVolumeClaim")) {
        // A view from before the cordon would leave the volumes behind.
        let node = Stored::read(view, &format!("/core/nodes/{}", text(&pod.value, "spec.nodeName")))?;
        additions.preconditions.extend(node.map(|node| node.precondition()));
    }
    if hold != Hold::None {
        add_move_finalizer(&mut updated);
    }
    eviction.delete(&pod, updated, additions).await?;
    Ok((decision, hold))
}

fn report(decision: Decision, hold: Hold, write: &Write<'_>, name: &str) -> EvictionOutcome {
    let about_moves = report_moves(hold, write, name)?;
    match decision {
        Decision::Evict => Ok(about_moves),
        Decision::EvictUnreplaced(reason) => {
            Ok(Some(format!("pod {name} is evicted before a replacement is available: {reason}")))
        }
        // Clients repeat a refused dry run for ever.
        Decision::Request(_) | Decision::Wait(_) if write.dry_run => {
            Ok(Some(format!("the eviction of pod {name} would wait for its replacement")))
        }
        Decision::Request(limit) | Decision::Wait(limit) => Err(waiting(limit)),
    }
}

/// Returns the refusal for a move of volumes, or the warning of a dry run.
fn report_moves(hold: Hold, write: &Write<'_>, name: &str) -> EvictionOutcome {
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

/// Returns the updates of the volumes that get these records.
fn volume_updates(eviction: &Eviction<'_>, records: &[Transfer]) -> Result<TxnAdditions, Status> {
    let mut additions = TxnAdditions::default();
    for record in records {
        let serving = eviction.writer.served.get();
        let kind =
            serving.resource_set.get("", "v1", "persistentvolumes").ok_or_else(Status::no_such_path)?;
        let key = kind.key("", &record.volume);
        let mut stored = Stored::read(&eviction.view, &key)?.expect("the volume was found in this view");
        stored.value["metadata"]["annotations"][TRANSFER_ANNOTATION] = record.encode().into();
        additions.preconditions.push(stored.precondition());
        additions.ops.push(Op::Put(encoded(kind, key, &stored.value)?));
    }
    Ok(additions)
}

/// Keeps the pod's object on its node, for tools that drain until a node has no pods.
fn add_move_finalizer(pod: &mut Value) {
    let mut finalizers = items(pod, "metadata.finalizers").to_vec();
    if finalizers.iter().all(|finalizer| finalizer.as_str() != Some(MOVE_FINALIZER)) {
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
