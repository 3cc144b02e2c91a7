//! `externalIPs` that name the addresses of others.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};

use serde_json::json;

use crate::lab::{Lab, TIMEOUT, eventually};

/// An address that nothing else uses. When it has the rules of the Service, the others would have them, too.
const FREE: &str = "203.0.113.5";

/// Creates or updates the Service `thief` with these addresses and TCP ports.
fn claim(lab: &Lab, addresses: &[IpAddr], ports: &[u16]) {
    let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).chain([FREE.to_owned()]).collect();
    let ports: Vec<_> =
        ports.iter().map(|port| json!({"name": "tcp", "protocol": "TCP", "port": port})).collect();
    lab.api.service("thief", json!({"clusterIP": "10.96.0.66", "externalIPs": addresses, "ports": ports}));
}

#[test]
fn servers_with_agents_keep_their_connections() {
    let lab = Lab::new(3);
    let servers: Vec<IpAddr> = lab.nodes.iter().map(|node| node.ip.into()).collect();
    let peers: Vec<String> = servers.iter().map(|ip| format!("{ip}:2380")).collect();
    let metadata = json!({"name": "kubernetes", "namespace": "default",
        "annotations": {"trireme.io/reserved-addresses": json!({"servers": peers}).to_string()}});
    lab.api.put("endpointslices", json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "metadata": metadata}));
    lab.nodes.iter().for_each(|node| node.namespace.serve(&node.name, 2380));
    let listener = lab.nodes[1].namespace.run(|| TcpListener::bind("0.0.0.0:9000").unwrap());
    let mut open = lab.nodes[0].namespace.run(|| TcpStream::connect("192.0.2.2:9000").unwrap());
    let mut accepted = listener.accept().unwrap().0;
    accepted.set_read_timeout(Some(TIMEOUT)).unwrap();

    claim(&lab, &servers, &[2380, 9000]);
    for (node, other) in lab.nodes.iter().zip(servers.iter().cycle().skip(1)) {
        let is_rejected = || node.namespace.nft("list set ip trireme rejected").contains(FREE);
        eventually("the Service has its rules", is_rejected);
        assert_eq!(
            node.namespace.tcp(&format!("{other}:9000")).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
        for (peer, server) in peers.iter().zip(&lab.nodes) {
            eventually("the peer answers", || {
                node.namespace.tcp(peer).ok().filter(|answer| answer.starts_with(&server.name))
            });
        }
    }
    open.write_all(b"x").unwrap();
    assert_eq!(accepted.read(&mut [0; 1]).unwrap(), 1);
}

#[test]
fn pods_and_node_ports_keep_their_traffic() {
    let lab = Lab::new(2);
    let [client, web, thief] = ["client", "web", "thief"].map(|name| lab.nodes[0].pod(name, &[]));
    web.namespace.serve("web", 8080);
    thief.namespace.serve("thief", 8080);
    let answers = |address: &str, name: &str| {
        eventually(&format!("{name} at {address}"), || {
            client.namespace.tcp(address).ok().filter(|answer| answer.starts_with(name))
        });
    };
    lab.api.endpoints("thief", &[(thief.ip, "n1")]);
    claim(&lab, &[web.ip.into(), lab.nodes[1].ip.into()], &[8080, 30080]);
    answers(&format!("{FREE}:8080"), "thief");
    assert!(client.namespace.tcp(&format!("{}:8080", web.ip)).unwrap().starts_with("web"));

    answers("192.0.2.2:30080", "thief");
    lab.api.endpoints("web", &[(web.ip, "n1")]);
    lab.api.service("web", crate::spec(json!({})));
    answers("192.0.2.2:30080", "web");
    lab.api.delete("services", "web");
    answers("192.0.2.2:30080", "thief");
}
