//! Procedures from the manual: a restore, rotations of keys, an upgrade.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use faults::api::text;
use faults::inject::operator::note_failure;
use faults::inject::process::stop_and_wait;
use faults::monitor::health;
use faults::programs::output;
use faults::{Injection, LocalCluster, StopRequest};
use rustix::process::Signal;
use serde_json::json;

use crate::lab;
use crate::workload::{PODS, SERVICES};

/// Seconds for one step of a procedure.
const TIMEOUT: f64 = 90.0;
/// Seconds between two rotations of the same keys.
const ROTATION_INTERVAL: u64 = 7;

/// Runs `trireme admin` with the keys of the first server.
fn admin(cluster: &LocalCluster, arguments: &[&str]) -> Result<String> {
    let program = cluster.program.lock().path.clone();
    let mut command = Command::new("timeout");
    command.arg(TIMEOUT.to_string()).arg(program).arg("admin").args(arguments);
    output(command.arg("--data-dir").arg(cluster.dir(&cluster.hosts.servers[0])))
}

pub fn until_healthy(cluster: &LocalCluster) -> Result<()> {
    StopRequest::default()
        .retry(TIMEOUT, || health::servers(&cluster.api).and_then(|()| health::nodes(&cluster.api)))
}

/// Saves a snapshot, breaks a Service and deletes a pod, and undoes that with a restore.
pub fn restore(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    let api = &injection.cluster.api;
    until_healthy(cluster)?;
    let path =
        |name: &str| lab::beside(cluster, &format!("{name}-{}", injection.number)).display().to_string();
    let snapshot = path("snapshot");
    let keys = path("keys");
    let pod = format!("{PODS}/member-0");
    admin(cluster, &["snapshot", "save", &snapshot])?;
    api.send(
        "PATCH",
        &format!("{SERVICES}/web"),
        &json!({"spec": {"ports": [{"port": 80, "targetPort": 9}]}}),
    )?;
    if let Ok(found) = api.get(&pod) {
        injection.affects(text(&found, "/spec/nodeName"), text(&found, "/metadata/uid"), "member-0");
        api.delete(&pod)?;
    }
    injection.hold();
    let servers = &cluster.hosts.servers;
    stop_and_wait(cluster, servers, Signal::KILL)?;
    output(Command::new("cp").arg("-a").arg(cluster.dir(&servers[0]).join("pki")).arg(&keys))?;
    let backups = |server: &str| cluster.dir(server).join("backups");
    // The backups stay on the server's disk: an unsynced copy from elsewhere would be lost in a power cut.
    let aside = |server: &str| cluster.dir(server).join("lost+found");
    for server in servers {
        move_volume_backups(&backups(server), &aside(server))?;
        let others = ["-mindepth", "1", "!", "-path", "*/lost+found*", "-delete"];
        output(Command::new("find").arg(cluster.dir(server)).args(others))?;
    }
    admin(cluster, &["snapshot", "restore", &snapshot, "--pki", &keys])?;
    for server in servers {
        move_volume_backups(&aside(server), &backups(server))?;
    }
    let program = cluster.program.lock().clone();
    lab::up(&program, &cluster.root, &[])?;
    servers.iter().try_for_each(|server| cluster.start(server))
}

/// Moves the backups of volumes to another directory. A restored server that has lost them refuses to make new ones.
fn move_volume_backups(from: &Path, to: &Path) -> Result<()> {
    if !from.try_exists()? {
        return Ok(());
    }
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("volumes-") {
            fs::create_dir_all(to)?;
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Begins a rotation, which goes on during later faults. The command fails without the API, and during another rotation.
pub fn rotate_certificates(injection: &Injection) -> Result<()> {
    let started = admin(&injection.cluster, &["certs", "rotate", "--all", "--distribute=5s", "--wait=false"]);
    note_failure(injection, started.map_err(last_line));
    Ok(())
}

pub fn rotate_encryption(injection: &Injection) -> Result<()> {
    note_failure(injection, admin(&injection.cluster, &["encryption", "rotate"]).map_err(last_line));
    Ok(())
}

/// Rotates the keys of a cluster that also encrypts custom resources, again and again while the fault lasts.
pub fn reencrypt_widgets(injection: &Injection) -> Result<()> {
    for _ in 0..injection.fault.seconds / ROTATION_INTERVAL {
        rotate_encryption(injection)?;
        injection.pause(ROTATION_INTERVAL as f64);
    }
    rotate_encryption(injection)
}

/// Leaves out the command of an error.
fn last_line(error: anyhow::Error) -> anyhow::Error {
    let text = error.to_string();
    anyhow::anyhow!("{}", text.rsplit("trireme: ").next().unwrap_or_default())
}

/// Rotates all keys, and invalidates the old ones at once.
pub fn replace_stolen_keys(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    until_healthy(cluster)?;
    // After an error, another rotation is in progress.
    note_failure(injection, admin(cluster, &["certs", "rotate", "--all", "--wait=false"]).map_err(last_line));
    admin(cluster, &["certs", "rotate", "--finish"])?;
    admin(cluster, &["encryption", "rotate"]).map(drop)
}

/// Restarts the servers, then the agents, with the program under test, as docs/operate/upgrade.md says.
pub fn upgrade(injection: &Injection) -> Result<()> {
    let cluster = &injection.cluster;
    cluster.program.lock().path = std::fs::read_link(lab::beside(cluster, "program"))?;
    for host in cluster.hosts.all() {
        stop_and_wait(cluster, std::slice::from_ref(&host), Signal::TERM)?;
        cluster.start(&host)?;
        injection.pause(3.0);
        until_healthy(cluster).with_context(|| format!("after the upgrade of {host}"))?;
    }
    Ok(())
}
