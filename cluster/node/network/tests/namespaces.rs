//! Pod network and Services in the real kernel: nodes and pods are network namespaces that exchange packets.

mod add_ons;
mod bgp;
mod dns_process;
mod encryption;
mod endpoint_changes;
mod external_ips;
mod firewalls;
mod ipv6;
mod lab;
mod load_balancers;
mod policies;
mod probe;
mod repairs;

test_support::sandbox!(; rootless: [""]);

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::Ipv4Addr;

use lab::{Lab, eventually, request};
use network::{HostPort, Protocol};
use serde_json::{Value, json};

const SERVICE: &str = "10.96.0.20:80";

fn ports() -> Value {
    json!([
        {"name": "tcp", "protocol": "TCP", "port": 80, "nodePort": 30080},
        {"name": "udp", "protocol": "UDP", "port": 80, "nodePort": 30080},
    ])
}

fn spec(fields: Value) -> Value {
    let mut spec = json!({"clusterIP": "10.96.0.20", "ports": ports()});
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    spec
}

#[test]
fn pods_reach_each_other_and_keep_their_addresses() {
    let mut lab = Lab::new(2);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &[]);
    let c = lab.nodes[1].pod("c", &[]);
    assert_eq!((a.ip, c.ip), (Ipv4Addr::new(10, 244, 1, 1), Ipv4Addr::new(10, 244, 2, 1)));
    for pod in [&a, &b, &c] {
        pod.namespace.serve(&pod.reference.name, 8080);
    }
    let peer_seen = |from: &lab::Namespace, to: Ipv4Addr| from.tcp(&format!("{to}:8080")).unwrap();
    assert_eq!(peer_seen(&a.namespace, b.ip), format!("b {}", a.ip));
    eventually("the overlay is up", || a.namespace.tcp(&format!("{}:8080", c.ip)));
    assert_eq!(peer_seen(&a.namespace, c.ip), format!("c {}", a.ip));
    assert_eq!(peer_seen(&c.namespace, b.ip), format!("b {}", c.ip));
    assert_eq!(peer_seen(&lab.nodes[0].namespace, a.ip), "a 192.0.2.1");
    assert_eq!(peer_seen(&lab.nodes[0].namespace, c.ip), "c 10.244.1.0");
    // Packets that leave the cluster have the node's address.
    lab.client.serve("outside", 9000);
    assert_eq!(a.namespace.tcp("192.0.2.100:9000").unwrap(), "outside 192.0.2.1");

    assert_eq!(lab.nodes[0].attach(&a, &[]), a.ip);
    let api = lab.api.clone();
    lab.nodes[0].restart(&api);
    assert_eq!(lab.nodes[0].attach(&a, &[]), a.ip);
    assert_eq!(peer_seen(&a.namespace, c.ip), format!("c {}", a.ip));
    assert_eq!(peer_seen(&c.namespace, b.ip), format!("b {}", c.ip));

    lab.nodes[0].retain(&["uid-a"]);
    assert!(c.namespace.tcp(&format!("{}:8080", b.ip)).is_err());
    assert_eq!(peer_seen(&c.namespace, a.ip), format!("a {}", c.ip));
    lab.nodes[0].detach(&a);
    lab.nodes[0].detach(&a);
    assert!(c.namespace.tcp(&format!("{}:8080", a.ip)).is_err());
    // The routes to a deleted node are removed.
    api.delete("nodes", "n1");
    lab.nodes[1].restart(&api);
    assert!(c.namespace.tcp("192.0.2.1:1").is_err());

    lab.nodes[0].cleanup();
    assert_eq!(lab.nodes[0].link_names().iter().filter(|n| n.starts_with("tr")).count(), 0);
    assert!(lab.nodes[0].namespace.run(|| std::net::UdpSocket::bind("10.96.0.10:0")).is_err());
    lab.nodes[0].cleanup();
}

/// Returns an Ethernet frame in VXLAN (RFC 7348) with VNI 1. It contains the datagram `text` to port 9999 of the pod
/// `to`, through the node's VXLAN interface `via`. No pod of the third node has its source address.
fn vxlan_frame(via: Ipv4Addr, to: Ipv4Addr, text: &str) -> Vec<u8> {
    let length = |headers: usize| u16::try_from(headers + text.len()).unwrap().to_be_bytes();
    let mut ip = vec![0x45, 0, length(28)[0], length(28)[1], 0, 0, 0, 0, 64, 17, 0, 0, 10, 244, 3, 9];
    ip.extend(to.octets());
    let sum: u32 = ip.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let checksum = !((sum & 0xffff) + (sum >> 16)) as u16;
    ip[10..12].copy_from_slice(&checksum.to_be_bytes());
    let mut frame = vec![8, 0, 0, 0, 0, 0, 1, 0, 0x0a, 0x58];
    frame.extend(via.octets());
    frame.extend([2, 0, 0, 0, 0, 1, 8, 0]);
    frame.extend(ip);
    let [high, low] = 9999u16.to_be_bytes();
    frame.extend([high, low, high, low, length(8)[0], length(8)[1], 0, 0]);
    frame.extend(text.as_bytes());
    frame
}

#[test]
fn only_nodes_can_send_vxlan_frames_to_nodes() {
    let lab = Lab::new(3);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &[]);
    let c = lab.nodes[1].pod("c", &[]);
    c.namespace.serve("c", 8080);
    eventually("the overlay is up", || a.namespace.tcp(&format!("{}:8080", c.ip)));
    let listen = |pod: &lab::Pod| {
        let socket = pod.namespace.run(|| std::net::UdpSocket::bind("0.0.0.0:9999").unwrap());
        socket.set_read_timeout(Some(std::time::Duration::from_secs(1))).unwrap();
        socket
    };
    let received = |socket: &std::net::UdpSocket| -> std::io::Result<String> {
        let mut buffer = [0; 64];
        let len = socket.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..len]).into_owned())
    };
    let overlay_ips = [Ipv4Addr::new(10, 244, 1, 0), Ipv4Addr::new(10, 244, 2, 0)];
    let at_b = listen(&b);
    let at_c = listen(&c);
    let node = lab.nodes[2].namespace.udp_client("192.0.2.2:8472");
    let node_to_first = lab.nodes[2].namespace.udp_client("192.0.2.1:8472");
    eventually("a frame of a node arrives", || {
        node.send(&vxlan_frame(overlay_ips[1], c.ip, "node")).unwrap();
        received(&at_c).ok()
    });
    for _ in 0..5 {
        lab.client.udp_client("192.0.2.2:8472").send(&vxlan_frame(overlay_ips[1], c.ip, "machine")).unwrap();
        for to in ["192.0.2.2:8472", "10.244.2.0:8472"] {
            a.namespace.udp_client(to).send(&vxlan_frame(overlay_ips[1], c.ip, "pod")).unwrap();
        }
        for to in ["192.0.2.1:8472", "10.244.1.0:8472"] {
            a.namespace.udp_client(to).send(&vxlan_frame(overlay_ips[0], b.ip, "pod")).unwrap();
        }
        node.send(&vxlan_frame(overlay_ips[1], c.ip, "node")).unwrap();
        node_to_first.send(&vxlan_frame(overlay_ips[0], b.ip, "node")).unwrap();
        assert_eq!((received(&at_b).unwrap(), received(&at_c).unwrap()), ("node".into(), "node".into()));
    }
}

#[test]
fn pods_are_connected_although_the_machine_drops_forwarded_packets() {
    let mut lab = Lab::new(2);
    let nft = |lab: &Lab, command: &str| lab.nodes[0].namespace.nft(command);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[1].pod("b", &[]);
    b.namespace.serve("b", 8080);
    let to = format!("{}:8080", b.ip);
    eventually("the overlay is up", || a.namespace.tcp(&to));
    let chain = "add table ip filter; add chain ip filter FORWARD \
        { type filter hook forward priority 0; policy drop; }";
    nft(&lab, chain);
    eventually("pods are accepted", || a.namespace.tcp(&to));
    let rules = nft(&lab, "list table ip filter");
    assert_eq!(rules.matches("trireme pods").count(), 2, "{rules}");
    nft(&lab, "flush chain ip filter FORWARD");
    eventually("pods are accepted again", || a.namespace.tcp(&to));
    lab.nodes[0].cleanup();
    let rules = nft(&lab, "list table ip filter");
    assert!(rules.contains("policy drop") && !rules.contains("accept"), "{rules}");
}

#[test]
fn services_balance_over_their_current_endpoints() {
    let lab = Lab::new(2);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &[]);
    let c = lab.nodes[1].pod("c", &[]);
    for pod in [&b, &c] {
        pod.namespace.serve(&pod.reference.name, 8080);
    }
    // Without endpoints, connections are refused immediately.
    lab.api.service("web", spec(json!({})));
    let refused =
        || a.namespace.tcp(SERVICE).is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused).then_some(());
    eventually("a service without endpoints is refused", refused);
    let from_node = |to: &str| lab.nodes[0].namespace.tcp(to);
    assert_eq!(from_node(SERVICE).unwrap_err().kind(), ErrorKind::ConnectionRefused);

    lab.api.endpoints("web", &[(b.ip, "n1"), (c.ip, "n2")]);
    eventually("both endpoints are used", || {
        let seen: BTreeSet<String> = (0..12).filter_map(|_| a.namespace.tcp(SERVICE).ok()).collect();
        (seen == BTreeSet::from([format!("b {}", a.ip), format!("c {}", a.ip)])).then_some(())
    });
    // Each node applies changes of the endpoints independently.
    eventually("the other node has both endpoints", || lab.client.tcp("192.0.2.2:30080"));
    // From the node itself, and through the node port from outside and from a pod.
    for _ in 0..6 {
        from_node(SERVICE).unwrap();
        from_node("192.0.2.1:30080").unwrap();
        lab.client.tcp("192.0.2.1:30080").unwrap();
        lab.client.tcp("192.0.2.2:30080").unwrap();
        a.namespace.tcp("192.0.2.1:30080").unwrap();
        a.namespace.tcp("192.0.2.2:30080").unwrap();
    }
    // A pod connects to itself through the Service.
    lab.api.endpoints("web", &[(b.ip, "n1")]);
    // Endpoints are chosen at random: with two, 40 equal choices have a probability of 2^-40.
    eventually("one endpoint is left", || {
        (0..40).all(|_| a.namespace.tcp(SERVICE).is_ok_and(|t| t.starts_with("b "))).then_some(())
    });
    assert!(b.namespace.tcp(SERVICE).unwrap().starts_with("b "));
    assert!(b.namespace.tcp("192.0.2.1:30080").unwrap().starts_with("b "));

    lab.api.delete("endpointslices", "web-1");
    eventually("the last endpoint is removed", refused);
    lab.api.delete("services", "web");
}

#[test]
fn a_node_confirms_endpoints_after_it_has_applied_them() {
    let lab = Lab::new(1);
    let pods = ["b", "c"].map(|name| lab.nodes[0].pod(name, &[]));
    pods.iter().for_each(|pod| pod.namespace.serve(&pod.reference.name, 8080));
    lab.api.service("web", spec(json!({})));
    lab.api.endpoints("web", &[(pods[1].ip, "n1")]);
    eventually("the service works", || lab.nodes[0].namespace.tcp(SERVICE));
    for pod in pods.iter().cycle().take(10) {
        lab.api.endpoints("web", &[(pod.ip, "n1")]);
        eventually("the change is confirmed", || lab.api.is_confirmed().then_some(()));
        assert!(lab.nodes[0].namespace.tcp(SERVICE).unwrap().starts_with(&pod.reference.name));
    }
}

#[test]
fn udp_clients_reach_new_endpoints_from_the_same_port() {
    let lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &[]);
    let c = lab.nodes[0].pod("c", &[]);
    for pod in [&b, &c] {
        pod.namespace.serve(&pod.reference.name, 8080);
    }
    lab.api.service("web", spec(json!({})));
    lab.api.endpoints("web", &[(b.ip, "n1")]);
    let socket = a.namespace.udp_client(SERVICE);
    let node_port = lab.client.udp_client("192.0.2.1:30080");
    eventually("b answers", || request(&socket).ok().filter(|t| t.starts_with("b ")));
    eventually("b answers at the node port", || request(&node_port).ok().filter(|t| t.starts_with("b ")));
    lab.api.endpoints("web", &[(c.ip, "n1")]);
    eventually("c answers the same client", || request(&socket).ok().filter(|t| t.starts_with("c ")));
    eventually("c answers the same client at the node port", || {
        request(&node_port).ok().filter(|t| t.starts_with("c "))
    });
}

#[test]
fn session_affinity_keeps_the_endpoint() {
    let lab = Lab::new(1);
    let pods: Vec<_> = ["a", "b", "c", "d"].iter().map(|n| lab.nodes[0].pod(n, &[])).collect();
    for pod in &pods {
        pod.namespace.serve(&pod.reference.name, 8080);
    }
    let sticky =
        json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}}});
    lab.api.service("web", spec(sticky));
    let endpoints: Vec<_> = pods[1..].iter().map(|p| (p.ip, "n1")).collect();
    lab.api.endpoints("web", &endpoints);
    let client = &pods[0].namespace;
    let first = eventually("the service answers", || client.tcp(SERVICE));
    for _ in 0..20 {
        assert_eq!(client.tcp(SERVICE).unwrap(), first);
    }
    let outside = lab.client.tcp("192.0.2.1:30080").unwrap();
    for _ in 0..20 {
        assert_eq!(lab.client.tcp("192.0.2.1:30080").unwrap(), outside);
    }
    // When its endpoint is removed, the client gets another one and keeps it.
    let rest: Vec<_> =
        pods[1..].iter().filter(|p| !first.starts_with(&p.reference.name)).map(|p| (p.ip, "n1")).collect();
    lab.api.endpoints("web", &rest);
    let second = eventually("another endpoint answers", || client.tcp(SERVICE).ok().filter(|t| *t != first));
    for _ in 0..20 {
        assert_eq!(client.tcp(SERVICE).unwrap(), second);
    }
}

#[test]
fn local_traffic_policy_keeps_the_client_address() {
    let lab = Lab::new(2);
    let b = lab.nodes[0].pod("b", &[]);
    b.namespace.serve("b", 8080);
    let a = lab.nodes[1].pod("a", &[]);
    lab.api.service("web", spec(json!({"externalTrafficPolicy": "Local", "externalIPs": ["203.0.113.5"]})));
    lab.api.endpoints("web", &[(b.ip, "n1")]);
    let seen = eventually("the node port answers", || lab.client.tcp("192.0.2.1:30080"));
    assert_eq!(seen, "b 192.0.2.100");
    // Nodes without a local endpoint drop external packets, but still serve clients within the cluster.
    assert!(lab.client.tcp("192.0.2.2:30080").is_err());
    eventually("a pod of the other node is served", || a.namespace.tcp("192.0.2.2:30080"));
    for frontend in ["192.0.2.2:30080", "203.0.113.5:80"] {
        assert_eq!(a.namespace.tcp(frontend).unwrap(), format!("b {}", a.ip), "{frontend}");
    }
    assert!(b.namespace.tcp("203.0.113.5:80").unwrap().starts_with("b "), "hairpin traffic");
    assert!(lab.nodes[1].namespace.tcp("192.0.2.2:30080").unwrap().starts_with("b "));
}

#[test]
fn source_ranges_protect_load_balancer_addresses() {
    let lab = Lab::new(2);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[0].pod("b", &[]);
    b.namespace.serve("b", 8080);
    lab.api.endpoints("web", &[(b.ip, "n1")]);
    let limit = |ranges: Value| {
        let balancer = json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ranges});
        lab.api.balanced_service("web", spec(balancer), "198.51.100.1");
    };
    lab.client.route(Ipv4Addr::new(198, 51, 100, 1), lab.nodes[0].ip);
    let client = &lab.client;
    let service = "198.51.100.1:80";
    limit(json!(["192.0.2.100/32", "203.0.113.0/24"]));
    eventually("an allowed client is served", || client.tcp(service));
    assert!(a.namespace.tcp(service).is_err(), "a pod outside the ranges");
    limit(json!(["10.244.0.0/16", "192.0.2.0/26"]));
    eventually("a pod inside the ranges is served", || a.namespace.tcp(service));
    assert!(client.tcp(service).is_err());
    assert!(client.tcp("192.0.2.1:30080").is_ok(), "node ports are not restricted");
    limit(json!([]));
    eventually("all clients are served", || client.tcp(service));
}

#[test]
fn load_balancers_can_check_the_health_of_nodes_and_services() {
    let lab = Lab::new(2);
    let b = lab.nodes[0].pod("b", &[]);
    let spec = |port: u16| {
        spec(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": port}))
    };
    lab.api.service("web", spec(31000));
    lab.api.endpoints("web", &[(b.ip, "n1")]);
    let answer = |to: &str, path: &str, status: &str| {
        let is_expected = |text: &String| text.starts_with(&format!("HTTP/1.1 {status} "));
        eventually(&format!("{to}{path}: {status}"), || lab.client.get(to, path).ok().filter(is_expected))
    };
    let ready = answer("192.0.2.1:31000", "/", "200");
    assert!(ready.contains("x-load-balancing-endpoint-weight: 1\r\n"), "{ready}");
    answer("192.0.2.2:31000", "/healthz", "503");
    lab.api.service("web", spec(31001));
    answer("192.0.2.1:31001", "/", "200");
    eventually("the old port is closed", || lab.client.get("192.0.2.1:31000", "/").err());
    answer("192.0.2.1:10256", "/healthz", "200");
    answer("192.0.2.1:10256", "/livez", "200");
    let node = &lab.nodes[0].namespace;
    assert!(node.get("127.0.0.1:10249", "/proxyMode").unwrap().ends_with("\r\n\r\nnftables"));
    lab.api.delete("nodes", "n1");
    answer("192.0.2.1:10256", "/healthz", "503");
}

#[test]
fn host_ports_on_all_addresses_and_on_one() {
    let mut lab = Lab::new(1);
    let port = |host_ip: Option<&str>, host_port| HostPort {
        protocol: Protocol::Tcp,
        host_ip: host_ip.map(|ip| ip.parse().unwrap()),
        host_port,
        container_port: 8080,
    };
    let any = lab.nodes[0].pod("any", &[port(None, 4000)]);
    let loopback = lab.nodes[0].pod("loopback", &[port(Some("127.0.0.1"), 4001)]);
    let one = lab.nodes[0].pod("one", &[port(Some("192.0.2.1"), 4001)]);
    let foreign = lab.nodes[0].pod("foreign", &[port(Some("192.0.2.100"), 4002)]);
    for pod in [&any, &loopback, &one, &foreign] {
        pod.namespace.serve(&pod.reference.name, 8080);
    }
    lab.client.serve("client", 4002);
    let check = |lab: &Lab| {
        assert_eq!(lab.client.tcp("192.0.2.1:4000").unwrap(), "any 192.0.2.100");
        assert_eq!(lab.client.tcp("192.0.2.1:4001").unwrap(), "one 192.0.2.100");
        let node = &lab.nodes[0].namespace;
        assert!(node.tcp("127.0.0.1:4000").unwrap().starts_with("any "));
        assert!(node.tcp("127.0.0.1:4001").unwrap().starts_with("loopback "));
        assert!(node.tcp("192.0.2.1:4001").unwrap().starts_with("one "));
        assert!(any.namespace.tcp("192.0.2.1:4000").unwrap().starts_with("any "));
        // A host port must not capture connections to other machines or to the cluster DNS.
        assert_eq!(node.tcp("192.0.2.100:4002").unwrap(), "client 192.0.2.1");
        assert!(node.tcp("10.96.0.10:4000").is_err());
    };
    check(&lab);
    let api = lab.api.clone();
    lab.nodes[0].restart(&api);
    check(&lab);
    lab.nodes[0].detach(&any);
    assert!(lab.client.tcp("192.0.2.1:4000").is_err());
}

#[test]
fn pods_resolve_names() {
    use hickory_proto::op::ResponseCode;
    let lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    lab.api.service("web", spec(json!({})));
    let resolve = |name: &str| a.namespace.resolve(name, lab::TIMEOUT).unwrap();
    let answer = eventually("the name is resolved", || {
        Some(resolve("web.default.svc.cluster.local.")).filter(|a| !a.answers.is_empty())
    });
    assert_eq!(answer.answers[0].data.to_string(), "10.96.0.20");
    assert_eq!(resolve("missing.default.svc.cluster.local.").metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(resolve("example.org.").metadata.response_code, ResponseCode::Refused);
    let settings = lab.nodes[0].network().dns();
    assert_eq!(settings.search("shop"), ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"]);
}

#[test]
fn nodes_keep_the_last_valid_corefile() {
    let mut lab = Lab::new(1);
    let a = lab.nodes[0].pod("a", &[]);
    let api = lab.api.clone();
    let put = |text: &str| {
        let metadata = json!({"name": "coredns", "namespace": "kube-system"});
        api.put("configmaps", json!({"metadata": metadata, "data": {"Corefile": text}}));
    };
    let resolve = |name: &str| a.namespace.resolve(name, lab::TIMEOUT).unwrap().answers.len();
    put(&format!("lan {{\n hosts {{\n 192.0.2.7 printer.lan\n }}\n}}\nloop {{\n forward . {}\n}}", a.ip));
    eventually("the host is resolved", || resolve("printer.lan.") == 1);

    // The pod is the upstream server, and asks the cluster DNS in turn.
    let upstream = a.namespace.run(|| std::net::UdpSocket::bind("0.0.0.0:53").unwrap());
    std::thread::scope(|scope| {
        scope.spawn(|| resolve("a.loop."));
        upstream.recv(&mut [0; 512]).unwrap();
        assert_eq!(resolve("a.loop."), 0);
        assert_eq!(lab.nodes[0].metric("trireme_dns_forwarding_loops_total"), 1);
        drop(upstream);
    });

    put("lan {");
    eventually("the error is counted", || {
        (lab.nodes[0].metric("coredns_reload_failed_total") == 1).then_some(())
    });
    for file in ["nodes.json", "services.json", "endpointslices.json"] {
        eventually(file, || lab.nodes[0].cache_file(file).contains("items").then_some(()));
    }
    for is_down in [true, false] {
        api.set_down(is_down);
        lab.nodes[0].restart(&api);
        assert_eq!(resolve("printer.lan."), 1);
    }
    api.delete("configmaps", "coredns");
    eventually("the host is removed", || resolve("printer.lan.") == 0);
}

#[test]
fn services_of_further_ranges_are_reachable_from_everywhere() {
    let mut lab = Lab::new(2);
    let a = lab.nodes[0].pod("a", &[]);
    let b = lab.nodes[1].pod("b", &[]);
    let api = lab.api.clone();
    b.namespace.serve("b", 8080);
    let ready = json!({"type": "Ready", "status": "True", "reason": "", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z"});
    api.put(
        "servicecidrs",
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
            "spec": {"cidrs": ["10.199.0.0/24"]}, "status": {"conditions": [ready]}}),
    );
    api.service("web", spec(json!({"clusterIP": "10.199.0.9"})));
    api.endpoints("web", &[(b.ip, "n2")]);
    lab.client.route(Ipv4Addr::new(10, 199, 0, 9), lab.nodes[0].ip);
    let fails =
        |from: &lab::Namespace, to: &str, kind| from.tcp(to).is_err_and(|e| e.kind() == kind).then_some(());
    for _before_and_after_a_restart in 0..2 {
        for client in [&a.namespace, &lab.nodes[0].namespace, &lab.client] {
            eventually("the Service answers", || client.tcp("10.199.0.9:80"));
        }
        for unused in ["10.199.0.10:80", "10.96.0.99:80"] {
            eventually("an unused address is refused", || {
                fails(&a.namespace, unused, ErrorKind::ConnectionRefused)
            });
        }
        lab.nodes[0].restart(&api);
    }
    api.delete("servicecidrs", "more");
    let node = &lab.nodes[0].namespace;
    eventually("the route is removed", || fails(node, "10.199.0.10:80", ErrorKind::NetworkUnreachable));
    eventually("the first range stays", || fails(node, "10.96.0.99:80", ErrorKind::ConnectionRefused));
}
