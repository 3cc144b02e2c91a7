//! A node behind a masquerading router, and the faults of its uplink.

use std::time::Duration;

use anyhow::{Result, ensure};
use faults::api::{is_ready, items, text};
use faults::fault::{Fault, Kind, Resource};
use faults::inject::machine::turn_off;
use faults::local_cluster::SWITCH;
use faults::schedule::{self, Hosts};
use faults::{Clock, Injection, LocalCluster, NotApplicable, StopRequest};
use test_support::site::{Router, Unknown};

use super::SITE;
use crate::lab;

/// Seconds in which the labels of the nodes must be right, on a busy machine.
const LABEL_TIMEOUT: f64 = 30.0;
/// Seconds in which the moved node must be Ready.
const JOIN_TIMEOUT: f64 = 120.0;
/// Seconds without a fault of the uplink before and after a fault that overlaps no other.
const CALM: u64 = 10;
/// Faults of the uplink are this many times rarer than others, so that they leave times in which all must work.
const SPREAD: u64 = 3;

/// Adds a site to a schedule, and faults of its uplink that overlap the others.
pub fn add_to(faults: &mut Vec<Fault>, seed: u64, seconds: u64, kinds: &[&Kind<Injection>]) {
    let nodes = lab::hosts().nodes;
    let site = Hosts { servers: Vec::new(), nodes: vec![nodes[seed as usize % nodes.len()].clone()] };
    let all = super::all();
    let is_exclusive =
        |fault: &&Fault| all.iter().any(|kind| kind.name == fault.kind && kind.uses == Resource::Everything);
    let mut added = schedule::draw(!seed, seconds / SPREAD, kinds, &site);
    added.iter_mut().for_each(|fault| fault.at *= SPREAD);
    added.retain(|new| {
        let mut exclusive = faults.iter().filter(is_exclusive);
        exclusive.all(|old| old.at + old.seconds + CALM <= new.at || new.at + new.seconds + CALM <= old.at)
    });
    faults.extend(added);
    faults.push(Fault { at: 0, kind: SITE.to_owned(), hosts: site.nodes, seconds: 0, value: 0 });
    faults.sort_by_key(|fault| fault.at);
}

pub fn router(cluster: &LocalCluster, node: &str) -> Router {
    Router::of(&cluster.netns(SWITCH), node)
}

/// Turns a node off, and starts it behind a new router. Returns when it takes pods, so that it gets its share of the replicas.
pub fn move_node(cluster: &LocalCluster, node: &str) -> Result<()> {
    let (moved, others): (Vec<_>, Vec<_>) = cluster.hosts.all().into_iter().partition(|host| host == node);
    turn_off(cluster, &moved, |_| Ok(()))?;
    cluster.api.delete(&format!("/api/v1/nodes/{node}"))?;
    let router = router(cluster, node);
    router.insert(&others)?;
    cluster.arguments.lock().insert(node.to_owned(), router.agent_arguments().into());
    cluster.start(node)?;
    StopRequest::default().retry(JOIN_TIMEOUT, || {
        let found = cluster.api.get(&format!("/api/v1/nodes/{node}"))?;
        ensure!(
            is_ready(&found) && items(&found, "/spec/taints").is_empty(),
            "{node} takes no pods: {found}"
        );
        Ok(())
    })
}

/// Checks that only the node behind NAT is labelled as tunneled.
pub fn check_labels(injection: &Injection) -> Result<()> {
    StopRequest::default().retry(LABEL_TIMEOUT, || {
        let nodes = injection.cluster.api.list("/api/v1/nodes?labelSelector=trireme.io/tunneled%3Dtrue")?;
        let labelled: Vec<&str> = nodes.iter().map(|node| text(node, "/metadata/name")).collect();
        ensure!(labelled == [injection.host()], "the tunneled nodes are {labelled:?}");
        Ok(())
    })
}

fn existing_router(injection: &Injection) -> Result<Router> {
    let router = router(&injection.cluster, injection.host());
    ensure!(router.exists(), NotApplicable("the node is not behind NAT".to_owned()));
    Ok(router)
}

pub fn delay(injection: &Injection) -> Result<()> {
    let Fault { seconds, value, .. } = injection.fault;
    injection.note(format!("{value} ms in each direction"));
    let clock = Clock::start();
    let goes_on = || clock.now() < seconds as f64 && !injection.is_interrupted();
    Ok(existing_router(injection)?.delay(Duration::from_millis(value.unsigned_abs()), goes_on)?)
}

pub fn forget_connections(injection: &Injection) -> Result<()> {
    let unknown = injection.choose(vec![Unknown::Drop, Unknown::Reset], "reaction")?;
    injection.note(format!("their packets: {unknown:?}"));
    Ok(existing_router(injection)?.forget_connections(unknown)?)
}

pub fn change_address(injection: &Injection) -> Result<()> {
    injection.note(existing_router(injection)?.change_address()?);
    Ok(())
}
