//! Table tests: DNS queries and their answers.

use std::net::SocketAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::RwLock;
use serde_json::{Value, json};
use test_support::wait;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::entry::entry;
use super::protocol::Sockets;
use super::routes::{NodeDns, Routes};
use super::server::{DnsServer, DnsServerConfig};
use super::zone::{Answer, Zone, ZoneConfig};
use crate::metrics::DnsMetrics;

fn zone() -> Zone {
    let mut zone = Zone::new(ZoneConfig {
        domain: "cluster.local".into(),
        dns_ip: "10.96.0.10".parse().unwrap(),
        own_networks: vec!["10.96.0.0/16".parse().unwrap(), "10.244.0.0/16".parse().unwrap()],
    });
    let mut add = |namespace: &str, name: &str, spec: Value, endpoints: Value| {
        let service: Service = serde_json::from_value(json!({"spec": spec})).unwrap();
        let slice: EndpointSlice = serde_json::from_value(json!({
            "addressType": "IPv4", "endpoints": endpoints,
            "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        }))
        .unwrap();
        zone.set(namespace, name, Some(entry(&service, &[&slice])));
    };
    let port = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    add(
        "default",
        "kubernetes",
        json!({"clusterIP": "10.96.0.1", "ports": [{"name": "https", "port": 443}]}),
        json!([]),
    );
    add(
        "shop",
        "web",
        json!({"clusterIP": "10.96.0.20", "clusterIPs": ["10.96.0.20"], "ports": port}),
        json!([{"addresses": ["10.244.1.5"]}]),
    );
    add(
        "shop",
        "db",
        json!({"clusterIP": "None", "ports": port}),
        json!([
            {"addresses": ["10.244.1.2"], "hostname": "db-0", "conditions": {"ready": true}},
            {"addresses": ["10.244.2.3"], "hostname": "db-1"},
            {"addresses": ["10.244.2.4"], "hostname": "db-2", "conditions": {"ready": false}},
            {"addresses": ["10.244.2.5"]},
        ]),
    );
    add("shop", "empty", json!({"clusterIP": "None"}), json!([]));
    add("shop", "ext", json!({"type": "ExternalName", "externalName": "Example.ORG"}), json!([]));
    add(
        "shop",
        "alias",
        json!({"type": "ExternalName", "externalName": "web.shop.svc.cluster.local"}),
        json!([]),
    );
    add(
        "shop",
        "loop",
        json!({"type": "ExternalName", "externalName": "loop.shop.svc.cluster.local"}),
        json!([]),
    );
    zone
}

fn lookup(zone: &Zone, name: &str, kind: RecordType) -> String {
    match zone.answer(&Name::from_ascii(name).unwrap(), kind) {
        Answer::Records { answers, .. } => {
            answers.iter().map(|r| r.data.to_string()).collect::<Vec<_>>().join(" | ")
        }
        Answer::Cname { target, .. } => format!("CNAME {target}"),
        Answer::NoData => "NODATA".into(),
        Answer::NxDomain => "NXDOMAIN".into(),
        Answer::OutsideZone => "OUTSIDE".into(),
    }
}

#[test]
fn queries_are_answered_from_the_zone() {
    use RecordType::{A, AAAA, CNAME, NS, PTR, SRV, TXT};
    let zone = zone();
    let cases = [
        ("kubernetes.default.svc.cluster.local.", A, "10.96.0.1"),
        ("KUBERNETES.Default.svc.cluster.LOCAL.", A, "10.96.0.1"),
        ("kubernetes.default.svc.cluster.local.", AAAA, "NODATA"),
        ("kubernetes.default.svc.cluster.local.", TXT, "NODATA"),
        (
            "_https._tcp.kubernetes.default.svc.cluster.local.",
            SRV,
            "0 100 443 kubernetes.default.svc.cluster.local.",
        ),
        ("web.shop.svc.cluster.local.", A, "10.96.0.20"),
        ("web.shop.svc.cluster.local.", SRV, "0 100 80 web.shop.svc.cluster.local."),
        ("_http._tcp.web.shop.svc.cluster.local.", SRV, "0 100 80 web.shop.svc.cluster.local."),
        ("_http._tcp.web.shop.svc.cluster.local.", A, "10.96.0.20"),
        ("http.tcp.web.shop.svc.cluster.local.", SRV, "0 100 80 web.shop.svc.cluster.local."),
        ("_http._tcp.db.shop.svc.cluster.local.", A, "10.244.1.2 | 10.244.2.3 | 10.244.2.5"),
        ("db-0.db.shop.svc.cluster.local.", SRV, "0 100 8080 db-0.db.shop.svc.cluster.local."),
        ("_http._udp.web.shop.svc.cluster.local.", SRV, "NXDOMAIN"),
        ("_missing._tcp.web.shop.svc.cluster.local.", SRV, "NXDOMAIN"),
        ("_tcp.web.shop.svc.cluster.local.", A, "NODATA"),
        ("10-244-1-5.web.shop.svc.cluster.local.", A, "10.244.1.5"),
        ("db.shop.svc.cluster.local.", A, "10.244.1.2 | 10.244.2.3 | 10.244.2.5"),
        ("db-0.db.shop.svc.cluster.local.", A, "10.244.1.2"),
        ("db-0.db.shop.svc.cluster.local.", AAAA, "NODATA"),
        ("db-2.db.shop.svc.cluster.local.", A, "NXDOMAIN"),
        ("10-244-2-5.db.shop.svc.cluster.local.", A, "10.244.2.5"),
        (
            "_http._tcp.db.shop.svc.cluster.local.",
            SRV,
            "0 33 8080 10-244-2-5.db.shop.svc.cluster.local. | 0 33 8080 db-0.db.shop.svc.cluster.local. \
             | 0 33 8080 db-1.db.shop.svc.cluster.local.",
        ),
        ("empty.shop.svc.cluster.local.", A, "NXDOMAIN"),
        ("ext.shop.svc.cluster.local.", A, "CNAME example.org."),
        ("ext.shop.svc.cluster.local.", CNAME, "example.org."),
        ("x.ext.shop.svc.cluster.local.", A, "NXDOMAIN"),
        ("alias.shop.svc.cluster.local.", A, "web.shop.svc.cluster.local. | 10.96.0.20"),
        ("missing.shop.svc.cluster.local.", A, "NXDOMAIN"),
        ("web.missing.svc.cluster.local.", A, "NXDOMAIN"),
        ("shop.svc.cluster.local.", A, "NODATA"),
        ("missing.svc.cluster.local.", A, "NXDOMAIN"),
        ("svc.cluster.local.", A, "NODATA"),
        ("cluster.local.", A, "NODATA"),
        ("cluster.local.", NS, "ns.dns.cluster.local."),
        ("ns.dns.cluster.local.", A, "10.96.0.10"),
        ("dns-version.cluster.local.", TXT, "1.1.0"),
        ("missing.cluster.local.", A, "NXDOMAIN"),
        ("example.org.svc.cluster.local.", A, "NXDOMAIN"),
        ("10-244-1-2.shop.pod.cluster.local.", A, "10.244.1.2"),
        ("10-244-1-2.shop.pod.cluster.local.", AAAA, "NODATA"),
        ("missing.shop.pod.cluster.local.", A, "NXDOMAIN"),
        ("20.0.96.10.in-addr.arpa.", PTR, "web.shop.svc.cluster.local."),
        ("2.1.244.10.in-addr.arpa.", PTR, "db-0.db.shop.svc.cluster.local."),
        ("20.0.96.10.in-addr.arpa.", A, "NODATA"),
        ("99.0.96.10.in-addr.arpa.", PTR, "NXDOMAIN"),
        ("8.8.8.8.in-addr.arpa.", PTR, "OUTSIDE"),
        ("example.org.", A, "OUTSIDE"),
        ("notcluster.local.", A, "OUTSIDE"),
    ];
    for (name, kind, expected) in cases {
        assert_eq!(lookup(&zone, name, kind), expected, "{name} {kind}");
    }
    // A CNAME loop ends.
    assert!(lookup(&zone, "loop.shop.svc.cluster.local.", RecordType::A).starts_with("loop.shop"));
}

#[test]
fn removed_services_have_no_records() {
    let mut zone = zone();
    for name in ["web", "db", "empty", "ext", "alias", "loop"] {
        zone.set("shop", name, None);
    }
    for name in ["web.shop.svc.cluster.local.", "shop.svc.cluster.local.", "20.0.96.10.in-addr.arpa."] {
        assert_eq!(lookup(&zone, name, RecordType::PTR), "NXDOMAIN", "{name}");
    }
}

/// Starts a server on the loopback interface whose only upstream is `upstream`.
pub(super) async fn serve(upstream: Vec<SocketAddr>) -> (SocketAddr, CancellationToken) {
    serve_zone(Arc::new(RwLock::new(zone())), watch::channel(true).1, upstream, "").await
}

async fn serve_corefile(text: &str, upstream: Vec<SocketAddr>) -> (SocketAddr, CancellationToken) {
    serve_zone(Arc::new(RwLock::new(zone())), watch::channel(true).1, upstream, text).await
}

async fn serve_zone(
    zone: Arc<RwLock<Zone>>,
    loaded: watch::Receiver<bool>,
    upstream: Vec<SocketAddr>,
    corefile: &str,
) -> (SocketAddr, CancellationToken) {
    // A port that is free for UDP may be in use for TCP; then another one is tried.
    let (listen, server) = loop {
        let probe = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let listen = probe.local_addr().unwrap();
        drop(probe);
        let metrics = DnsMetrics::register(&prometheus::Registry::new()).unwrap();
        let zone = zone.clone();
        let loaded = loaded.clone();
        let upstream = upstream.clone();
        let corefile =
            corefile::Corefile::parse(&[("Corefile".to_owned(), corefile.to_owned())].into()).unwrap();
        let node = NodeDns { upstream, own_ip: "10.96.0.10".parse().unwrap(), metrics: metrics.clone() };
        let routes = watch::channel(Arc::new(Routes::new(corefile, &node))).1;
        let config = DnsServerConfig { zone, loaded, routes, metrics };
        match Sockets::bind(listen).await {
            Ok(sockets) => break (listen, DnsServer::new(&sockets, config).unwrap()),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse),
        }
    };
    let shutdown = CancellationToken::new();
    tokio::spawn(server.run(shutdown.clone()));
    (listen, shutdown)
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

async fn query_udp(server: SocketAddr, message: &Message) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(&message.to_vec().unwrap()).await.unwrap();
    let mut answer = [0; 4096];
    let len = tokio::time::timeout(wait::TIMEOUT, socket.recv(&mut answer)).await.unwrap().unwrap();
    Message::from_vec(&answer[..len]).unwrap()
}

async fn query_tcp(server: SocketAddr, message: &Message) -> Message {
    let mut stream = TcpStream::connect(server).await.unwrap();
    let bytes = message.to_vec().unwrap();
    stream.write_all(&[&(bytes.len() as u16).to_be_bytes()[..], &bytes].concat()).await.unwrap();
    let mut answer = vec![0; usize::from(stream.read_u16().await.unwrap())];
    stream.read_exact(&mut answer).await.unwrap();
    Message::from_vec(&answer).unwrap()
}

#[tokio::test]
async fn the_server_answers_over_udp_and_tcp() {
    let (server, shutdown) = serve(vec![]).await;
    let message = query("web.shop.svc.cluster.local.", RecordType::A);
    let answer = query_udp(server, &message).await;
    assert_eq!((answer.metadata.id, answer.answers.len()), (message.metadata.id, 1));
    assert!(answer.metadata.authoritative && answer.metadata.recursion_available);
    assert_eq!(query_tcp(server, &message).await.answers.len(), 1);

    let negative = query_udp(server, &query("missing.shop.svc.cluster.local.", RecordType::A)).await;
    assert_eq!(negative.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(negative.authorities.len(), 1);
    for refused in [query("example.org.", RecordType::A), query("cluster.local.", RecordType::AXFR)] {
        assert_eq!(query_udp(server, &refused).await.metadata.response_code, ResponseCode::Refused);
    }
    shutdown.cancel();
}

#[tokio::test]
async fn a_large_headless_service_is_truncated_over_udp_and_complete_over_tcp() {
    let endpoints: Vec<Value> =
        (0..3000).map(|n| json!({"addresses": [format!("10.244.{}.{}", n / 256, n % 256)]})).collect();
    let slice = serde_json::from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).unwrap();
    let mut zone = zone();
    zone.set("shop", "many", Some(entry(&Service::default(), &[&slice])));
    let (server, _shutdown) =
        serve_zone(Arc::new(RwLock::new(zone)), watch::channel(true).1, vec![], "").await;
    let mut message = query("many.shop.svc.cluster.local.", RecordType::A);
    // A record has 16 bytes.
    for expected in [29, 252] {
        let answer = query_udp(server, &message).await;
        assert_eq!((answer.metadata.truncation, answer.answers.len()), (true, expected));
        message.edns.get_or_insert_default().set_max_payload(4096);
    }
    assert_eq!(query_tcp(server, &message).await.answers.len(), 3000);
}

#[tokio::test]
async fn unknown_names_wait_until_all_services_are_loaded() {
    let config = ZoneConfig {
        domain: "cluster.local".into(),
        dns_ip: "10.96.0.10".parse().unwrap(),
        own_networks: vec!["10.96.0.0/16".parse().unwrap()],
    };
    let empty = Arc::new(RwLock::new(Zone::new(config)));
    let loaded = watch::Sender::new(false);
    let (server, shutdown) = serve_zone(empty.clone(), loaded.subscribe(), vec![], "").await;
    let web = query("web.shop.svc.cluster.local.", RecordType::A);
    let (answer, ()) = tokio::join!(query_udp(server, &web), async {
        // Other queries are answered meanwhile.
        let own = query_udp(server, &query("ns.dns.cluster.local.", RecordType::A)).await;
        assert_eq!(own.answers.len(), 1);
        *empty.write() = zone();
        loaded.send_replace(true);
    });
    assert_eq!(answer.answers.len(), 1);
    shutdown.cancel();
}

/// Starts a server that answers all queries with the address 203.0.113.`last`.
async fn upstream(last: u8) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok((len, client)) = socket.recv_from(&mut buffer).await {
            let query = Message::from_vec(&buffer[..len]).unwrap();
            let name = query.queries[0].name().clone();
            let data = hickory_proto::rr::RData::A(std::net::Ipv4Addr::new(203, 0, 113, last).into());
            let mut answer = query.into_response();
            answer.add_answer(hickory_proto::rr::Record::from_rdata(name, 60, data));
            socket.send_to(&answer.to_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn a_corefile_chooses_the_source_of_answers() {
    use RecordType::{A, AAAA, PTR};
    let node = upstream(1).await;
    let stub = upstream(2).await;
    let text = format!(
        r#"org {{
            rewrite name suffix .shop.org .shop.svc.cluster.local
            rewrite name moved.org example.org
            template IN AAAA v4.org
            template ANY ANY blocked.org {{
                rcode NXDOMAIN
            }}
            template IN A alias.org {{
                answer "{{{{ .Name }}}} 60 IN CNAME printer.lan"
            }}
            forward example.org {stub} {{
                except www.example.org
            }}
            forward . /etc/resolv.conf
        }}
        lan 192.0.2.0/24 {{
            hosts {{
                192.0.2.7 printer.lan
            }}
            forward . {stub}
        }}
        old.cluster.local {{
            forward . {stub}
        }}
        self {{
            forward . 10.96.0.10
        }}"#
    );
    let (server, shutdown) = serve_corefile(&text, vec![node]).await;
    for (name, kind, expected) in [
        ("example.com.", A, "NoError 203.0.113.1"),
        ("example.org.", A, "NoError 203.0.113.2"),
        ("www.example.org.", A, "NoError 203.0.113.1"),
        ("Moved.org.", A, "NoError 203.0.113.2"),
        ("web.shop.org.", A, "NoError 10.96.0.20"),
        ("missing.shop.org.", A, "NXDomain"),
        ("ext.shop.svc.cluster.local.", A, "NoError example.org. 203.0.113.2"),
        ("a.old.cluster.local.", A, "NoError 203.0.113.2"),
        ("a.new.cluster.local.", A, "NXDomain"),
        ("a.v4.org.", AAAA, "NoError"),
        ("a.v4.org.", A, "NoError 203.0.113.1"),
        ("a.blocked.org.", A, "NXDomain"),
        ("a.alias.org.", A, "NoError printer.lan. 192.0.2.7"),
        ("printer.lan.", AAAA, "NoError"),
        ("7.2.0.192.in-addr.arpa.", PTR, "NoError printer.lan."),
        ("other.lan.", A, "ServFail"),
        ("a.self.", A, "Refused"),
    ] {
        let answer = query_udp(server, &query(name, kind)).await;
        let data: String = answer.answers.iter().flat_map(|r| [" ".to_owned(), r.data.to_string()]).collect();
        assert_eq!(format!("{:?}{data}", answer.metadata.response_code), expected, "{name} {kind}");
        assert!(answer.answers.first().is_none_or(|record| record.name.to_ascii() == name), "{answer}");
    }
    shutdown.cancel();
}

#[tokio::test]
async fn a_query_that_comes_back_is_not_forwarded_again() {
    let relay = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, shutdown) = serve(vec![relay.local_addr().unwrap()]).await;
    let looping = query("example.org.", RecordType::A);
    let mut rounds = 0;
    let send_back = async {
        let mut buffer = [0; 4096];
        while let Ok((len, from)) = relay.recv_from(&mut buffer).await {
            if from != server {
                rounds += 1;
                relay.send_to(&buffer[..len], server).await.unwrap();
            }
        }
    };
    tokio::select! {
        answer = query_udp(server, &looping) => assert_eq!(answer.metadata.response_code, ResponseCode::ServFail),
        () = send_back => panic!("cannot receive"),
    }
    assert!((1..=3).contains(&rounds), "only the retries of the first query: {rounds}");
    shutdown.cancel();
}

#[tokio::test]
async fn external_names_are_forwarded_and_cnames_resolved() {
    let address = upstream(9).await;
    let (server, shutdown) = serve(vec![address]).await;
    let answer = query_udp(server, &query("example.org.", RecordType::A)).await;
    assert_eq!(answer.answers[0].data.to_string(), "203.0.113.9");
    let cname = query_udp(server, &query("ext.shop.svc.cluster.local.", RecordType::A)).await;
    let data: Vec<String> = cname.answers.iter().map(|r| r.data.to_string()).collect();
    assert_eq!(data, ["example.org.", "203.0.113.9"]);
    shutdown.cancel();
}

#[tokio::test]
async fn lost_packets_are_sent_again_and_responses_cached() {
    let upstream = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = upstream.local_addr().unwrap();
    let received = Arc::new(std::sync::atomic::AtomicU16::new(0));
    let count = received.clone();
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        while let Ok((len, client)) = upstream.recv_from(&mut buffer).await {
            if count.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0 {
                continue;
            }
            let query = Message::from_vec(&buffer[..len]).unwrap();
            let name = query.queries[0].name().clone();
            let mut answer = query.into_response();
            for last in 1..=20 {
                let data = hickory_proto::rr::RData::A(std::net::Ipv4Addr::new(203, 0, 113, last).into());
                answer.add_answer(hickory_proto::rr::Record::from_rdata(name.clone(), 60, data));
            }
            upstream.send_to(&answer.to_vec().unwrap(), client).await.unwrap();
        }
    });
    let (server, shutdown) = serve(vec![address]).await;
    let mut first_addresses = std::collections::BTreeSet::new();
    for _ in 0..20 {
        let answer = query_udp(server, &query("example.org.", RecordType::A)).await;
        assert_eq!(answer.answers.len(), 20);
        first_addresses.insert(answer.answers[0].data.to_string());
    }
    assert!(first_addresses.len() > 1, "addresses in a random order: {first_addresses:?}");
    assert_eq!(received.load(std::sync::atomic::Ordering::SeqCst), 2);
    shutdown.cancel();
}

#[tokio::test]
async fn forwarded_queries_are_limited_per_client() {
    const QUERIES: u16 = 1200;
    let upstream = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = upstream.local_addr().unwrap();
    let forwarded = Arc::new(std::sync::atomic::AtomicU16::new(0));
    let count = forwarded.clone();
    tokio::spawn(async move {
        // The upstream does not answer.
        while upstream.recv(&mut [0; 4096]).await.is_ok() {
            count.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        }
    });
    let (server, shutdown) = serve(vec![address]).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(server).await.unwrap();
    for id in 0..QUERIES {
        let mut message = query("example.org.", RecordType::A);
        message.metadata.id = id;
        client.send(&message.to_vec().unwrap()).await.unwrap();
        // The server runs on this thread, too: yielding lets it read each query before the socket buffer is
        // full.
        tokio::task::yield_now().await;
    }
    let own = query_udp(server, &query("web.shop.svc.cluster.local.", RecordType::A)).await;
    assert_eq!(own.answers.len(), 1);
    let mut answer = [0; 4096];
    let len = tokio::time::timeout(wait::TIMEOUT, client.recv(&mut answer)).await.unwrap().unwrap();
    let refused = Message::from_vec(&answer[..len]).unwrap();
    assert_eq!(refused.metadata.response_code, ResponseCode::ServFail);
    assert!(forwarded.load(std::sync::atomic::Ordering::SeqCst) < QUERIES);
    shutdown.cancel();
}

#[tokio::test]
async fn an_unresponsive_upstream_delays_only_forwarded_queries() {
    // Bound, but never answers.
    let unresponsive = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let closed: SocketAddr = {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.local_addr().unwrap()
    };
    let (server, shutdown) = serve(vec![unresponsive.local_addr().unwrap(), closed]).await;
    let forwarded = query("example.org.", RecordType::A);
    let mut forwarded = std::pin::pin!(query_udp(server, &forwarded));
    let own = query("web.shop.svc.cluster.local.", RecordType::A);
    let asked = async {
        unresponsive.recv(&mut [0; 4096]).await.unwrap();
        query_udp(server, &own).await
    };
    tokio::select! {
        _ = &mut forwarded => panic!("the query for a name of the cluster has waited for the forwarded one"),
        answer = asked => assert_eq!(answer.answers.len(), 1),
    }
    assert_eq!(forwarded.await.metadata.response_code, ResponseCode::ServFail);
    shutdown.cancel();
}

#[tokio::test]
async fn malformed_queries_are_rejected_and_responses_ignored() {
    let (server, _shutdown) = serve(vec![]).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut response = query("web.shop.svc.cluster.local.", RecordType::A).to_vec().unwrap();
    response[2] |= 0x80;
    for datagram in [&response[..], &[1, 2, 3], &[0, 7, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 9]] {
        socket.send_to(datagram, server).await.unwrap();
    }
    let mut buffer = [0; 512];
    let len = socket.recv(&mut buffer).await.unwrap();
    let first = Message::from_vec(&buffer[..len]).unwrap().metadata;
    assert_eq!((first.id, first.response_code), (7, ResponseCode::FormErr));
}
