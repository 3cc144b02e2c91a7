//! Pods with labels, policies, and probes of connections.

use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::FromRawFd;
use std::time::Duration;

use network::{NamedPort, PodAttributes, PodRef, Protocol};
use serde_json::{Value, json};

use crate::lab::{Lab, Namespace, Pod, TIMEOUT, request};

/// Time after which a packet is considered dropped.
pub const SILENCE: Duration = Duration::from_millis(200);

/// Description, client, protocol and destination (`udp 10.244.1.1:80`), and whether the connection is allowed.
pub type Probe<'a> = (&'a str, &'a Namespace, String, bool);

/// Returns a destination for a probe.
pub fn to(protocol: &str, pod: &Pod, port: u16) -> String {
    format!("{protocol} {}:{port}", pod.ip)
}

/// Waits until all probes have their expected results at once.
#[track_caller]
pub fn converges(probes: &[Probe]) {
    test_support::wait::until("all probes have their results", || {
        test_support::wait::check(unexpected(probes, SILENCE), Vec::is_empty)
    });
}

/// Asserts that all probes have their expected results at the first attempt.
#[track_caller]
pub fn holds(probes: &[Probe]) {
    assert_eq!(unexpected(probes, TIMEOUT), [""; 0]);
}

/// Sends all probes in parallel. `patience`: time for those that are allowed.
fn unexpected<'a>(probes: &[Probe<'a>], patience: Duration) -> Vec<&'a str> {
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (what, client, to, is_allowed) in probes {
            let timeout = if *is_allowed { patience } else { SILENCE };
            threads
                .push(scope.spawn(move || (connects(client, to, timeout) != *is_allowed).then_some(*what)));
        }
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    })
}

fn connects(client: &Namespace, to: &str, timeout: Duration) -> bool {
    match to.split_once(' ').unwrap() {
        ("tcp", to) => client.run(|| TcpStream::connect_timeout(&to.parse().unwrap(), timeout).is_ok()),
        ("udp", to) => {
            let socket = client.udp_client(to);
            socket.set_read_timeout(Some(timeout)).unwrap();
            request(&socket).is_ok()
        }
        ("dns", name) => client.resolve(name, timeout).is_ok(),
        other => panic!("unknown protocol: {other:?}"),
    }
}

/// Returns whether the first packet of an SCTP association arrives. Raw sockets need no SCTP in the kernel.
pub fn sctp_arrives(client: &Pod, server: &Pod, port: u16, timeout: Duration) -> bool {
    let [sender, receiver] = [client, server].map(|pod| {
        // SAFETY: the call has no pointers.
        let fd =
            pod.namespace.run(|| unsafe { libc::socket(libc::AF_INET, libc::SOCK_RAW, libc::IPPROTO_SCTP) });
        assert!(fd >= 0);
        // SAFETY: nothing else owns the new descriptor.
        unsafe { UdpSocket::from_raw_fd(fd) }
    });
    // Common header and an INIT chunk (RFC 9260).
    let mut packet = [&[0x30, 0x39][..], &port.to_be_bytes(), &[0; 8]].concat();
    packet.extend([1, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1]);
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    let checksum = !packet.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    packet[8..12].copy_from_slice(&checksum.to_le_bytes());
    sender.send_to(&packet, SocketAddr::from((server.ip, 0))).unwrap();
    receiver.set_read_timeout(Some(timeout)).unwrap();
    receiver.recv(&mut [0; 128]).is_ok()
}

/// Starts a pod with the label `role` that serves the ports 8080, named `web`, and 8081.
pub fn pod(lab: &Lab, node: usize, namespace: &str, name: &str, role: &str) -> Pod {
    let attributes = PodAttributes {
        labels: [("role".to_owned(), role.to_owned())].into(),
        ports: vec![NamedPort { name: "web".into(), protocol: Protocol::Tcp, port: 8080 }],
        revision: 0,
    };
    let reference =
        PodRef { uid: format!("uid-{name}"), namespace: namespace.into(), name: name.into(), attributes };
    let pod = lab.nodes[node].connect(reference, &[]);
    pod.namespace.serve(name, 8080);
    pod.namespace.serve(name, 8081);
    set_role(lab, &pod, role);
    pod
}

/// Publishes the identity of a pod.
pub fn set_role(lab: &Lab, pod: &Pod, role: &str) {
    let PodRef { uid, namespace, name, attributes } = &pod.reference;
    let metadata = json!({"name": name, "namespace": namespace, "uid": uid, "labels": {"role": role}});
    let identity = json!({"metadata": metadata, "nodeName": node_of(pod.ip), "address": pod.ip, "ports": attributes.ports});
    lab.api.put("podidentities", identity);
}

fn node_of(pod: Ipv4Addr) -> String {
    format!("n{}", pod.octets()[2])
}

/// Creates or updates a namespace with the label `team`.
pub fn namespace(lab: &Lab, name: &str, team: &str) {
    let metadata = json!({"name": name, "labels": {"team": team}});
    lab.api.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}));
}

/// Creates or updates a policy for the pods of a role in the namespace `default`. `direction`: `Ingress` or `Egress`.
pub fn policy(lab: &Lab, name: &str, selected: &str, direction: &str, rules: Value) {
    let spec =
        json!({"podSelector": role(selected), "policyTypes": [direction], direction.to_lowercase(): rules});
    lab.api.put(
        "networkpolicies",
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": name, "namespace": "default"}, "spec": spec}),
    );
}

pub fn role(name: &str) -> Value {
    json!({"matchLabels": {"role": name}})
}

pub fn team(name: &str) -> Value {
    json!({"matchLabels": {"team": name}})
}
