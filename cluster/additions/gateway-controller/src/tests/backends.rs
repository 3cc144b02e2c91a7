//! What Ingresses do between clients and backends: fallbacks, retries, headers, compression and HTTP/2.

use super::{
    lab::{Backend, Proxy, assert_parts, head, key_pair, read_until, send, send_raw, with_backends},
    objects::{Objects, ingress, site, with},
};
use bytes::Bytes;
use gateway::proxy::socket::Stream;
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use std::{collections::BTreeSet, convert::Infallible, io::Read};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

const ROOT: (&str, &str) = ("Prefix", "/");

#[tokio::test]
async fn requests_reach_a_backend_with_endpoints() {
    let canary = [("canary", "true"), ("canary-weight", "100"), ("canary-by-header", "x-new")];
    let objects = Objects::new("").service("empty", "TCP", &[]).and([
        site(
            "main",
            &[
                ("rewrite-target", "/"),
                ("server-alias", "alias.test, *.wild.test"),
                ("from-to-www-redirect", "true"),
            ],
        ),
        ingress("canary", "main.test", ROOT, "empty", &canary),
        ingress("down", "down.test", ROOT, "empty", &[("default-backend", "b")]),
        site("pages", &[("default-backend", "b"), ("custom-http-errors", "404")]),
        with(
            site("moved", &[("permanent-redirect", "https://new.test")]),
            "/spec/rules",
            json!([{"host": "moved.test"}]),
        ),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    assert_eq!(objects.warnings(), [""; 0]);
    let rows: &[(&str, &[&str])] = &[
        ("GET main.test/css/site.css?v=2", &["a HTTP/1.1 GET /css/site.css?v=2"]),
        ("GET main.test/|x-new: always", &["a HTTP"]),
        ("GET alias.test/x", &["a HTTP", "> host: alias.test"]),
        ("GET x.wild.test/x", &["a HTTP"]),
        ("GET www.main.test/x?y", &["308", "location: http://main.test/x?y"]),
        ("GET down.test/x", &["b HTTP/1.1 GET /x", "x-code: 503", "x-service-name: empty"]),
        (
            "PUT pages.test/x|status-a: 404|status-b: 410",
            &["410", "b HTTP/1.1 GET /\n", "x-code: 404", "x-original-uri: /x"],
        ),
        ("GET pages.test/x|status-a: 500", &["500", "a HTTP"]),
        ("GET moved.test/x", &["301"]),
    ];
    Proxy::start(&objects).await.check(rows).await;
}

#[tokio::test]
async fn requests_are_repeated_and_pinned_as_annotated() {
    // Closes each connection without a response.
    let closing = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (objects, a, _b) = with_backends(Objects::new("")).await;
    let objects = objects.service("half", "TCP", &[closing.local_addr().unwrap(), a.address]).and([
        ingress("usual", "usual.test", ROOT, "half", &[]),
        ingress("off", "off.test", ROOT, "half", &[("proxy-next-upstream", "off")]),
        ingress("codes", "codes.test", ROOT, "both", &[("proxy-next-upstream", "error http_503")]),
        ingress("any", "any.test", ROOT, "both", &[("proxy-next-upstream", "http_503 non_idempotent")]),
        ingress("hash", "hash.test", ROOT, "both", &[("upstream-hash-by", "$arg_user")]),
        ingress("sticky", "sticky.test", ("Prefix", "/shop"), "both", &[("affinity", "cookie")]),
    ]);
    tokio::spawn(async move {
        while let Ok((stream, _)) = closing.accept().await {
            read_until(&mut (Box::new(stream) as Stream), "\r\n\r\n").await;
        }
    });
    let proxy = Proxy::start(&objects).await;
    let outcomes = async |request: &str, part: &str| {
        let mut found = BTreeSet::new();
        for _ in 0..4 {
            found.insert(proxy.get(request).await.contains(part));
        }
        Vec::from_iter(found)
    };
    for (request, is_always_served) in [
        ("GET usual.test/", true),
        ("POST usual.test/", false),
        ("GET off.test/", false),
        ("GET codes.test/|status-a: 503", true),
        ("POST codes.test/|status-a: 503", false),
        ("POST any.test/|status-a: 503", true),
    ] {
        assert_eq!(
            outcomes(request, "200 OK").await,
            if is_always_served { vec![true] } else { vec![false, true] },
            "{request}"
        );
    }
    let mut by_user = BTreeSet::new();
    for user in 0..40 {
        by_user.insert(outcomes(&format!("GET hash.test/?user={user}"), "a HTTP").await);
    }
    assert_eq!(Vec::from_iter(by_user), [[false], [true]]);
    proxy
        .check(&[("GET sticky.test/shop/cart", &["set-cookie: INGRESSCOOKIE=", "; Path=/shop; HttpOnly"])])
        .await;
}

#[tokio::test]
async fn names_of_headers_keep_their_spelling() {
    let device = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let objects =
        Objects::new("").service("a", "TCP", &[device.local_addr().unwrap()]).and([site("device", &[])]);
    let proxy = Proxy::start(&objects).await;
    let many: String = (0..500).map(|n| format!("|h{n}: 1")).collect();
    let request = format!("POST device.test/|SOAPAction: x|Content-Length: 0{many}");
    let respond = async {
        let mut stream: Stream = Box::new(device.accept().await.unwrap().0);
        let received = read_until(&mut stream, "\r\n\r\n").await;
        stream.write_all(b"HTTP/1.1 200 OK\r\nETag: 1\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        received
    };
    let (response, received) = tokio::join!(send_raw(proxy.connect(80).await, &request, ""), respond);
    assert_parts(
        "backend",
        &received,
        &["\nSOAPAction: x", "\nContent-Length: 0", "\nX-Forwarded-For: ", "h499"],
    );
    assert_parts("client", &String::from_utf8_lossy(&response), &["\nETag: 1"]);
}

#[tokio::test]
async fn responses_get_headers_and_are_compressed() {
    let snippet = "more_set_headers \"X-Frame-Options: DENY\" 'X-User: ';\nadd_header Link \"<$uri>; rel=self\" always;";
    let tls = json!([{"hosts": ["example.test"], "secretName": "tls"}]);
    let objects = Objects::new("")
        .certificate("app", "tls", "*.shop.test")
        .settings(&[("use-gzip", "true"), ("hsts-preload", "true")]);
    let objects = objects.and([
        site("plain", &[("configuration-snippet", snippet)]),
        with(site("www.shop", &[]), "/spec/tls", tls),
    ]);
    let (objects, _a, _b) = with_backends(objects).await;
    let proxy = Proxy::start(&objects).await;
    // The certificate covers the host, although `spec.tls` omits it.
    let stream = proxy.tls("www.shop.test", key_pair(&objects, "tls"), None, false).await.unwrap();
    assert_parts(
        "HTTPS",
        &send(stream, "GET www.shop.test/", "").await,
        &["security: max-age=31536000; includeSubDomains; preload"],
    );
    let html = "GET plain.test/|reply-a-content-type: text/html; charset=utf-8|reply-a-etag: \"1\"";
    proxy
        .check(&[
            ("GET www.shop.test/", &["308", "!strict-transport"]),
            ("GET plain.test/x", &["x-frame-options: DENY", "link: </x>; rel=self", "!x-user"]),
            (html, &["a HTTP", "vary: Accept-Encoding"]),
            (&format!("{html}|accept-encoding: gzip;q=0"), &["a HTTP"]),
            (&format!("{html}|accept-encoding: gzip|status-a: 206"), &["a HTTP"]),
            ("GET plain.test/|reply-a-content-type: image/png|accept-encoding: gzip", &["a HTTP"]),
        ])
        .await;
    // HTTP/1.0, so that the body has no chunks.
    let mut stream = proxy.connect(80).await;
    stream
        .write_all(head(&format!("{html}|accept-encoding: br, gzip")).replacen("1.1", "1.0", 1).as_bytes())
        .await
        .unwrap();
    assert_parts(
        "gzip",
        &read_until(&mut stream, "\r\n\r\n").await,
        &["Content-Encoding: gzip", "W/\"1\"", "!ength"],
    );
    let mut compressed = Vec::new();
    let mut text = String::new();
    tokio::io::copy(&mut stream, &mut compressed).await.unwrap();
    flate2::read::GzDecoder::new(&compressed[..]).read_to_string(&mut text).unwrap();
    assert!(text.starts_with("a HTTP") && text.ends_with("body=."), "{text}");
}

#[tokio::test]
async fn clients_that_do_not_read_leave_an_http2_backend_to_others() {
    static LARGE: [u8; 32 << 20] = [0; 32 << 20];
    async fn respond(
        request: http::Request<hyper::body::Incoming>,
    ) -> Result<http::Response<Full<Bytes>>, Infallible> {
        let length = if request.uri().path() == "/large" { LARGE.len() } else { 1 << 20 };
        Ok(http::Response::new(Full::new(Bytes::from_static(&LARGE[..length]))))
    }
    for limit in [2, 100] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let objects = Objects::new("").service("a", "TCP", &[listener.local_addr().unwrap()]);
        let proxy = Proxy::start(&objects.and([site("grpc", &[("backend-protocol", "GRPC")])])).await;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = service_fn(respond);
                let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(
                    builder.max_concurrent_streams(limit).serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        let mut stalled = Vec::new();
        let others = async {
            for _ in 0..12 {
                let mut stream = proxy.connect(80).await;
                stream.write_all(head("GET grpc.test/large").as_bytes()).await.unwrap();
                read_until(&mut stream, "\r\n\r\n").await;
                stalled.push(stream);
                assert!(send_raw(proxy.connect(80).await, "GET grpc.test/", "").await.len() > 1 << 20);
            }
        };
        tokio::time::timeout(test_support::wait::TIMEOUT, others).await.expect("requests are not blocked");
    }
}

#[test]
fn an_external_name_is_reached_at_its_target_port() {
    let ports = json!([{"port": 80, "targetPort": 8123}, {"port": 81, "targetPort": "web"}]);
    let mut objects = Objects::new("");
    objects.add(json!({"kind": "Service", "name": "a", "spec": {"type": "ExternalName", "externalName": "nas.test", "ports": ports}}));
    for number in [80, 81, 82] {
        objects.add(with(
            site(&format!("s{number}"), &[]),
            "/spec/rules/0/http/paths/0/backend/service/port/number",
            json!(number),
        ));
    }
    let upstreams = objects.plan().workloads.remove(0).config.upstreams;
    assert_eq!(
        Vec::from_iter(upstreams.iter().map(|upstream| &*upstream.name)),
        ["nas.test:8123", "nas.test:81", "nas.test:82"]
    );
}

#[tokio::test]
async fn a_body_of_unknown_length_is_collected_up_to_a_limit() {
    let (objects, _a, _b) = with_backends(Objects::new("").and([site("upload", &[])])).await;
    let proxy = Proxy::start(&objects).await;
    for (bytes, framing) in
        [(3 << 20, "> content-length: 3145728"), (65 << 20, "> transfer-encoding: chunked")]
    {
        let data = "x".repeat(bytes);
        let body = format!("{bytes:x}\r\n{data}\r\n0\r\n\r\n");
        let response =
            send(proxy.connect(80).await, "PUT upload.test/|transfer-encoding: chunked", &body).await;
        assert!(
            response[..1000].contains(framing) && response.ends_with(&format!("body={data}.")),
            "{response:.1000}"
        );
    }
}

#[tokio::test]
async fn a_body_above_the_limit_gets_413_with_an_http2_backend() {
    let annotations = [("backend-protocol", "GRPC"), ("proxy-body-size", "4")];
    let (objects, _a, _b) = with_backends(Objects::new("").and([site("grpc", &annotations)])).await;
    let proxy = Proxy::start(&objects).await;
    let response = send(
        proxy.connect(80).await,
        "POST grpc.test/|transfer-encoding: chunked",
        "5\r\n12345\r\n0\r\n\r\n",
    )
    .await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");
}

#[tokio::test]
async fn a_backend_that_answers_first_gets_the_whole_body() {
    const BYTES: usize = 20 << 20;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let objects = Objects::new("").service("a", "TCP", &[listener.local_addr().unwrap()]);
    let proxy = Proxy::start(&objects.and([site("early", &[])])).await;
    let (request, data) = (format!("PUT early.test/|content-length: {BYTES}"), "x".repeat(BYTES));
    // The client reads only after it has sent all, so the large response fills its buffers.
    for answer in ["", &data] {
        let backend = async {
            let mut stream: Stream = Box::new(listener.accept().await.unwrap().0);
            read_until(&mut stream, "\r\n\r\n").await;
            let (mut reader, mut writer) = tokio::io::split(stream);
            let response =
                format!("HTTP/1.1 202 Accepted\r\nContent-Length: {}\r\n\r\n{answer}", answer.len());
            let mut body = vec![0; BYTES];
            tokio::try_join!(writer.write_all(response.as_bytes()), reader.read_exact(&mut body)).unwrap();
        };
        let both = async { tokio::join!(send_raw(proxy.connect(80).await, &request, &data), backend) };
        let (response, ()) =
            tokio::time::timeout(test_support::wait::TIMEOUT, both).await.expect("no deadlock");
        assert!(response.starts_with(b"HTTP/1.1 202") && response.ends_with(answer.as_bytes()));
    }
}

#[tokio::test]
async fn external_names_reach_neither_the_proxy_nor_other_namespaces() {
    let local = Backend::start("local", None).await;
    let port = local.address.port();
    let names = [
        "127.0.0.1",
        "127.1",
        "2130706433",
        "localhost",
        "10.244.0.9",
        "web.shop.svc.cluster.local.",
        "web.shop",
        "a.app.svc",
    ];
    let (mut objects, _a, b) = with_backends(Objects::new("")).await;
    for (index, name) in names.iter().enumerate() {
        let service = format!("s{index}");
        let number = if index < 4 { port } else { 80 };
        objects.add(json!({"kind": "Service", "name": service, "spec": {"type": "ExternalName", "externalName": name}}));
        let backend = json!({"name": service, "port": {"number": number}});
        objects.add(with(site(&service, &[]), "/spec/rules/0/http/paths/0/backend/service", backend));
    }
    let shop = |annotations: &str| {
        format!(
            "{{kind: Service, namespace: shop, name: web, annotations: {{{annotations}}}, spec: {{ports: [{{port: 80}}]}}}}\n\
             {{kind: EndpointSlice, namespace: shop, name: web, labels: {{kubernetes.io/service-name: web}}, addressType: IPv4,
               ports: [{{port: {}}}], endpoints: [{{addresses: [127.0.0.1]}}]}}",
            b.address.port()
        )
    };
    let objects =
        objects.with(&shop("")).and([site("auth", &[("auth-url", &format!("http://127.0.0.1:{port}/"))])]);
    let mut proxy = Proxy::start(&objects).await;
    for (index, expected) in
        ["503", "502", "502", "502", "503", "503", "503", "a HTTP"].into_iter().enumerate()
    {
        proxy.check(&[(&format!("GET s{index}.test/"), &[expected, "!local HTTP"])]).await;
    }
    proxy.check(&[("GET auth.test/", &["503"])]).await;
    assert!(
        objects
            .warnings()
            .iter()
            .any(|w| w.contains("annotate service web trireme.io/allow-external-name-from=app"))
    );
    let allowed = objects.with(&shop("trireme.io/allow-external-name-from: 'other, app'"));
    proxy.load(&allowed).await;
    proxy.check(&[("GET s5.test/", &["b HTTP"])]).await;
    // The proxy has the ban, too. In its file, an external address in numbers looks like an endpoint.
    let mut config = allowed.plan().workloads.remove(0).config;
    config.upstreams.iter_mut().for_each(|upstream| upstream.external = Some(Vec::new()));
    proxy.load_file(&super::lab::table_file(config)).await;
    proxy.check(&[("GET s7.test/", &["502"])]).await;
}
