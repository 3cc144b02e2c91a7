//! Faults of the servers stop no fenced pod, and hide no dead node.

use super::application::Application;
use super::lab::{Lab, hold, recur_until};
use crate::cluster::admin::succeeded;
use crate::cluster::outages::faults::Fault;
use crate::cluster::outages::pods::condition;
use crate::cluster::outages::{NODES, SERVERS, disks};

/// The agents' port is open only to the servers, as is usual with Kubernetes. Then the quorum is lost.
pub fn outage_behind_a_firewall(lab: &Lab) {
    let cluster = lab.cluster();
    let application = Application::fenced(lab, "firewall", "node-1").start();
    application.wait_until_declared();
    let firewall = NODES.map(|node| Fault::close_port_to(cluster, node, 10250, &NODES));
    application.wait_until_withdrawn();
    SERVERS[1..].iter().for_each(|server| cluster.kill(server));
    hold(11.0);
    drop(firewall);
    succeeded(&cluster.run_up());
    application.assert_undisturbed();
    application.wait_until_declared();
}

/// The disks of all servers hang for longer than the pods outlive a promise.
pub fn long_stall(lab: &Lab) {
    let applications = NODES.map(|node| Application::fenced(lab, node, node).start());
    applications.iter().for_each(Application::wait_until_declared);
    let stall = stall_servers(lab);
    hold(14.0);
    drop(stall);
    applications.iter().for_each(Application::assert_undisturbed);
}

/// The grace period of a dead agent is 50 s, and the servers never work that long without a stall.
pub fn recurring_stalls(lab: &Lab) {
    let ready = |node: &str| condition(&lab.get(&format!("nodes/{node}")), "Ready").clone();
    let others_ready_since =
        || ["node-1", "node-2", "node-3"].map(|node| ready(node)["lastTransitionTime"].clone());
    let before = others_ready_since();
    lab.cluster().kill("node-4");
    let is_noticed = || ready("node-4")["status"] == "Unknown";
    recur_until("node-4 is unreachable", 2.7, 20.0, || stall_servers(lab), is_noticed);
    assert_eq!(others_ready_since(), before, "the other nodes stay ready");
}

fn stall_servers(lab: &Lab) -> [Fault; 3] {
    SERVERS.map(|server| disks::freeze(lab.cluster(), server))
}
