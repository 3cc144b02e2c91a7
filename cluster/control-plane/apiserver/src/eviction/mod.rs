//! Eviction: a deletion that respects the pod's disruption budget. The transaction that deletes the pod also updates the budget, and
//! sets the pod's condition `DisruptionTarget`. An addition may delay that with an [`EvictionHandler`].

mod stored_objects;

pub use stored_objects::StoredObjects;

use api::Status;
use api::accessors::Conditions;
use api::json::{Value, json};
use api::status::Cause;
use api::writes::delete::{DeleteOptions, Deletion, before_delete};
use futures::future::BoxFuture;
use registry::failure::Failure;
use registry::pipeline::Writer;
use registry::storage::View;
use registry::write::{Stored, TxnAdditions, Write, encoded};
use rules::eviction::{BUDGET_CAUSE, Budget, Refusal, SEVERAL_BUDGETS, decide_budget};
use store::Op;

use stored_objects::BUDGET_PREFIX;

/// The end of an eviction: a warning for the client, if any, or a refusal that is not tried again.
pub type EvictionOutcome = Result<Option<String>, Status>;

/// The part of an addition in evictions.
pub trait EvictionHandler: Send + Sync {
    /// Evicts the pod with [`Eviction::delete`], or prepares that and refuses it for now.
    fn evict<'a>(&'a self, eviction: &'a Eviction<'a>) -> BoxFuture<'a, Result<EvictionOutcome, Failure>>;

    /// Returns a warning for a client that cordons a node.
    fn cordon_warning(&self, view: &View, node: &str, now: jiff::Timestamp) -> Option<String>;
}

/// One attempt at an eviction that admission has allowed.
pub struct Eviction<'a> {
    pub writer: &'a Writer,
    pub write: &'a Write<'a>,
    pub options: &'a DeleteOptions,
    pub view: View,
    /// Name of the pod.
    pub name: &'a str,
}

impl Eviction<'_> {
    /// Passes the eviction to the handler. Without one, it deletes the pod.
    pub(crate) async fn run(self, handler: Option<&dyn EvictionHandler>) -> Result<EvictionOutcome, Failure> {
        if let Some(handler) = handler {
            return handler.evict(&self).await;
        }
        let pod = self.pod()?.ok_or_else(|| self.write.not_found(self.name))?;
        self.delete(&pod, pod.value.clone(), TxnAdditions::default()).await?;
        Ok(Ok(None))
    }

    pub fn pod(&self) -> Result<Option<Stored>, Status> {
        Stored::read(&self.view, &self.write.key(self.name))
    }

    /// Deletes the pod if its budget allows that. A pod that stays for its grace period or finalizers is stored as `updated`.
    pub async fn delete(
        &self,
        pod: &Stored,
        mut updated: Value,
        mut additions: TxnAdditions,
    ) -> Result<(), Failure> {
        let Self { writer, write, options, view, .. } = self;
        let ctx = write.ctx();
        self.charge(decide_budget(&StoredObjects(view), &pod.value)?, ctx.now, &mut additions)?;
        set_disruption_target(&mut updated, ctx.now);
        match before_delete(write.storage, &updated, options, &ctx)? {
            Deletion::Remove => _ = writer.remove_with(write, view, pod, additions).await?,
            Deletion::Update(next) => _ = writer.overwrite_with(write, &pod.object, next, additions).await?,
            Deletion::Pending if updated == pod.value => {}
            Deletion::Pending => _ = writer.overwrite_with(write, &pod.object, updated, additions).await?,
        }
        Ok(())
    }

    /// Adds the update of the disruption budget. Fails with 429 if it allows no disruption.
    fn charge(
        &self,
        budget: Budget,
        now: jiff::Timestamp,
        additions: &mut TxnAdditions,
    ) -> Result<(), Status> {
        let (name, is_counted) = match budget {
            Budget::Unaffected => return Ok(()),
            Budget::Refuses(refusal) => return Err(refused(refusal)),
            Budget::Exempts(name) => (name, false),
            Budget::Counts(name) => (name, true),
        };
        let key = format!("{BUDGET_PREFIX}{}/{name}", self.write.namespace);
        let stored = Stored::read(&self.view, &key)?.expect("the budget was found in this view");
        additions.preconditions.push(stored.precondition());
        if is_counted {
            let mut next = stored.value;
            let allowed = next["status"]["disruptionsAllowed"].as_i64().unwrap_or(0);
            next["status"]["disruptionsAllowed"] = (allowed - 1).into();
            next["status"]["disruptedPods"][self.name] = api::meta::time(now).into();
            let serving = self.writer.served.get();
            let kind = serving
                .resource_set
                .get("policy", "v1", "poddisruptionbudgets")
                .ok_or_else(Status::no_such_path)?;
            additions.ops.push(Op::Put(encoded(kind, key, &next)?));
        }
        Ok(())
    }
}

/// Sets the pod's condition for an eviction. A Job's podFailurePolicy, for example, can ignore such failures.
fn set_disruption_target(pod: &mut Value, now: jiff::Timestamp) {
    const KIND: &str = "DisruptionTarget";
    let known = pod.condition_with(KIND, "True");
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

/// Sets a condition in a pod's status, replacing one of the same type.
pub(crate) fn set_condition(pod: &mut Value, condition: Value) {
    let conditions = &mut pod["status"]["conditions"];
    match conditions.as_array_mut() {
        Some(list) => match list.iter_mut().find(|c| c["type"] == condition["type"]) {
            Some(known) => *known = condition,
            None => list.push(condition),
        },
        None => *conditions = json!([condition]),
    }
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
