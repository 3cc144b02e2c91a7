//! Changes a Secret and takes that back; tries to delete a protected ConfigMap.

use anyhow::Result;
use faults::Api;
use faults::api::{items, text};
use serde_json::{Value, json};

use super::{HOME, Observation, User, except};

const SECRET: &str = "/api/v1/namespaces/user/secrets/notes";
const SECRET_VIEWS: &str = "/trireme/v1/namespaces/user/secrets/notes";
const CONFIG_MAPS: &str = "/api/v1/namespaces/user/configmaps";
/// The protected object, and its owner.
const LEDGER: &str = "/api/v1/namespaces/user/configmaps/ledger";
const OWNER: &str = "/api/v1/namespaces/user/configmaps/owner";
const PROTECTION: &str = "trireme.io/delete-protection";

/// A change of the Secret, with its data before and after.
#[derive(Clone, Debug, PartialEq)]
pub struct Edit {
    pub user: String,
    pub before: Value,
    pub after: Value,
}

pub(super) fn create(api: &Api) -> Result<()> {
    api.create(
        &format!("{HOME}/secrets"),
        &json!({"metadata": {"name": "notes"}, "stringData": {"note": "first"}}),
    )?;
    api.create(CONFIG_MAPS, &json!({"metadata": {"name": "owner"}}))?;
    let uid = api.get_twice(OWNER)?["metadata"]["uid"].take();
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid});
    let metadata = json!({"name": "ledger", "labels": {"app": "ledger"}, "annotations": {PROTECTION: "true"}, "ownerReferences": [owner]});
    api.create(CONFIG_MAPS, &json!({"metadata": metadata}))
}

pub(super) fn lift_protection(api: &Api) -> Result<()> {
    except(&[404], api.send("PATCH", LEDGER, &json!({"metadata": {"annotations": {PROTECTION: null}}})))
        .map(drop)
}

pub(super) fn change_and_undo(user: &mut User<'_>) -> Result<Observation> {
    let api = &user.api;
    let review = user.until("ask for the user's name", || {
        api.send("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({}))
    })?;
    // Each attempt has another value: repeating one whose response was lost would change nothing.
    let (before, after) = user.until("change the Secret", || {
        user.patch(SECRET, &json!({"stringData": {"note": user.setting.clock.now().to_string()}}))
    })?;
    let edit = |name: &str, before: &Value, after: &Value| Edit {
        user: name.to_owned(),
        before: before["data"].clone(),
        after: after["data"].clone(),
    };
    let made = edit(text(&review, "/status/userInfo/username"), &before, &after);
    let revision: u64 = text(&after, "/metadata/resourceVersion").parse()?;
    let history = user.until("read the history", || api.get(&format!("{SECRET_VIEWS}/history")))?;
    let Some(entry) = items(&history, "/items").iter().find(|entry| entry["revision"] == revision) else {
        return Ok(Observation::Changed { made, recorded: None, undone: None });
    };
    let recorded = Some(edit(text(entry, "/user"), &entry["before"], &entry["after"]));
    let request = json!({"revision": revision, "resourceVersion": revision.to_string()});
    // 409: an earlier attempt has succeeded.
    let has_gap = user.until("undo the change", || {
        match except(&[409], api.send("POST", &format!("{SECRET_VIEWS}/undo"), &request)) {
            Err(error) if error.to_string().contains("was not recorded") => Ok(true),
            result => result.map(|_| false),
        }
    })?;
    if has_gap {
        // Like a missing entry, a gap is allowed only after a server's disk was full.
        return Ok(Observation::Changed { made, recorded: None, undone: None });
    }
    let undone = Some(user.until("read the Secret", || api.get(SECRET))?["data"].take());
    Ok(Observation::Changed { made, recorded, undone })
}

pub(super) fn delete_protected(user: &mut User<'_>) -> Result<Observation> {
    let collection = format!("{CONFIG_MAPS}?labelSelector=app%3Dledger");
    let path = [HOME, LEDGER, OWNER, &collection][user.number % 4].to_owned();
    let response =
        user.until("get an answer", || except(&[403, 404], user.api.send("DELETE", &path, &Value::Null)))?;
    let mut is_intact = true;
    for path in [HOME, LEDGER, OWNER] {
        let found = user.until("read the objects", || except(&[404], user.api.get(path)))?;
        is_intact &= found.is_some_and(|found| found["metadata"]["deletionTimestamp"].is_null());
    }
    Ok(Observation::Deleted { path, was_accepted: response.is_some(), is_intact })
}
