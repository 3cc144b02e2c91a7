//! node-1 is cut off. Its fenced pods end before they are replaced, and its other exclusive pods stay.

use test_support::wait;

use super::application::Application;
use super::lab::{Lab, hold, recur_until};
use crate::cluster::outages::faults::Fault;
use crate::cluster::outages::{SERVERS, disks};

/// Only declared pods are stopped and replaced. A toleration is no request, and a request during the isolation comes too late.
pub fn off_unless_asked_for(lab: &Lab) {
    let cluster = lab.cluster();
    let late = Application::fenced(lab, "late", "node-1").start();
    let unasked = Application::new(lab, "unasked", "node-1").with_toleration(lab.toleration_s).start();
    let fenced = [
        Application::new(lab, "annotated", "node-1").with_annotation("true").start(),
        Application::fenced(lab, "host-path", "node-1").into_deployment("ReadWriteOnce").start(),
        Application::fenced(lab, "shared", "node-1").into_deployment("ReadWriteMany").start(),
    ];
    late.wait_until_declared();
    cluster.k("annotate pod late-0 trireme.io/fencing-");
    late.wait_until_withdrawn();
    fenced.iter().for_each(Application::wait_until_declared);

    let _isolated = Fault::unplug(cluster, &["node-1"]);
    cluster.k("annotate pod late-0 trireme.io/fencing=true");
    // All these pods have the same times, so a wrong replacement would start together with the right ones.
    wait::until("a fenced pod is replaced", || fenced[0].is_replaced());
    hold(2.0);
    // With a thread for each pod, one failure hides no other.
    std::thread::scope(|threads| {
        for application in &fenced {
            threads.spawn(move || application.wait_until_replaced());
        }
        threads.spawn(|| unasked.assert_undisturbed());
        threads.spawn(|| late.assert_undisturbed());
    });
}

/// The servers cannot notice that the agent of an isolated node dies.
pub fn dead_agent(lab: &Lab) {
    let application = Application::fenced(lab, "dead-agent", "node-1").start();
    application.wait_until_declared();
    let _isolated = Fault::unplug(lab.cluster(), &["node-1"]);
    lab.cluster().kill("node-1");
    application.wait_until_replaced();
}

/// The node cannot read its records of the pod's volumes any more.
pub fn failed_disk(lab: &Lab) {
    let application =
        Application::fenced(lab, "failed-disk", "node-1").into_deployment("ReadWriteOncePod").start();
    application.wait_until_declared();
    disks::fail(lab.cluster(), "node-1");
    application.assert_undisturbed();
    let _isolated = Fault::unplug(lab.cluster(), &["node-1"]);
    application.wait_until_replaced();
}

/// node-2 is cut off, and 10.5 s later node-1 moves to its side, where it looks as if the servers were down. Then the servers
/// lose every trace of node-2.
pub fn growing_partition(lab: &Lab) {
    let cluster = lab.cluster();
    let application = Application::fenced(lab, "partition", "node-1").start();
    application.wait_until_declared();
    let majority = [&SERVERS[..], &["node-3", "node-4"]].concat();
    // An agent sends a heartbeat when it continues. So each cut falls between two heartbeats of its node.
    let paused = ["node-2", "node-1"].map(|node| Fault::stop(cluster, &[node]));
    hold(1.0);
    for agent in paused {
        hold(0.5);
        agent.heal();
    }
    let alone = Fault::part(cluster, "node-2", &["node-1"]);
    let _first = Fault::part(cluster, "node-2", &majority);
    hold(10.5);
    let _second = Fault::part(cluster, "node-1", &majority);
    alone.heal();

    cluster.k("delete node node-2");
    SERVERS.iter().for_each(|server| cluster.kill(server));
    SERVERS.iter().for_each(|server| lab.daemons.start(server).expect("the server starts"));
    application.wait_until_replaced();
    // Only a new agent registers the Node again.
    cluster.kill("node-2");
}

/// One witness is removed from the cluster, and another one hangs again and again. The isolated node's disk hangs, too.
pub fn other_nodes_flap_and_leave(lab: &Lab) {
    let cluster = lab.cluster();
    let application = Application::fenced(lab, "flapping", "node-1").start();
    application.wait_until_declared();
    let _frozen = disks::freeze(cluster, "node-1");
    let _isolated = Fault::unplug(cluster, &["node-1"]);
    lab.stop("node-4");
    cluster.k("delete node node-4");
    let pause = || Fault::stop(cluster, &["node-2"]);
    recur_until("the pod is replaced while node-2 flaps", 6.0, 14.0, pause, || application.is_replaced());
    application.wait_until_replaced();
}
