//! NetworkPolicies in the real kernel.

pub mod probes;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};

use serde_json::json;

use crate::lab::{Lab, Namespace, Pod, TIMEOUT, eventually};
use probes::{SILENCE, converges, holds, namespace, pod, policy, role, sctp_arrives, set_role, team, to};

fn tables(lab: &Lab, node: usize) -> usize {
    lab.nodes[node].namespace.nft("list tables").matches("trireme-policy").count()
}

/// Creates the Service 10.96.0.20:80, also at node port 30080, for port 8080 of a pod of the first node.
fn expose(lab: &Lab, server: &Pod) {
    lab.api.service("web", crate::spec(json!({"externalTrafficPolicy": "Local"})));
    lab.api.endpoints("web", &[(server.ip, "n1")]);
}

#[test]
fn ingress_follows_policies_pods_and_namespaces() {
    let lab = Lab::new(2);
    namespace(&lab, "other", "ops");
    let server = pod(&lab, 0, "default", "server", "server");
    let near = pod(&lab, 0, "other", "near", "monitor");
    let far = pod(&lab, 1, "other", "far", "monitor");
    let neighbour = pod(&lab, 0, "default", "neighbour", "monitor");
    let stranger = pod(&lab, 1, "other", "stranger", "none");
    expose(&lab, &server);
    let direct = || to("tcp", &server, 8080);
    let service = || "tcp 10.96.0.20:80".to_owned();
    let probes = |[monitors, others, stranger_is_allowed, outside]: [bool; 4]| {
        [
            ("selected pod of this node", &near.namespace, direct(), monitors),
            ("selected pod of another node", &far.namespace, direct(), monitors),
            ("through the Service on this node", &near.namespace, service(), monitors),
            ("through the Service on another node", &far.namespace, service(), monitors),
            ("other port", &far.namespace, to("tcp", &server, 8081), others),
            ("other protocol", &far.namespace, to("udp", &server, 8080), others),
            ("other namespace", &neighbour.namespace, direct(), others),
            ("other namespace through the Service", &neighbour.namespace, service(), others),
            ("other label", &stranger.namespace, service(), stranger_is_allowed),
            ("other node", &lab.nodes[1].namespace, direct(), outside),
            ("node port", &lab.client, "tcp 192.0.2.1:30080".to_owned(), outside),
            ("own node", &lab.nodes[0].namespace, direct(), true),
            ("own node through the Service", &lab.nodes[0].namespace, service(), true),
            ("the pod itself through the Service", &server.namespace, service(), true),
            ("replies", &server.namespace, to("udp", &stranger, 8080), true),
        ]
    };
    converges(&probes([true; 4]));
    assert!(!lab.api.was_watched("podidentities") && !lab.api.was_watched("namespaces"));
    assert_eq!(tables(&lab, 0), 0);

    policy(&lab, "deny", "server", "Ingress", json!([]));
    converges(&probes([false; 4]));
    let monitors = json!({"namespaceSelector": team("ops"), "podSelector": role("monitor")});
    policy(&lab, "allow", "server", "Ingress", json!([{"from": [monitors], "ports": [{"port": "web"}]}]));
    converges(&probes([true, false, false, false]));
    set_role(&lab, &stranger, "monitor");
    converges(&probes([true, false, true, false]));
    lab.api.delete("podidentities", "stranger");
    converges(&probes([true, false, false, false]));
    namespace(&lab, "other", "sales");
    converges(&probes([false; 4]));
    let outside = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.0.0.0/8"]}});
    policy(&lab, "allow", "server", "Ingress", json!([{"from": [outside]}]));
    converges(&probes([false, false, false, true]));
    let listed = lab.nodes[0].namespace.nft("list table ip trireme-policy");
    assert!(listed.contains("default/allow") && listed.matches("set set-").count() == 1, "{listed}");
    set_role(&lab, &server, "none");
    converges(&probes([true; 4]));
    set_role(&lab, &server, "server");
    converges(&probes([false, false, false, true]));
    lab.api.delete("networkpolicies", "deny");
    lab.api.delete("networkpolicies", "allow");
    converges(&probes([true; 4]));
    eventually("the table is removed", || tables(&lab, 0) == 0);
}

#[test]
fn egress_covers_pods_services_nodes_the_outside_and_dns() {
    let lab = Lab::new(2);
    namespace(&lab, "kube-system", "system");
    let near = pod(&lab, 0, "default", "near", "server");
    let far = pod(&lab, 1, "default", "far", "server");
    let client = pod(&lab, 1, "default", "client", "client");
    let other = pod(&lab, 0, "default", "other", "none");
    expose(&lab, &near);
    lab.client.serve("outside", 9000);
    lab.nodes[1].namespace.serve("node", 9000);
    let from = &client.namespace;
    let probes = |[named, range, outside, dns, others]: [bool; 5]| {
        [
            ("named port on another node", from, to("tcp", &near, 8080), named),
            ("named port on this node", from, to("tcp", &far, 8080), named),
            ("named port through the Service", from, "tcp 10.96.0.20:80".to_owned(), named),
            ("port in the range", from, to("udp", &near, 8081), range),
            ("other pod", from, to("tcp", &other, 8080), others),
            ("other port", from, to("tcp", &near, 8081), others),
            ("outside", from, "tcp 192.0.2.100:9000".to_owned(), outside),
            ("own node", from, "tcp 192.0.2.2:9000".to_owned(), others),
            ("own node at the DNS address", from, "tcp 10.96.0.10:9000".to_owned(), others),
            ("DNS over UDP", from, "dns web.default.svc.cluster.local.".to_owned(), dns),
            ("DNS over TCP", from, "tcp 10.96.0.10:53".to_owned(), dns),
            ("replies to a pod", &other.namespace, to("tcp", &client, 8080), true),
            ("replies to the node", &lab.nodes[1].namespace, to("tcp", &client, 8080), true),
        ]
    };
    converges(&probes([true; 5]));
    policy(&lab, "client", "client", "Egress", json!([]));
    converges(&probes([false; 5]));
    let ports = json!([{"port": "web"}, {"protocol": "UDP", "port": 8000, "endPort": 8081}, {"protocol": "SCTP", "port": 7000}]);
    let rules = json!([
        {"to": [{"podSelector": role("server")}], "ports": ports},
        {"to": [{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.0/28"]}}]},
        {"to": [{"namespaceSelector": team("system"), "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}]},
    ]);
    policy(&lab, "client", "client", "Egress", rules);
    converges(&probes([true, true, true, true, false]));
    assert!(sctp_arrives(&client, &near, 7000, TIMEOUT));
    assert!(!sctp_arrives(&client, &near, 8080, SILENCE));
    // Both ends have to allow a connection.
    policy(&lab, "server", "server", "Ingress", json!([{"ports": [{"protocol": "UDP"}]}]));
    converges(&probes([false, true, true, true, false]));
}

#[test]
fn cluster_policies_apply_once_their_kind_is_defined() {
    let mut lab = Lab::new(1);
    let api = lab.api.clone();
    namespace(&lab, "default", "shop");
    let server = pod(&lab, 0, "default", "server", "server");
    let monitor = pod(&lab, 0, "default", "monitor", "monitor");
    let client = pod(&lab, 0, "default", "client", "client");
    lab.nodes[0].namespace.serve("node", 9000);
    let probes = |server: &Pod, [web, other, node]: [bool; 3]| {
        [
            ("monitor", &monitor.namespace, to("tcp", server, 8081), true),
            ("web", &client.namespace, to("tcp", server, 8080), web),
            ("other port", &client.namespace, to("tcp", server, 8081), other),
            ("node", &client.namespace, "tcp 192.0.2.1:9000".to_owned(), node),
            ("node at the DNS address", &client.namespace, "tcp 10.96.0.10:9000".to_owned(), node),
            ("DNS", &client.namespace, "dns a.default.svc.cluster.local.".to_owned(), true),
        ]
    };
    let name = "clusternetworkpolicies.policy.networking.k8s.io";
    let definition = crate::lab::objects::definition(name, "v1alpha2", "ClusterNetworkPolicy", "Cluster");
    api.define(definition.clone());
    let put = |name: &str, tier: &str, priority: u8, ingress, egress| {
        let spec = json!({"tier": tier, "priority": priority, "subject": {"namespaces": team("shop")},
            "ingress": ingress, "egress": egress});
        api.put("clusternetworkpolicies", json!({"metadata": {"name": name}, "spec": spec}));
    };
    let monitors = json!({"pods": {"podSelector": role("monitor")}});
    let from_all = |action: &str| json!({"action": action, "from": [{"namespaces": {}}]});
    let mut web = from_all("Pass");
    web["protocols"] = json!([{"destinationNamedPort": "web"}]);
    put("a", "Admin", 9, json!([from_all("Deny")]), json!([{"action": "Deny", "to": [{"nodes": {}}]}]));
    put("b", "Admin", 1, json!([{"action": "Accept", "from": [monitors]}, web]), json!([]));
    converges(&probes(&server, [true; 3]));
    assert!(!api.was_watched("clusternetworkpolicies"));
    api.put("customresourcedefinitions", definition);
    converges(&probes(&server, [true, false, false]));
    put("last", "Baseline", 0, json!([from_all("Deny")]), json!([]));
    converges(&probes(&server, [false; 3]));
    policy(&lab, "open", "server", "Ingress", json!([{}]));
    converges(&probes(&server, [true, false, false]));

    // After a reboot without a server.
    for (file, text) in [
        ("clusternetworkpolicies.json", "last"),
        ("clusternetworkpolicies-definition.json", "v1alpha2"),
        ("adminnetworkpolicies-definition.json", "items"),
        ("baselineadminnetworkpolicies-definition.json", "items"),
        ("networkpolicies.json", "open"),
        ("namespaces.json", "shop"),
        ("nodes.json", "n1"),
        ("services.json", "items"),
        ("endpointslices.json", "items"),
    ] {
        eventually(file, || lab.nodes[0].cache_file(file).contains(text).then_some(()));
    }
    api.set_down(true);
    lab.nodes[0].restart(&api);
    let late = pod(&lab, 0, "default", "late", "server");
    converges(&[probes(&server, [true, false, false]), probes(&late, [true, false, false])].concat());
    api.set_down(false);
    api.delete("customresourcedefinitions", name);
    converges(&probes(&server, [true; 3]));
}

/// Returns whether a byte that is written to one end of a connection arrives at the other.
fn passes(mut from: &TcpStream, mut to: &TcpStream, timeout: std::time::Duration) -> bool {
    from.write_all(b"x").unwrap();
    to.set_read_timeout(Some(timeout)).unwrap();
    to.read(&mut [0; 1]).is_ok_and(|len| len == 1)
}

fn connection(client: &Namespace, server: &Namespace, address: &str) -> (TcpStream, TcpStream) {
    let listener = server.run(|| TcpListener::bind(address).unwrap());
    let stream = client.run(|| TcpStream::connect_timeout(&address.parse().unwrap(), TIMEOUT).unwrap());
    (stream, listener.accept().unwrap().0)
}

#[test]
fn established_connections_end_when_they_are_forbidden() {
    let lab = Lab::new(1);
    let server = pod(&lab, 0, "default", "server", "server");
    let client = pod(&lab, 0, "default", "client", "client");
    let open = |port: u16| connection(&client.namespace, &server.namespace, &format!("{}:{port}", server.ip));
    let kept = open(7000);
    let ended = open(7001);
    let to_node = connection(&server.namespace, &lab.nodes[0].namespace, "192.0.2.1:7000");
    policy(&lab, "out", "server", "Egress", json!([]));
    policy(&lab, "in", "server", "Ingress", json!([{"ports": [{"port": 7000}]}]));
    converges(&[("new connection", &client.namespace, to("tcp", &server, 8080), false)]);
    assert!(passes(&kept.0, &kept.1, TIMEOUT) && passes(&kept.1, &kept.0, TIMEOUT));
    for (client, server) in [&ended, &to_node] {
        assert!(!passes(server, client, SILENCE) && !passes(client, server, SILENCE));
    }
}

#[test]
fn a_pod_waits_for_a_policy_that_its_node_has_not_received() {
    let lab = Lab::new(1);
    let client = pod(&lab, 0, "default", "client", "client");
    lab.api.pause_watches(true);
    policy(&lab, "deny", "server", "Ingress", json!([]));
    let lists = lab.api.lists();
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| pod(&lab, 0, "default", "server", "server"));
        eventually("the node lists the policies", || lab.api.lists() > lists);
        // The next address after the client's.
        holds(&[(
            "before the policy has arrived",
            &client.namespace,
            "tcp 10.244.1.2:8080".to_owned(),
            false,
        )]);
        let has_waited = !starting.is_finished();
        lab.api.pause_watches(false);
        let server = starting.join().unwrap();
        assert!(has_waited);
        holds(&[
            ("first connection", &client.namespace, to("tcp", &server, 8080), false),
            ("own node", &lab.nodes[0].namespace, to("tcp", &server, 8080), true),
        ]);
    });
}

#[test]
fn restarts_neither_open_nor_cut_running_pods() {
    let mut lab = Lab::new(2);
    let api = lab.api.clone();
    let server = pod(&lab, 0, "default", "server", "server");
    let friend = pod(&lab, 1, "default", "friend", "friend");
    let stranger = pod(&lab, 1, "default", "stranger", "none");
    policy(&lab, "allow", "server", "Ingress", json!([{"from": [{"podSelector": role("friend")}]}]));
    let probes = |server: &Pod, is_friend: bool| {
        [
            ("friend", &friend.namespace, to("tcp", server, 8080), is_friend),
            ("stranger", &stranger.namespace, to("tcp", server, 8080), !is_friend),
        ]
    };
    converges(&probes(&server, true));
    for (file, text) in [
        ("networkpolicies.json", "friend"),
        ("podidentities.json", "stranger"),
        ("nodes.json", "n2"),
        ("services.json", "items"),
        ("endpointslices.json", "items"),
    ] {
        eventually(file, || lab.nodes[0].cache_file(file).contains(text).then_some(()));
    }
    lab.nodes[0].restart(&api);
    holds(&probes(&server, true));

    // The kernel's rules are newer than the copies on disk.
    lab.nodes[0].stop();
    let old = lab.nodes[0].cache_file("networkpolicies.json");
    policy(&lab, "allow", "server", "Ingress", json!([{"from": [{"podSelector": role("none")}]}]));
    lab.nodes[0].restart(&api);
    converges(&probes(&server, false));
    lab.nodes[0].stop();
    lab.nodes[0].set_cache_file("networkpolicies.json", &old);
    api.set_down(true);
    lab.nodes[0].restart(&api);
    lab.nodes[0].attach(&server, &[]);
    // A pod that starts now, as after a reboot, gets the last known policies.
    let late = pod(&lab, 0, "default", "late", "server");
    converges(&probes(&late, true));
    holds(&probes(&server, false));
    lab.nodes[0].restart(&api);
    holds(&[probes(&server, false), probes(&late, true)].concat());

    api.set_down(false);
    converges(&[probes(&server, false), probes(&late, false)].concat());
    assert_eq!(tables(&lab, 0), 1);
    lab.nodes[0].cleanup();
    assert_eq!(tables(&lab, 0), 0);
}

#[test]
fn policies_hold_although_the_machine_is_configured_otherwise() {
    let lab = Lab::new(1);
    let server = pod(&lab, 0, "default", "server", "server");
    let client = pod(&lab, 0, "default", "client", "client");
    let node = &lab.nodes[0].namespace;
    let rules = json!([{"from": [{"ipBlock": {"cidr": "192.0.2.50/32"}}]}, {"ports": [{"port": 8081}]}]);
    policy(&lab, "allow", "server", "Ingress", rules);
    let probes = [
        ("allowed", &client.namespace, to("tcp", &server, 8081), true),
        ("denied", &client.namespace, to("tcp", &server, 8080), false),
    ];
    converges(&probes);

    // With a loose reverse path filter, the link of a pod accepts other source addresses than its own.
    node.run(|| std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "2").unwrap());
    client.namespace.add_address("192.0.2.50".parse().unwrap());
    let receiver = server.namespace.run(|| UdpSocket::bind("0.0.0.0:7000").unwrap());
    receiver.set_read_timeout(Some(SILENCE)).unwrap();
    client
        .namespace
        .run(|| UdpSocket::bind("192.0.2.50:0").unwrap().send_to(b"x", (server.ip, 7000)).unwrap());
    assert!(receiver.recv(&mut [0; 1]).is_err());

    node.nft("add table ip own; add chain ip own raw { type filter hook prerouting priority raw; }");
    node.nft("add rule ip own raw tcp dport 8080 notrack; add rule ip own raw tcp sport 8080 notrack");
    holds(&probes);
    node.nft("delete table ip trireme-policy");
    converges(&probes);
}
