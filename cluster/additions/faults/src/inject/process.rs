//! Kills, freezes and slows processes.

use anyhow::Result;
use rustix::process::Signal;

use crate::api::{full_name, text};
use crate::clock::StopRequest;
use crate::injection::{Injection, NotApplicable};
use crate::local_cluster::LocalCluster;
use crate::processes::{self, Process, Role};

/// Seconds after which a daemon that is stopping is killed, as by its systemd unit.
const STOP_TIMEOUT: f64 = 30.0;

pub fn kill_daemons(injection: &Injection) -> Result<()> {
    restart(injection, Signal::KILL)
}

pub fn stop_daemons(injection: &Injection) -> Result<()> {
    restart(injection, Signal::TERM)
}

fn restart(injection: &Injection, signal: Signal) -> Result<()> {
    let Injection { cluster, fault, .. } = injection;
    let stopped = stop_and_wait(cluster, &fault.hosts, signal);
    injection.hold();
    fault.hosts.iter().map(|host| cluster.start(host)).fold(stopped, Result::and)
}

/// Ends the daemons of these hosts, and waits for that. A process on a frozen disk may take longer.
pub fn stop_and_wait(cluster: &LocalCluster, hosts: &[String], signal: Signal) -> Result<()> {
    let daemons: Vec<Option<Process>> =
        hosts.iter().map(|host| cluster.stop(host, signal)).collect::<Result<_>>()?;
    for daemon in daemons.into_iter().flatten() {
        let exited = || if daemon.is_running() { Err(()) } else { Ok(()) };
        if StopRequest::default().retry(STOP_TIMEOUT, exited).is_err() {
            daemon.signal(Signal::KILL)?;
        }
    }
    Ok(())
}

pub fn freeze_daemon(injection: &Injection) -> Result<()> {
    hold_frozen(injection, daemon(injection)?)
}

pub fn slow_daemon(injection: &Injection) -> Result<()> {
    hold_slow(injection, daemon(injection)?)
}

pub fn kill(injection: &Injection, role: Role) -> Result<()> {
    choose(injection, role)?.signal(Signal::KILL)
}

pub fn freeze(injection: &Injection, role: Role) -> Result<()> {
    hold_frozen(injection, choose(injection, role)?)
}

pub fn slow(injection: &Injection, role: Role) -> Result<()> {
    hold_slow(injection, choose(injection, role)?)
}

fn hold_frozen(injection: &Injection, process: Process) -> Result<()> {
    process.signal(Signal::STOP)?;
    injection.hold();
    process.signal(Signal::CONT)
}

fn hold_slow(injection: &Injection, process: Process) -> Result<()> {
    injection.stutter(|is_stopped| process.signal(if is_stopped { Signal::STOP } else { Signal::CONT }))
}

fn daemon(injection: &Injection) -> Result<Process> {
    let daemon = injection.cluster.daemon(injection.host());
    daemon.ok_or_else(|| NotApplicable("the process does not run".to_owned()).into())
}

/// Selects a process on the fault's node, or on any node. Processes are ordered by the names of their pods, so that a schedule
/// selects the same ones again.
fn choose(injection: &Injection, role: Role) -> Result<Process> {
    let Injection { cluster, fault, .. } = injection;
    let nodes = if fault.hosts.is_empty() { &cluster.hosts.nodes } else { &fault.hosts };
    // Without the API, they are sorted by UID.
    let pods = cluster.api.get_twice("/api/v1/pods").unwrap_or_default();
    let name = |uid: &str| {
        let pod = crate::api::items(&pods, "/items").iter().find(|pod| text(pod, "/metadata/uid") == uid);
        pod.map_or_else(|| uid.to_owned(), full_name)
    };
    let mut candidates = Vec::new();
    for node in nodes {
        let all = processes::of_node(&cluster.cgroup(node), &cluster.netns(node))?;
        candidates.extend(
            all.into_iter().filter(|found| found.role == role).map(|found| (node, name(&found.pod), found)),
        );
    }
    candidates.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
    let (node, name, found) = injection.choose(candidates, "such process")?;
    if !found.pod.is_empty() {
        injection.affects(node, &found.pod, &name);
    }
    Ok(found.process)
}

/// Lets all processes of the cluster continue that an earlier run has left frozen.
pub fn continue_all(cluster: &LocalCluster) -> Result<()> {
    for host in cluster.hosts.all() {
        let others = processes::of_node(&cluster.cgroup(&host), &cluster.netns(&host))?;
        let all = others.into_iter().map(|found| found.process).chain(cluster.daemon(&host));
        all.into_iter().try_for_each(|process| process.signal(Signal::CONT))?;
    }
    Ok(())
}
