//! Backs up the volume of a StatefulSet under writes, moves it to another node, and restores the backup into a new claim.

use std::process::Command;

use anyhow::{Result, ensure};
use faults::Api;
use faults::api::text;
use faults::programs::output;
use serde_json::{Value, json};

use super::{HOME, Observation, User};
use crate::records;
use crate::workload::{Workload, with_claim};

/// Name of the application.
pub const LEDGER: &str = "ledger";
/// Name of the invariant.
pub const RULE: &str = "volume-backups";
const CLAIM: &str = "data-ledger-0";
/// Beginning of the names of restored claims.
const COPY: &str = "copy-";
/// Seconds after which the user interrupts `trireme volume`.
const PATIENCE: u32 = 45;

/// Creates the application. The fault `drain-node` moves its volume, too.
pub fn create(api: &Api, workload: &Workload) -> Result<()> {
    let mut spec = with_claim(1, "local-path");
    spec["volumeClaimTemplates"][0]["metadata"]["annotations"] = json!({"trireme.io/move-on-drain": "true"});
    let set = workload.controller(LEDGER, &["identity", "volume"], spec, Value::Null);
    api.create("/apis/apps/v1/namespaces/user/statefulsets", &set)
}

pub(super) fn back_up_and_move(user: &mut User<'_>) -> Result<Observation> {
    let user = &*user;
    let cluster = &user.setting.cluster;
    let mut servers = cluster.hosts.servers.iter().cycle();
    let mut run = |arguments: &[&str]| {
        let mut command = Command::new("timeout");
        command.arg(PATIENCE.to_string()).arg(cluster.program.lock().path.clone());
        command.arg("volume").args(arguments).args(["--namespace=user", "--data-dir"]);
        output(command.arg(cluster.dir(servers.next().expect("a server")))).map(drop)
    };
    let synced = user.until("wait for a write", || last_write(user))?;
    user.until("back up the volume", || run(&["backup", CLAIM]))?;
    let old = user.until("read the volume", || directory(user, CLAIM))?;
    user.until("move the volume", || {
        if directory(user, CLAIM)? == old { run(&["move", CLAIM]) } else { Ok(()) }
    })?;
    let copy = user.until("restore the backup", || {
        delete_copies(user)?;
        let name = format!("{COPY}{}", uuid::Uuid::new_v4());
        run(&["restore", CLAIM, "--to", &name]).map(|()| name)
    })?;
    let content = user.until("read the restored volume", || {
        Ok(std::fs::read_to_string(format!("{}/counter", directory(user, &copy)?))?)
    })?;
    let restored = content.strip_prefix("ledger-0 ").and_then(|count| count.parse().ok());
    Ok(Observation::BackedUp { synced, restored })
}

fn last_write(user: &User<'_>) -> Result<u64> {
    let pod = user.api.get(&format!("{HOME}/pods/{LEDGER}-0"))?;
    let run = records::running(&user.setting.shared, text(&pod, "/metadata/uid"), user.setting.clock)?;
    ensure!(run.synced > 0, "{run} has synced nothing");
    Ok(run.synced)
}

fn directory(user: &User<'_>, name: &str) -> Result<String> {
    let claim = user.api.get(&format!("{HOME}/persistentvolumeclaims/{name}"))?;
    ensure!(claim["status"]["phase"] == "Bound", "the claim {name} is not bound");
    let volume = user.api.get(&format!("/api/v1/persistentvolumes/{}", text(&claim, "/spec/volumeName")))?;
    Ok(text(&volume, "/spec/local/path").to_owned())
}

fn delete_copies(user: &User<'_>) -> Result<()> {
    let path = format!("{HOME}/persistentvolumeclaims");
    let claims = user.api.list(&path)?;
    let names = claims.iter().map(|claim| text(claim, "/metadata/name"));
    names
        .filter(|name| name.starts_with(COPY))
        .try_for_each(|name| user.api.delete(&format!("{path}/{name}")))
}
