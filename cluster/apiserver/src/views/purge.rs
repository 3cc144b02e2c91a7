//! `DELETE OBJECT/history`: erases the history of an object, and the kept data of the volumes that were deleted with it.
//!
//! The entries lead to the data. So they are deleted last, and a purge that fails can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::annotations::DELETE_PROTECTION;
use api::json::{Value, json};
use api::value::{flag, items, text};
use api::{Status, meta};
use futures::future::try_join_all;
use http::Method;
use registry::history::entries::{self, Entry};
use registry::offload;
use registry::storage::{Store, View};

use super::data::{CLAIMS, VOLUMES, annotation, kept_path};
use super::history::{Access, HistoryViews, SEARCH_BYTES, is_for_namespace, object_key, ok};
use super::purge_volumes::{VolumeAction, VolumePlan, VolumeSelector, deleted_object};
use crate::authz::AuthorizedRequest;
use crate::nodes::{Agents, Endpoint, own_agent_of_node};
use crate::reply::Reply;
use crate::request::{Limit, RequestInfo};

/// Time for which a purge waits for volumes that are being deleted.
const WAIT_LIMIT: Duration = Duration::from_secs(18);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time for a node to erase one volume. The node continues after it.
const ERASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of nodes that are asked at a time.
const PARALLEL_NODES: usize = 64;
const NODES: &str = "/core/nodes/";

/// The part of a purge that the user is allowed.
struct PurgePlan {
    entries: Vec<Entry>,
    /// Number of entries that the user may not purge.
    withheld: usize,
    volumes: VolumePlan,
}

/// Outcome for the volumes. The maps have a reason for each name.
#[derive(Default)]
struct Erasure {
    erased: Vec<String>,
    left: BTreeMap<String, String>,
    /// Volumes on nodes that have left the cluster.
    out_of_reach: BTreeMap<String, String>,
    /// Keys of the volumes that have no data any more.
    gone: BTreeSet<String>,
}

/// Purges an object; for a namespace, also its contents.
pub(super) async fn purge(
    views: &HistoryViews,
    agents: &Agents,
    examinations: &Limit,
    permitted: &AuthorizedRequest,
) -> Result<Reply, Status> {
    if permitted.request.query.dry_run()? {
        return Err(Status::bad_request("a purge has no dry run"));
    }
    let _permit = examinations.acquire(&permitted.user)?;
    let store = &views.writer.store;
    let deadline = Instant::now() + WAIT_LIMIT;
    // A volume may leave no entry, so the actions of earlier rounds stay.
    let mut actions = BTreeMap::new();
    let (view, mut purged, withheld) = loop {
        let view = store.fresh_view().await?;
        let PurgePlan { entries, withheld, volumes } = plan(views, &view, permitted).await?;
        actions.extend(volumes.actions);
        if volumes.leaving.is_empty() {
            break (view, entries, withheld);
        }
        drop(view);
        await_deletions(store, &volumes.leaving, deadline).await?;
    };
    let erasure = erase(agents, &view, actions).await?;
    let of_volumes =
        offload::run(SEARCH_BYTES, || entries::matching(&view, |key| erasure.gone.contains(key.object)));
    drop(view);
    purged.retain(|entry| !erasure.gone.contains(entry.key().object));
    for batch in [&of_volumes, &purged] {
        views.writer.history.purge(store, batch, &permitted.user).await?;
    }
    let count = of_volumes.len() + purged.len();
    let Erasure { erased, left, out_of_reach, .. } = erasure;
    Ok(ok(&json!({
        "purged": count, "withheld": withheld, "erased": erased, "left": left, "outOfReach": out_of_reach,
    })))
}

async fn plan(views: &HistoryViews, view: &View, permitted: &AuthorizedRequest) -> Result<PurgePlan, Status> {
    let info = &permitted.request.info;
    let key = object_key(&views.writer.served, view, info)?;
    let is_selected =
        |object: &str, namespace: &str| object == key || (is_for_namespace(info) && namespace == info.name);
    let found = offload::run(SEARCH_BYTES, || {
        entries::matching(view, |entry| is_selected(entry.object, entry.namespace))
    });
    let mut access = Access::new(&views.authorizers, view, &permitted.user);
    let mut allowed = Vec::new();
    for entry in &found {
        if access.allows("delete", entry).await? {
            allowed.push(entry.clone());
        }
    }
    let mut withheld = found.len() - allowed.len();
    let deletions = offload::run(SEARCH_BYTES, || with_dependants(view, info, &allowed));
    let mut selector = VolumeSelector { volume_name: key.strip_prefix(VOLUMES), ..Default::default() };
    for entry in &deletions {
        let Some(uid) = entry.0.index("uid").filter(|_| entry.key().object.starts_with(CLAIMS)) else {
            continue;
        };
        if access.allows("delete", entry).await? {
            selector.claims.insert(uid.to_owned(), deleted_object(entry));
        } else {
            withheld += 1;
        }
    }
    for claim in offload::run(SEARCH_BYTES, || claims_to_be_deleted(view, info, &deletions))? {
        if access.decide(claim_deletion(meta::namespace(&claim), meta::name(&claim))).await? {
            selector.claims.insert(text(&claim, "metadata.uid").to_owned(), claim);
        }
    }
    let is_claim = key.starts_with(CLAIMS);
    if (is_claim || is_for_namespace(info)) && access.decide(claim_deletion("", "")).await? {
        selector.claim_name = Some((info.namespace.as_str(), is_claim.then_some(info.name.as_str())));
    }
    let volumes = offload::run(SEARCH_BYTES, || selector.plan(view))?;
    Ok(PurgePlan { entries: allowed, withheld, volumes })
}

fn claim_deletion<'n>(namespace: &'n str, name: &'n str) -> [&'n str; 5] {
    ["delete", "", "persistentvolumeclaims", namespace, name]
}

/// Returns the deletions among `purged`, and those of their dependants.
fn with_dependants(view: &View, info: &RequestInfo, purged: &[Entry]) -> Vec<Entry> {
    let deletions = purged.iter().filter(|entry| entry.key().verb == "delete");
    // The contents of a namespace are among the purged entries already.
    let owners = deletions.clone().filter(|_| !is_for_namespace(info));
    deletions.cloned().chain(owners.flat_map(|owner| registry::history::cascade(view, owner))).collect()
}

/// Returns the existing claims that the controllers will delete because of `deletions`, or with the purged namespace.
fn claims_to_be_deleted(view: &View, info: &RequestInfo, deletions: &[Entry]) -> Result<Vec<Value>, Status> {
    let is_terminating = match view.get(&format!("/core/namespaces/{}", info.name)) {
        Some(namespace) if is_for_namespace(info) => meta::is_deleting(&namespace.parse_value()?),
        _ => false,
    };
    // An owner that still exists may be about to orphan its dependants.
    let is_gone = |entry: &&Entry| {
        view.get(entry.key().object).is_none_or(|now| now.create_revision > entry.revision())
    };
    let deleted: BTreeSet<_> =
        deletions.iter().filter(is_gone).filter_map(|entry| entry.0.index("uid")).collect();
    let prefix =
        if info.namespace.is_empty() { CLAIMS.to_owned() } else { format!("{CLAIMS}{}/", info.namespace) };
    let mut claims = Vec::new();
    for object in view.range(&prefix, None) {
        let claim = object.parse_value()?;
        let owners = items(&claim, "metadata.ownerReferences");
        let is_garbage =
            !owners.is_empty() && owners.iter().all(|owner| deleted.contains(text(owner, "uid")));
        if (is_terminating || is_garbage)
            && annotation(&claim, DELETE_PROTECTION).is_none_or(|value| value == "false")
        {
            claims.push(claim);
        }
    }
    Ok(claims)
}

async fn await_deletions(store: &Store, keys: &[String], deadline: Instant) -> Result<(), Status> {
    for key in keys {
        while store.local_view().await?.get(key).is_some() {
            if Instant::now() >= deadline {
                let reason = "it is still being deleted: a pod may use it, or its node does not answer";
                return Err(not_erased(key.trim_start_matches(VOLUMES), reason));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn erase(
    agents: &Agents,
    view: &View,
    actions: BTreeMap<String, VolumeAction>,
) -> Result<Erasure, Status> {
    let mut erasure = Erasure::default();
    for (name, action) in actions {
        match action {
            VolumeAction::Forget => {}
            VolumeAction::Leave(reason) => {
                erasure.left.insert(name, reason.to_owned());
                continue;
            }
            VolumeAction::Erase { node: Some(node), .. } if view.get(&format!("{NODES}{node}")).is_none() => {
                erasure.out_of_reach.insert(name.clone(), format!("its node {node} is not in the cluster"));
            }
            VolumeAction::Erase { node, directory } => {
                let outcome = erase_on_nodes(agents, view, node.as_deref(), &directory).await;
                let answers = outcome.map_err(|status| not_erased(&name, &status.message))?;
                if answers.iter().any(|answer| flag(answer, "erased")) {
                    erasure.erased.push(name.clone());
                }
                if answers.iter().any(|answer| flag(answer, "inPlace")) {
                    erasure.left.insert(name, "its directory is retained on its node".to_owned());
                    continue;
                }
            }
        }
        erasure.gone.insert(format!("{VOLUMES}{name}"));
    }
    Ok(erasure)
}

/// Erases the kept data of a directory on one node or on all, and returns their answers.
async fn erase_on_nodes(
    agents: &Agents,
    view: &View,
    node: Option<&str>,
    directory: &str,
) -> Result<Vec<Value>, Status> {
    let endpoints = match node {
        Some(node) => vec![own_agent_of_node(view, node)?],
        None => all_agents(view),
    };
    let path = kept_path(directory);
    let mut answers = Vec::new();
    for batch in endpoints.chunks(PARALLEL_NODES) {
        let requests: Vec<_> = batch.iter().map(|agent| erase_on(agents, agent, &path)).collect();
        answers.extend(try_join_all(requests).await?);
    }
    Ok(answers)
}

async fn erase_on(agents: &Agents, agent: &Endpoint, path: &str) -> Result<Value, Status> {
    let answer = agents.request_json(Method::DELETE, agent, path, ERASE_TIMEOUT).await?;
    answer.ok_or_else(|| Status::service_unavailable(format!("{} must be upgraded first", agent.what)))
}

/// Returns the agents of all nodes. A node without one has no local volumes.
fn all_agents(view: &View) -> Vec<Endpoint> {
    view.range(NODES, None)
        .filter_map(|node| own_agent_of_node(view, node.key.strip_prefix(NODES)?).ok())
        .collect()
}

fn not_erased(volume: &str, reason: &str) -> Status {
    Status::service_unavailable(format!(
        "cannot erase the data of persistentvolumes/{volume}: {reason}. The history is unchanged: repeat the purge"
    ))
}
