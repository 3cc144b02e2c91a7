//! `DELETE OBJECT/history`: erases the history of an object, and the kept data of the volumes that were deleted with it.
//!
//! Some entries lead to the data. So they are deleted last, and a purge that fails can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::history::History;
use crate::history::entries::{self, Entry};
use api::accessors::Annotated;
use api::annotations::DELETE_PROTECTION;
use api::json::{Value, flag, items, json, text};
use api::{Status, meta};
use apiserver::{RequestInfo, ViewRequest};
use registry::request::offload;
use registry::storage::{Store, View};

use super::data::{CLAIMS, VOLUMES};
use super::history::{Access, PURGE, SEARCH_BYTES, is_for_namespace, object_key};
use super::purge_nodes::{Erasure, erase, not_erased};
use super::purge_scope::NewestNamespace;
use super::purge_volumes::{VolumePlan, VolumeSelector, deleted_object};

/// Time for which a purge waits for volumes that are being deleted.
const WAIT_LIMIT: Duration = Duration::from_secs(18);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The part of a purge that the user is allowed.
struct PurgePlan {
    entries: Vec<Entry>,
    /// Number of entries that the user may not purge.
    withheld: usize,
    volumes: VolumePlan,
}

/// Purges an object; for a namespace, also its contents.
pub async fn purge(history: &History, request: &ViewRequest<'_>) -> Result<Value, Status> {
    if request.query.dry_run()? {
        return Err(Status::bad_request("a purge has no dry run"));
    }
    let _examination = request.begin_examination()?;
    let store = &request.writer.store;
    let deadline = Instant::now() + WAIT_LIMIT;
    // A volume may leave no entry, so the actions of earlier rounds stay.
    let mut actions = BTreeMap::new();
    let (view, mut purged, withheld, leaving) = loop {
        let view = store.fresh_view().await?;
        let PurgePlan { entries, withheld, volumes } = plan(request, &view).await?;
        actions.extend(volumes.actions);
        if volumes.leaving.is_empty() || Instant::now() >= deadline {
            break (view, entries, withheld, volumes.leaving);
        }
        drop(view);
        await_deletions(store, &volumes.leaving, deadline).await?;
    };
    let info = request.info;
    let incomplete = missing_records(history, &view, info, purged.is_empty());
    let outcome = match leaving.first() {
        Some(key) => Err(not_erased(
            key.trim_start_matches(VOLUMES),
            "it is still being deleted: a pod may use it, or its node does not answer",
        )),
        None => erase(request.agents, &view, actions).await,
    };
    if outcome.is_err() {
        purged.retain(|entry| !leads_to_volumes(info, entry));
        history.purge(store, &purged, request.user).await?;
    }
    let erasure = outcome?;
    let of_volumes =
        offload::run(SEARCH_BYTES, || entries::matching(&view, |key| erasure.gone.contains(key.object)));
    drop(view);
    purged.retain(|entry| !erasure.gone.contains(entry.key().object));
    for batch in [&of_volumes, &purged] {
        history.purge(store, batch, request.user).await?;
    }
    let count = of_volumes.len() + purged.len();
    let Erasure { erased, left, out_of_reach, remaining, .. } = erasure;
    Ok(json!({
        "purged": count, "withheld": withheld, "erased": erased, "left": left, "outOfReach": out_of_reach,
        "remaining": remaining, "incomplete": incomplete,
    }))
}

/// Returns the reason why the history may not lead to all volumes of the object.
fn missing_records(
    history: &History,
    view: &View,
    info: &RequestInfo,
    found_nothing: bool,
) -> Option<&'static str> {
    let has_volumes = match (info.group.as_str(), info.resource.as_str()) {
        // The nodes find a volume by its name.
        ("", "persistentvolumes") => return None,
        ("", "namespaces" | "persistentvolumeclaims") | ("apps", "statefulsets") => true,
        _ => false,
    };
    if !history.is_enabled() {
        return (found_nothing || has_volumes).then_some("the history is disabled");
    }
    (found_nothing && flag(&history.reach(view, &[]), "trimmed"))
        .then_some("the history was trimmed, and has no entry of the object")
}

/// Returns whether a repeated purge needs the entry to find its volumes.
fn leads_to_volumes(info: &RequestInfo, entry: &Entry) -> bool {
    let key = entry.key();
    key.is_for_namespace()
        || (key.verb == "delete" && (key.object.starts_with(CLAIMS) || !is_for_namespace(info)))
}

async fn plan(request: &ViewRequest<'_>, view: &View) -> Result<PurgePlan, Status> {
    let info = request.info;
    let key = object_key(&request.writer.served, view, info)?;
    let is_selected =
        |object: &str, namespace: &str| object == key || (is_for_namespace(info) && namespace == info.name);
    let found = offload::run(SEARCH_BYTES, || {
        entries::matching(view, |entry| is_selected(entry.object, entry.namespace))
    });
    let mut access = Access::new(request.authorizer, view, request.user);
    let mut allowed = Vec::new();
    for entry in &found {
        if access.allows(PURGE, entry).await? {
            allowed.push(entry.clone());
        }
    }
    let mut withheld = found.len() - allowed.len();
    let deletions = offload::run(SEARCH_BYTES, || with_dependants(view, info, &allowed));
    let mut selector = VolumeSelector { volume_name: key.strip_prefix(VOLUMES), ..Default::default() };
    let newest = offload::run(SEARCH_BYTES, || NewestNamespace::find(view, &info.namespace))?;
    for entry in &deletions {
        let Some(uid) = entry.0.index("uid").filter(|_| entry.key().object.starts_with(CLAIMS)) else {
            continue;
        };
        if access.allows(PURGE, entry).await? {
            selector.claims.insert(uid.to_owned(), deleted_object(entry));
            if !info.namespace.is_empty() && !newest.contains(entry) {
                selector.spared.insert(uid.to_owned(), "it belonged to an earlier namespace of this name");
            }
        } else {
            withheld += 1;
        }
    }
    for entry in offload::run(SEARCH_BYTES, || claims_by_owner_name(request, view, info)) {
        let uid = entry.0.index("uid").unwrap_or_default();
        if !selector.claims.contains_key(uid) && access.allows(PURGE, &entry).await? {
            selector.claims.insert(uid.to_owned(), deleted_object(&entry));
            selector.spared.insert(uid.to_owned(), "no recorded deletion of the object includes its claim");
        }
    }
    for claim in offload::run(SEARCH_BYTES, || claims_to_be_deleted(view, info, &deletions))? {
        if access.decide(claim_purge(meta::namespace(&claim), meta::name(&claim))).await? {
            selector.claims.insert(text(&claim, "metadata.uid").to_owned(), claim);
        }
    }
    let is_claim = key.starts_with(CLAIMS);
    if (is_claim || is_for_namespace(info)) && access.decide(claim_purge("", "")).await? {
        selector.claim_name = Some((info.namespace.as_str(), is_claim.then_some(info.name.as_str())));
    }
    let volumes = offload::run(SEARCH_BYTES, || selector.plan(view))?;
    Ok(PurgePlan { entries: allowed, withheld, volumes })
}

fn claim_purge<'n>(namespace: &'n str, name: &'n str) -> [&'n str; 5] {
    [PURGE, "", "persistentvolumeclaims", namespace, name]
}

/// Returns the deletions among `purged`, and those of their dependants.
fn with_dependants(view: &View, info: &RequestInfo, purged: &[Entry]) -> Vec<Entry> {
    let deletions = purged.iter().filter(|entry| entry.key().verb == "delete");
    // The contents of a namespace are among the purged entries already.
    let owners = deletions.clone().filter(|_| !is_for_namespace(info));
    deletions.cloned().chain(owners.flat_map(|owner| crate::history::cascade(view, owner))).collect()
}

/// Returns the deletions of claims whose owner had the kind and name of the object, or was a pod of that StatefulSet.
fn claims_by_owner_name(request: &ViewRequest<'_>, view: &View, info: &RequestInfo) -> Vec<Entry> {
    let resource = request.writer.served.get().resource_set.preferred(&info.group, &info.resource).cloned();
    let is_object = |owner: &Value| match text(owner, "kind") {
        "Pod" if info.resource == "statefulsets" => text(owner, "name")
            .rsplit_once('-')
            .is_some_and(|(set, ordinal)| set == info.name && ordinal.parse::<u32>().is_ok()),
        kind => {
            text(owner, "name") == info.name
                && resource.as_ref().is_some_and(|resource| resource.kind == kind)
        }
    };
    let mut claims = entries::matching(view, |key| {
        key.verb == "delete"
            && key.object.starts_with(CLAIMS)
            && (info.namespace.is_empty() || key.namespace == info.namespace)
    });
    claims.retain(|claim| items(&deleted_object(claim), "metadata.ownerReferences").iter().any(is_object));
    claims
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
            && claim.annotation(DELETE_PROTECTION).is_none_or(api::annotations::is_off)
        {
            claims.push(claim);
        }
    }
    Ok(claims)
}

async fn await_deletions(store: &Store, keys: &[String], deadline: Instant) -> Result<(), Status> {
    for key in keys {
        while Instant::now() < deadline && store.local_view().await?.get(key).is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
