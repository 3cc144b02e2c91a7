//! Tables of connections in a cluster of two nodes. The end-to-end tests compare such answers with real connections.

use serde_json::{Value, json};

use super::*;
use crate::addresses::ports::Protocol::{Sctp, Tcp, Udp};

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"kind": kind, "metadata": {"name": name, "namespace": "x", "labels": {"app": name}}, "spec": spec})
}

fn node(number: u8) -> Value {
    let network = NodeNetwork {
        cluster_cidrs: vec!["10.244.0.0/16".parse().unwrap()],
        service_cidrs: vec!["10.96.0.0/16".parse().unwrap()],
        dns: [10, 96, 0, 10].into(),
        add_ons: Vec::new(),
        healthz_port: None,
        probe_port: None,
    };
    let (key, value) = network.annotation();
    json!({"kind": "Node", "metadata": {"name": format!("n{number}"), "annotations": {key: value}},
        "spec": {"podCIDR": format!("10.244.{number}.0/24")},
        "status": {"addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}]}})
}

fn pod(name: &str, node: &str, ips: &[&str]) -> Value {
    let ports = json!([{"name": "web", "containerPort": 8080, "hostPort": (name == "far").then_some(81)}]);
    let spec = json!({"nodeName": node, "hostNetwork": name == "host", "containers": [{"name": "c", "ports": ports}]});
    let mut pod = object("Pod", name, spec);
    pod["status"] = json!({"podIPs": ips.iter().map(|ip| json!({"ip": ip})).collect::<Vec<_>>()});
    pod
}

/// A Service at 10.96.0.NUMBER:80 and the node port 30000 + NUMBER, with endpoints on these nodes.
fn service(number: u16, mut spec: Value, nodes: &[u8]) -> [Value; 2] {
    let name = format!("s{number}");
    spec["clusterIPs"] = json!([format!("10.96.0.{number}")]);
    spec["ports"] = json!([{"port": 80, "nodePort": 30000 + number}]);
    let endpoint = |n: &u8| json!({"addresses": [format!("10.244.{n}.2")], "nodeName": format!("n{n}")});
    let slice = json!({"kind": "EndpointSlice", "addressType": "IPv4", "ports": [{"port": 8080}],
        "metadata": {"namespace": "x", "labels": {"kubernetes.io/service-name": name}},
        "endpoints": nodes.iter().map(endpoint).collect::<Vec<_>>()});
    [object("Service", &name, spec), slice]
}

fn cluster(policies: &[Value]) -> Objects {
    let mut all = vec![node(1), node(2), json!({"kind": "Namespace", "metadata": {"name": "x"}})];
    all.extend([pod("a", "n1", &["10.244.1.1", "fd00::1"]), pod("near", "n1", &["10.244.1.2"])]);
    all.extend([pod("far", "n2", &["10.244.2.2", "fd00::2"]), pod("host", "n1", &["192.0.2.1"])]);
    all.extend(service(1, json!({}), &[1, 2]));
    all.extend(service(2, json!({"internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local"}), &[1]));
    all.extend(service(3, json!({}), &[]));
    let mut balancer = service(4, json!({"loadBalancerSourceRanges": ["10.244.1.0/24"]}), &[2]);
    balancer[0]["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.40"}]}});
    let mut foreign = service(5, json!({}), &[1]);
    foreign[0]["metadata"]["labels"] = json!({"service.kubernetes.io/service-proxy-name": "other"});
    Objects::new(all.into_iter().chain(balancer).chain(foreign).chain(policies.iter().cloned())).unwrap()
}

/// Returns `SERVER EGRESS INGRESS` for each path, or the obstacle.
fn answer(objects: &Objects, source: &str, destination: &str, protocol: Protocol) -> String {
    let source = objects.pods.iter().find(|pod| pod.metadata.name.as_deref() == Some(source)).unwrap();
    let destination: SocketAddr = destination.parse().unwrap();
    let client = addresses(source).into_iter().find(|ip| ip.is_ipv4() == destination.is_ipv4()).unwrap();
    let ruling = |ruling: &Option<Ruling>| match ruling {
        None => "-".to_owned(),
        Some(Ruling::Accepted(policy, rule)) => format!("+{}[{rule}]", policy.object),
        Some(Ruling::Denied(policy, rule)) => format!("!{}[{rule}]", policy.object),
        Some(Ruling::Isolated(all)) => all.iter().map(|policy| format!("!{}", policy.object)).collect(),
        Some(other) => format!("{other:?}"),
    };
    let show = |path: &Path| {
        let server = match path.server {
            Server::Pod(pod) => pod.metadata.name.clone().unwrap(),
            Server::Node(name) => name.to_owned(),
            other => format!("{other:?}"),
        };
        format!("{server} {} {}", ruling(&path.egress), ruling(&path.ingress))
    };
    match trace(objects, (source, client), destination, protocol) {
        Ok(paths) => paths.iter().map(show).collect::<Vec<_>>().join(", "),
        Err((_, obstacle)) => format!("{obstacle:?}"),
    }
    .replace("+networkpolicy/", "+")
    .replace("!networkpolicy/", "!")
    .replace("NotIsolated", "open")
}

fn policy(name: &str, app: &str, kind: &str, rules: Value) -> Value {
    let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [kind], kind.to_lowercase(): rules});
    object("NetworkPolicy", name, spec)
}

#[test]
fn destinations_are_translated_as_by_the_proxy() {
    let objects = cluster(&[]);
    for (source, destination, expected) in [
        ("a", "10.96.0.1:80", "near open open, far open open"),
        ("near", "10.96.0.1:80", "near SamePod SamePod, far open open"),
        ("host", "10.96.0.1:80", "near - -, far - open"),
        ("host", "192.0.2.2:30001", "near - open, far - open"),
        ("a", "10.96.0.1:81", "NoSuchPort"),
        ("a", "10.96.0.2:80", "near open open"),
        ("far", "10.96.0.2:80", r#"NoLocalEndpoints("n2")"#),
        ("a", "192.0.2.2:30002", r#"NoLocalEndpoints("n2")"#),
        ("far", "192.0.2.2:30002", "near open open"),
        ("a", "10.96.0.3:80", "NoEndpoints"),
        ("a", "192.0.2.2:30003", "NoEndpoints"),
        ("a", "192.0.2.40:80", "far open open"),
        ("far", "192.0.2.40:80", "SourceRanges"),
        ("a", "10.96.0.5:80", "OtherProxy"),
        ("a", "192.0.2.2:81", "far open open"),
        ("a", "192.0.2.1:81", "n1 open -"),
        ("a", "10.244.2.0:81", "n2 open -"),
        ("a", "10.96.0.10:53", "ClusterDns open -"),
        ("a", "10.96.0.99:80", "Unassigned open -"),
        ("a", "198.51.100.1:80", "Outside open -"),
    ] {
        assert_eq!(answer(&objects, source, destination, Tcp), expected, "{source} to {destination}");
    }
}

#[test]
fn policies_see_the_addresses_of_their_node() {
    let block = |cidr: &str| json!([{"ipBlock": {"cidr": cidr}}]);
    let from =
        json!([{"from": [{"podSelector": {}}], "ports": [{"port": "web"}]}, {"from": block("192.0.2.1/32")}]);
    let to = json!([
        {"to": block("10.244.2.0/24"), "ports": [{"protocol": "SCTP", "port": 1, "endPort": 9}, {"port": 8080}]},
        {"to": block("192.0.2.2/32")},
        {"ports": [{"protocol": "UDP", "port": 53}]},
    ]);
    let objects = cluster(&[
        policy("in", "far", "Ingress", from),
        policy("none", "far", "Ingress", json!([])),
        policy("out", "a", "Egress", to),
    ]);
    for (source, destination, protocol, expected) in [
        ("a", "10.96.0.1:80", Tcp, "near !out open, far +out[0] +in[0]"),
        ("a", "10.244.2.2:9", Sctp, "far +out[0] !in!none"),
        ("a", "10.244.2.2:10", Sctp, "far !out !in!none"),
        ("a", "[fd00::2]:8080", Tcp, "far !out +in[0]"),
        ("host", "10.244.2.2:9", Tcp, "far - +in[1]"),
        // The node port of the own node is translated before the egress rules, that of another node after them.
        ("a", "192.0.2.1:30001", Tcp, "near !out open, far +out[0] +in[1]"),
        ("a", "192.0.2.2:30001", Tcp, "near +out[1] open, far +out[1] +in[1]"),
        ("a", "10.96.0.10:53", Udp, "ClusterDns +out[2] -"),
        ("a", "10.96.0.10:53", Tcp, "ClusterDns !out -"),
    ] {
        assert_eq!(answer(&objects, source, destination, protocol), expected, "{source} to {destination}");
    }
}

#[test]
fn rules_of_cluster_wide_policies_keep_their_index() {
    let all = json!([{"namespaces": {}}]);
    let rule = |action: &str, port: u16| json!({"action": action, "from": all, "protocols": [{"tcp": {"destinationPort": {"number": port}}}]});
    let wide = |name: &str, tier: &str, priority: u8, ingress: Value| {
        let spec =
            json!({"tier": tier, "priority": priority, "subject": {"namespaces": {}}, "ingress": ingress});
        object("ClusterNetworkPolicy", name, spec)
    };
    let unreadable = json!({"action": "Accept", "newField": 1});
    let objects = cluster(&[
        wide("second", "Admin", 2, json!([unreadable, rule("Deny", 1), rule("Deny", 2), rule("Deny", 3)])),
        wide("first", "Admin", 1, json!([rule("Pass", 3), rule("Accept", 1)])),
        wide("last", "Baseline", 1, json!([rule("Deny", 3)])),
    ]);
    for (port, expected) in [
        (1, "+clusternetworkpolicy/first[1]"),
        (2, "!clusternetworkpolicy/second[2]"),
        (3, "!clusternetworkpolicy/last[0]"),
        (4, "open"),
    ] {
        assert_eq!(answer(&objects, "a", &format!("10.244.2.2:{port}"), Tcp), format!("far open {expected}"));
    }
}
