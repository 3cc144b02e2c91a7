//! The process of the cluster DNS, while its agent is away or it fails itself.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use rustix::process::{Signal, kill_process};
use serde_json::json;

use crate::lab::{Lab, Namespace, TIMEOUT, eventually};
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
    node.configure = |config| config.upstream_dns = vec!["192.0.2.100:53".parse().unwrap()];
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
        assert_eq!(external.join().unwrap().metadata.response_code, hickory_proto::op::ResponseCode::NoError);
    });
    // An agent of release 0.2 writes this file, and then needs the port.
    std::fs::write(node.state.path().join("dns-address"), "10.96.0.10").unwrap();
    eventually("the port is free", || node.namespace.run(|| UdpSocket::bind("10.96.0.10:53").ok()));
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
    eventually("the port is free", || node.namespace.run(|| UdpSocket::bind("0.0.0.0:53").ok()));
}
