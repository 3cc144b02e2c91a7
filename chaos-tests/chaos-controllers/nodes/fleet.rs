//! The Deployment `fleet`, whose pods take turns for their extra replicas: its object, the actions of its users, and its plans.

use std::time::Duration;

use api::json::{json, set};
use fake_api::{Author, Store};

use super::plan::{FLEET, Fault, Kind, Plan};
use crate::process::TICK;

/// Two on each of three nodes.
pub const REPLICAS: usize = 6;
pub const MAX_SURGE: usize = 1;

/// Returns a plan with the Deployment, in which node 0 is cut off from second 4 until `end`. `others` begin in their second.
pub fn plan(end: u64, others: &[(Kind, u64)]) -> Plan {
    let fault = |&(kind, start): &(Kind, u64)| {
        // The pods need time to start.
        let [start, end] = [start, end].map(|second| Duration::from_secs(second + 8));
        Fault { kind, start, end: if matches!(kind, Kind::Isolated(_)) { end } else { start + TICK } }
    };
    let faults = [(Kind::Isolated(0), 4)].iter().chain(others).map(fault).collect();
    Plan { has_fleet: true, has_bare_pod: false, startup_s: 7, faults, ..Plan::calm(3) }
}

/// Creates the Deployment when all nodes are ready, so that each gets its share.
pub fn operate(store: &Store, plan: &Plan) {
    let is_ready = |node: &fake_api::Object| {
        fake_api::condition(&node.value, "Ready") == "True"
            && api::json::items(&node.value, "spec.taints").is_empty()
    };
    let is_missing = plan.has_fleet && store.get("deployments", "default", FLEET).is_none();
    if is_missing && store.list("nodes").iter().filter(|node| is_ready(node)).count() == plan.nodes {
        let labels = json!({"app": FLEET});
        let pod =
            json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "main", "image": "main"}]});
        let deployment = json!({"metadata": {"name": FLEET}, "spec": {"replicas": REPLICAS,
            "strategy": {"rollingUpdate": {"maxSurge": MAX_SURGE, "maxUnavailable": 0}},
            "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}});
        let target = store.target("deployments", "default", "");
        store.create(Author::User, &target, deployment.to_string().as_bytes()).expect("a valid object");
    }
}

/// Makes the write of a user at the start of a fault.
pub fn act(store: &Store, kind: Kind) {
    let (path, value) = match kind {
        Kind::FleetRollout => ("spec.template.metadata.labels.version", json!("2")),
        Kind::FleetScaled(replicas) => ("spec.replicas", json!(replicas)),
        _ => return,
    };
    let target = store.target("deployments", "default", FLEET);
    store.edit(Author::User, &target, &mut |deployment| set(deployment, path, value.clone()));
}
