//! Plans and executes an undo. This is an ordinary client of the API: every write has the user's permissions, and passes admission.

use api::Status;
use api::json::{Value, items, json, text};
use futures::future::BoxFuture;

use crate::cluster::Cluster;
use crate::deleted::Deleted;
use crate::object::ObjectName;
use crate::outcome::{Change, Outcome};
use crate::request::{Existing, Request};
use crate::select::{self, revision};
use crate::{restore, revert};

/// Number of times that a change is planned, if controllers keep writing the object.
const ATTEMPTS: usize = 10;

/// The origin of the old state.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// The history of this object.
    History(&'a ObjectName),
    /// A namespace in a backup.
    Backup(&'a Deleted),
}

/// An undo that has been checked with dry runs.
pub struct Plan<'a> {
    /// The expected result.
    pub outcome: Outcome,
    work: Work,
    source: Source<'a>,
    request: &'a Request,
}

enum Work {
    Revert(revert::Revert),
    Restore(Vec<restore::Step>),
}

/// Answers in a server, for the console. `client` has the permissions of the user.
pub fn serve(
    client: kube::Client,
    [group, resource, namespace, name]: [String; 4],
    body: &[u8],
) -> BoxFuture<'static, Result<Value, Status>> {
    let request = serde_json::from_slice::<Request>(if body.is_empty() { b"{}" } else { body });
    Box::pin(async move {
        let request = request.map_err(|error| Status::bad_request(format!("invalid request: {error}")))?;
        let object = ObjectName { group, resource, namespace, name };
        let cluster = Cluster::discover(client).await?;
        let plan = Plan::new(&cluster, Source::History(&object), &request).await?;
        if request.plan.as_ref().is_some_and(|shown| *shown != plan.outcome.plan) {
            return Err(changed());
        }
        let outcome = if request.dry_run { plan.outcome } else { plan.execute(&cluster).await? };
        Ok(json!(outcome))
    })
}

impl<'a> Plan<'a> {
    /// Reads the cluster and plans the undo.
    pub async fn new(cluster: &Cluster, source: Source<'a>, request: &'a Request) -> Result<Self, Status> {
        let mut outcome = Outcome::default();
        let work = match source {
            Source::History(object) => from_history(cluster, object, request, &mut outcome).await?,
            Source::Backup(deleted) => {
                let request =
                    Request { existing: request.existing.or(Some(Existing::Keep)), ..request.clone() };
                Work::Restore(restore::plan(cluster, deleted, &request, &mut outcome).await?)
            }
        };
        outcome.seal(&match &work {
            Work::Revert(revert) => revert.identity(),
            Work::Restore(steps) => json!(steps),
        });
        Ok(Self { outcome, work, source, request })
    }

    /// Plans again. Fails with 409 if the cluster has changed in a way that affects the plan.
    pub async fn refresh(self, cluster: &Cluster) -> Result<Self, Status> {
        let fresh = Self::new(cluster, self.source, self.request).await?;
        if fresh.outcome.plan == self.outcome.plan { Ok(fresh) } else { Err(changed()) }
    }

    /// Executes the plan. A failure after the first lasting change is reported in the outcome.
    pub async fn execute(mut self, cluster: &Cluster) -> Result<Outcome, Status> {
        self.outcome.require_unblocked()?;
        for _ in 0..ATTEMPTS {
            match &self.work {
                Work::Restore(steps) => {
                    return restore::execute(cluster, steps, self.request, self.outcome).await;
                }
                Work::Revert(revert) => match revert.execute(cluster, &mut self.outcome).await {
                    Err(status) if status.code == 409 => self = self.refresh(cluster).await?,
                    result => return result.map(|()| self.outcome),
                },
            }
        }
        Err(changed())
    }
}

fn changed() -> Status {
    Status::failure(409, "Conflict", "the cluster has changed since the plan was shown: repeat the undo")
}

/// Refuses the last deletion as a default while nodes keep other data of an earlier one. The last one may be that of an empty
/// successor, which a controller has created.
async fn require_one_with_data(
    cluster: &Cluster,
    last: &Deleted,
    entries: &[Value],
    at: usize,
) -> Result<(), Status> {
    let has_claims = last.objects.iter().any(|one| one.name.is_claim() || one.name.is_namespace());
    let others = Vec::from_iter(select::earlier_deletions(entries, at));
    if !has_claims || others.is_empty() {
        return Ok(());
    }
    let describe = |entry: &Value, kept: &[(String, String)]| {
        let sizes = Vec::from_iter(kept.iter().map(|(_, size)| size.as_str())).join(", ");
        let sizes = if sizes.is_empty() { "none" } else { &sizes };
        format!("--revision {} (deleted at {}, kept data: {sizes})", revision(entry), text(entry, "time"))
    };
    let own = restore::kept_data(cluster, last).await?;
    let mut choices = vec![describe(&entries[at], &own)];
    for entry in others.into_iter().filter(|entry| !entry["before"].is_null()) {
        let kept =
            restore::kept_data(cluster, &Deleted::read(cluster, &last.root().name, entry).await?).await?;
        if kept.iter().any(|(volume, size)| size != "empty" && own.iter().all(|(other, _)| other != volume)) {
            choices.push(describe(entry, &kept));
        }
    }
    match choices.len() {
        1 => Ok(()),
        _ => Err(Status::bad_request(format!(
            "{} was deleted several times, and nodes keep the data of an earlier deletion. Choose {}",
            last.root().name,
            choices.join(" or ")
        ))),
    }
}

async fn from_history(
    cluster: &Cluster,
    object: &ObjectName,
    request: &Request,
    outcome: &mut Outcome,
) -> Result<Work, Status> {
    // The history is read second, so that it covers every change of this version of the object.
    let current = cluster.find(object).await?;
    let history = cluster.history(object).await?;
    let entries = items(&history, "items");
    let at = select::select(object, &history, current.as_ref(), request)?;
    let seen = request.resource_version.as_ref().map(|version| version.parse().unwrap_or(0));
    if seen.is_some_and(|seen| revision(&entries[0]) > seen) {
        return Err(changed());
    }
    outcome.revision = Some(revision(&entries[at]));
    outcome.resource_version =
        current.as_ref().map(|object| text(object, "metadata.resourceVersion").to_owned());
    let is_update = text(&entries[at], "verb") == "update";
    let current = if is_update { current } else { None };
    let undone = if current.is_some() { &entries[..=at] } else { &entries[at..=at] };
    outcome.changes = undone.iter().map(Change::from_entry).collect();
    let deleted = match current {
        Some(current) => {
            let revert = revert::Revert::new(cluster, object, current, undone).await?;
            if request.new_name.is_none() {
                revert.check(cluster, outcome).await?;
                return Ok(Work::Revert(revert));
            }
            Deleted::from_version(object, revert.reverted())
        }
        None => {
            outcome.warnings.extend(select::other_deletions(entries, at));
            let mut deleted = Deleted::read(cluster, object, &entries[at]).await?;
            if request.revision.is_none() {
                require_one_with_data(cluster, &deleted, entries, at).await?;
            }
            outcome.warnings.extend(deleted.add_endpoints(cluster, revision(&entries[at])).await?);
            deleted
        }
    };
    Ok(Work::Restore(restore::plan(cluster, &deleted, request, outcome).await?))
}
