//! Deletes a namespace with a StatefulSet and a local volume, and restores it with `trireme undo`.

use std::process::Command;

use anyhow::{Result, ensure};
use faults::api::text;
use faults::programs::output;
use serde_json::{Value, json};

use super::{NAMESPACES, Observation, Setting, User, except, namespace, namespace_path};
use crate::records;
use crate::workload::{Workload, with_claim};

/// Name of the application. Its StatefulSet has the name of its namespace, so that the pods of two namespaces differ.
pub const SHOP: &str = "shop";
/// Seconds after which the user interrupts `trireme undo`.
const PATIENCE: u32 = 60;
/// Parts of the errors after which the user does not repeat it.
const FINAL_ERRORS: [&str; 5] =
    ["its history has no", "was not recorded", "--into-new-namespace", "--swap-volumes", "--existing"];
/// Headings of the objects that are lost for good, and of all that an attempt has not restored.
const LOST: &str = "Cannot be restored:";
const NOT_RESTORED: &str = "Not restored:";
const BLOCKED: &str = "Blocked:";
/// Advice for a claim whose data is lost. The user follows it.
const EMPTY_VOLUME: &str = "With --partial, its pods start on an empty volume";

pub(super) fn delete_and_restore(user: &mut User<'_>) -> Result<Observation> {
    // After a round that has left the namespace incomplete, the next one has a new namespace.
    let name = user.shop.take().map_or_else(|| replace_namespace(user), Ok)?;
    let api = &user.api;
    let path = format!("/api/v1/namespaces/{name}");
    let uid = user.until("read the namespace", || api.get(&path))?["metadata"]["uid"].take();
    let options = json!({"preconditions": {"uid": uid}});
    user.until("delete the namespace", || except(&[404, 409], api.send("DELETE", &path, &options)))?;
    user.until("wait until the namespace is gone", || {
        let found = except(&[404], api.get(&path))?.filter(|found| found["metadata"]["uid"] == uid);
        found.map_or(Ok(()), |found| Err(anyhow::anyhow!("{}", found["status"])))
    })?;
    let printed = undo(user, &name)?;
    let mut missing = Vec::new();
    for path in contents(&name) {
        if user.until("read the restored objects", || except(&[404], api.get(&path)))?.is_none() {
            missing.push(path);
        }
    }
    let is_admitted = [LOST, NOT_RESTORED]
        .into_iter()
        .flat_map(|heading| section(&printed, heading))
        .any(|line| line.contains("persistentvolumeclaims/"))
        || printed.contains(EMPTY_VOLUME);
    if missing.is_empty() {
        missing = user.until("wait for the restored pod", || match check_writes(user, &name) {
            Err(_) if is_admitted && lacks_data(user, &name)? => Ok(vec!["a volume".to_owned()]),
            result => result.map(|()| Vec::new()),
        })?;
    }
    user.shop = missing.is_empty().then_some(name);
    Ok(Observation::Restored { missing, is_admitted })
}

/// Returns the paths of a namespace's objects.
fn contents(name: &str) -> [String; 4] {
    [
        format!("/api/v1/namespaces/{name}/secrets/password"),
        format!("/api/v1/namespaces/{name}/services/shop"),
        format!("/apis/apps/v1/namespaces/{name}/statefulsets/{name}"),
        format!("/api/v1/namespaces/{name}/persistentvolumeclaims/data-{name}-0"),
    ]
}

/// Deletes the earlier namespaces, creates one, and waits for its first write. Returns its name.
fn replace_namespace(user: &User<'_>) -> Result<String> {
    let api = &user.api;
    let name = format!("{SHOP}-{}", user.number);
    user.until("delete the earlier namespaces", || {
        let earlier = api.list(&format!("{NAMESPACES},user!%3Duser"))?;
        earlier.iter().try_for_each(|found| api.delete(&namespace_path(found)))
    })?;
    let workload = Workload::new(&user.setting.shared);
    let set = workload.controller(SHOP, &["volume"], with_claim(1, "local-path"), Value::Null);
    let [secret, service, stateful_set, _] = contents(&name);
    for (path, mut object) in [
        (format!("/api/v1/namespaces/{name}"), namespace(&name)),
        (secret, json!({"stringData": {"word": "open"}})),
        (service, json!({"spec": {"selector": {"app": SHOP}, "ports": [{"port": 80}]}})),
        (stateful_set, set),
    ] {
        let (collection, name) = path.rsplit_once('/').expect("the path of an object");
        object["metadata"]["name"] = name.into();
        user.until(&format!("create {path}"), || except(&[409], api.send("POST", collection, &object)))?;
    }
    user.until("wait for the first write", || check_writes(user, &name))?;
    Ok(name)
}

/// Checks that the pod runs, and has synced a write.
fn check_writes(user: &User<'_>, name: &str) -> Result<()> {
    let pod = user.api.get(&format!("/api/v1/namespaces/{name}/pods/{name}-0"))?;
    let run = records::running(&user.setting.shared, text(&pod, "/metadata/uid"), user.setting.clock);
    let run = run.map_err(|error| error.context(pod["status"].to_string()))?;
    ensure!(run.synced > 0, "{run} has synced nothing");
    Ok(())
}

/// Runs `trireme undo` until it succeeds, or a repetition cannot help. Returns the output of the attempts that have failed.
fn undo(user: &User<'_>, name: &str) -> Result<String> {
    let Setting { cluster, journal, clock, .. } = user.setting;
    let mut servers = cluster.hosts.servers.iter().cycle();
    let mut printed = String::new();
    let mut is_partial = false;
    user.until("undo the deletion", || {
        let mut command = Command::new("timeout");
        command.arg(PATIENCE.to_string()).arg(cluster.program.lock().path.clone());
        command
            .args(["undo", "namespace", name, "--yes", "--data-dir"])
            .arg(cluster.dir(servers.next().expect("a server")))
            .args(is_partial.then_some("--partial"));
        let Err(error) = output(&mut command) else { return Ok(()) };
        let text = error.to_string();
        for line in section(&text, NOT_RESTORED) {
            journal.event(clock.now(), format!("the undo of {name} has not restored {}", line.trim()));
        }
        is_partial =
            matches!(Vec::from_iter(section(&text, BLOCKED))[..], [line] if line.ends_with(EMPTY_VOLUME));
        printed += &text;
        if is_final(&text) { Ok(()) } else { Err(error) }
    })?;
    Ok(printed)
}

/// Returns the indented lines below each occurrence of a heading.
fn section<'a>(printed: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    printed
        .split(heading)
        .skip(1)
        .flat_map(|rest| rest.lines().skip(1).take_while(|line| line.starts_with(' ')))
}

/// Returns whether a repetition cannot help: the undo is refused for good, or only lost objects are missing.
fn is_final(printed: &str) -> bool {
    let [lost, not_restored, blocked] =
        [LOST, NOT_RESTORED, BLOCKED].map(|heading| section(printed, heading).count());
    let is_rest_restored = not_restored == lost || !printed.contains("To restore:");
    FINAL_ERRORS.iter().any(|part| printed.contains(part)) || (lost > 0 && blocked == 0 && is_rest_restored)
}

/// Returns whether the claim waits for a volume that is gone, or for which its node has no data.
fn lacks_data(user: &User<'_>, name: &str) -> Result<bool> {
    let [.., claim] = contents(name);
    let volume = text(&user.api.get(&claim)?, "/spec/volumeName").to_owned();
    ensure!(!volume.is_empty(), "the claim has no volume yet");
    let volume = except(&[404], user.api.get(&format!("/api/v1/persistentvolumes/{volume}")))?;
    Ok(volume.is_none_or(|volume| {
        !matches!(
            text(&volume, "/metadata/annotations/trireme.io~1restore-data"),
            "" | "requested" | "restored"
        )
    }))
}
