//! The machine has a firewall of its own.

use std::time::Duration;

use network::requirements::{Opener, closed_chains};
use serde_json::json;

use crate::lab::{Lab, Node, eventually};

const INPUT: &str = "type filter hook input priority 0; ct state established accept; iifname lo accept";
const FORWARD: &str = "type filter hook forward priority 0";
/// A selective rule of the administrator.
const DENY: &str = "tcp dport 8081 reject with tcp reset";

fn wait_for_rules(node: &Node, family: &str, count: usize) {
    eventually(&format!("the firewall has {count} rules for pods"), || {
        let rules = node.namespace.nft(&format!("list table {family} filter"));
        (rules.matches("trireme pods").count() == count).then_some(())
    });
}

#[test]
fn only_the_default_of_a_firewall_is_overridden() {
    let lab = Lab::new(1);
    let node = &lab.nodes[0];
    lab.api.put(
        "endpointslices",
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": [],
            "metadata": {"name": "kubernetes", "namespace": "default"}, "ports": [{"port": 6443}]}),
    );
    lab.api.service("web", crate::spec(json!({})));
    let (a, b) = (node.pod("a", &[]), node.pod("b", &[]));
    for port in [8080, 8081] {
        b.namespace.serve("b", port);
    }
    for port in [6443, 22] {
        node.namespace.serve("node", port);
    }
    for (family, shared, input, forward) in [
        ("ip", "", "counter reject", "DENY; counter reject"),
        ("inet", "", "policy drop", "DENY; limit rate 1/hour log; drop"),
        ("inet", "", "reject with icmp type host-prohibited", "DENY; reject with tcp reset; reject"),
        (
            "ip",
            "meta l4proto tcp reject with tcp reset; drop;",
            "jump other",
            "tcp dport 8081 jump other; goto other",
        ),
        ("inet", "DENY; reject;", "drop", "jump other"),
        ("ip", "tcp dport != 8081 return; reject with tcp reset;", "drop", "jump other; drop"),
    ] {
        let table = format!(
            "table {family} filter {{ chain other {{ {shared} }}; chain INPUT {{ {INPUT}; {input}; }}; \
             chain FORWARD {{ {FORWARD}; {forward}; }}; }}"
        );
        node.namespace.nft(&table.replace("DENY", DENY));
        wait_for_rules(node, family, 5);
        eventually(&table, || a.namespace.tcp(&format!("{}:8080", b.ip)));
        eventually(&table, || a.namespace.tcp("192.0.2.1:6443"));
        eventually(&table, || {
            a.namespace.resolve("web.default.svc.cluster.local.", Duration::from_secs(1)).ok()
        });
        assert!(a.namespace.tcp(&format!("{}:8081", b.ip)).is_err(), "{table}");
        if input == "jump other" {
            assert!(a.namespace.tcp("192.0.2.1:22").is_err() && lab.client.tcp("192.0.2.1:6443").is_err());
        }
        node.namespace.nft(&format!("delete table {family} filter"));
    }
    node.namespace.nft(&format!(
        "table ip filter {{ chain other {{ {DENY}; drop; }}; chain INPUT {{ {INPUT}; jump other; }}; \
         chain FORWARD {{ {FORWARD}; jump other; }}; }}"
    ));
    let closed = node.namespace.run(closed_chains).unwrap();
    assert_eq!(closed.iter().map(|closed| closed.opener).collect::<Vec<_>>(), [Opener::Administrator; 2]);
}

#[test]
fn rules_that_iptables_has_restored_are_recognized() {
    let mut lab = Lab::new(1);
    let program = test_support::debian::program("xtables-nft-multi", "iptables");
    let library = format!("/usr/lib/{}-linux-gnu/xtables/libipt_REJECT.so", std::env::consts::ARCH);
    let library = test_support::debian::file(&library, "iptables");
    let iptables =
        format!("XTABLES_LIBDIR={} {} iptables", library.parent().unwrap().display(), program.display());
    let node = &mut lab.nodes[0];
    node.namespace.sh(&format!("{iptables} -A INPUT -j REJECT && {iptables} -A FORWARD -j REJECT"));
    wait_for_rules(node, "ip", 4);
    node.namespace.sh(&format!("saved=$({iptables}-save) && echo \"$saved\" | {iptables}-restore"));
    node.namespace.sh(&format!("test $({iptables}-save | grep -c 'trireme pods') = 4"));
    node.cleanup();
    node.namespace.sh(&format!("test $({iptables}-save | grep -c ^-A) = 2"));
}

#[test]
fn a_native_table_accepts_only_replies_and_the_rules_can_be_disabled() {
    let mut lab = Lab::new(1);
    let node = &mut lab.nodes[0];
    node.namespace.nft(&format!("table inet filter {{ chain c {{ {FORWARD}; policy drop; }}; }}"));
    wait_for_rules(node, "inet", 2);
    let rules = node.namespace.nft("list table inet filter");
    assert!(rules.contains("daddr 10.244.0.0/16 ct state established,related accept"), "{rules}");
    node.configure = |config| config.has_firewall_rules = false;
    node.restart(&lab.api);
    wait_for_rules(node, "inet", 0);
}
