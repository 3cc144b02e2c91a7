//! IPv6, beside IPv4 and alone.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use hickory_proto::rr::RecordType;
use network::{HostPort, PodAttributes, PodRef, Protocol};
use serde_json::{Value, json};

use crate::lab::{Lab, Pod, TIMEOUT, eventually, request};
use crate::policies::probes::{SILENCE, converges, holds, policy, role};

const SERVICE: &str = "[fd00:96::20]:80";

/// Starts a pod whose role is its name, and that serves port 8080.
fn pod(lab: &Lab, node: usize, name: &str, ports: &[HostPort]) -> Pod {
    let attributes =
        PodAttributes { labels: [("role".to_owned(), name.to_owned())].into(), ..Default::default() };
    let reference =
        PodRef { uid: format!("uid-{name}"), namespace: "default".into(), name: name.into(), attributes };
    let pod = lab.nodes[node].connect(reference, ports);
    pod.namespace.serve_on(name, "[::]:8080".parse().unwrap());
    let metadata = json!({"name": name, "namespace": "default", "labels": {"role": name}});
    let identity = json!({"metadata": metadata, "nodeName": lab.nodes[node].name, "address": pod.ips[0], "secondAddress": pod.ips.get(1)});
    lab.api.put("podidentities", identity);
    pod
}

fn ipv6(pod: &Pod) -> IpAddr {
    *pod.ips.iter().find(|ip| ip.is_ipv6()).unwrap()
}

fn at(address: IpAddr) -> String {
    SocketAddr::new(address, 8080).to_string()
}

/// Sets the Service `web`, with cluster IPs and load balancer addresses of both families, and its pod.
fn expose(lab: &Lab, fields: Value, (pod, node): (&Pod, &str)) {
    let mut spec = crate::spec(fields);
    spec["clusterIPs"] = json!(["10.96.0.20", "fd00:96::20"]);
    let condition = json!({"type": "trireme.io/AddressAssigned", "status": "True"});
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.200"}, {"ip": "fd00::200"}]}, "conditions": [condition]});
    lab.api.put(
        "services",
        json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec, "status": status}),
    );
    for ip in &pod.ips {
        let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
        let metadata =
            json!({"name": family, "namespace": "default", "labels": {"kubernetes.io/service-name": "web"}});
        let ports = ["TCP", "UDP"].map(|p| json!({"name": p.to_lowercase(), "protocol": p, "port": 8080}));
        let endpoints = json!([{"addresses": [ip], "nodeName": node}]);
        lab.api.put(
            "endpointslices",
            json!({"metadata": metadata, "addressType": family, "ports": ports, "endpoints": endpoints}),
        );
    }
}

fn pods_and_services(families: &[u8]) {
    let mut lab = Lab::with_families(2, families);
    let ports = [HostPort { protocol: Protocol::Tcp, host_ip: None, host_port: 4000, container_port: 8080 }];
    let a = pod(&lab, 0, "a", &[]);
    let b = pod(&lab, 1, "b", &ports);
    let c = pod(&lab, 1, "c", &[]);
    assert_eq!((ipv6(&b).to_string().as_str(), b.ips.len()), ("fd00:244:0:2::1", families.len()));
    lab.client.serve_on("outside", "[::]:9000".parse().unwrap());
    expose(&lab, json!({}), (&b, "n2"));
    let dns = if families[0] == 4 { "10.96.0.10:53" } else { "[fd00:96::a]:53" };
    for _before_and_after_a_restart in 0..2 {
        let answer = |from: &crate::lab::Namespace, to: &str| eventually(to, || from.tcp(to).ok());
        for (own, other) in a.ips.iter().zip(&b.ips) {
            assert_eq!(answer(&a.namespace, &at(*other)), format!("b {own}"));
            let service = if own.is_ipv4() { crate::SERVICE } else { SERVICE };
            assert_eq!(answer(&a.namespace, service), format!("b {own}"));
        }
        assert_eq!(answer(&a.namespace, "[fd00::64]:9000"), "outside fd00::1");
        assert_eq!(answer(&lab.client, "[fd00::2]:4000"), "b fd00::64");
        assert_eq!(answer(&lab.client, "[fd00::1]:30080"), "b fd00:244:0:1::");
        for client in [&b.namespace, &lab.nodes[0].namespace, &lab.nodes[1].namespace] {
            answer(client, SERVICE);
        }
        for (client, unused) in [(&a.namespace, "[fd00:96::99]:80"), (&lab.nodes[0].namespace, "[::1]:30080")]
        {
            eventually(unused, || {
                client.tcp(unused).err().filter(|e| e.kind() == ErrorKind::ConnectionRefused)
            });
        }
        let found =
            a.namespace.query(dns, "web.default.svc.cluster.local.", RecordType::AAAA, TIMEOUT).unwrap();
        assert_eq!(found.answers[0].data.to_string(), "fd00:96::20");
        lab.nodes[1].restart(&lab.api);
        assert_eq!(lab.nodes[1].attach_all(&b, &ports), b.ips);
    }

    let socket = a.namespace.udp_client(SERVICE);
    eventually("b answers", || request(&socket).ok().filter(|text| text.starts_with("b ")));
    expose(&lab, json!({"sessionAffinity": "ClientIP"}), (&c, "n2"));
    eventually("c answers the same client", || request(&socket).ok().filter(|text| text.starts_with("c ")));
    eventually("the client is remembered", || {
        a.namespace.tcp(SERVICE).ok()?;
        lab.nodes[0]
            .namespace
            .nft("list table ip6 trireme")
            .contains(&format!("80 . {}", ipv6(&a)))
            .then_some(())
    });
    lab.nodes[0].cleanup();
    assert_eq!(lab.nodes[0].namespace.nft("list tables"), "");
}

#[test]
fn pods_and_services_have_both_families() {
    pods_and_services(&[4, 6]);
}

#[test]
fn pods_and_services_work_without_ipv4() {
    pods_and_services(&[6]);
}

#[test]
fn policies_apply_to_both_families() {
    let lab = Lab::with_families(2, &[6, 4]);
    let server = pod(&lab, 0, "server", &[]);
    let friend = pod(&lab, 1, "friend", &[]);
    let stranger = pod(&lab, 0, "stranger", &[]);
    let probes = |[friends, stranger_v6, stranger_v4]: [bool; 3]| {
        let to = |index: usize| format!("tcp {}", at(server.ips[index]));
        [
            ("friend, IPv6", &friend.namespace, to(0), friends),
            ("friend, IPv4", &friend.namespace, to(1), friends),
            ("stranger, IPv6", &stranger.namespace, to(0), stranger_v6),
            ("stranger, IPv4", &stranger.namespace, to(1), stranger_v4),
            ("own node", &lab.nodes[0].namespace, to(0), true),
        ]
    };
    converges(&probes([true; 3]));
    policy(
        &lab,
        "in",
        "server",
        "Ingress",
        json!([{"from": [{"podSelector": role("friend")}], "ports": [{"port": 8080}]}]),
    );
    converges(&probes([true, false, false]));
    policy(
        &lab,
        "in",
        "server",
        "Ingress",
        json!([{"from": [{"ipBlock": {"cidr": "::/0", "except": ["fd00:244:0:2::/64"]}}]}]),
    );
    converges(&probes([false, true, false]));
    assert!(lab.nodes[0].namespace.nft("list table ip6 trireme-policy").contains("default/in"));

    lab.nodes[0].namespace.serve_on("node", "[::]:9000".parse().unwrap());
    let to_node = |is_allowed| [("node", &stranger.namespace, "tcp [fd00::1]:9000".to_owned(), is_allowed)];
    holds(&to_node(true));
    policy(&lab, "out", "stranger", "Egress", json!([]));
    converges(&to_node(false));
    assert!(stranger.namespace.query("[fd00:96::a]:53", "a.", RecordType::A, SILENCE).is_err());
    friend.namespace.query("[fd00:96::a]:53", "a.", RecordType::A, TIMEOUT).unwrap();

    // Policies know a pod by its address: with a link-local or another one it must reach nothing.
    let receiver = lab.nodes[0].namespace.run(|| UdpSocket::bind("[::]:7000").unwrap());
    receiver.set_read_timeout(Some(SILENCE)).unwrap();
    for (source, scope) in [("fe80::99", "%2"), ("fd00:244:0:1::99", "")] {
        stranger.namespace.add_ipv6_address(source.parse().unwrap(), 128);
        let from: SocketAddr = format!("[{source}{scope}]:0").parse().unwrap();
        stranger.namespace.run(|| UdpSocket::bind(from).unwrap().send_to(b"x", "[fd00::1]:7000").unwrap());
        assert!(receiver.recv(&mut [0; 1]).is_err(), "{source}");
    }
}

#[test]
fn an_ipv6_address_of_a_load_balancer_is_announced_and_fails_over() {
    let lab = Lab::with_families(2, &[4, 6]);
    let pods = [pod(&lab, 0, "a", &[]), pod(&lab, 1, "b", &[])];
    let answers = |to: &str, expected: &str| {
        eventually(expected, || lab.client.tcp(to).ok().filter(|text| text.starts_with(expected)))
    };
    let local = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"});
    expose(&lab, local.clone(), (&pods[0], "n1"));
    answers("[fd00::200]:80", "a fd00::64");
    answers("192.0.2.200:80", "a 192.0.2.100");
    expose(&lab, local, (&pods[1], "n2"));
    answers("[fd00::200]:80", "b fd00::64");
    expose(&lab, json!({"type": "LoadBalancer"}), (&pods[0], "n1"));
    answers("[fd00::200]:80", "a ");
    lab.unplug(1);
    answers("[fd00::200]:80", "a ");
    for (range, is_allowed) in [("192.0.2.0/24", false), ("fd00::/64", true)] {
        expose(&lab, json!({"type": "LoadBalancer", "loadBalancerSourceRanges": [range]}), (&pods[0], "n1"));
        converges(&[(range, &lab.client, "tcp [fd00::200]:80".to_owned(), is_allowed)]);
    }
}
