//! Trials of the pod network behind firewalls, and beside nodes that cannot respond.

use std::net::TcpListener;

use rules::trials::Outcome::{self, Failed, Passed, Skipped};
use rules::trials::Trial;
use serde_json::json;
use test_support::wait;

use crate::lab::{Lab, Node, eventually};

/// Waits for the outcomes for DNS, Services and other nodes.
pub fn expect<const N: usize>(node: &Node, outcomes: [Outcome; N]) -> Vec<Trial> {
    eventually(&format!("the trials of {} are {outcomes:?}", node.name), || {
        let network = node.network();
        let trials = node.block_on(async move { network.probe().await });
        wait::check(trials, |trials| trials.iter().map(|trial| trial.outcome).eq(outcomes))
    })
}

/// Returns two nodes, of which only the second publishes its endpoint.
fn pair() -> Lab {
    let lab = Lab::new(2);
    let settings = json!({"clusterCidrs": [], "serviceCidrs": [], "dns": "10.96.0.10", "probePort": network::PROBE_PORT});
    lab.api.put(
        "nodes",
        json!({"apiVersion": "v1", "kind": "Node",
            "metadata": {"name": "n2", "annotations": {"trireme.io/network": settings.to_string()}},
            "spec": {"podCIDRs": ["10.244.2.0/24"]},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}],
                "nodeInfo": {"containerRuntimeVersion": "trireme://0.5.0"}}}),
    );
    let agent = lab.nodes[1].namespace.run(|| TcpListener::bind("0.0.0.0:10250").unwrap());
    std::thread::spawn(move || agent.incoming().for_each(drop));
    expect(&lab.nodes[1], [Passed, Passed, Skipped]);
    expect(&lab.nodes[0], [Passed; 3]);
    lab
}

pub fn block(node: &Node, hook: &str, rules: &str) {
    node.namespace
        .nft(&format!("table inet test {{ chain c {{ type filter hook {hook} priority 0; {rules}; }}; }}"));
}

#[test]
fn closed_ports_fail_the_trials_until_they_are_opened() {
    let lab = pair();
    let node = &lab.nodes[0];
    block(node, "input", "ct state established accept; udp dport { 10053, 8472 } drop");
    let trials = expect(node, [Failed, Passed, Failed]);
    assert!(trials[0].remedy.contains("10.244.0.0/16") && trials[2].remedy.contains("8472"), "{trials:?}");
    assert_eq!(trials[2].name, rules::trials::ONE_NODE);
    node.namespace.nft("flush ruleset");
    expect(node, [Passed; 3]);
}

#[test]
fn a_single_node_notices_that_it_does_not_forward() {
    let lab = Lab::with_families(1, &[6, 4]);
    expect(&lab.nodes[0], [Passed, Passed, Skipped]);
    block(&lab.nodes[0], "forward", "tcp dport 9 drop");
    expect(&lab.nodes[0], [Passed, Failed, Skipped]);
}

#[test]
fn policies_absent_servers_add_ons_and_dead_peers_fail_no_trial() {
    let mut lab = pair();
    lab.api.put(
        "networkpolicies",
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "deny", "namespace": "default"},
            "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}}),
    );
    let _pod = lab.nodes[0].pod("isolated", &[]);
    eventually("the policy is in force", || {
        lab.nodes[0].namespace.nft("list ruleset").contains("dns-denied")
    });
    lab.nodes[1].configure = |config| {
        config.has_service_proxy = false;
        config.external_dns = Some([10, 96, 0, 11].into());
    };
    lab.nodes[1].restart(&lab.api);
    expect(&lab.nodes[1], [Skipped; 3]);
    lab.api.set_down(true);
    expect(&lab.nodes[0], [Passed; 3]);
    lab.unplug(1);
    expect(&lab.nodes[0], [Passed, Passed, Skipped]);
}
