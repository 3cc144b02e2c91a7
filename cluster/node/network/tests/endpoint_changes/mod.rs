//! New connections to a Service while its endpoints change.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde_json::json;
use test_support::wait;

use crate::lab::{Lab, Namespace, eventually};
use crate::{SERVICE, spec};

const CHANGES: usize = 100;
const NODE_PORT: &str = "192.0.2.1:30080";
/// They end long before the kernel forgets an unanswered flow, which takes two minutes.
const ATTEMPTS: usize = 20;

/// Lets the only endpoint of a Service fall silent, and leaves a connection to `address` unanswered. `replace` gets the
/// client and the address of another pod, which a connection from the same port must then reach.
fn reaches_the_next_endpoint(address: &str, replace: fn(&mut Lab, &Namespace, Ipv4Addr)) {
    let mut lab = Lab::new(1);
    let [client, dead, next] = ["client", "dead", "next"].map(|name| lab.nodes[0].pod(name, &[]));
    dead.namespace.serve("dead", 8080);
    next.namespace.serve("next", 8080);
    lab.api.service("web", spec(json!({"type": "NodePort"})));
    lab.api.endpoints("web", &[(dead.ip, "n1")]);
    eventually("the Service answers", || client.namespace.tcp(address).is_ok());
    dead.namespace.nft("table ip test { chain input { type filter hook input priority 0; drop; }; }");
    client.namespace.sh("echo 20000 20000 > /proc/sys/net/ipv4/ip_local_port_range");
    assert_eq!(client.namespace.tcp(address).unwrap_err().kind(), ErrorKind::TimedOut);

    replace(&mut lab, &client.namespace, next.ip);
    let mut timeouts = 0;
    let answer = eventually("the Service answers again", || {
        let answer = client.namespace.tcp(address);
        timeouts += usize::from(answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::TimedOut));
        assert!(timeouts < ATTEMPTS, "connections still go to the silent endpoint");
        answer.ok()
    });
    assert!(answer.starts_with("next "), "{answer}");
}

#[test]
fn a_port_whose_connection_got_no_answer_reaches_the_next_endpoint() {
    reaches_the_next_endpoint(SERVICE, |lab, _, next| lab.api.endpoints("web", &[(next, "n1")]));
}

#[test]
fn an_unanswered_connection_is_forgotten_when_a_node_port_loses_its_last_endpoint() {
    reaches_the_next_endpoint(NODE_PORT, |lab, client, next| {
        lab.api.endpoints("web", &[]);
        let is_refused =
            |_| client.tcp(NODE_PORT).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
        assert!((0..ATTEMPTS).any(is_refused));
        lab.api.endpoints("web", &[(next, "n1")]);
    });
}

#[test]
fn an_unanswered_connection_is_forgotten_when_its_endpoint_was_removed_without_the_agent() {
    reaches_the_next_endpoint(SERVICE, |lab, _, next| {
        lab.nodes[0].stop();
        lab.api.endpoints("web", &[(next, "n1")]);
        lab.nodes[0].restart(&lab.api);
    });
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
