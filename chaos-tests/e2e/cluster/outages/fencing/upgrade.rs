//! An upgrade from the previous release and its rollback, one machine at a time, each while a node with a fenced pod is isolated.

use test_support::wait;

use super::application::Application;
use super::lab::{Lab, hold};
use crate::cluster::admin::{admin, succeeded};
use crate::cluster::outages::faults::Fault;
use crate::cluster::outages::{NODES, SERVERS};
use crate::cluster::support::local::{cluster_program, program};
use crate::cluster::support::tools;

/// A fenced pod is killed 12 s after the last promise.
const TOLERATION_S: u64 = 5;
/// Toleration of a pod whose deadline comes in the middle of the rollback.
const LONG_TOLERATION_S: u64 = 20;
/// Time for which `trireme upgrade` watches a healthy daemon.
const HEALTHY_S: f64 = 3.0;

pub fn run() {
    let previous = test_support::releases::previous();
    let lab = &Lab::start(previous.clone(), TOLERATION_S, &[]);
    // As in a cluster that release 0.4 has created.
    lab.cluster().k("annotate namespace kube-system trireme.io/fence-by-toleration=true --overwrite");
    let in_upgrade = Application::fenced(lab, "in-upgrade", "node-4").start();
    let in_rollback =
        Application::new(lab, "in-rollback", "node-2").with_toleration(LONG_TOLERATION_S).start();
    let tolerant = Application::new(lab, "tolerant", "node-2").with_toleration(TOLERATION_S).start();
    let unfenced = Application::new(lab, "unfenced", "node-1").start();
    let [first, second] = ["node-1", "node-3"].map(|node| Application::fenced(lab, node, node).start());

    in_upgrade.wait_until_declared();
    let isolated = Fault::unplug(lab.cluster(), &["node-4"]);
    lab.daemons.program.lock().path = cluster_program();
    replace_servers(lab);
    replace_agents(lab, "node-4");
    isolated.heal();
    lab.wait_for_nodes();
    in_upgrade.observe();
    // They have not restarted, so their shims are still those of the previous release.
    for application in [&in_rollback, &tolerant, &first, &second] {
        application.assert_undisturbed();
        application.wait_until_declared();
    }
    let annotated =
        r"get statefulsets -o jsonpath={.items[?(@.metadata.annotations.trireme\.io/fencing)].metadata.name}";
    assert_eq!(lab.cluster().k(annotated).trim(), "in-rollback tolerant");
    assert_eq!(oldest_shim(lab, "node-1"), "0.5 or earlier");
    succeeded(&admin(lab.cluster(), &["cluster-version", "raise"]));
    succeeded(&admin(lab.cluster(), &["cluster-version", "lower"]));

    let isolated = Fault::unplug(lab.cluster(), &["node-2"]);
    tolerant.wait_until_replaced();
    tolerant.wait_until_requested();
    lab.daemons.program.lock().path = previous;
    replace_agents(lab, "node-2");
    replace_servers(lab);
    // A guard that still has a deadline would kill its pod in this time.
    hold(12.0);
    isolated.heal();
    lab.wait_for_nodes();
    in_upgrade.observe();
    in_rollback.observe();
    assert_eq!(tolerant.observe().len(), 2, "neither the released pod nor its replacement starts again");
    [unfenced, first, second].iter().for_each(Application::assert_undisturbed);
}

fn oldest_shim(lab: &Lab, node: &str) -> String {
    let dir = lab.cluster().host_dir(node);
    let list =
        program().args(["node", "ps", "--output=json", "--data-dir"]).arg(dir).output().expect("it runs");
    let containers: Vec<serde_json::Value> = serde_json::from_slice(&list.stdout).expect("a list");
    containers
        .iter()
        .filter_map(|container| container["shim"].as_str())
        .min()
        .expect("a container")
        .to_owned()
}

fn replace_servers(lab: &Lab) {
    let kubectl = tools::kubectl().display().to_string();
    let kubeconfig = format!("--kubeconfig={}", lab.cluster().kubeconfig().display());
    for server in SERVERS {
        restart(lab, server);
        let url = format!("--server=https://{}:6443", lab.daemons.address(server));
        let check = ["env", "NO_PROXY=*", &kubectl, &kubeconfig, &url, "get", "--raw=/readyz"];
        wait::until(&format!("{server} is ready"), || {
            wait::check(lab.cluster().on(server, &check), |output| output.status.success())
        });
        hold(HEALTHY_S);
    }
}

fn replace_agents(lab: &Lab, isolated: &str) {
    for node in NODES {
        let before = lab.release(node);
        restart(lab, node);
        if node != isolated {
            wait::until(&format!("{node} reports another release than {before}"), || {
                lab.release(node) != before
            });
        }
        hold(HEALTHY_S);
        assert!(lab.daemons.daemon(node).is_some(), "the agent of {node} has exited");
    }
}

fn restart(lab: &Lab, host: &str) {
    lab.stop(host);
    lab.daemons.start(host).expect("the daemon starts");
}
