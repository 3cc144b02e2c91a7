//! Tests without a cluster: the pool of load balancers is the loopback address.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::budget::Budgets;
use super::options::Options;
use super::plan::{Destination, NAMESPACE_PORTS_MAX, PORTS_MAX, PortKey, ServiceName, plan};
use super::records::{HOST_PORTS, Record, Records};
use super::table::PortTable;
use crate::balancer::namespace::Namespace;

const INGRESS: &str = "kube-system/trireme-ingress";

fn options() -> Options {
    let pool = ["127.0.0.1", "::1"].map(|text| text.parse::<std::net::IpAddr>().unwrap().into());
    Options { pool: pool.to_vec(), ..Options::default() }
}

fn key(service: &str, port: u16, is_udp: bool) -> PortKey {
    let (namespace, name) = service.split_once('/').unwrap();
    PortKey { service: ServiceName { namespace: namespace.into(), name: name.into() }, port, is_udp }
}

fn service(name: &str, address: &str, ports: u16) -> Arc<Service> {
    let ports: Vec<_> = (1..=ports).map(|port| json!({"port": port})).collect();
    let spec = json!({"type": "LoadBalancer", "ports": ports, "loadBalancerSourceRanges": ["192.0.2.0/24"]});
    let status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
    serde_json::from_value(json!({"metadata": key(name, 0, false).service, "spec": spec, "status": status}))
        .unwrap()
}

#[test]
fn only_addresses_of_the_pool_are_published_to_allowed_clients() {
    let (wanted, _) =
        plan(&[service("a/outside", "192.0.2.1", 1), service("a/inside", "::1", 1)], &options());
    let [(found, destination)] = &wanted[..] else { panic!("{wanted:?}") };
    assert_eq!(*found, key("a/inside", 1, false));
    for (client, expected) in [("127.0.0.1", true), ("::ffff:192.0.2.7", true), ("198.51.100.1", false)] {
        assert_eq!(destination.admits(client.parse().unwrap()), expected, "{client}");
    }
}

#[test]
fn a_namespace_cannot_take_all_ports_or_connections() {
    let mut services: Vec<_> = (0..5).map(|n| service(&format!("n{n}/many"), "::1", 300)).collect();
    services.push(service(INGRESS, "::1", 2));
    let (wanted, warnings) = plan(&services, &options());
    let count = |name: &str| wanted.iter().filter(|(key, _)| key.service.namespace == name).count();
    assert_eq!(
        [wanted.len(), count("n0"), count("kube-system"), warnings.len()],
        [PORTS_MAX, NAMESPACE_PORTS_MAX, 2, 5]
    );
    let mut budgets = Budgets::new(4);
    let taken = ["a", "a", "b", "c", "d", "e"].map(|name| budgets.for_namespace(name).take());
    assert_eq!(taken.each_ref().map(Option::is_some), [true, false, true, true, true, false]);
    drop(taken);
    assert!(budgets.for_namespace("a").take().is_some());
}

#[test]
fn host_ports_are_predictable_and_kept_for_their_service() {
    let mut records = Records::default();
    records.insert(Record { key: key("a/deleted", 80, false), host_port: 18082, destination: None });
    for (key, expected) in [
        (key(INGRESS, 80, false), [18080, 18081]),
        (key(INGRESS, 443, false), [443, 18443]),
        (key("a/deleted", 80, false), [18082, 18081]),
        (key("a/new", 80, false), [18081, 18083]),
        (key("a/new", 6443, false), [18444, 18445]),
        (key("a/new", 64999, true), [18999, 18000]),
    ] {
        let candidates = records.candidates(&key, &Options { https_port: Some(443), ..options() });
        assert_eq!(candidates[..2], expected, "{key:?}");
    }
}

#[tokio::test]
async fn recorded_ports_are_relayed_without_the_api_and_a_busy_one_is_replaced() {
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let busy =
        HOST_PORTS.rev().find_map(|port| std::net::TcpListener::bind(("127.0.0.1", port)).ok()).unwrap();
    let host_port = busy.local_addr().unwrap().port();
    let wanted = [("a/tcp", tcp.local_addr().unwrap(), false), ("a/udp", udp.local_addr().unwrap(), true)]
        .map(|(name, to, is_udp)| {
            (key(name, to.port(), is_udp), Destination { address: to.ip(), sources: None })
        });
    let ports = wanted.clone().map(|(key, to)| Record { key, host_port, destination: Some(to) }).to_vec();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ports.json");
    std::fs::write(&file, json!(Records { ports }).to_string()).unwrap();
    let mut table =
        PortTable::restore(file.clone(), options(), Arc::new(Namespace::enter(None).unwrap())).await;
    let hosts: Vec<_> = table.published().into_values().map(|ports| ports[0].host).collect();
    let exchange = async {
        let mut client = TcpStream::connect(hosts[0]).await.unwrap();
        let (mut server, _) = tcp.accept().await.unwrap();
        // An unchanged port keeps its connections.
        assert_eq!(table.apply(&wanted).await.0[0].reason, "HostPortUnavailable");
        server.write_u8(1).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 1);
        for length in [1, 9000] {
            let sender = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let mut datagram = vec![0_u8; 10_000];
            sender.send_to(&datagram[..length], hosts[1]).await.unwrap();
            let (received, from) = udp.recv_from(&mut datagram).await.unwrap();
            udp.send_to(&datagram[..received], from).await.unwrap();
            assert_eq!(sender.recv_from(&mut datagram).await.unwrap(), (length, hosts[1]));
        }
        table.apply(&[]).await;
        assert!(client.read_u8().await.is_err());
    };
    tokio::time::timeout(test_support::wait::TIMEOUT, exchange).await.unwrap();
    let kept = Records::read(&file).unwrap().ports.remove(0);
    assert_eq!((kept.host_port, kept.destination), (hosts[0].port(), None));
}
