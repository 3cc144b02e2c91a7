//! The process of the cluster DNS, while its agent is away or it fails itself.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use network::{HostPort, Protocol};
use rustix::process::{Signal, kill_process};
use serde_json::json;

use crate::lab::{Lab, Namespace, TIMEOUT, eventually, request};
use crate::spec;

const NAME: &str = "web.default.svc.cluster.local.";

#[test]
#[ignore = "no test: the DNS process of the other tests"]
fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(network::run_dns_process()).unwrap();
}

fn resolve_over_tcp(client: &Namespace, name: &str) -> Message {
    let mut stream = client.run(|| TcpStream::connect("10.96.0.10:53").unwrap());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut query = Message::query();
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    let query = query.to_vec().unwrap();
    let mut len = [0; 2];
    stream.write_all(&[&(query.len() as u16).to_be_bytes(), &query[..]].concat()).unwrap();
    stream.read_exact(&mut len).unwrap();
    let mut response = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut response).unwrap();
    Message::from_vec(&response).unwrap()
}

/// Sends each query only once.
fn assert_resolves(client: &Namespace) {
    assert_eq!(client.resolve(NAME, TIMEOUT).unwrap().answers.len(), 1);
    assert_eq!(resolve_over_tcp(client, NAME).answers.len(), 1);
}

/// Sets the flag when it is dropped.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn no_query_is_lost_while_agents_come_and_go() {
    let mut lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let api = lab.api.clone();
    api.service("web", spec(json!({})));
    eventually("the name is known", || a.namespace.resolve(NAME, TIMEOUT).unwrap().answers.pop());
    for (file, part) in [("services", "web"), ("nodes", "n1"), ("endpointslices", "items")] {
        eventually(file, || lab.nodes[0].cache_file(&format!("{file}.json")).contains(part).then_some(()));
    }
    let upstream = lab.client.run(|| UdpSocket::bind("192.0.2.100:53").unwrap());
    upstream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let node = &mut lab.nodes[0];
    node.upstream_dns.send_replace(vec![upstream.local_addr().unwrap()]);
    let is_done = AtomicBool::new(false);
    let rounds = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                assert_resolves(&a.namespace);
                rounds.fetch_add(1, Relaxed);
            }
        });
        for has_server in [true, true, false] {
            let before = node.dns_process();
            let seen = rounds.load(Relaxed);
            node.stop();
            eventually("queries are answered without an agent", || {
                (rounds.load(Relaxed) > seen + 5).then_some(())
            });
            api.set_down(!has_server);
            node.restart(&api);
            eventually("the process is replaced", || node.dns_process() != before);
        }
        node.stop();
        let external = scope.spawn(|| a.namespace.resolve("example.org.", TIMEOUT).unwrap());
        let mut datagram = [0; 512];
        let (len, client) = upstream.recv_from(&mut datagram).unwrap();
        datagram[2] |= 0x80;
        upstream.send_to(&datagram[..len], client).unwrap();
        assert_eq!(external.join().unwrap().metadata.response_code, ResponseCode::NoError);
    });
    std::fs::remove_file(node.state.path().join("dns-address")).unwrap();
    eventually("the port is free", || node.namespace.run(|| UdpSocket::bind("10.96.0.10:10053").ok()));
}

#[test]
fn a_dead_or_frozen_process_is_replaced() {
    let mut lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let api = lab.api.clone();
    let node = &mut lab.nodes[0];
    api.service("web", spec(json!({})));
    eventually("the name is known", || a.namespace.resolve(NAME, TIMEOUT).unwrap().answers.pop());
    for (signal, restarts) in [(Signal::KILL, false), (Signal::STOP, false), (Signal::STOP, true)] {
        let before = node.dns_process();
        if restarts {
            node.stop();
        }
        kill_process(before, signal).unwrap();
        if restarts {
            node.restart(&api);
        }
        eventually("the process is replaced", || node.dns_process() != before);
        assert_resolves(&a.namespace);
        assert_eq!(node.metric("coredns_dns_requests_total{proto=\"tcp\",type=\"A\"}"), 1);
    }
    node.cleanup();
    eventually("the port is free", || node.namespace.run(|| UdpSocket::bind("0.0.0.0:10053").ok()));
}

#[test]
fn pods_get_port_53_of_their_node_also_while_the_agent_is_away() {
    let mut lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    lab.api.service("web", spec(json!({})));
    eventually("the name is known", || a.namespace.resolve(NAME, TIMEOUT).unwrap().answers.pop());
    let node = &mut lab.nodes[0];
    node.namespace.serve("host-network", 53);
    let assert_served_by = |name: &str, node: &Namespace| {
        assert!(lab.client.tcp("192.0.2.1:53").unwrap().starts_with(name));
        assert!(request(&lab.client.udp_client("192.0.2.1:53")).unwrap().starts_with(name));
        assert_resolves(&a.namespace);
        assert_resolves(node);
    };
    assert_served_by("host-network", &node.namespace);
    let port = |protocol| HostPort { protocol, host_ip: None, host_port: 53, container_port: 53 };
    let mapped = node.pod("mapped", &[Protocol::Udp, Protocol::Tcp].map(port));
    mapped.namespace.serve("host-port", 53);
    node.stop();
    assert_served_by("host-port", &node.namespace);
}

#[test]
fn a_process_on_port_53_is_taken_over_with_its_port() {
    let mut lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let api = lab.api.clone();
    api.service("web", spec(json!({})));
    let node = &mut lab.nodes[0];
    node.dns_process();
    node.stop();
    node.kill_dns();
    let other_program = node.namespace.run(|| UdpSocket::bind("0.0.0.0:10053").unwrap());
    node.restart(&api);
    assert_resolves(&a.namespace);
    drop(other_program);
    let before = node.dns_process();
    node.restart(&api);
    eventually("the process is replaced", || node.dns_process() != before);
    assert_resolves(&a.namespace);
    assert!(node.namespace.run(|| UdpSocket::bind("0.0.0.0:53")).is_err());
}

#[test]
fn new_upstream_servers_apply_at_once() {
    let lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let code = || a.namespace.resolve("example.org.", TIMEOUT).unwrap().metadata.response_code;
    assert_eq!(code(), ResponseCode::Refused);
    // Nothing listens there.
    lab.nodes[0].upstream_dns.send_replace(vec!["192.0.2.100:53".parse().unwrap()]);
    eventually("the query is forwarded", || code() == ResponseCode::ServFail);
}

#[test]
fn a_service_for_the_pods_of_coredns_publishes_the_cluster_dns() {
    let lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    lab.api.service("web", spec(json!({})));
    lab.api.put(
        "services",
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "outside", "namespace": "kube-system"},
            "spec": {"type": "NodePort", "clusterIP": "10.96.0.30", "selector": {"k8s-app": "kube-dns"},
                "ports": [{"protocol": "UDP", "port": 53, "nodePort": 30053}]}}),
    );
    let node = &lab.nodes[0].namespace;
    for (client, server) in
        [(&a.namespace, "10.96.0.30:53"), (node, "10.96.0.30:53"), (&lab.client, "192.0.2.1:30053")]
    {
        eventually(server, || client.query(server, NAME, RecordType::A, TIMEOUT).ok()?.answers.pop());
    }
}
