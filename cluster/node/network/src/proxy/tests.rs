//! Table tests: rules and deltas for given Services and EndpointSlices.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::conntrack::{StaleFlowFilter, Tuple, flow};
use super::service::{
    Backend, Frontend, Masquerade, NodeContext, Reserved, ServiceRules, Target, host_port_rules,
    service_rules,
};
use super::state::{Delta, Owner, Scope, Slot, State};
use crate::{HostPort, Protocol};

fn masquerade(target: Option<&Target>) -> Masquerade {
    match target {
        Some(Target::Balance(backend)) => backend.masquerade,
        other => panic!("{other:?}"),
    }
}

fn context() -> NodeContext {
    NodeContext {
        node_name: "n1".into(),
        node_ips: vec![IpAddr::from([192, 0, 2, 1])],
        zone: Some("z1".into()),
        dns: Some(address("10.96.0.10:10053")),
        service_ranges: vec!["10.96.0.0/16".parse().unwrap()],
        reserved: Reserved {
            frontends: [
                Frontend { address: IpAddr::from([192, 0, 2, 1]), protocol: Protocol::Tcp, port: 6443 },
                Frontend { address: IpAddr::from([192, 0, 2, 2]), protocol: Protocol::Udp, port: 5353 },
            ]
            .into(),
            networks: vec!["10.244.0.0/16".parse().unwrap()],
            ..Reserved::default()
        },
    }
}

fn service(spec: Value) -> Service {
    serde_json::from_value(json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec}))
        .unwrap()
}

/// Endpoints as (address, node, ready, serving, terminating).
type TestEndpoint<'a> = (&'a str, &'a str, bool, bool, bool);

fn slice(endpoints: &[TestEndpoint]) -> EndpointSlice {
    let endpoints: Vec<Value> = endpoints
        .iter()
        .map(|(address, node, ready, serving, terminating)| {
            json!({"addresses": [address], "nodeName": node,
                "conditions": {"ready": ready, "serving": serving, "terminating": terminating}})
        })
        .collect();
    slice_of(json!(endpoints))
}

fn slice_of(endpoints: Value) -> EndpointSlice {
    serde_json::from_value(json!({
        "metadata": {"name": "web-1", "namespace": "default"}, "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}, {"name": "dns", "port": 5353, "protocol": "UDP"}],
        "endpoints": endpoints,
    }))
    .unwrap()
}

fn rules(spec: Value, slices: &[EndpointSlice]) -> ServiceRules {
    service_rules(&service(spec), &slices.iter().collect::<Vec<_>>(), &context())
}

fn tcp(address: &str, port: u16) -> Frontend {
    Frontend { address: address.parse().unwrap(), protocol: Protocol::Tcp, port }
}

fn endpoints(target: Option<&Target>) -> Vec<String> {
    match target {
        Some(Target::Balance(b)) => b.endpoints.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}

const NODE: &str = "0.0.0.0";
const PORTS: &str = r#"[{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080}]"#;

fn ports() -> Value {
    serde_json::from_str(PORTS).unwrap()
}

#[test]
fn a_cluster_ip_leads_to_the_ready_endpoints_of_the_port() {
    let slices =
        [slice(&[("10.244.1.2", "n1", true, true, false), ("10.244.2.3", "n2", false, false, false)])];
    let found = rules(json!({"clusterIP": "10.96.0.20", "ports": ports()}), &slices);
    assert_eq!(endpoints(found.inside.get(&tcp("10.96.0.20", 80))), ["10.244.1.2:8080"]);
    assert_eq!(endpoints(found.inside.get(&tcp(NODE, 30080))), ["10.244.1.2:8080"]);
    assert_eq!(found.inside.len(), 2);
    assert!(found.outside.is_empty());
    assert_eq!(found.local_endpoints, BTreeSet::from([IpAddr::from([10, 244, 1, 2])]));
    assert_eq!(masquerade(found.inside.get(&tcp("10.96.0.20", 80))), Masquerade::Never);
    assert_eq!(masquerade(found.inside.get(&tcp(NODE, 30080))), Masquerade::Always);
}

#[test]
fn terminating_endpoints_serve_only_when_nothing_is_ready() {
    let spec = json!({"clusterIP": "10.96.0.20", "ports": ports()});
    let cases: [(&[TestEndpoint], &[&str]); 4] = [
        (
            &[("10.244.1.2", "n1", true, true, false), ("10.244.1.3", "n1", false, true, true)],
            &["10.244.1.2:8080"],
        ),
        (
            &[("10.244.1.2", "n1", false, false, true), ("10.244.1.3", "n1", false, true, true)],
            &["10.244.1.3:8080"],
        ),
        (&[("10.244.1.2", "n1", false, true, false)], &[]),
        (&[], &[]),
    ];
    for (given, expected) in cases {
        let found = rules(spec.clone(), &[slice(given)]);
        assert_eq!(endpoints(found.inside.get(&tcp("10.96.0.20", 80))), expected, "{given:?}");
    }
}

#[test]
fn only_services_for_the_pods_of_coredns_lead_to_the_cluster_dns() {
    let selector = json!({"k8s-app": "kube-dns"});
    for (namespace, name, selector, target, expected) in [
        ("kube-system", "outside", &selector, json!(53), true),
        ("kube-system", "outside", &selector, json!("dns-tcp"), true),
        ("kube-system", "kube-dns", &Value::Null, json!(53), true),
        ("kube-system", "outside", &selector, json!(9153), false),
        ("kube-system", "outside", &Value::Null, json!(53), false),
        ("kube-system", "kube-dns", &json!({"k8s-app": "other"}), json!(53), false),
        ("default", "kube-dns", &selector, json!(53), false),
    ] {
        let ports = json!([{"port": 53, "targetPort": target}]);
        let mut service = service(json!({"clusterIP": "10.96.0.20", "selector": selector, "ports": ports}));
        service.metadata.namespace = Some(namespace.into());
        service.metadata.name = Some(name.into());
        assert_eq!(!service_rules(&service, &[], &context()).inside.is_empty(), expected, "{service:?}");
    }
}

#[test]
fn services_that_are_not_proxied() {
    let slices = [slice(&[("10.244.1.2", "n1", true, true, false)])];
    let cases = [
        json!({"clusterIP": "None", "ports": ports()}),
        json!({"type": "ExternalName", "externalName": "example.org", "ports": ports()}),
        json!({"clusterIP": "10.96.0.10", "ports": [{"name": "http", "port": 53}]}),
        json!({"ports": ports()}),
    ];
    for spec in cases {
        assert_eq!(rules(spec.clone(), &slices).inside, Default::default(), "{spec}");
    }
    let mut labelled = service(json!({"clusterIP": "10.96.0.20", "ports": ports()}));
    labelled.metadata.labels =
        Some([("service.kubernetes.io/service-proxy-name".to_owned(), "x".to_owned())].into());
    assert_eq!(service_rules(&labelled, &[&slices[0]], &context()), ServiceRules::default());
}

#[test]
fn the_headless_label_excludes_slices_but_not_services() {
    let mut service = service(json!({"clusterIP": "10.96.0.20", "ports": ports()}));
    let mut slice = slice(&[("10.244.1.2", "n1", true, true, false)]);
    service.metadata.labels = Some([("service.kubernetes.io/headless".to_owned(), String::new())].into());
    let target = |slice: &EndpointSlice| {
        service_rules(&service, &[slice], &context()).inside.remove(&tcp("10.96.0.20", 80))
    };
    assert!(matches!(target(&slice), Some(Target::Balance(_))));
    slice.metadata.labels.clone_from(&service.metadata.labels);
    assert_eq!(target(&slice), None);
}

#[test]
fn local_traffic_policies() {
    let both = [slice(&[("10.244.1.2", "n1", true, true, false), ("10.244.2.3", "n2", true, true, false)])];
    let remote = [slice(&[("10.244.2.3", "n2", true, true, false)])];
    let internal = json!({"clusterIP": "10.96.0.20", "ports": ports(), "internalTrafficPolicy": "Local"});
    assert_eq!(
        endpoints(rules(internal.clone(), &both).inside.get(&tcp("10.96.0.20", 80))),
        ["10.244.1.2:8080"]
    );
    assert_eq!(rules(internal, &remote).inside.get(&tcp("10.96.0.20", 80)), None);

    let external = json!({"clusterIP": "10.96.0.20", "ports": ports(), "externalTrafficPolicy": "Local",
        "externalIPs": ["203.0.113.5"]});
    let found = rules(external.clone(), &both);
    for frontend in [tcp(NODE, 30080), tcp("203.0.113.5", 80)] {
        assert_eq!(endpoints(found.inside.get(&frontend)).len(), 2);
        assert_eq!(endpoints(found.outside.get(&frontend)), ["10.244.1.2:8080"]);
        assert_eq!(masquerade(found.inside.get(&frontend)), Masquerade::ThisNode, "pods keep their address");
        assert_eq!(masquerade(found.outside.get(&frontend)), Masquerade::Never);
    }
    let found = rules(external, &remote);
    assert_eq!(found.outside.get(&tcp(NODE, 30080)), Some(&Target::Drop));
}

#[test]
fn external_addresses_without_endpoints_are_rejected() {
    let mut balanced =
        service(json!({"clusterIP": "10.96.0.20", "ports": ports(), "externalIPs": ["203.0.113.5"]}));
    balanced.status = serde_json::from_value(json!({"loadBalancer": {"ingress": [
        {"ip": "203.0.113.6"}, {"ip": "203.0.113.7", "ipMode": "Proxy"}, {"hostname": "x.example"}]}}))
    .unwrap();
    let found = service_rules(&balanced, &[], &context());
    assert_eq!(found.inside.get(&tcp("203.0.113.5", 80)), Some(&Target::Reject));
    assert_eq!(found.inside.get(&tcp("203.0.113.6", 80)), Some(&Target::Reject));
    assert_eq!(found.inside.len(), 2);
}

#[test]
fn source_ranges_restrict_the_addresses_of_load_balancers() {
    let slices = [slice(&[("10.244.1.2", "n1", true, true, false)])];
    for (ranges, expected) in [
        (json!(null), vec![]),
        (json!(["203.0.113.0/24", " 198.51.100.7/32"]), vec!["198.51.100.7/32", "203.0.113.0/24"]),
        (json!(["203.0.113.0/24", "203.0.113.128/25"]), vec!["203.0.113.0/24"]),
        (json!(["203.0.113.0/24", "0.0.0.0/0"]), vec![]),
        (json!(["2001:db8::/32"]), vec![]),
        // The node's own network: its connections can have the load balancer's address as their source.
        (json!(["192.0.2.0/24"]), vec!["192.0.2.0/24", "198.51.100.1/32"]),
    ] {
        let mut balanced =
            service(json!({"type": "LoadBalancer", "clusterIP": "10.96.0.20", "ports": ports(),
            "externalIPs": ["198.51.100.2"], "loadBalancerSourceRanges": ranges}));
        balanced.status =
            serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}})).unwrap();
        let found = service_rules(&balanced, &slices.iter().collect::<Vec<_>>(), &context());
        let sources = |frontend| match found.inside.get(&frontend) {
            Some(Target::Balance(b)) => b.sources.iter().map(ToString::to_string).collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        };
        assert_eq!(sources(tcp("198.51.100.1", 80)), expected, "{ranges}");
        for unrestricted in [tcp("198.51.100.2", 80), tcp("10.96.0.20", 80), tcp(NODE, 30080)] {
            assert!(sources(unrestricted).is_empty(), "{ranges} {unrestricted:?}");
        }
    }
}

#[test]
fn a_service_with_too_many_frontends_keeps_its_own_addresses() {
    let slices = [slice(&[("10.244.1.2", "n1", true, true, false)])];
    let addresses =
        |n: u32| (0..n).map(|i| std::net::Ipv4Addr::from(0xcb00_7100 + i).to_string()).collect::<Vec<_>>();
    for (ports, external, is_whole) in [(1500, 1500, false), (1500, 2, true), (2, 1500, true), (0, 0, true)] {
        let all: Vec<Value> = (1..=ports).map(|port| json!({"name": "http", "port": port})).collect();
        let spec = json!({"clusterIP": "10.96.0.20", "ports": all, "externalIPs": addresses(external)});
        let found = rules(spec, &slices);
        let expected = ports as usize * (1 + external as usize);
        assert_eq!(found.inside.len() + found.omitted, expected, "{ports} x {external}");
        assert_eq!(found.omitted == 0, is_whole, "{ports} x {external}");
        assert!(found.inside.len() < 20_000, "{ports} x {external}");
        assert!((1..=ports).all(|port| found.inside.contains_key(&tcp("10.96.0.20", port))));
    }
}

#[test]
fn no_service_gets_the_address_of_the_cluster_dns() {
    let found =
        rules(json!({"clusterIP": "10.96.0.20", "ports": ports(), "externalIPs": ["10.96.0.10"]}), &[]);
    assert!(found.inside.is_empty());
}

#[test]
fn affinity_and_its_default() {
    let slices = [slice(&[("10.244.1.2", "n1", true, true, false)])];
    let affinity = |spec: Value| match rules(spec, &slices).inside.get(&tcp("10.96.0.20", 80)) {
        Some(Target::Balance(b)) => b.affinity_seconds,
        other => panic!("{other:?}"),
    };
    let mut spec = json!({"clusterIP": "10.96.0.20", "ports": ports()});
    assert_eq!(affinity(spec.clone()), None);
    spec["sessionAffinity"] = json!("ClientIP");
    assert_eq!(affinity(spec.clone()), Some(10_800));
    spec["sessionAffinityConfig"] = json!({"clientIP": {"timeoutSeconds": 60}});
    assert_eq!(affinity(spec), Some(60));
}

#[test]
fn topology_hints_apply_if_all_endpoints_have_them() {
    let spec = json!({"clusterIP": "10.96.0.20", "ports": ports()});
    let hinted = |address: &str, hints: Value| json!({"addresses": [address], "hints": hints});
    let cases = [
        (
            json!([
                hinted("10.244.1.2", json!({"forZones": [{"name": "z1"}]})),
                hinted("10.244.2.3", json!({"forZones": [{"name": "z2"}]}))
            ]),
            vec!["10.244.1.2:8080"],
        ),
        (
            json!([
                hinted("10.244.1.2", json!({"forZones": [{"name": "z1"}]})),
                hinted("10.244.2.3", Value::Null)
            ]),
            vec!["10.244.1.2:8080", "10.244.2.3:8080"],
        ),
        (json!([hinted("10.244.2.3", json!({"forZones": [{"name": "z2"}]}))]), vec!["10.244.2.3:8080"]),
        (
            json!([
                hinted("10.244.1.2", json!({"forZones": [{"name": "z1"}], "forNodes": [{"name": "n2"}]})),
                hinted("10.244.2.3", json!({"forZones": [{"name": "z1"}], "forNodes": [{"name": "n1"}]}))
            ]),
            vec!["10.244.2.3:8080"],
        ),
    ];
    for (given, expected) in cases {
        let found = rules(spec.clone(), &[slice_of(given.clone())]);
        assert_eq!(endpoints(found.inside.get(&tcp("10.96.0.20", 80))), expected, "{given}");
        assert_eq!(endpoints(found.inside.get(&tcp(NODE, 30080))), expected, "{given}");
    }
}

#[test]
fn host_ports_are_frontends_too() {
    let port = |host_ip: Option<&str>| HostPort {
        protocol: Protocol::Tcp,
        host_ip: host_ip.map(|ip| ip.parse().unwrap()),
        host_port: 8080,
        container_port: 80,
    };
    let found = host_port_rules(
        [IpAddr::from([10, 244, 1, 2])],
        &[port(None), port(Some("127.0.0.1")), port(Some("::1"))],
    );
    assert_eq!(endpoints(found.inside.get(&tcp(NODE, 8080))), ["10.244.1.2:80"]);
    assert_eq!(endpoints(found.host_ports.get(&tcp("127.0.0.1", 8080))), ["10.244.1.2:80"]);
    assert_eq!((found.inside.len(), found.host_ports.len()), (1, 1));
}

fn owner(name: &str) -> Owner {
    Owner::Service { namespace: "default".into(), name: name.into() }
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn balancing(frontend: Frontend, to: &[&str]) -> ServiceRules {
    let backend = Backend {
        endpoints: to.iter().map(|e| address(e)).collect(),
        affinity_seconds: None,
        masquerade: Masquerade::Never,
        sources: Vec::new(),
    };
    ServiceRules { inside: [(frontend, Target::Balance(backend))].into(), ..ServiceRules::default() }
}

#[test]
fn a_delta_has_only_the_differences_and_keeps_indexes() {
    let mut state = State::default();
    let frontend = tcp("10.96.0.20", 80);
    let slot = Slot { scope: Scope::Inside, frontend };
    let first = state
        .update([(owner("web"), Some(balancing(frontend, &["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"])))]);
    assert_eq!(first.new_classes.keys().map(|c| c.endpoints).collect::<Vec<_>>(), [3]);
    let same = state
        .update([(owner("web"), Some(balancing(frontend, &["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"])))]);
    assert_eq!(same, Delta::default());

    let second = state
        .update([(owner("web"), Some(balancing(frontend, &["10.0.0.2:1", "10.0.0.3:1", "10.0.0.4:1"])))]);
    assert!(second.new_classes.is_empty() && second.old_classes.is_empty());
    let new = |delta: &Delta| endpoints(delta.slots[&slot].1.as_ref().map(|installed| &installed.target));
    assert_eq!(new(&second), ["10.0.0.4:1", "10.0.0.2:1", "10.0.0.3:1"]);

    let third = state.update([(owner("web"), Some(balancing(frontend, &["10.0.0.3:1"])))]);
    assert_eq!(new(&third), ["10.0.0.3:1"]);
    assert_eq!((third.new_classes.len(), third.old_classes.len()), (1, 1));

    let deleted = state.update([(owner("web"), None)]);
    assert_eq!(deleted.slots[&slot].1, None);
    assert_eq!((state.len(), deleted.old_classes.len()), (0, 1));
    assert!(state.full_delta().is_empty());
}

#[test]
fn a_class_stays_if_one_service_leaves_it_and_another_takes_it() {
    let (one, two): (&[&str], &[&str]) = (&["10.0.0.1:1"], &["10.0.0.1:1", "10.0.0.2:1"]);
    let rules = |a, b| {
        [("a", "10.96.0.20", a), ("b", "10.96.0.21", b)]
            .map(|(name, address, to)| (owner(name), Some(balancing(tcp(address, 80), to))))
    };
    let mut state = State::default();
    state.update(rules(one, two));
    let swapped = state.update(rules(two, one));
    // The kernel refuses to delete a chain that is in use.
    assert!(swapped.new_classes.is_empty() && swapped.old_classes.is_empty(), "{swapped:?}");
}

#[test]
fn the_number_of_a_sticky_endpoint_is_never_reused() {
    let mut state = State::default();
    let frontend = tcp("10.96.0.20", 80);
    let mut ids = |to: &[&str]| {
        let mut rules = balancing(frontend, to);
        if let Some(Target::Balance(backend)) = rules.inside.get_mut(&frontend) {
            backend.affinity_seconds = Some(60);
        }
        let delta = state.update([(owner("web"), Some(rules))]);
        let (_, (_, new)) = delta.slots.first_key_value().unwrap();
        let new = new.clone().unwrap();
        endpoints(Some(&new.target))
            .into_iter()
            .zip(new.endpoint_ids)
            .collect::<std::collections::BTreeMap<_, _>>()
    };
    let first = ids(&["10.0.0.1:1", "10.0.0.2:1"]);
    let second = ids(&["10.0.0.2:1", "10.0.0.3:1"]);
    let third = ids(&["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"]);
    assert_eq!(first["10.0.0.2:1"], second["10.0.0.2:1"]);
    assert_eq!((second["10.0.0.2:1"], second["10.0.0.3:1"]), (third["10.0.0.2:1"], third["10.0.0.3:1"]));
    assert!(first["10.0.0.1:1"] != third["10.0.0.1:1"]);
}

#[test]
fn a_frontend_of_two_services_passes_to_the_other_when_one_is_deleted() {
    let mut state = State::default();
    let frontend = tcp("203.0.113.5", 80);
    state.update([(owner("b"), Some(balancing(frontend, &["10.0.0.2:1"])))]);
    state.update([(owner("a"), Some(balancing(frontend, &["10.0.0.1:1"])))]);
    assert_eq!(endpoints(state.target(Scope::Inside, frontend)), ["10.0.0.1:1"]);
    let none = state.update([(owner("b"), Some(balancing(frontend, &["10.0.0.3:1"])))]);
    assert!(none.slots.is_empty());
    state.update([(owner("a"), None)]);
    assert_eq!(endpoints(state.target(Scope::Inside, frontend)), ["10.0.0.3:1"]);
}

#[test]
fn a_cluster_ip_stays_with_its_service_and_an_external_address_with_the_older() {
    let frontend = tcp("203.0.113.5", 80);
    let claim = |to: &str, cluster_ip: bool, created_s: i64| {
        let assigned_ips = cluster_ip.then_some(frontend.address).into_iter().collect();
        ServiceRules { assigned_ips, created_s, ..balancing(frontend, &[to]) }
    };
    for (first_claim, second_claim) in [((true, 9), (false, 1)), ((false, 1), (false, 9))] {
        for (first, second) in [("a", "b"), ("b", "a")] {
            let mut state = State::default();
            state.update([(owner(second), Some(claim("10.0.0.9:1", second_claim.0, second_claim.1)))]);
            state.update([(owner(first), Some(claim("10.0.0.1:1", first_claim.0, first_claim.1)))]);
            let target = |state: &State| endpoints(state.target(Scope::Inside, frontend));
            assert_eq!(target(&state), ["10.0.0.1:1"], "{first} {first_claim:?}");
            state.update([(owner(first), None)]);
            assert_eq!(target(&state), ["10.0.0.9:1"], "{first} {first_claim:?}");
        }
    }
}

#[test]
fn external_addresses_in_the_service_range_or_the_pod_network_are_ignored() {
    let slices = [slice(&[("10.244.1.2", "n1", true, true, false)])];
    let mut taking = service(json!({"clusterIP": "10.96.0.20", "ports": ports(),
        "externalIPs": ["10.96.0.1", "10.244.2.7", "203.0.113.5"]}));
    taking.status =
        serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "10.96.0.2"}]}})).unwrap();
    taking.metadata.creation_timestamp = serde_json::from_value(json!("1970-01-01T00:01:40Z")).unwrap();
    let found = service_rules(&taking, &slices.iter().collect::<Vec<_>>(), &context());
    let addresses: BTreeSet<String> = found.inside.keys().map(|f| f.address.to_string()).collect();
    assert_eq!(addresses, ["0.0.0.0", "10.96.0.20", "203.0.113.5"].map(str::to_owned).into());
    assert_eq!(found.created_s, 100);
}

#[test]
fn a_load_balancer_keeps_its_address_in_both_scopes() {
    let frontend = tcp("203.0.113.5", 80);
    let serving = |pod: &str| slice(&[(pod, "n1", true, true, false)]);
    let spec = json!({"clusterIP": "10.96.0.21", "ports": ports(), "externalIPs": ["203.0.113.5"], "externalTrafficPolicy": "Local"});
    let older = rules(spec, &[serving("10.244.1.9")]);
    let mut balanced = service(json!({"clusterIP": "10.96.0.20", "ports": ports()}));
    balanced.status =
        serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.5"}]}})).unwrap();
    let balanced =
        ServiceRules { created_s: 100, ..service_rules(&balanced, &[&serving("10.244.1.2")], &context()) };
    let mut state = State::default();
    let targets = |state: &State| {
        [Scope::Inside, Scope::Outside].map(|scope| endpoints(state.target(scope, frontend)).concat())
    };
    state.update([(owner("older"), Some(older))]);
    let delta = state.update([(owner("shop"), Some(balanced))]);
    assert_eq!(targets(&state), ["10.244.1.2:8080", ""]);
    assert!(delta.slots[&Slot { scope: Scope::Outside, frontend }].1.is_none());
    state.update([(owner("shop"), None)]);
    assert_eq!(targets(&state), ["10.244.1.9:8080"; 2]);
}

#[test]
fn ports_times_endpoints_are_read_up_to_a_limit() {
    let ports: Vec<Value> = (1..=20_000).map(|n| json!({"name": format!("p{n}"), "port": n})).collect();
    let mut large = slice_of(
        (0..1000).map(|n| json!({"addresses": [format!("10.244.{}.{}", n / 250, n % 250)]})).collect(),
    );
    large.ports = serde_json::from_value(json!(ports)).unwrap();
    let start = test_support::cpu_time();
    let found = rules(json!({"clusterIP": "10.96.0.20", "ports": ports}), &[large]);
    assert!(test_support::cpu_time() - start < std::time::Duration::from_secs(10));
    assert_eq!((found.inside.len(), found.omitted), (100, 19_900));
}

#[test]
fn a_service_cannot_use_a_reserved_address() {
    // With and without endpoints: traffic would be diverted or rejected.
    for slices in [vec![slice(&[("10.244.1.2", "n1", true, true, false)])], vec![]] {
        let taking = service(json!({"clusterIP": "10.96.0.20", "externalIPs": ["192.0.2.1", "192.0.2.2"],
            "ports": [{"port": 6443, "protocol": "TCP"}]}));
        let found = service_rules(&taking, &slices.iter().collect::<Vec<_>>(), &context());
        let taken: Vec<String> = found.inside.keys().map(|f| f.address.to_string()).collect();
        assert!(
            taken.contains(&"192.0.2.2".to_owned()) && !taken.contains(&"192.0.2.1".to_owned()),
            "{taken:?}"
        );
    }
}

#[test]
fn the_overlay_port_of_a_node_is_never_an_endpoint() {
    let slices = [slice(&[("192.0.2.2", "n1", true, true, false), ("10.244.1.2", "n1", true, true, false)])];
    let ports = json!([{"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]);
    let found = rules(json!({"clusterIP": "10.96.0.20", "ports": ports}), &slices);
    for (frontend, target) in &found.inside {
        let Target::Balance(backend) = target else { panic!("{frontend:?}: {target:?}") };
        let expected = if frontend.protocol == Protocol::Udp { 1 } else { 2 };
        assert_eq!(backend.endpoints.len(), expected, "{frontend:?}");
    }
    assert!(found.inside.keys().any(|frontend| frontend.protocol == Protocol::Udp));
}

#[test]
fn local_endpoints_are_counted() {
    let mut state = State::default();
    let local = |name: &str| {
        let pod = IpAddr::from([10, 244, 1, 2]);
        (owner(name), Some(ServiceRules { local_endpoints: [pod].into(), ..ServiceRules::default() }))
    };
    assert_eq!(state.update([local("a")]).new_local.len(), 1);
    assert!(state.update([local("b")]).is_empty());
    assert!(state.update([(owner("a"), None)]).is_empty());
    assert_eq!(state.update([(owner("b"), None)]).old_local.len(), 1);
}

proptest! {
    /// The deltas of any sequence of changes add up to the state.
    #[test]
    fn deltas_add_up_to_the_state(changes in prop::collection::vec((0..3u8, 0..3u8, prop::collection::btree_set(1..6u8, 0..5)), 1..20)) {
        let mut state = State::default();
        let mut kernel = std::collections::BTreeMap::new();
        for (name, port, to) in changes {
            let frontend = tcp("10.96.0.20", u16::from(port) + 1);
            let to: Vec<String> = to.iter().map(|e| format!("10.0.0.{e}:1")).collect();
            let to: Vec<&str> = to.iter().map(String::as_str).collect();
            let rules = (!to.is_empty()).then(|| balancing(frontend, &to));
            let delta = state.update([(owner(&name.to_string()), rules)]);
            for (slot, (old, new)) in delta.slots {
                prop_assert_eq!(kernel.remove(&slot), old);
                kernel.extend(new.map(|n| (slot, n)));
            }
        }
        let full = state.full_delta();
        let expected: std::collections::BTreeMap<_, _> =
            full.slots.into_iter().filter_map(|(slot, (_, new))| Some((slot, new?))).collect();
        prop_assert_eq!(kernel, expected);
    }
}

#[test]
fn stale_udp_flows() {
    let mut state = State::default();
    let udp = |address: &str, port| Frontend { protocol: Protocol::Udp, ..tcp(address, port) };
    state.update([(owner("dns"), Some(balancing(udp("10.96.0.20", 53), &["10.244.1.2:5353"])))]);
    state.update([(owner("game"), Some(balancing(udp(NODE, 30053), &["10.244.1.2:5353"])))]);
    let port = |ip: &str| HostPort {
        protocol: Protocol::Udp,
        host_ip: Some(ip.parse().unwrap()),
        host_port: 54,
        container_port: 5353,
    };
    let host_ports = ["192.0.2.1", "127.0.0.1", "198.51.100.1"].map(port);
    let pod = IpAddr::from([10, 244, 1, 2]);
    state.update([(Owner::Pod("uid".into()), Some(host_port_rules([pod], &host_ports)))]);
    let removed = BTreeSet::from([udp("203.0.113.5", 53)]);
    let filter = StaleFlowFilter {
        state: &state,
        removed: &removed,
        service_ranges: &["10.96.0.0/16".parse().unwrap()],
        dns: Some(address("10.96.0.10:10053")),
        node_addresses: &[IpAddr::from([192, 0, 2, 1])],
    };
    let cases = [
        ("an existing endpoint", "10.96.0.20:53", "10.244.1.2:5353", false),
        ("a deleted endpoint", "10.96.0.20:53", "10.244.1.9:5353", true),
        ("started before there were endpoints", "10.96.0.20:53", "10.96.0.20:53", true),
        ("a deleted service", "10.96.0.99:53", "10.244.1.9:5353", true),
        ("a node port", "192.0.2.1:30053", "10.244.1.2:5353", false),
        ("started before the node port existed", "192.0.2.1:30053", "192.0.2.1:30053", true),
        ("a port of another host", "198.51.100.1:30053", "198.51.100.1:30053", false),
        ("a host port", "192.0.2.1:54", "10.244.1.2:5353", false),
        ("started before the host port existed", "192.0.2.1:54", "192.0.2.1:54", true),
        ("the same on 127.0.0.1", "127.0.0.1:54", "127.0.0.1:54", true),
        ("a host port with the address of another host", "198.51.100.1:54", "198.51.100.1:54", false),
        ("a deleted external address", "203.0.113.5:53", "10.244.1.2:5353", true),
        ("translated by another program", "203.0.113.9:53", "172.17.0.2:53", false),
        ("the cluster DNS", "10.96.0.10:53", "10.96.0.10:10053", false),
        ("started before the cluster DNS was redirected", "10.96.0.10:53", "10.96.0.10:53", true),
    ];
    let client = address("10.244.1.7:4000");
    for (what, to, from, stale) in cases {
        let original = Tuple { protocol: 17, source: client, destination: address(to) };
        let reply = Tuple { protocol: 17, source: address(from), destination: client };
        assert_eq!(filter.is_stale(&flow(original, reply, true)), stale, "{what}");
        let over_tcp = |t: Tuple| Tuple { protocol: 6, ..t };
        assert!(!filter.is_stale(&flow(over_tcp(original), over_tcp(reply), true)), "{what} over TCP");
    }
}
