//! End-to-end test: real processes, unmodified kubectl, real containers, failover after `kill -9`.
//!
//! `trireme local up` starts one cluster of three servers and two nodes. The steps of [`STORY`] run on it one after the
//! other; each file has the steps of one topic. Needs root. Installs kubectl, a registry and a static busybox if they
//! are missing.
//!
//! A second cluster shows what faults do to running applications (`outages/`), a third one has IPv6 (`dual_stack.rs`), and
//! a fourth one is watched with Prometheus and the console (`observability/`).

mod admin;
mod admission;
mod autoscaling;
mod clients;
mod cluster;
mod containers;
mod dual_stack;
mod errors;
mod failover;
mod gateways;
mod governance;
mod hello;
mod identity;
mod images;
mod kubectl;
mod network;
mod nodes;
mod observability;
mod oci;
mod outages;
#[path = "../ports.rs"]
mod ports;
mod scheduling;
mod secrets;
mod storage;
mod survival;
#[path = "../termination.rs"]
mod termination;
mod tools;
mod verbs;
mod why;
mod writer;

use std::sync::Mutex;
use std::time::Instant;

use cluster::Cluster;

/// A step: its description and its function.
type Step = (&'static str, fn(&Cluster));

const STORY: &[Step] = &[
    ("invalid arguments: errors say what to do", errors::invalid_arguments),
    ("hello: apply, rollout, get, describe", hello::apply_and_inspect),
    ("invalid manifests: errors name the field", errors::invalid_manifests),
    ("services: cluster IP, node port, DNS", network::services),
    ("NetworkPolicies: labels, named ports, DNS", network::policies),
    ("LoadBalancer Services: addresses from the pool, announced by nodes", network::load_balancers),
    ("images: import, pull, a missing one", images::import_and_pull),
    ("an Ingress and a Gateway: proxies start, serve and are removed", gateways::all),
    ("an autoscaler gets a busy pod", autoscaling::start_load),
    ("exec, logs, cp, port-forward, attach", containers::streams),
    ("a killed container is restarted", containers::restarts),
    ("pod features: init, probes, volumes, env", containers::features),
    ("volumes: a StatefulSet keeps its data", storage::keeps_data),
    ("kubectl top; the autoscaler has added a pod", autoscaling::top_and_scale_up),
    ("preemption: only the pod that is in the way is deleted", scheduling::preemption),
    ("ResourceClaims: a device passes from one pod to the next", scheduling::resource_claims),
    ("a gang starts when all its pods fit", scheduling::gang),
    ("`trireme why` finds the cause in broken situations", why::broken_objects),
    ("kubectl commands", verbs::all),
    ("authentication and authorization: RBAC, tokens, certificates", identity::all),
    ("admission: limits, policies, a webhook that times out", admission::all),
    ("API priority and fairness, aggregation, key and certificate rotation", governance::all),
    ("Secrets are encrypted at rest; restore from a snapshot", secrets::all),
    ("the official Python client", clients::python),
    ("kill -9 the leader", failover::leader),
    ("kill -9 an agent: the next one adopts its containers", failover::agent),
    ("kill -9 the shim of a pod: the pod restarts, its network interface is removed", survival::shim),
    ("remove a node: its pods are replaced", nodes::remove),
    ("`up` restarts killed processes", failover::up_restarts_all),
    ("admin: members and snapshots", admin::members_and_snapshots),
    ("a server that lost its data rejoins under its old address", admin::lost_data_dir),
    ("two of three servers lost for good: recover", admin::lost_quorum),
];

/// Held by the test whose cluster runs: two at once would measure each other.
static MACHINE: Mutex<()> = Mutex::new(());

#[test]
fn faults_leave_applications_alone() {
    let _alone = MACHINE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    outages::all();
}

#[test]
fn the_host_reaches_a_dual_stack_cluster() {
    let _alone = MACHINE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    // In a thread of its own, which enters another network namespace.
    std::thread::spawn(dual_stack::all).join().unwrap();
}

#[test]
fn metrics_logs_and_the_console_show_the_cluster() {
    let _alone = MACHINE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    observability::all();
}

#[test]
fn the_main_job() {
    let _alone = MACHINE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let cluster = Cluster::up();
    for (what, step) in STORY {
        let begun = Instant::now();
        println!("--- {what}");
        step(&cluster);
        println!("    ok, {:.1} s", begun.elapsed().as_secs_f64());
    }
    cluster.down_leaves_no_trace();
}
