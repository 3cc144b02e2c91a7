//! Kubelet API of the agent: logs, exec over WebSocket and SPDY, port forwarding, metrics, authorization.

use std::sync::Arc;
use std::time::Duration;

use agent::server::sessions::spdy_protocol::frame::{Codec, Frame};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::{WebSocketStream, client_async};

use crate::support::{Node, POD_IP, eventually, shell};

async fn connect(node: &Node, with_certificate: bool) -> TlsStream<TcpStream> {
    connect_with_alpn(node, with_certificate, Vec::new()).await
}

async fn connect_with_alpn(
    node: &Node,
    with_certificate: bool,
    protocols: Vec<Vec<u8>>,
) -> TlsStream<TcpStream> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(node.ca_pem.as_bytes()).unwrap()).unwrap();
    let provider = https::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let mut config = if with_certificate {
        let cert = CertificateDer::from_pem_slice(node.client_pem.0.as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(node.client_pem.1.as_bytes()).unwrap();
        builder.with_client_auth_cert(vec![cert], key).unwrap()
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = protocols;
    let tcp = TcpStream::connect(("127.0.0.1", node.port)).await.unwrap();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap()
}

/// Sends a GET request. Returns status code and body.
async fn get(node: &Node, path: &str, with_certificate: bool) -> (u16, String) {
    ask(node, "GET", path, with_certificate).await
}

/// Returns the response to a GET as soon as it contains `part`, such as a value that is measured in the background.
pub async fn get_with(node: &Node, path: &str, part: &str) -> String {
    test_support::wait::until_async(part, async || {
        test_support::wait::check(get(node, path, true).await.1, |text| text.contains(part))
    })
    .await
}

/// Same as [`get`], with another method.
pub async fn ask(node: &Node, method: &str, path: &str, with_certificate: bool) -> (u16, String) {
    ask_with_body(node, method, path, with_certificate, "").await
}

pub async fn ask_with_body(
    node: &Node,
    method: &str,
    path: &str,
    with_certificate: bool,
    body: &str,
) -> (u16, String) {
    let mut stream = connect(node, with_certificate).await;
    let request =
        format!("{method} {path} HTTP/1.0\r\nHost: n1\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    // The server closes without a TLS close_notify.
    let _ = stream.read_to_end(&mut answer).await;
    let text = String::from_utf8(answer).unwrap();
    let status = text.split(' ').nth(1).unwrap().parse().unwrap();
    (status, text.split_once("\r\n\r\n").unwrap().1.to_owned())
}

async fn socket(node: &Node, path: &str, protocol: &str) -> WebSocketStream<TlsStream<TcpStream>> {
    let mut request = format!("wss://127.0.0.1{path}").into_client_request().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", protocol.parse().unwrap());
    let (socket, answer) = client_async(request, connect(node, true).await).await.unwrap();
    assert_eq!(answer.headers()["sec-websocket-protocol"], protocol);
    socket
}

fn binary(channel: u8, data: &[u8]) -> Message {
    Message::Binary([&[channel], data].concat().into())
}

/// Returns the data of the first four channels until the server closes.
async fn drain(mut socket: WebSocketStream<TlsStream<TcpStream>>) -> [String; 4] {
    let mut channels: [Vec<u8>; 4] = Default::default();
    while let Some(Ok(message)) = socket.next().await {
        if let Message::Binary(data) = message {
            channels[usize::from(data[0])].extend_from_slice(&data[1..]);
        }
    }
    channels.map(|c| String::from_utf8(c).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_exec_attach_and_port_forward() {
    let node = Node::start("serve").await;
    let script = "echo one; echo two >&2; while :; do echo pong | nc -l -p 8080; done";
    let path = node.bind("p", json!({"containers": [shell("a", script)]}));
    node.ready(&path).await;
    logs(&node).await;
    websocket(&node).await;
    spdy(&node).await;
    port(&node).await;
    port_over_websocket(&node).await;
    dial(&node).await;
    assert_eq!(get(&node, "/healthz", true).await, (200, "ok".into()));
    assert_eq!(ask(&node, "HEAD", "/healthz", true).await, (200, String::new()));
    assert_eq!(get(&node, "/healthz", false).await.0, 401);
    assert_eq!(get(&node, "/pods", false).await.0, 401);
    let (status, pods) = get(&node, "/pods", true).await;
    assert!(status == 200 && pods.contains("containerd://"), "{pods}");
    assert!(get(&node, "/metrics", true).await.1.contains("kubelet_running_pods 1"));
    assert!(
        get(&node, "/metrics/resource", true)
            .await
            .1
            .contains("container_memory_working_set_bytes{container=\"a\"")
    );
    numbers(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn head_over_http2_has_no_body() {
    let node = Node::start("head").await;
    let stream = TokioIo::new(connect_with_alpn(&node, true, vec![b"h2".to_vec()]).await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::head("https://n1/healthz").body(Empty::<Bytes>::new()).unwrap();
    let response = sender.send_request(request).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn terminated_containers_are_counted() {
    let node = Node::start("counted").await;
    let path =
        node.bind("p", json!({"restartPolicy": "Never", "containers": [shell("a", "exec sleep 1000")]}));
    node.kill(&node.ready(&path).await);
    node.api.wait(&path, |p| crate::support::phase(p) == "Failed").await;
    let (_, metrics) = get(&node, "/metrics", true).await;
    let expected =
        r#"kubelet_terminated_containers_total{container_type="container",exit_code="137",reason="Error"} 1"#;
    assert!(metrics.lines().any(|line| line == expected), "{metrics}");
}

/// Metrics and statistics that dashboards, autoscalers and `kubectl top` read.
async fn numbers(node: &Node) {
    let summary = get_with(node, "/stats/summary", "ephemeral-storage").await;
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!(summary["node"]["nodeName"], "n1");
    let runtime = &summary["node"]["runtime"];
    assert_eq!(runtime["containerFs"]["usedBytes"], runtime["imageFs"]["usedBytes"]);
    let pod = summary["pods"].as_array().unwrap().iter().find(|p| p["podRef"]["name"] == "p").unwrap();
    for path in [
        "/cpu/usageNanoCores",
        "/memory/workingSetBytes",
        "/ephemeral-storage/usedBytes",
        "/process_stats/process_count",
    ] {
        assert!(pod.pointer(path).is_some_and(|v| v.as_u64() > Some(0)), "{path}: {pod}");
    }
    assert!(pod["containers"][0]["logs"]["usedBytes"].as_u64() > Some(0), "{pod}");
    let (_, brief) = get(node, "/stats/summary?only_cpu_and_memory=true", true).await;
    assert!(brief.contains("workingSetBytes") && !brief.contains("ephemeral-storage"), "{brief}");
    let (status, cadvisor) = get(node, "/metrics/cadvisor", true).await;
    assert_eq!(status, 200);
    let labels = |rest: &str| format!("{rest},id=\"");
    for start in [
        labels("container_cpu_usage_seconds_total{container=\"a\",cpu=\"total\""),
        labels("container_memory_working_set_bytes{container=\"a\""),
        "container_spec_memory_limit_bytes{container=\"\"".to_owned(),
        "machine_cpu_cores{boot_id=\"".to_owned(),
    ] {
        assert!(cadvisor.contains(&start), "{start}\n{cadvisor}");
    }
    assert!(cadvisor.contains("image=\"busybox\""), "{cadvisor}");
    let (_, running) = get(node, "/runningpods/", true).await;
    let running: Value = serde_json::from_str(&running).unwrap();
    let names: Vec<&Value> =
        running["items"].as_array().unwrap().iter().map(|p| &p["metadata"]["name"]).collect();
    assert!(names.contains(&&json!("p")), "{names:?}");
    let config = get(node, "/configz", true).await.1;
    for setting in [r#""maxPods":110"#, r#""cpuCFSQuota":true"#, r#""maxContainerRestartPeriod":"5m0s""#] {
        assert!(config.contains(setting), "{config}");
    }
    assert_eq!(get(node, "/metrics/nothing", true).await.0, 404);
}

async fn logs(node: &Node) {
    // Ready means that the container runs, not that its first output is in the log file.
    let written = || {
        let text = std::fs::read_to_string(node.dir.join("logs/ns_p_uid-p/a/0.log"));
        text.is_ok_and(|t| t.lines().count() == 2)
    };
    eventually("both lines are written", written).await;
    assert_eq!(get(node, "/containerLogs/ns/p/a", true).await, (200, "one\ntwo\n".into()));
    assert_eq!(get(node, "/containerLogs/ns/p/a?tailLines=1", true).await.1, "two\n");
    assert_eq!(get(node, "/containerLogs/ns/p/a?previous=true", true).await.0, 400);
    let script = "until test -e /go; do sleep 0.05; done; sleep 0.3; echo end";
    let path = node.bind("short", json!({"restartPolicy": "Never", "containers": [shell("a", script)]}));
    node.exec(&node.ready(&path).await, "touch /go").await;
    let followed = get(node, "/containerLogs/ns/short/a?follow=true", true).await;
    assert_eq!(followed, (200, "end\n".into()), "a follower ends with the container, and misses nothing");
}

async fn websocket(node: &Node) {
    let path = "/exec/ns/p/a?input=1&output=1&error=1&command=sh&command=-c&command=cat;echo%20err%20%3E%262;exit%207";
    let mut exec = socket(node, path, "v5.channel.k8s.io").await;
    exec.send(binary(0, b"typed\n")).await.unwrap();
    exec.send(binary(255, &[0])).await.unwrap();
    let [_, stdout, stderr, error] = drain(exec).await;
    assert_eq!((stdout.as_str(), stderr.as_str()), ("typed\n", "err\n"));
    let status: Value = serde_json::from_str(&error).unwrap();
    assert_eq!(status["details"]["causes"][0]["message"], "7");
    let exec = socket(
        node,
        "/exec/ns/p/a?output=1&tty=1&command=sh&command=-c&command=test%20-t%200%20%26%26%20echo%20tty",
        "v4.channel.k8s.io",
    )
    .await;
    let [_, stdout, _, error] = drain(exec).await;
    assert_eq!(stdout, "tty\r\n", "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_stdin_once_the_end_of_the_input_ends_only_the_session() {
    let node = Node::start("attach").await;
    let mut reader = shell("a", "while read line; do echo got $line; done; echo closed; sleep 1000");
    reader["stdin"] = json!(true);
    node.ready(&node.bind("reader", json!({"containers": [reader]}))).await;
    for text in ["one", "two"] {
        let mut client = socket(&node, "/attach/ns/reader/a?input=1&output=1", "v5.channel.k8s.io").await;
        client.send(binary(0, format!("{text}\n").as_bytes())).await.unwrap();
        while client.next().await.unwrap().unwrap() != binary(1, format!("got {text}\n").as_bytes()) {}
        client.send(binary(255, &[0])).await.unwrap();
        let [_, stdout, _, status] = drain(client).await;
        assert_eq!(stdout, "", "the container's input stays open");
        assert!(status.contains("Success"), "{status}");
    }
}

/// Minimal client of the older protocol.
struct Spdy {
    stream: TlsStream<TcpStream>,
    codec: (Codec, Codec),
    buffer: BytesMut,
}

impl Spdy {
    async fn open(node: &Node, path: &str, protocol: &str) -> Spdy {
        let mut stream = connect(node, true).await;
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
             X-Stream-Protocol-Version: {protocol}\r\nContent-Length: 0\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut buffer = BytesMut::new();
        let end = loop {
            if let Some(at) = buffer.windows(4).position(|w| w == b"\r\n\r\n") {
                break at + 4;
            }
            assert_ne!(stream.read_buf(&mut buffer).await.unwrap(), 0);
        };
        let head = buffer.split_to(end);
        assert!(head.starts_with(b"HTTP/1.1 101"), "{head:?}");
        Spdy { stream, codec: Default::default(), buffer }
    }

    async fn send(&mut self, frame: Frame) {
        let mut out = BytesMut::new();
        self.codec.0.encode(&frame, &mut out);
        self.stream.write_all(&out).await.unwrap();
    }

    async fn syn(&mut self, stream: u32, headers: &[(&str, &str)]) {
        let headers = headers.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
        self.send(Frame::SynStream { stream, fin: false, headers }).await;
    }

    /// Returns the data of `stream` until it ends.
    async fn until_fin(&mut self, wanted: u32) -> Vec<(u32, Bytes)> {
        let mut got = Vec::new();
        loop {
            while let Some(frame) = self.codec.1.decode(&mut self.buffer).unwrap() {
                if let Frame::Data { stream, fin, data } = frame {
                    got.push((stream, data));
                    if fin && stream == wanted {
                        return got;
                    }
                }
            }
            assert_ne!(self.stream.read_buf(&mut self.buffer).await.unwrap(), 0, "{got:?}");
        }
    }
}

fn text(got: &[(u32, Bytes)], stream: u32) -> String {
    got.iter().filter(|(s, _)| *s == stream).map(|(_, d)| String::from_utf8_lossy(d)).collect()
}

async fn spdy(node: &Node) {
    let path = "/exec/ns/p/a?output=1&error=1&command=sh&command=-c&command=echo%20out;exit%203";
    let mut client = Spdy::open(node, path, "v4.channel.k8s.io").await;
    for (id, kind) in [(1, "error"), (3, "stdout"), (5, "stderr")] {
        client.syn(id, &[("streamtype", kind)]).await;
    }
    let got = client.until_fin(1).await;
    assert_eq!(text(&got, 3), "out\n");
    assert!(text(&got, 1).contains("\"ExitCode\""), "{got:?}");
}

async fn port(node: &Node) {
    let mut client = Spdy::open(node, "/portForward/ns/p", "portforward.k8s.io").await;
    for (id, kind) in [(1, "error"), (3, "data")] {
        client.syn(id, &[("streamtype", kind), ("port", "8080"), ("requestid", "0")]).await;
    }
    assert_eq!(text(&client.until_fin(3).await, 3), "pong\n");
    for (id, kind) in [(5, "error"), (7, "data")] {
        client.syn(id, &[("streamtype", kind), ("port", "9"), ("requestid", "1")]).await;
    }
    let refused = text(&client.until_fin(5).await, 5);
    assert!(refused.contains("onnection refused"), "{refused}");
}

async fn port_over_websocket(node: &Node) {
    let base64 = ["0kB8=", "1kB8=", "0cG9uZwo="].map(Message::text);
    let raw = [binary(0, &8080_u16.to_le_bytes()), binary(1, &8080_u16.to_le_bytes()), binary(0, b"pong\n")];
    for (protocol, expected) in
        [("", &raw), ("v4.channel.k8s.io", &raw), ("v4.base64.channel.k8s.io", &base64)]
    {
        // The pod listens again after each connection.
        test_support::wait::until_async(protocol, async || {
            let path = "/portForward/ns/p?ports=8080";
            let socket = match protocol {
                "" => client_async(format!("wss://n1{path}"), connect(node, true).await).await.unwrap().0,
                _ => socket(node, path, protocol).await,
            };
            let received: Vec<_> = socket.take(3).map(Result::unwrap).collect().await;
            test_support::wait::check(received, |received| received == expected)
        })
        .await;
    }
}

/// An API server can connect to the addresses of the pod and the node through the agent, and to no others.
async fn dial(node: &Node) {
    let pod = TcpListener::bind((POD_IP, 0)).await.unwrap();
    let port = pod.local_addr().unwrap().port();
    let ask = async |place: String| {
        let mut stream = connect(node, true).await;
        let request =
            format!("GET /dial/{place} HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        (stream, String::from_utf8(head).unwrap())
    };
    let (mut stream, head) = ask(format!("{POD_IP}/{port}")).await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    stream.write_all(b"ping").await.unwrap();
    let (mut inside, _) = pod.accept().await.unwrap();
    let mut got = [0; 4];
    inside.read_exact(&mut got).await.unwrap();
    assert_eq!(&got, b"ping");
    drop((pod, inside));
    let (_, head) = ask(format!("{POD_IP}/{port}")).await;
    assert!(head.starts_with("HTTP/1.1 502") && head.contains("trireme-errno: 111"), "{head}");
    let (_, head) = ask(format!("127.0.0.1/{}", node.port)).await;
    assert!(head.starts_with("HTTP/1.1 101"), "the node's own address: {head}");
    let (_, head) = ask(format!("127.0.0.2/{}", node.port)).await;
    assert!(head.starts_with("HTTP/1.1 404"), "another address: {head}");
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_close_when_the_client_ca_is_removed() {
    let node = Node::start("distrust").await;
    node.ready(&node.bind("p", json!({"containers": [shell("a", "sleep 1000")]}))).await;
    let path = "/exec/ns/p/a?input=1&output=1&command=cat";
    let mut exec = socket(&node, path, "v5.channel.k8s.io").await;
    exec.send(binary(0, b"typed\n")).await.unwrap();
    while exec.next().await.unwrap().unwrap() != binary(1, b"typed\n") {}
    let mut idle = connect(&node, true).await;
    node.distrust_clients();
    let cut = async {
        let [_, stdout, _, status] = drain(exec).await;
        assert_eq!((stdout.as_str(), status.as_str()), ("", ""), "cut off in the middle");
        // The connection may end without a close_notify.
        let _ = idle.read_to_end(&mut Vec::new()).await;
    };
    tokio::time::timeout(Duration::from_secs(30), cut).await.expect("both connections end");
}
