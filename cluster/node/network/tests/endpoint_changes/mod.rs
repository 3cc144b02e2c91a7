//! New connections to a Service while its endpoints change.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde_json::json;
use test_support::wait;

use crate::lab::{Lab, eventually};
use crate::{SERVICE, spec};

const CHANGES: usize = 100;

#[test]
fn a_port_whose_connection_got_no_answer_reaches_the_next_endpoint() {
    let lab = Lab::new(1);
    let [client, dead, next] = ["client", "dead", "next"].map(|name| lab.nodes[0].pod(name, &[]));
    dead.namespace.serve("dead", 8080);
    next.namespace.serve("next", 8080);
    lab.api.service("web", spec(json!({"ports": [{"name": "tcp", "protocol": "TCP", "port": 80}]})));
    lab.api.endpoints("web", &[(dead.ip, "n1")]);
    eventually("the Service answers", || client.namespace.tcp(SERVICE).is_ok());
    dead.namespace.nft("table ip test { chain input { type filter hook input priority 0; drop; }; }");
    client.namespace.sh("echo 20000 20000 > /proc/sys/net/ipv4/ip_local_port_range");
    assert_eq!(client.namespace.tcp(SERVICE).unwrap_err().kind(), ErrorKind::TimedOut);

    lab.api.endpoints("web", &[(next.ip, "n1")]);
    // The attempts end long before the kernel forgets the flow, which takes two minutes.
    let answer = (0..20).find_map(|_| client.namespace.tcp(SERVICE).ok());
    assert_eq!(answer, Some(format!("next {}", client.ip)));
}

#[test]
fn every_packet_gets_an_endpoint_while_the_endpoints_change() {
    let lab = Lab::new(1);
    let node = &lab.nodes[0].namespace;
    let pods = ["a", "b"].map(|name| lab.nodes[0].pod(name, &[]));
    let endpoints = pods.each_ref().map(|pod| (pod.ip, "n1"));
    lab.api.service("web", spec(json!({})));
    let set_endpoints = |count: usize| {
        lab.api.endpoints("web", &endpoints[..count]);
        eventually("the kernel has the endpoints", || {
            wait::check(node.nft("list map ip trireme endpoints"), |map| {
                // Without /etc/protocols, nft prints the number of the protocol.
                map.replace(" . 17 . ", " . udp . ").matches("10.96.0.20 . udp").count() == count
            })
        });
    };
    set_endpoints(1);
    // The packets are dropped after their translation. No flow is recorded, so each one is a new connection.
    node.nft(
        "table ip test { chain output { type filter hook output priority -50; \
         ip daddr 10.96.0.20 counter drop comment \"missed\"; udp dport 8080 counter drop comment \"translated\"; }; }",
    );
    let socket = node.udp_client(SERVICE);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                assert_eq!(socket.send(b"").map_err(|error| error.kind()), Err(ErrorKind::PermissionDenied));
            }
        });
        let changes = scope.spawn(|| (0..CHANGES).for_each(|n| set_endpoints(2 - n % 2))).join();
        is_done.store(true, Relaxed);
        changes.unwrap();
    });
    let counters = node.nft("list table ip test");
    let is_zero = |name: &str| counters.contains(&format!("packets 0 bytes 0 drop comment \"{name}\""));
    assert!(is_zero("missed") && !is_zero("translated"), "{counters}");
}
