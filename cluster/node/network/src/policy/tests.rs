//! Tables of policies and the connections that their plans allow.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use client::ObjectKey;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};

use super::cluster_rules::ClusterPolicy;
use super::directory::Directory;
use super::nodes::NodeIdentity;
use super::plan::{Inputs, Plan, plan};
use super::rules::Direction;
use crate::addresses::family::Family;
use crate::addresses::ports::Protocol::{self, Sctp, Tcp, Udp};
use crate::pod_network::identity::{Labels, NamedPort, PodAttributes, PodIdentity};
use crate::pods::Lease;

/// Pods as namespace and name, which are also their labels `ns` and `pod`. `xa` and `xb` are on this node.
const PODS: [&str; 6] = ["xa", "xb", "xc", "ya", "yb", "za"];
const LOCAL: usize = 2;

fn address(name: &str) -> IpAddr {
    match PODS.iter().position(|pod| *pod == name) {
        Some(index) => IpAddr::from([10, 244, if index < LOCAL { 1 } else { 2 }, index as u8 + 1]),
        None => name.parse().unwrap(),
    }
}

fn labels(key: &str, value: &str) -> Labels {
    Labels::from([(key.to_owned(), value.to_owned())])
}

/// The port `web` is 80 in the pods `a`, and 81 in the others.
fn attributes(name: &str) -> PodAttributes {
    let port =
        NamedPort { name: "web".into(), protocol: Tcp, port: if name.ends_with('a') { 80 } else { 81 } };
    PodAttributes { labels: labels("pod", &name[1..]), ports: vec![port], revision: 0 }
}

fn identity(name: &str, labels: Labels) -> (ObjectKey, Option<Arc<PodIdentity>>) {
    let mut pod =
        PodIdentity { address: Some(address(name)), ports: attributes(name).ports, ..Default::default() };
    pod.metadata.namespace = Some(name[..1].to_owned());
    pod.metadata.labels = Some(labels);
    (ObjectKey::new(&name[..1], &name[1..]), Some(Arc::new(pod)))
}

fn directory() -> Directory {
    let mut directory = Directory::default();
    for name in ["x", "y", "z", "kube-system"] {
        directory.set_namespace(name, Some(labels("ns", name)));
    }
    for name in &PODS[LOCAL..] {
        let (key, pod) = identity(name, attributes(name).labels);
        directory.set_pod(&key, pod);
    }
    directory
}

/// Returns the plan for policies in the namespace `x`, and for cluster-wide ones, which have a `kind`.
fn plan_for(specs: &[Value], directory: &mut Directory, subjects: Option<&BTreeSet<String>>) -> Plan {
    let policy = |(index, spec): (usize, &Value)| -> Arc<NetworkPolicy> {
        let object = json!({"metadata": {"namespace": "x", "name": format!("p{index}")}, "spec": spec});
        Arc::new(serde_json::from_value(object).unwrap())
    };
    let cluster_policy = |(index, spec): (usize, &Value)| {
        Some(ClusterPolicy::read(spec["kind"].as_str()?, &index.to_string(), spec))
    };
    let lease = |name: &&str| Lease {
        uid: (*name).into(),
        namespace: name[..1].into(),
        name: name[1..].into(),
        address: address(name),
        second_address: None,
        ports: Vec::new(),
        attributes: attributes(name),
    };
    let inputs = Inputs {
        policies: &specs
            .iter()
            .enumerate()
            .filter(|(_, spec)| spec["kind"].is_null())
            .map(policy)
            .collect::<Vec<_>>(),
        cluster_policies: &specs.iter().enumerate().filter_map(cluster_policy).collect::<Vec<_>>(),
        leases: &PODS[..LOCAL].iter().map(lease).map(Arc::new).collect::<Vec<_>>(),
        subjects,
        nodes: &[NodeIdentity {
            labels: labels("node", "2"),
            addresses: vec![address("192.0.2.2")],
            aliases: vec![address("10.244.2.0")],
        }],
        family: Family::V4,
        dns: Some((address("10.96.0.10"), "10.244.0.0/16".parse().unwrap())),
    };
    plan(&inputs, directory)
}

/// Evaluates a plan for a connection between the pod `xa` and a peer.
fn allows(plan: &Plan, direction: Direction, peer: &str, port: (Protocol, u16)) -> bool {
    let own = address("xa");
    let peer = address(peer);
    let (client, server) = if direction == Direction::Ingress { (peer, own) } else { (own, peer) };
    plan.ruling(direction, client, (server, port.1).into(), port.0).allows()
}

/// Returns the other pods that `xa` may have connections with.
fn peers(plan: &Plan, direction: Direction, port: (Protocol, u16)) -> String {
    let allowed = PODS[1..].iter().filter(|peer| allows(plan, direction, peer, port));
    allowed.copied().collect::<Vec<_>>().join(" ")
}

/// Returns a policy for the pod `xa` with these rules, whose peers are written as `peers`.
fn policy(direction: Direction, rules: Value) -> Value {
    let (kind, list, peers) = match direction {
        Direction::Ingress => ("Ingress", "ingress", "\"from\""),
        Direction::Egress => ("Egress", "egress", "\"to\""),
    };
    let rules: Value = serde_json::from_str(&rules.to_string().replace("\"peers\"", peers)).unwrap();
    json!({"podSelector": is("pod", "a"), "policyTypes": [kind], list: rules})
}

fn is(key: &str, value: &str) -> Value {
    json!({"matchLabels": {key: value}})
}

fn expression(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
}

const ALL: &str = "xb xc ya yb za";

#[test]
fn peers_are_selected_in_both_directions() {
    let block = |cidr: &str, except: &[&str]| json!({"ipBlock": {"cidr": cidr, "except": except}});
    let table = [
        (json!([]), ALL),
        (json!([{"podSelector": {}}]), "xb xc"),
        (json!([{"podSelector": is("pod", "b")}]), "xb"),
        (json!([{"podSelector": is("pod", "b")}, {"podSelector": is("pod", "c")}]), "xb xc"),
        (json!([{"namespaceSelector": {}}]), ALL),
        (json!([{"namespaceSelector": is("ns", "y")}]), "ya yb"),
        (json!([{"namespaceSelector": is("ns", "y"), "podSelector": is("pod", "b")}]), "yb"),
        (json!([{"namespaceSelector": is("ns", "y")}, {"podSelector": is("pod", "b")}]), "xb ya yb"),
        (json!([{"namespaceSelector": expression("ns", "NotIn", &["x"])}]), "ya yb za"),
        (json!([{"namespaceSelector": {}, "podSelector": expression("pod", "In", &["b", "c"])}]), "xb xc yb"),
        (json!([{"podSelector": expression("other", "NotIn", &["b"])}]), "xb xc"),
        (json!([{"podSelector": expression("pod", "Exists", &[])}]), "xb xc"),
        (json!([{"podSelector": expression("pod", "DoesNotExist", &[])}]), ""),
        (json!([{"podSelector": expression("pod", "Unknown", &[])}]), ""),
        (json!([block("0.0.0.0/0", &[])]), ALL),
        (json!([block("10.244.2.9/24", &[])]), "xc ya yb za"),
        (json!([block("10.244.0.0/16", &["10.244.2.4/31"])]), "xb xc za"),
        (json!([block("10.244.0.0/16", &["10.244.2.0/24"]), block("10.244.2.4/32", &[])]), "xb ya"),
        (json!([block("10.244.1.0/24", &[]), {"namespaceSelector": is("ns", "z")}]), "xb za"),
        (json!([block("::/0", &[])]), ""),
        (json!([block("0.0.0.0/0", &["invalid"])]), ""),
    ];
    for (list, expected) in table {
        for (direction, other) in [Direction::BOTH.into(), (Direction::Egress, Direction::Ingress)] {
            let plan = plan_for(&[policy(direction, json!([{"peers": list}]))], &mut directory(), None);
            assert_eq!(peers(&plan, direction, (Tcp, 80)), expected, "{direction:?} {list}");
            assert_eq!(peers(&plan, other, (Tcp, 80)), ALL, "{other:?} {list}");
        }
    }
}

#[test]
fn ports_are_matched_by_protocol_number_range_and_name() {
    let probes = [(Tcp, 80), (Tcp, 81), (Tcp, 83), (Udp, 80), (Sctp, 80)];
    // Ports of the rule, and the probes that pass to `xa` and to `yb`.
    let table = [
        (json!([]), "+++++", "+++++"),
        (json!([{"port": 80}]), "+----", "+----"),
        (json!([{"protocol": "UDP", "port": 80}]), "---+-", "---+-"),
        (json!([{"protocol": "SCTP", "port": 80}]), "----+", "----+"),
        (json!([{"protocol": "TCP"}]), "+++--", "+++--"),
        (json!([{"port": 81, "endPort": 83}]), "-++--", "-++--"),
        (json!([{"port": 70, "endPort": 81}, {"port": 80, "endPort": 82}]), "++---", "++---"),
        (json!([{"port": "web"}]), "+----", "-+---"),
        (json!([{"port": "web"}, {"port": 83}]), "+-+--", "-++--"),
        (json!([{"protocol": "UDP", "port": "web"}, {"port": "missing"}]), "-----", "-----"),
    ];
    let peer_lists =
        [json!([]), json!([{"namespaceSelector": {}}]), json!([{"ipBlock": {"cidr": "10.0.0.0/8"}}])];
    for (ports, ingress, egress) in table {
        for (direction, expected) in [(Direction::Ingress, ingress), (Direction::Egress, egress)] {
            for list in &peer_lists {
                let spec = policy(direction, json!([{"peers": list, "ports": ports}]));
                let plan = plan_for(&[spec], &mut directory(), None);
                let found = probes.map(|port| if allows(&plan, direction, "yb", port) { '+' } else { '-' });
                assert_eq!(String::from_iter(found), expected, "{direction:?} {ports} {list}");
            }
        }
    }
}

#[test]
fn policies_and_rules_add_up() {
    let ingress = |rules| policy(Direction::Ingress, rules);
    let from = |namespace, port| json!({"peers": [{"namespaceSelector": is("ns", namespace)}], "ports": [{"port": port}]});
    let ignored_rules = json!({"podSelector": {}, "policyTypes": ["Egress"], "ingress": [{}]});
    // Policies, and the pods that reach port 80 and port 81.
    let table = [
        (vec![], ALL, ALL),
        (vec![ingress(json!([]))], "", ""),
        (vec![json!({"policyTypes": ["Ingress", "Egress"]})], "", ""),
        (vec![json!({"podSelector": is("pod", "b"), "policyTypes": ["Ingress"]})], ALL, ALL),
        (vec![ingress(json!([])), ingress(json!([{}]))], ALL, ALL),
        (vec![ingress(json!([])), ignored_rules], "", ""),
        (vec![ingress(json!([from("y", 80), from("z", 81)]))], "ya yb", "za"),
        (vec![ingress(json!([from("y", 80)])), ingress(json!([from("z", 80)]))], "ya yb za", ""),
    ];
    for (specs, first, second) in table {
        let plan = plan_for(&specs, &mut directory(), None);
        let found = [80, 81].map(|port| peers(&plan, Direction::Ingress, (Tcp, port)));
        assert_eq!(found, [first, second], "{specs:?}");
    }
}

#[test]
fn usual_policies_allow_the_cluster_dns() {
    let system = is("ns", "kube-system");
    let block =
        |cidr: &str, except: &[&str]| json!({"peers": [{"ipBlock": {"cidr": cidr, "except": except}}]});
    // Egress rule, and the protocols that stay denied.
    let table: [(Value, &[Protocol]); 12] = [
        (json!({}), &[]),
        (json!({"ports": [{"protocol": "UDP", "port": 53}]}), &[Tcp]),
        (json!({"ports": [{"protocol": "UDP", "port": "dns"}, {"port": "dns-tcp"}]}), &[]),
        (json!({"ports": [{"port": 443}]}), &[Tcp, Udp]),
        (json!({"peers": [{"namespaceSelector": system}]}), &[]),
        (json!({"peers": [{"namespaceSelector": {}, "podSelector": is("k8s-app", "kube-dns")}]}), &[]),
        (
            json!({"peers": [{"namespaceSelector": system, "podSelector": is("k8s-app", "other")}]}),
            &[Tcp, Udp],
        ),
        (json!({"peers": [{"podSelector": is("k8s-app", "kube-dns")}]}), &[Tcp, Udp]),
        (block("10.96.0.10/32", &[]), &[]),
        (block("10.244.0.0/16", &[]), &[]),
        (block("10.244.1.0/24", &[]), &[Tcp, Udp]),
        (block("0.0.0.0/0", &["10.0.0.0/8"]), &[Tcp, Udp]),
    ];
    for (rule, denied) in table {
        let plan = plan_for(&[policy(Direction::Egress, json!([rule]))], &mut directory(), None);
        assert_eq!(
            plan.dns_denied,
            denied.iter().map(|protocol| (address("xa"), *protocol)).collect(),
            "{rule}"
        );
    }
}

#[test]
fn the_address_of_a_node_includes_its_overlay_address() {
    for (cidr, expected) in [("192.0.2.0/24", true), ("192.0.2.1/32", false)] {
        let spec = policy(Direction::Ingress, json!([{"peers": [{"ipBlock": {"cidr": cidr}}]}]));
        let plan = plan_for(&[spec], &mut directory(), None);
        assert_eq!(allows(&plan, Direction::Ingress, "10.244.2.0", (Tcp, 80)), expected, "{cidr}");
        assert_eq!(peers(&plan, Direction::Ingress, (Tcp, 80)), "");
    }
}

#[test]
fn only_changes_of_selected_pods_need_a_new_plan() {
    let peer =
        json!({"namespaceSelector": expression("ns", "NotIn", &["x", "z"]), "podSelector": is("pod", "a")});
    let specs = [policy(Direction::Ingress, json!([{"peers": [peer]}]))];
    let allowed =
        |directory: &mut Directory| peers(&plan_for(&specs, directory, None), Direction::Ingress, (Tcp, 80));
    let mut directory = directory();
    assert_eq!(allowed(&mut directory), "ya");
    for (name, label, is_relevant, expected) in [
        ("ya", Some("a"), false, "ya"),
        ("yb", Some("c"), false, "ya"),
        ("yb", Some("a"), true, "ya yb"),
        ("ya", None, true, "yb"),
    ] {
        let (key, pod) = identity(name, labels("pod", label.unwrap_or_default()));
        assert_eq!(directory.set_pod(&key, pod.filter(|_| label.is_some())), is_relevant, "{name} {label:?}");
        assert_eq!(allowed(&mut directory), expected, "{name} {label:?}");
    }
    assert!(directory.set_namespace("z", Some(Labels::new())));
    assert_eq!(allowed(&mut directory), "yb za");
    // The labels of a namespace that has not arrived are unknown, not empty.
    assert!(directory.set_namespace("z", None));
    assert_eq!(allowed(&mut directory), "yb");
}

#[test]
fn a_plan_for_some_pods_leaves_the_others_alone() {
    let specs = [json!({"podSelector": {}, "policyTypes": ["Ingress"]})];
    let plan = plan_for(&specs, &mut directory(), Some(&BTreeSet::from(["xb".to_owned()])));
    assert_eq!(plan.pods.into_keys().collect::<Vec<_>>(), [(Direction::Ingress, address("xb"))]);
}

/// Returns a ClusterNetworkPolicy for the namespace `x` with these egress rules.
fn tier(tier: &str, rules: Value) -> Value {
    json!({"kind": "ClusterNetworkPolicy", "tier": tier, "subject": {"namespaces": is("ns", "x")}, "egress": rules})
}

fn to(action: &str, namespace: &str) -> Value {
    json!({"name": "rule", "action": action, "to": [{"namespaces": is("ns", namespace)}]})
}

#[test]
fn tiers_come_before_and_after_network_policies() {
    let admin = |rules: &[Value]| tier("Admin", json!(rules));
    let deny_all = json!({"action": "Deny", "to": [{"networks": ["0.0.0.0/0", "::/0"]}]});
    let baseline = tier("Baseline", json!([deny_all]));
    let isolated = policy(Direction::Egress, json!([]));
    let unknown = |action: &str| json!({"action": action, "to": [{"serviceAccounts": {}}]});
    let domains =
        json!({"action": "Accept", "to": [{"domainNames": ["a.org"]}, {"namespaces": is("ns", "z")}]});
    let old = json!({"kind": "BaselineAdminNetworkPolicy", "egress": [to("Allow", "y"), deny_all],
        "subject": {"pods": {"namespaceSelector": {}, "podSelector": is("pod", "a")}}});
    let mut of_unknown_pods = admin(&[to("Accept", "y"), to("Deny", "y")]);
    of_unknown_pods["subject"] = json!({});
    // Policies, the reachable pods, and whether the cluster DNS is reachable.
    for (specs, expected, has_dns) in [
        (vec![admin(&[to("Deny", "y")])], "xb xc za", true),
        (vec![admin(&[to("Deny", "y")]), policy(Direction::Egress, json!([{}]))], "xb xc za", true),
        (vec![admin(&[to("Accept", "y"), to("Deny", "y")]), isolated.clone()], "ya yb", false),
        (vec![admin(&[to("Pass", "y")]), admin(std::slice::from_ref(&deny_all))], "ya yb", false),
        (vec![admin(&[to("Pass", "y"), to("Accept", "y")]), isolated], "", false),
        (vec![baseline.clone(), admin(&[to("Accept", "kube-system"), to("Pass", "y")])], "", true),
        (vec![baseline.clone(), policy(Direction::Egress, json!([{}]))], ALL, true),
        (vec![old], "ya yb", false),
        (vec![admin(&[unknown("Accept")]), baseline.clone()], "", false),
        (vec![admin(&[to("Accept", "z"), unknown("Pass")])], "za", false),
        (vec![admin(&[to("Log", "z")])], "", false),
        (vec![admin(&[domains]), baseline], "za", false),
        (vec![of_unknown_pods], "xb xc za", true),
    ] {
        let plan = plan_for(&specs, &mut directory(), None);
        assert_eq!(peers(&plan, Direction::Egress, (Tcp, 80)), expected, "{specs:?}");
        assert_eq!(!plan.dns_denied.contains(&(address("xa"), Udp)), has_dns, "{specs:?}");
        assert_eq!(peers(&plan, Direction::Ingress, (Tcp, 80)), ALL, "{specs:?}");
    }
}

#[test]
fn cluster_policies_match_ports_and_nodes() {
    let probes = [(Tcp, 80), (Tcp, 81), (Tcp, 83), (Udp, 80), (Sctp, 80)];
    for (field, port, expected) in [
        ("protocols", json!({"tcp": {"destinationPort": {"number": 80}}}), "-++++"),
        ("protocols", json!({"tcp": {"destinationPort": {"range": {"start": 81, "end": 83}}}}), "+--++"),
        ("protocols", json!({"udp": {}}), "+++-+"),
        ("protocols", json!({"destinationNamedPort": "web"}), "+-+++"),
        ("protocols", json!({"tcp": {"flags": "syn"}}), "-----"),
        ("ports", json!({"portNumber": {"protocol": "SCTP", "port": 80}}), "++++-"),
        ("ports", json!({"portRange": {"start": 80, "end": 81}}), "--+++"),
        ("ports", json!({"namedPort": "web"}), "+-+++"),
    ] {
        let mut rule = to("Deny", "y");
        rule[field] = json!([port]);
        let plan = plan_for(&[tier("Admin", json!([rule]))], &mut directory(), None);
        let found = probes.map(|port| if allows(&plan, Direction::Egress, "yb", port) { '+' } else { '-' });
        assert_eq!(String::from_iter(found), expected, "{rule}");
    }
    for (peer, is_allowed) in [
        (json!({"nodes": is("node", "2")}), false),
        (json!({"nodes": is("node", "1")}), true),
        (json!({"networks": ["192.0.2.0/24"]}), false),
    ] {
        let plan =
            plan_for(&[tier("Admin", json!([{"action": "Deny", "to": [peer]}]))], &mut directory(), None);
        for address in ["192.0.2.2", "10.244.2.0"] {
            assert_eq!(allows(&plan, Direction::Egress, address, (Tcp, 22)), is_allowed, "{peer} {address}");
        }
    }
}

#[test]
fn a_pod_is_closed_until_the_labels_of_its_namespace_are_known() {
    let mut directory = directory();
    directory.set_namespace("x", None);
    let specs = [tier("Admin", json!([to("Deny", "y")])), policy(Direction::Egress, json!([{}]))];
    assert_eq!(peers(&plan_for(&specs, &mut directory, None), Direction::Egress, (Tcp, 80)), "");
}
