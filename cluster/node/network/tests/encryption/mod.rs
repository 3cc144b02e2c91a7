//! WireGuard between nodes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use network::{Encryption, NetworkConfig};
use serde_json::json;

use crate::lab::{Lab, Node, Pod, TIMEOUT, eventually};
use crate::policies::probes::SILENCE;

const WIREGUARD: &str = "trireme-wg";

fn restart(lab: &mut Lab, node: usize, configure: fn(&mut NetworkConfig)) {
    lab.nodes[node].configure = configure;
    lab.nodes[node].restart(&lab.api);
}

/// Returns the links of a node's routes to the pods of other nodes, for IPv4 and IPv6.
fn links(node: &Node) -> Vec<String> {
    let tables = node.namespace.run(|| {
        ["route", "ipv6_route"]
            .map(|name| std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap())
    });
    let rows =
        tables.iter().flat_map(|table| table.lines()).map(|row| row.split_whitespace().collect::<Vec<_>>());
    let link = |row: Vec<&str>| match row[..] {
        [link, to, _, _, _, _, _, "00FFFFFF", ..] if to.ends_with("F40A") => Some(link.to_owned()),
        [to, "40", .., link] if to.starts_with("fd000244") => Some(link.to_owned()),
        _ => None,
    };
    rows.filter_map(link).collect()
}

fn wait_for_links(lab: &Lab, link: &str) {
    eventually(link, || lab.nodes.iter().all(|node| links(node) == [link, link]).then_some(()));
}

fn reach_each_other(pods: &[Pod; 2]) {
    for (from, to) in [(&pods[0], &pods[1]), (&pods[1], &pods[0])] {
        for (source, target) in from.ips.iter().zip(&to.ips) {
            let address = std::net::SocketAddr::new(*target, 8080);
            let expected = format!("{} {source}", to.reference.name);
            eventually(&expected, || {
                from.namespace.tcp(&address.to_string()).ok().filter(|text| *text == expected)
            });
        }
    }
}

#[test]
fn encryption_is_refused_only_by_a_kernel_without_wireguard() {
    let mut lab = Lab::new(1);
    let mut probe = std::process::Command::new(test_support::debian::program("ip", "iproute2"));
    probe.args(["link", "add", "probe", "type", "wireguard"]);
    let has_wireguard = lab.client.run(|| probe.output().unwrap().status.success());
    lab.nodes[0].stop();
    lab.nodes[0].configure = |config| config.encryption = Encryption::Preferred;
    match lab.nodes[0].try_start(&lab.api) {
        Ok(()) => assert!(has_wireguard),
        Err(error) => {
            assert!(!has_wireguard && error.to_string().contains("the kernel has no WireGuard"), "{error}")
        }
    }
}

#[test]
#[ignore = "release: needs a kernel with WireGuard, on which .ci/run runs it too"]
fn encryption_is_enabled_and_disabled_node_by_node() {
    let mut lab = Lab::with_families(2, &[4, 6]);
    let pods = [0, 1].map(|node| lab.nodes[node].pod(&format!("pod{node}"), &[]));
    pods.iter().for_each(|pod| pod.namespace.serve_on(&pod.reference.name, "[::]:8080".parse().unwrap()));
    wait_for_links(&lab, "trireme-vxlan");
    restart(&mut lab, 0, |config| config.encryption = Encryption::Preferred);
    eventually("a node without a key", || {
        (lab.nodes[0].metric("trireme_wireguard_nodes_without_key") == 1).then_some(())
    });
    reach_each_other(&pods);

    let listener = pods[1].namespace.run(|| TcpListener::bind("0.0.0.0:9000").unwrap());
    let mut sender = pods[0].namespace.run(|| TcpStream::connect((pods[1].ip, 9000)).unwrap());
    let mut receiver = listener.accept().unwrap().0;
    receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
    // Full segments: these pods have the larger MTU of VXLAN.
    let mut transfer = || {
        sender.write_all(&[7; 8000]).unwrap();
        receiver.read_exact(&mut [0; 8000]).unwrap();
    };
    restart(&mut lab, 1, |config| config.encryption = Encryption::Preferred);
    wait_for_links(&lab, WIREGUARD);
    transfer();
    for node in [0, 1] {
        restart(&mut lab, node, |config| config.encryption = Encryption::Required);
        transfer();
    }
    reach_each_other(&pods);
    lab.api.service("web", crate::spec(json!({"type": "NodePort"})));
    lab.api.endpoints("web", &[(pods[1].ip, "n2")]);
    eventually("a node port", || {
        lab.client.tcp("192.0.2.1:30080").ok().filter(|text| text == "pod1 10.244.1.0")
    });

    restart(&mut lab, 1, |_| ());
    eventually("a node without a key", || {
        (lab.nodes[0].metric("trireme_wireguard_nodes_without_key") == 1).then_some(())
    });
    for (from, to) in [(&pods[0], &pods[1]), (&pods[1], &pods[0])] {
        assert!(from.namespace.run(|| TcpStream::connect_timeout(&(to.ip, 8080).into(), SILENCE)).is_err());
    }
    restart(&mut lab, 0, |_| ());
    wait_for_links(&lab, "trireme-vxlan");
    transfer();
    assert!(!lab.nodes[0].link_names().contains(&WIREGUARD.to_owned()));
}

/// Puts the second node behind NAT: it publishes a private address, and its packets leave with `source` and another port.
/// Needs root: new kernels refuse such rules in a user namespace.
fn hide_second_node(lab: &Lab, source: &str) {
    let namespace = &lab.nodes[1].namespace;
    namespace.sh(&format!("ip address replace {source}/24 dev eth0"));
    namespace.nft(&format!(
        "add table ip router; delete table ip router; add table ip router; \
         add chain ip router out {{ type filter hook postrouting priority 200; }}; \
         add rule ip router out udp sport 51871 ip saddr set {source} udp sport set 40000; \
         add chain ip router in {{ type filter hook prerouting priority -400; }}; \
         add rule ip router in udp dport 51871 drop; \
         add rule ip router in ip daddr {source} udp dport 40000 udp dport set 51871"
    ));
    publish_private_address(lab);
}

/// Gives the second node the Node object of one behind NAT.
fn publish_private_address(lab: &Lab) {
    let key = lab.nodes[0].caches().nodes.get("", "n2").unwrap().metadata.annotations.clone();
    let metadata = json!({"name": "n2", "labels": {"trireme.io/behind-nat": "true"}, "annotations": key});
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.168.1.2"}]});
    let spec = json!({"podCIDRs": ["10.244.2.0/24"]});
    lab.api.put(
        "nodes",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec, "status": status}),
    );
}

#[test]
fn nothing_is_sent_unencrypted_from_behind_nat() {
    let lab = Lab::new(2);
    let pods = [0, 1].map(|node| lab.nodes[node].pod(&format!("pod{node}"), &[]));
    pods[0].namespace.serve("pod0", 8080);
    let connects =
        || pods[1].namespace.run(|| TcpStream::connect_timeout(&(pods[0].ip, 8080).into(), SILENCE)).is_ok();
    eventually("VXLAN", || connects().then_some(()));
    publish_private_address(&lab);
    let node = &lab.nodes[1].namespace;
    node.sh("ip route replace default via 192.0.2.100");
    node.nft(
        "add table ip router; add chain ip router leaks { type filter hook postrouting priority 0; }; \
         add rule ip router leaks oifname eth0 udp dport 8472 counter; \
         add rule ip router leaks oifname eth0 ip daddr 10.244.0.0/16 counter",
    );
    // The first node may drop the frames before the second stops sending them.
    let before = eventually("an attempt without a packet", || {
        let before = node.nft("list chain ip router leaks");
        (!connects() && node.nft("list chain ip router leaks") == before).then_some(before)
    });
    // An unused address of the node itself, and one of no node.
    for address in ["10.244.2.99:80", "10.244.77.5:80"] {
        pods[1].namespace.run(|| TcpStream::connect_timeout(&address.parse().unwrap(), SILENCE)).unwrap_err();
    }
    assert_eq!(node.nft("list chain ip router leaks"), before);
}

#[test]
#[ignore = "release: needs a kernel with WireGuard, on which .ci/run runs it too"]
fn encryption_reaches_a_node_behind_nat_at_changing_addresses() {
    let mut lab = Lab::new(2);
    let pods = [0, 1].map(|node| lab.nodes[node].pod(&format!("pod{node}"), &[]));
    pods.iter().for_each(|pod| pod.namespace.serve(&pod.reference.name, 8080));
    for node in [0, 1] {
        restart(&mut lab, node, |config| config.encryption = Encryption::Required);
    }
    reach_each_other(&pods);
    for source in ["192.0.2.77", "192.0.2.78"] {
        hide_second_node(&lab, source);
        // Only a keepalive tells the first node the new address.
        reach_each_other(&pods);
    }
    // With the node behind NAT silent, an address that the restart had overwritten would stay wrong.
    let silence = "insert rule ip router out udp sport 51871 udp length 40 drop";
    lab.nodes[1].namespace.nft(silence);
    restart(&mut lab, 0, |config| config.encryption = Encryption::Required);
    let network = lab.nodes[0].network();
    eventually("the node is ready", || network.ready());
    pods[0].namespace.tcp(&format!("{}:8080", pods[1].ip)).unwrap();
}
