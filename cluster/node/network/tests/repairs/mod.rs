//! Other programs change the node's network in the kernel.

use serde_json::json;

use crate::lab::{Lab, Node, eventually};
use crate::policies::probes::{converges, policy, to};
use crate::{SERVICE, spec};

fn repairs(node: &Node, part: &str) -> u32 {
    node.metric(&format!("trireme_network_repairs_total{{part=\"{part}\"}}"))
}

/// Runs a command on the node, and waits for the repair.
fn damage(node: &Node, part: &str, command: &str) {
    let before = repairs(node, part);
    node.namespace.sh(command);
    eventually(&format!("{part} is repaired after `{command}`"), || {
        (repairs(node, part) > before).then_some(())
    });
}

#[test]
fn rules_links_routes_addresses_and_sysctls_are_repaired() {
    let lab = Lab::with_families(2, &[4, 6]);
    let node = &lab.nodes[0];
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[1].pod("b", &[]);
    b.namespace.serve_on("b", "[::]:8080".parse().unwrap());
    lab.api.service("web", spec(json!({})));
    lab.api.endpoints("web", &[(b.ip, "n2")]);
    let works = |after: &str| {
        for (client, to) in
            [(&a.namespace, SERVICE), (&node.namespace, SERVICE), (&a.namespace, "[fd00:244:0:2::1]:8080")]
        {
            eventually(&format!("{to} answers after {after}"), || client.tcp(to).ok());
        }
        let resolve =
            || a.namespace.resolve("web.default.svc.cluster.local.", std::time::Duration::from_secs(1));
        eventually(&format!("DNS answers after {after}"), || {
            resolve().ok().filter(|r| !r.answers.is_empty())
        });
    };
    works("the start");
    node.detach(&node.pod("short", &[]));
    node.namespace.nft("add table ip other; add chain ip other own; delete table ip other");
    // udev does this to each new link.
    let filter = "/proc/sys/net/ipv4/conf/trp0af40101/rp_filter";
    node.namespace.sh(&format!("echo 2 > {filter}"));
    eventually("the filter is strict again", || {
        node.namespace.run(|| std::fs::read_to_string(filter)).ok().filter(|value| value.trim() == "1")
    });
    for part in ["services", "service-routes", "overlay", "pods", "dns", "policies"] {
        assert_eq!(repairs(node, part), 0, "{part} was not damaged");
    }
    for (part, command) in [
        ("services", "nft flush ruleset"),
        ("services", "nft flush chain ip trireme services"),
        ("services", "nft flush map ip trireme classes"),
        ("services", "nft 'add table ip trireme { flags dormant; }'"),
        ("overlay", "nft flush set ip trireme-overlay nodes"),
        ("overlay", "ip link delete trireme-vxlan"),
        ("overlay", "ip link set trireme-vxlan down"),
        ("overlay", "ip link set trireme-vxlan address 02:00:00:00:00:09"),
        ("overlay", "ip address flush dev trireme-vxlan"),
        ("overlay", "ip route replace 10.244.2.0/24 via 192.0.2.100"),
        ("overlay", "ip -6 route delete fd00:244:0:2::/64"),
        ("overlay", "ip neighbour delete 10.244.2.0 dev trireme-vxlan"),
        ("overlay", "bridge fdb delete 0a:58:0a:f4:02:00 dev trireme-vxlan"),
        ("overlay", "echo 0 > /proc/sys/net/ipv4/ip_forward"),
        ("overlay", "echo 0 > /proc/sys/net/ipv6/conf/all/forwarding"),
        ("overlay", "echo 0 > /proc/sys/net/ipv4/conf/trireme-vxlan/route_localnet"),
        ("service-routes", "ip route delete 10.96.0.0/16"),
        ("dns", "ip address delete 10.96.0.10/32 dev lo"),
        ("dns", "ip link set lo down"),
        ("pods", "ip link set trp0af40101 down"),
        ("pods", "ip link delete trp0af40101"),
        ("pods", "ip route delete 10.244.1.1"),
        ("pods", "ip neighbour flush dev trp0af40101 nud permanent"),
        ("pods", "echo 0 > /proc/sys/net/ipv4/conf/trp0af40101/rp_filter"),
    ] {
        damage(node, part, command);
        works(command);
    }

    // Routes with the node's address as their source cannot be repaired while it is missing.
    let health = |status: &str| {
        let is_expected = |text: &String| text.starts_with(&format!("HTTP/1.1 {status} "));
        eventually(status, || node.namespace.get("127.0.0.1:10256", "/healthz").ok().filter(is_expected));
    };
    health("200");
    node.namespace.sh("ip address delete 192.0.2.1/24 dev eth0");
    health("503");
    assert_eq!(node.network().ready(), Ok(()), "the pods of the node are not to be evicted");
    node.namespace.sh("ip address add 192.0.2.1/24 dev eth0");
    health("200");
    works("a new address");
}

#[test]
fn policies_of_an_earlier_agent_are_repaired_without_a_server() {
    use crate::policies::probes::pod;
    let mut lab = Lab::new(1);
    let server = pod(&lab, 0, "default", "server", "server");
    let client = pod(&lab, 0, "default", "client", "client");
    policy(&lab, "allow", "server", "Ingress", json!([{"ports": [{"port": 8081}]}]));
    let probes = [
        ("allowed", &client.namespace, to("tcp", &server, 8081), true),
        ("denied", &client.namespace, to("tcp", &server, 8080), false),
    ];
    converges(&probes);
    damage(&lab.nodes[0], "policies", "nft 'insert rule ip trireme-policy forward-ingress accept'");
    converges(&probes);
    for (file, part) in
        [("networkpolicies", "allow"), ("nodes", "n1"), ("services", "items"), ("endpointslices", "items")]
    {
        eventually(file, || lab.nodes[0].cache_file(&format!("{file}.json")).contains(part).then_some(()));
    }
    let api = lab.api.clone();
    api.set_down(true);
    lab.nodes[0].restart(&api);
    damage(&lab.nodes[0], "policies", "nft flush ruleset");
    converges(&probes);
}

#[test]
fn after_a_boot_pods_get_addresses_of_the_current_pod_cidr() {
    let mut lab = Lab::new(1);
    let old = lab.nodes[0].pod("a", &[]);
    let api = lab.api.clone();
    lab.nodes[0].stop();
    lab.nodes[0].namespace.sh("ip link delete trp0af40101");
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
    api.put(
        "nodes",
        json!({"metadata": {"name": "n1"}, "spec": {"podCIDRs": ["10.244.9.0/24"]}, "status": status}),
    );
    lab.nodes[0].restart(&api);
    assert_eq!(lab.nodes[0].connect(old.reference.clone(), &[]).ip.octets(), [10, 244, 9, 1]);
}
