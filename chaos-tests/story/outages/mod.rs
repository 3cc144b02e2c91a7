//! Faults of the control plane, of nodes and of the network between them, while applications serve traffic.
//!
//! Each scenario prints restarts, lost connections and the time to replacement. It fails on a container that was
//! restarted without need, and on two running pods with one StatefulSet identity, which the pods detect themselves.
//!
//! `workload.rs` is what runs in the cluster, `traffic.rs` holds connections to it from nodes, `faults.rs` breaks and
//! heals machines and links, `pods.rs` compares the pods before and after.

mod faults;
mod pods;
mod traffic;
mod workload;

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, text};
use faults::Fault;
use pods::Pods;
use traffic::Connection;
use workload::Workload;

/// Duration of the control plane outage in seconds; `TRIREME_OUTAGE_SECONDS` overrides it, for example with 3600.
const OUTAGE_S: u64 = 60;
/// Time limit for the replacement of the pods of a dead or isolated node.
const REPLACED_WITHIN: Duration = Duration::from_secs(15);
/// Servers of the cluster.
const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
/// Nodes of the cluster.
const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];

type Scenario = (&'static str, fn(&Cluster, &Workload));

const SCENARIOS: &[Scenario] = &[
    ("all servers away", all_servers_away),
    ("half of the nodes cut off for 12 s", half_of_the_nodes_cut_off),
    ("one node cut off from the servers only", cut_off_from_the_servers),
    ("one node cut off from everything", isolated),
    ("rolling reboot of all servers", rolling_reboot),
    ("one node dead", dead_node),
];

/// Runs all scenarios on one cluster; `TRIREME_SCENARIO` chooses those whose name contains it.
pub fn all() {
    let cluster = Cluster::up_with(&["--servers=3", "--nodes=4"]);
    let workload = Workload::start(&cluster);
    let only = std::env::var("TRIREME_SCENARIO").unwrap_or_default();
    for (name, scenario) in SCENARIOS.iter().filter(|(name, _)| name.contains(&only)) {
        println!("--- {name}");
        scenario(&cluster, &workload);
        workload.assert_no_shared_identity();
        workload.wait_until_ready(&cluster);
    }
    cluster.down_leaves_no_trace();
}

/// Nothing stops; crashed containers and failed probes are handled; Services and DNS work; an agent that restarts
/// adopts its pods.
fn all_servers_away(cluster: &Cluster, workload: &Workload) {
    let seconds =
        std::env::var("TRIREME_OUTAGE_SECONDS").ok().and_then(|s| s.parse().ok()).unwrap_or(OUTAGE_S);
    let before = Pods::list(cluster);
    let connections: Vec<Connection> =
        ["node-1", "node-2"].iter().map(|node| Connection::open(cluster, node, workload.address())).collect();
    let requests = workload.requests(&NODES);
    let fault = Fault::stop(cluster, &SERVERS);
    let begun = Instant::now();
    let starts = workload.starts();
    workload.fail_the_probe();
    hold(Duration::from_secs(seconds / 2), workload);
    assert!(
        workload.starts() > starts,
        "a container that fails its liveness probe is restarted without servers"
    );
    restart_agent(cluster, "node-3");
    hold(Duration::from_secs(seconds).saturating_sub(begun.elapsed()), workload);
    let away = begun.elapsed();
    let failed = workload.requests(&NODES).failed_since(&requests);
    fault.heal();
    workload.wait_until_ready(cluster);
    let lost: usize = connections.into_iter().map(Connection::close).sum();
    // The agent writes this pod's status again with back-off, perhaps some seconds after the servers are back.
    wait_until("the restart that the servers missed is in the pod's status", || {
        Pods::list(cluster).changes_since(&before).has_restarted("probed")
    });
    let changes = Pods::list(cluster).changes_since(&before);
    println!(
        "    servers away for {:.0} s: {changes}, {lost} connections lost, requests failed: {failed}",
        away.as_secs_f64()
    );
    changes.allow_restarts(&["probed"]);
    assert_eq!(lost, 0, "established connections go on");
    // The agent of node-3 serves that node's DNS, and was away for a moment.
    assert_eq!(failed.on(&["node-1", "node-2", "node-4"]), 0, "new connections and DNS work: {failed}");
}

/// An agent dies while no server answers, and comes back.
fn restart_agent(cluster: &Cluster, node: &str) {
    let record = cluster.host_dir("run").join(format!("{node}.json"));
    let old = std::fs::read(&record).expect("a record");
    cluster.kill(node);
    // It starts the agent at once, and would then wait for the servers.
    let mut up =
        cluster.command(&["up"]).stdout(std::process::Stdio::null()).spawn().expect("the program runs");
    wait_until("the agent starts without servers", || {
        // It is empty while it is being written.
        std::fs::read(&record).is_ok_and(|now| !now.is_empty() && now != old)
    });
    up.kill().and_then(|()| up.wait()).expect("`up` ends");
}

/// As when a switch restarts: the nodes' pods stay where they are.
fn half_of_the_nodes_cut_off(cluster: &Cluster, workload: &Workload) {
    let before = Pods::list(cluster);
    let fault = Fault::unplug(cluster, &NODES[2..]);
    hold(Duration::from_secs(12), workload);
    fault.heal();
    workload.wait_until_ready(cluster);
    let changes = Pods::list(cluster).changes_since(&before);
    println!("    {changes}");
    // Each of these nodes is isolated: pods that must not run twice may have been stopped.
    changes.allow_restarts(&["db-"]);
}

/// The node stays Ready through its neighbours, and starts new pods.
fn cut_off_from_the_servers(cluster: &Cluster, workload: &Workload) {
    let before = Pods::list(cluster);
    let fault = Fault::part(cluster, "node-4", &SERVERS);
    let deadline = Instant::now() + Duration::from_secs(20);
    while Instant::now() < deadline {
        let ready = cluster.field("node/node-4", r#".status.conditions[?(@.type=="Ready")].status"#);
        assert_eq!(ready, "True", "node-4 reaches the servers through its neighbours");
        hold(Duration::from_secs(1), workload);
    }
    cluster.apply(workload::POD_ON_NODE_4);
    cluster.k("-n outage wait --for=condition=Ready pod/late --timeout=30s");
    cluster.k("-n outage delete pod late --wait=true --timeout=30s");
    fault.heal();
    let changes = Pods::list(cluster).changes_since(&before);
    println!("    {changes}");
    changes.allow_restarts(&[]);
}

/// Pods that must not run twice are stopped on the isolated node before their replacements start.
fn isolated(cluster: &Cluster, workload: &Workload) {
    let node = Pods::list(cluster).busy_node();
    let fault = Fault::unplug(cluster, &[&node]);
    until_replaced(cluster, workload, &node);
    fault.heal();
    cluster.k(&format!("wait --for=condition=Ready node/{node} --timeout=60s"));
}

/// Every server is killed and started again, one after the other.
fn rolling_reboot(cluster: &Cluster, workload: &Workload) {
    let before = Pods::list(cluster);
    let requests = workload.requests(&NODES);
    let connection = Connection::open(cluster, "node-1", workload.address());
    for server in SERVERS {
        cluster.kill(server);
        hold(Duration::from_secs(3), workload);
        let output = cluster.run_up();
        assert!(output.status.success(), "{}", text(&output));
    }
    let failed = workload.requests(&NODES).failed_since(&requests);
    let lost = connection.close();
    let changes = Pods::list(cluster).changes_since(&before);
    println!("    {changes}, {lost} connections lost, requests failed: {failed}");
    changes.allow_restarts(&[]);
    assert_eq!((lost, failed.on(&NODES)), (0, 0), "applications do not notice");
}

/// All processes of the machine end at once.
fn dead_node(cluster: &Cluster, workload: &Workload) {
    let node = Pods::list(cluster).busy_node();
    let fault = Fault::unplug(cluster, &[&node]);
    faults::kill_node(cluster, &node);
    until_replaced(cluster, workload, &node);
    fault.heal();
    let output = cluster.run_up();
    assert!(output.status.success(), "{}", text(&output));
    cluster.k(&format!("wait --for=condition=Ready node/{node} --timeout=60s"));
}

/// Waits until the Deployment and the StatefulSet are complete without `node`.
fn until_replaced(cluster: &Cluster, workload: &Workload, node: &str) {
    let begun = Instant::now();
    wait_until("the node's pods run elsewhere", || {
        workload.assert_no_shared_identity();
        Pods::list(cluster).ready_elsewhere(node)
    });
    let replaced = begun.elapsed();
    println!("    all pods of {node} replaced after {:.1} s", replaced.as_secs_f64());
    assert!(replaced <= REPLACED_WITHIN, "replaced only after {replaced:?}");
}

/// Lets a fault last, and looks for shared identities meanwhile.
fn hold(time: Duration, workload: &Workload) {
    let until = Instant::now() + time;
    while let Some(left) = until.checked_duration_since(Instant::now()) {
        workload.assert_no_shared_identity();
        std::thread::park_timeout(left.min(Duration::from_millis(500)));
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + crate::kubectl::PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {:?}: {what}", crate::kubectl::PATIENCE);
        std::thread::park_timeout(Duration::from_millis(100));
    }
}
