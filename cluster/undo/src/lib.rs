//! Takes back changes and deletions, for `trireme undo` and the console.
//!
//! It is an ordinary client of the API: every write has the user's permissions, and passes admission.
//!
//! Map
//! - `cluster.rs` requests to the API
//! - `revert.rs` takes back a change
//! - `restore.rs` restores deleted objects; `prepare.rs` their contents; `volumes.rs` their data
//! - `outcome.rs` the result

mod cluster;
mod outcome;
mod prepare;
mod restore;
mod revert;
mod volumes;

pub use cluster::{Cluster, ObjectName};
pub use outcome::Outcome;
pub use restore::{Deleted, restore};

use api::Status;
use api::json::{Value, json};
use api::status::qualified;
use api::value::{flag, items, members, remove, set, text};
use futures::future::BoxFuture;

/// Field managers of the tools that apply manifests from Git.
const GITOPS_MANAGERS: [(&str, &str); 3] =
    [("argocd-controller", "Argo CD"), ("kustomize-controller", "Flux"), ("helm-controller", "Flux")];

/// Options of an undo.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Request {
    /// The oldest change to take back; `None`: the last one.
    pub revision: Option<u64>,
    pub dry_run: bool,
    /// Refuses the undo unless the object has this resourceVersion, or differs from it only in unrecorded changes.
    pub resource_version: Option<String>,
}

/// Answers in a server, for the console. `client` has the permissions of the user.
pub fn serve(
    client: kube::Client,
    [group, resource, namespace, name]: [String; 4],
    body: &[u8],
) -> BoxFuture<'static, Result<Value, Status>> {
    let request = serde_json::from_slice(if body.is_empty() { b"{}" } else { body });
    Box::pin(async move {
        let request = request.map_err(|error| Status::bad_request(format!("invalid request: {error}")))?;
        let object = ObjectName { group, resource, namespace, name };
        Ok(json!(undo(&Cluster::discover(client).await?, &object, &request).await?))
    })
}

/// Returns the changes of an object, the newest first.
pub async fn history(cluster: &Cluster, object: &ObjectName) -> Result<Vec<Value>, Status> {
    Ok(items(&cluster.send("GET", &object.view_path("history"), None).await?, "items").to_vec())
}

/// Goes back to the state before a change, or restores a deleted object.
pub async fn undo(cluster: &Cluster, object: &ObjectName, request: &Request) -> Result<Outcome, Status> {
    let entries = history(cluster, object).await?;
    let current = cluster.find(object).await?;
    if current.as_ref().is_some_and(api::meta::is_deleting) {
        return Err(Status::bad_request(format!(
            "{object} is still being deleted: try again when it is gone"
        )));
    }
    let at = select(&entries, request.revision, current.is_some())
        .map_err(|problem| Status::bad_request(format!("cannot undo {object}: {problem}")))?;
    let seen = request.resource_version.as_ref().map(|version| version.parse().unwrap_or(0));
    if seen.is_some_and(|seen| revision(&entries[0]) > seen) {
        return Err(Status::conflict(&object.group, &object.resource, &object.name, "it has changed again"));
    }
    let mut outcome = Outcome {
        revision: Some(revision(&entries[at])),
        resource_version: current.as_ref().map(|object| text(object, "metadata.resourceVersion").to_owned()),
        ..Outcome::default()
    };
    if text(&entries[at], "verb") == "delete" {
        let deleted = read_deletion(cluster, object, &entries[at], &mut outcome).await?;
        outcome.before = current.map(comparable).unwrap_or_default();
        outcome.after = match outcome.before.is_null() {
            true => comparable(entries[at]["before"].clone()),
            false => outcome.before.clone(),
        };
        restore(cluster, &deleted, request.dry_run, &mut outcome).await?;
    } else {
        revert_changes(cluster, object, &entries[..=at], request.dry_run, &mut outcome).await?;
    }
    Ok(outcome)
}

fn revision(entry: &Value) -> u64 {
    entry["revision"].as_u64().unwrap_or_default()
}

/// Returns the position of the oldest entry to take back, or the reason why there is none.
fn select(entries: &[Value], wanted: Option<u64>, exists: bool) -> Result<usize, String> {
    let verb = |at: usize| text(&entries[at], "verb");
    let is_candidate = |at: &usize| match wanted {
        Some(wanted) => revision(&entries[*at]) == wanted,
        None => verb(*at) == "delete" || (exists && verb(*at) == "update"),
    };
    let Some(at) = (0..entries.len()).find(is_candidate) else {
        return Err(match wanted {
            Some(wanted) => format!("its history has no revision {wanted}"),
            None if exists => "its history has no change".to_owned(),
            None => "it does not exist, and its history has no deletion".to_owned(),
        });
    };
    let needed = match verb(at) {
        "delete" => &entries[at..=at],
        "update" if exists && (0..at).all(|later| verb(later) == "update") => &entries[..=at],
        "update" => return Err("it was deleted after that change: undo the deletion".to_owned()),
        "create" => return Err("that revision created it: use kubectl delete".to_owned()),
        _ => return Err("its earlier versions were purged".to_owned()),
    };
    match needed.iter().find(|entry| entry["unreadable"].is_string()) {
        Some(entry) => Err(format!("revision {}: {}", revision(entry), text(entry, "unreadable"))),
        None => Ok(at),
    }
}

/// Takes back updates, the newest first.
async fn revert_changes(
    cluster: &Cluster,
    object: &ObjectName,
    changes: &[Value],
    dry_run: bool,
    outcome: &mut Outcome,
) -> Result<(), Status> {
    let api_version = common_version(changes).ok_or_else(|| {
        let problem =
            "these changes were made in different API versions: choose a later revision, or edit the object";
        Status::bad_request(format!("cannot undo {object}: {problem}"))
    })?;
    let path = object.path(api_version);
    let options = format!("?fieldManager=trireme-undo{}", if dry_run { "&dryRun=All" } else { "" });
    let mut attempts = 0;
    loop {
        let current = cluster.send("GET", &path, None).await?;
        let mut next = current.clone();
        changes.iter().for_each(|change| revert::revert(&mut next, &change["before"], &change["after"]));
        set(&mut next, "apiVersion", api_version);
        attempts += 1;
        match cluster.send("PUT", &format!("{path}{options}"), Some(&next)).await {
            // A controller has written its status.
            Err(status) if status.code == 409 && attempts < 10 => {}
            written => {
                outcome.warnings.extend(reverting_tool(&current));
                (outcome.before, outcome.after) = (comparable(current), comparable(written?));
                return Ok(());
            }
        }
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
    let manages =
        |name: &str| items(object, "metadata.managedFields").iter().any(|m| text(m, "manager") == name);
    let tool =
        GITOPS_MANAGERS.iter().find(|(manager, _)| manages(manager)).map(|(_, tool)| (*tool).to_owned());
    let owner = items(object, "metadata.ownerReferences").iter().find(|owner| flag(owner, "controller"));
    let owner = owner.map(|owner| format!("The {} {}", text(owner, "kind"), text(owner, "name")));
    Some(format!("{} manages this object, and may repeat the change.", tool.or(owner)?))
}

/// Returns the deleted object and those that went with it. Adds to `outcome` those that cannot be read.
async fn read_deletion(
    cluster: &Cluster,
    object: &ObjectName,
    entry: &Value,
    outcome: &mut Outcome,
) -> Result<Deleted, Status> {
    let path = format!("{}?revision={}", object.view_path("deletion"), revision(entry));
    let cascade = cluster.send("GET", &path, None).await?;
    let mut objects = vec![(object.clone(), entry["before"].clone())];
    for item in items(&cascade, "items") {
        let name = ObjectName {
            group: text(item, "group").to_owned(),
            ..ObjectName::core(text(item, "resource"), text(item, "namespace"), text(item, "name"))
        };
        match (text(item, "verb"), text(item, "unreadable")) {
            ("purge", _) => outcome.fail(name, "its history was purged"),
            (_, "") => objects.push((name, item["before"].clone())),
            (_, reason) => outcome.fail(name, reason),
        }
    }
    for (resource, count) in members(&cascade, "withheld") {
        outcome.fail(format!("{count} of the {resource}"), "you may not read them");
    }
    for (resource, count) in unrecorded(entry, &cascade) {
        let reason = "the history lacks them, or they were deleted before the namespace. Try --from-backup";
        outcome.fail(format!("{count} of the {resource}"), reason);
    }
    Ok(Deleted { objects, volumes: Vec::new() })
}

/// Returns by resource the number of objects that a namespace had at its deletion, and that its cascade lacks.
fn unrecorded<'e>(entry: &'e Value, cascade: &Value) -> Vec<(&'e str, u64)> {
    let missing = members(entry, "contents").map(|(resource, count)| {
        let is_of_resource =
            |item: &&Value| qualified(text(item, "resource"), text(item, "group")) == *resource;
        let recorded = items(cascade, "items").iter().filter(is_of_resource).count() as u64;
        let withheld = cascade["withheld"][resource.as_str()].as_u64().unwrap_or(0);
        (resource.as_str(), count.as_u64().unwrap_or(0).saturating_sub(recorded + withheld))
    });
    missing.filter(|(_, count)| *count > 0).collect()
}

/// Returns an object without its status and the metadata that the server maintains.
pub fn comparable(mut object: Value) -> Value {
    remove(&mut object, "status");
    for name in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
        remove(&mut object, &format!("metadata.{name}"));
    }
    object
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

    #[test]
    fn gaps_in_the_history_of_a_namespace_are_found() {
        let entry = json!({ "contents": { "deployments.apps": 1, "secrets": 3, "services": 1 } });
        let items =
            json!([{ "group": "apps", "resource": "deployments" }, { "group": "", "resource": "secrets" }]);
        let cascade = json!({ "items": items, "withheld": { "services": 1 } });
        assert_eq!(unrecorded(&entry, &cascade), [("secrets", 2)]);
    }

    #[test]
    fn the_last_change_or_deletion_is_the_default() {
        // Verbs with the newest first, the wanted position, whether the object exists, the result.
        let table = [
            ("update update create", None, true, Ok(0)),
            ("update update create", Some(1), true, Ok(1)),
            ("delete update create", None, false, Ok(0)),
            ("create delete update", None, true, Ok(1)),
            ("create", None, true, Err("no change")),
            ("update", None, false, Err("no deletion")),
            ("create delete update", Some(2), true, Err("undo the deletion")),
            ("update create", Some(1), true, Err("kubectl delete")),
            ("update", Some(7), true, Err("no revision 7")),
        ];
        for (verbs, wanted, exists, expected) in table {
            let entries: Vec<_> = verbs
                .split(' ')
                .enumerate()
                .map(|(at, verb)| json!({ "revision": at, "verb": verb }))
                .collect();
            match (select(&entries, wanted, exists), expected) {
                (Err(found), Err(part)) => assert!(found.contains(part), "{verbs}: {found}"),
                (found, expected) => assert_eq!(found.ok(), expected.ok(), "{verbs}"),
            }
        }
    }
}
