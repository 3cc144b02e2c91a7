//! One trace from the request for a Deployment to its running container. The test is the OTLP receiver.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::sync::mpsc::{Sender, channel};
use std::time::Instant;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::json;

use crate::cluster::support::local::Cluster;
use test_support::wait::TIMEOUT;

/// Address of the receiver, on node-1.
pub const RECEIVER: &str = "10.200.0.101:4318";

fn receive(stream: TcpStream, spans: &Sender<Span>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head: Vec<String> =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        assert!(head.first()?.starts_with("POST /v1/traces "), "{head:?}");
        let mut body =
            vec![0; head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?];
        reader.read_exact(&mut body).ok()?;
        let request = ExportTraceServiceRequest::decode(&body[..]).expect("an OTLP request");
        let mut all =
            request.resource_spans.into_iter().flat_map(|own| own.scope_spans).flat_map(|own| own.spans);
        all.try_for_each(|span| spans.send(span).ok())?;
        reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").ok()?;
    }
}

fn listen(cluster: &Cluster) -> TcpListener {
    let namespace = std::fs::File::open(cluster.netns("node-1")).expect("the node has a network");
    let bind = move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .expect("the thread enters it");
        TcpListener::bind(RECEIVER).expect("the port is free")
    };
    std::thread::spawn(bind).join().expect("no panic")
}

/// Sends the request through `kubectl proxy`, which passes headers on.
fn create_deployment(cluster: &Cluster) {
    let proxy = cluster.k_follow("proxy --port=0");
    let line = proxy.wait_for(|line| line.starts_with("Starting to serve on "));
    let template = json!({"metadata": {"labels": {"app": "traced"}}, "spec": {"containers": [{"name": "c", "image": "trireme/pause"}]}});
    let body = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "traced"},
        "spec": {"selector": {"matchLabels": {"app": "traced"}}, "template": template}})
    .to_string();
    let trace = "ab".repeat(16);
    let span = "cd".repeat(8);
    let length = body.len();
    let mut stream =
        TcpStream::connect(line.rsplit(' ').next().expect("an address")).expect("the proxy listens");
    write!(
        stream,
        "POST /apis/apps/v1/namespaces/default/deployments HTTP/1.0\r\nHost: localhost\r\ntraceparent: 00-{trace}-{span}-01\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .expect("the proxy reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.contains("201 Created"), "{response}");
}

pub fn from_request_to_container(cluster: &Cluster) {
    let (listener, (sender, spans)) = (listen(cluster), channel());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let sender = sender.clone();
            std::thread::spawn(move || receive(stream, &sender));
        }
    });
    create_deployment(cluster);
    let children = [
        "create replicasets",
        "create pods",
        "create pods/binding",
        "CreateSandbox",
        "EnsureImage",
        "StartContainer",
    ];
    let deadline = Instant::now() + TIMEOUT;
    let mut found = BTreeMap::new();
    while !children.iter().chain(&["create deployments"]).all(|name| found.contains_key(*name)) {
        let span = spans.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        let span = span.unwrap_or_else(|_| panic!("only these spans: {:?}", found.keys()));
        assert_eq!(span.trace_id, [0xab; 16], "no other request is sampled: {}", span.name);
        found.insert(span.name.clone(), span);
    }
    let request = &found["create deployments"];
    assert_eq!(request.parent_span_id, [0xcd; 8]);
    for name in children {
        assert_eq!(found[name].parent_span_id, request.span_id, "{name}");
    }
    cluster.k("delete deployment traced --cascade=foreground");
}
