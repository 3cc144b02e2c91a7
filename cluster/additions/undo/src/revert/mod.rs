//! Takes back changes of an existing object, with one conditional write.
//!
//! `fields`: the values that go back; `scaling`: the claims of a StatefulSet

mod fields;
mod scaling;

use api::Status;
use api::json::{Value, flag, items, json, set, text};

use crate::cluster::{Cluster, is_rejection};
use crate::managers::{self, UNDO, has_manager};
use crate::object::{ObjectName, uid};
use crate::outcome::{Outcome, comparable};

/// Field managers of the tools that apply manifests from Git.
const GITOPS_MANAGERS: [(&str, &str); 3] =
    [("argocd-controller", "Argo CD"), ("kustomize-controller", "Flux"), ("helm-controller", "Flux")];

/// The plan to take back changes.
pub(crate) struct Revert {
    name: ObjectName,
    path: String,
    /// The object in the API version of the changes.
    current: Value,
    /// Entries of the history, the newest first.
    changes: Vec<Value>,
}

impl Revert {
    /// `changes` must have been read after `seen`, and reach up to it.
    pub(crate) async fn new(
        cluster: &Cluster,
        name: &ObjectName,
        seen: Value,
        changes: &[Value],
    ) -> Result<Self, Status> {
        let api_version = common_version(changes).ok_or_else(|| {
            let problem = "these changes were made in different API versions: choose a later revision, or edit the object";
            Status::bad_request(format!("cannot undo {name}: {problem}"))
        })?;
        let path = name.path(api_version);
        let mut current = cluster.send("GET", &path, None).await?;
        // The write must fail if the object has changed since its history was read.
        api::json::copy(&seen, &mut current, "metadata.resourceVersion");
        Ok(Self { name: name.clone(), path, current, changes: changes.to_vec() })
    }

    /// Returns the object without the changes.
    pub(crate) fn reverted(&self) -> Value {
        self.applied_to(&self.current)
    }

    fn applied_to(&self, object: &Value) -> Value {
        let mut next = object.clone();
        self.changes.iter().for_each(|change| fields::revert(&mut next, &change["before"], &change["after"]));
        set(&mut next, "apiVersion", text(object, "apiVersion"));
        next
    }

    /// Returns the facts on which the shown diff rests. Controllers may change other fields.
    pub(crate) fn identity(&self) -> Value {
        json!({ "uid": uid(&self.current), "overwritten": fields::overwritten(&self.current, &self.reverted()) })
    }

    /// Makes a dry run, and adds its result to the outcome.
    pub(crate) async fn check(&self, cluster: &Cluster, outcome: &mut Outcome) -> Result<(), Status> {
        let options = format!("fieldManager={UNDO}&dryRun=All");
        let (before, after) =
            cluster.update(&self.path, &options, |object| Ok(self.applied_to(object))).await?;
        outcome.warnings.extend(scaling::check(cluster, &before, &after, &self.changes).await?);
        outcome.warnings.extend(reverting_tool(&before));
        (outcome.before, outcome.after) = (comparable(before), comparable(after));
        Ok(())
    }

    /// Writes the object. Fails with 409 if it was written since the plan.
    pub(crate) async fn execute(&self, cluster: &Cluster, outcome: &mut Outcome) -> Result<(), Status> {
        let path = format!("{}?fieldManager={UNDO}", self.path);
        if let Err(status) = cluster.send("PUT", &path, Some(&self.reverted())).await {
            match cluster.get(&self.path).await {
                // The response to an earlier attempt was lost.
                Ok(Some(now)) if uid(&now) == uid(&self.current) && self.applied_to(&now) == now => {}
                Ok(_) if is_rejection(&status) => return Err(status),
                _ => {
                    outcome.fail(
                        &self.name,
                        format!("{status}. The write may have succeeded: look at trireme history"),
                    );
                    return Ok(());
                }
            }
        }
        if let Err(status) = self.return_fields(cluster).await {
            outcome.warnings.push(format!(
                "The fields belong to the manager {UNDO}, so the next server-side apply needs --force-conflicts: {status}"
            ));
        }
        Ok(())
    }

    /// Gives the written fields to the managers that they had before the changes.
    async fn return_fields(&self, cluster: &Cluster) -> Result<(), Status> {
        // An entry has the old managers only if they changed.
        let recorded = self.changes.iter().rev().find_map(|change| change["managers"].as_array());
        let earlier = recorded.map_or(items(&self.current, "metadata.managedFields"), Vec::as_slice);
        let edit = |object: &Value| {
            let mut next = object.clone();
            set(&mut next, "metadata.managedFields", managers::returned(object, earlier));
            Ok(next)
        };
        cluster.update(&self.path, &format!("fieldManager={UNDO}"), edit).await.map(drop)
    }
}

/// Returns the API version in which the changes were made. Metadata is the same in all versions.
fn common_version(changes: &[Value]) -> Option<&str> {
    let has_content = |part: &&Value| {
        let mut keys = part.as_object().into_iter().flat_map(|part| part.keys());
        keys.any(|key| !matches!(key.as_str(), "apiVersion" | "kind" | "metadata"))
    };
    let parts = changes.iter().flat_map(|change| [&change["before"], &change["after"]]);
    let mut versions = parts.filter(has_content).map(|part| text(part, "apiVersion"));
    let first = versions.next().unwrap_or_else(|| text(&changes[0], "after.apiVersion"));
    versions.all(|version| version == first).then_some(first)
}

/// Returns a warning if a controller is likely to repeat the change.
fn reverting_tool(object: &Value) -> Option<String> {
    let tool = GITOPS_MANAGERS
        .iter()
        .find(|(manager, _)| has_manager(object, manager))
        .map(|(_, tool)| (*tool).to_owned());
    let owner = items(object, "metadata.ownerReferences").iter().find(|owner| flag(owner, "controller"));
    let owner = owner.map(|owner| format!("The {} {}", text(owner, "kind"), text(owner, "name")));
    Some(format!("{} manages this object, and may repeat the change.", tool.or(owner)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_metadata_fit_every_version() {
        let change = |version: &str, part: &str| json!({ "before": { "apiVersion": version, part: {} } });
        assert_eq!(common_version(&[change("v2", "metadata"), change("v1", "spec")]), Some("v1"));
        assert_eq!(common_version(&[change("v2", "spec"), change("v1", "spec")]), None);
    }
}
