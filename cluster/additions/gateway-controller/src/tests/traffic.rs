//! Objects are planned, a proxy loads the result, and clients send requests through it.

use super::{
    lab::{Backend, PORT_OFFSET, Proxy, head, key_pair, read_until, send, with_backends},
    objects::{Objects, ingress},
};
use bytes::Bytes;
use http_body_util::BodyExt;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use std::collections::BTreeSet;
use tokio::{
    io::AsyncWriteExt,
    net::{TcpSocket, UdpSocket},
};

const GATEWAY: &str = "{kind: Gateway, name: gw, spec: {gatewayClassName: trireme, listeners: [
  {name: web, port: 80, protocol: HTTP}]}}";

/// Returns an HTTPRoute; `@NAME` stands for a reference to a Service.
fn route(name: &str, spec: &str) -> String {
    let spec = regex::Regex::new(r"@(\w+)").unwrap().replace_all(spec, "name: $1, port: 80");
    format!("{{kind: HTTPRoute, name: {name}, spec: {{parentRefs: [{{name: gw}}], {spec}}}}}")
}

fn ingresses() -> Objects {
    let mut objects = Objects::new("").certificate("app", "tls", "tls.test");
    let regex = ("ImplementationSpecific", "/app(/|$)(.*)");
    let canary = [("canary", "true"), ("canary-by-header", "x-new"), ("canary-by-cookie", "new")];
    let restricted = [("use-regex", "true"), ("denylist-source-range", "10.0.0.1")];
    let mut secure = ingress("secure", "tls.test", ("Prefix", "/"), "a", &[]);
    secure["spec"]["tls"] = json!([{"hosts": ["tls.test"], "secretName": "tls"}]);
    for object in [
        ingress("root", "a.test", ("Prefix", "/"), "a", &[("proxy-body-size", "4"), ("app-root", "/start")]),
        ingress("admin", "a.test", ("Prefix", "/admin/"), "b", &[("whitelist-source-range", "10.0.0.0/8")]),
        ingress("closed", "a.test", ("Prefix", "/private"), "b", &[("auth-type", "digest")]),
        ingress("exact", "a.test", ("Exact", "/admin/open"), "b", &[("enable-cors", "true")]),
        ingress(
            "rewrite",
            "regex.test",
            regex,
            "b",
            &[("rewrite-target", "/v1/$2"), ("upstream-vhost", "inner")],
        ),
        ingress("canary", "a.test", ("Prefix", "/"), "b", &canary),
        ingress("slow", "a.test", ("Prefix", "/slow"), "a", &[("proxy-read-timeout", "1")]),
        ingress("wild", "*.test", ("Prefix", "/wild"), "b", &[]),
        ingress(
            "moved",
            "old.test",
            ("Prefix", "/"),
            "a",
            &[("permanent-redirect", "https://new.test$request_uri")],
        ),
        ingress("pcre", "regex.test", ("Prefix", r"/inner/?(a)\1"), "b", &restricted),
        secure,
    ] {
        objects.add(object);
    }
    objects
}

#[tokio::test]
async fn ingresses_route_by_host_and_path() {
    let (objects, mut a, _b) = with_backends(ingresses()).await;
    let proxy = Proxy::start(&objects).await;
    let rows: &[(&str, &[&str])] = &[
        (
            "GET A.test:80/x?y|x-forwarded-for: 10.0.0.1",
            &["a HTTP/1.1 GET /x?y", "> x-forwarded-for: 127.", "!> x-forwarded-for: 10"],
        ),
        ("GET a.test/x|connection: x-real-ip, x-hop|x-hop: 1", &["x-real-ip", "!x-hop"]),
        ("GET a.test/", &["302", "location: /start"]),
        ("GET a.test/admin", &["403"]),
        ("GET a.test/x/..//%61dmin%2fy", &["403"]),
        ("GET a.test/x/..%2fadmin", &["400"]),
        ("GET a.test/administrator", &["a HTTP"]),
        ("GET regex.test/Innermost", &["503"]),
        ("GET a.test/private/x", &["503"]),
        ("GET a.test/admin/open|origin: http://o", &["b HTTP", "allow-origin: http://o", "!credentials"]),
        (
            "GET regex.test/APP/x%20y?z",
            &["b HTTP/1.1 GET /v1/x%20y?z", "> host: inner", "!> host: regex.test"],
        ),
        ("GET a.test/x|x-new: always", &["b HTTP"]),
        ("GET a.test/x|cookie: old=1; new=always", &["b HTTP"]),
        ("GET a.test/x|x-new: never|cookie: new=always", &["a HTTP"]),
        ("GET a.test/slow|wait: 1", &["504"]),
        ("GET b.test/wild", &["b HTTP"]),
        ("GET x.b.test/wild", &["404"]),
        ("GET old.test/x?y", &["301", "location: https://new.test/x?y"]),
        ("GET tls.test/x?y", &["308", "location: https://tls.test/x?y"]),
        ("GET tls.test/.well-known/acme-challenge/x", &["a HTTP"]),
        ("GET a.test/x|host: b.test", &["400"]),
        ("GET a.test/x|connection: upgrade|upgrade: h2c", &["200 OK", "!upgrade"]),
    ];
    proxy.check(rows).await;
    for (header, body) in
        [("content-length: 5", "12345"), ("transfer-encoding: chunked", "5\r\n12345\r\n0\r\n\r\n")]
    {
        let response = send(proxy.connect(80).await, &format!("POST a.test/x|{header}"), body).await;
        assert!(response.contains("413"), "{header}: {response}");
    }
    let stream = proxy.tls("tls.test", key_pair(&objects, "tls"), None, false).await.unwrap();
    assert!(send(stream, "GET tls.test/", "").await.contains("x-forwarded-proto: https"));
    assert!(proxy.tls("a.test", key_pair(&objects, "tls"), None, false).await.is_none());
    assert!(
        send(proxy.tls("a.test", None, None, false).await.unwrap(), "GET a.test/x", "")
            .await
            .contains("a HTTP")
    );
    proxy.until_metric("requests_total{code=\"4xx\",route=\"Ingress/app/admin\"} 2").await;
    assert!(std::iter::from_fn(|| a.requests.try_recv().ok()).all(|request| !request.contains("12345")));
}

const RULES: &str = "rules: [
  {backendRefs: [{@a}, {@b, weight: 0}]},
  {matches: [{path: {value: /b}}, {headers: [{name: To, value: b}]}, {method: PUT},
             {path: {value: /q}, queryParams: [{name: to, type: RegularExpression, value: 'b+'}]}], backendRefs: [{@b}]},
  {matches: [{path: {type: Exact, value: /b/a}}], backendRefs: [{@a, filters: [
    {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: s, value: new}], add: [{name: m, value: '2'}], remove: [r]}},
    {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [x-user]}}]}]},
  {matches: [{path: {value: /strip}}], backendRefs: [{@a}],
   filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]},
  {matches: [{path: {value: /go}}], filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 307}}]},
  {matches: [{path: {value: /cors}}], backendRefs: [{@a}], filters: [{type: CORS,
   cors: {allowOrigins: ['https://*.o.test'], allowMethods: ['*'], allowCredentials: true}}]},
  {matches: [{path: {value: /auth}}], backendRefs: [{@a}], filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP,
   backendRef: {@b}, http: {path: /check, allowedHeaders: [status-b], allowedResponseHeaders: [x-user, x-role]}}}]},
  {matches: [{path: {value: /unknown}}], backendRefs: [{@a}], filters: [{type: Future}]},
  {matches: [{path: {value: /missing}}], backendRefs: [{@none}]},
  {matches: [{path: {value: /empty}}], backendRefs: [{@empty}]},
  {matches: [{path: {value: /slow}}], backendRefs: [{@a}], timeouts: {request: 50ms}}]";

#[tokio::test]
async fn http_routes_match_and_filter() {
    let narrow = route(
        "narrow",
        "hostnames: ['*.b.test'], rules: [{matches: [{path: {value: /n}}], backendRefs: [{@b}]}]",
    );
    let objects = Objects::new(GATEWAY).with(&route("all", RULES)).with(&narrow).service("empty", "TCP", &[]);
    let (objects, _a, _b) = with_backends(objects).await;
    let preflight = "OPTIONS h/cors|access-control-request-method: PUT|origin: https://x";
    let rows: &[(&str, &[&str])] = &[
        ("GET h/", &["a HTTP"]),
        ("GET h/b/x", &["b HTTP"]),
        ("GET h/bx", &["a HTTP"]),
        ("GET h/|to: b", &["b HTTP"]),
        ("PUT h/", &["b HTTP"]),
        ("GET h/q?to=bb", &["b HTTP"]),
        ("GET h/q?to=bba", &["a HTTP"]),
        ("GET x.y.b.test/n", &["b HTTP"]),
        ("GET x.y.b.test/other", &["a HTTP"]),
        ("GET h/b/a|s: old|m: 1|r: 1", &["a HTTP", "> s: new", "!old", "> m: 1\n> m: 2", "!> r:", "!x-user"]),
        ("GET h/strip/x?y", &["GET /x?y"]),
        ("GET h/strip", &["GET /\n"]),
        ("GET h:81/go?x", &["307", "location: https://h/go?x"]),
        (
            &format!("{preflight}.o.test"),
            &["204", "allow-methods: PUT", "credentials: true", "origin: https://x.o.test"],
        ),
        (&format!("{preflight}o.test"), &["204", "!access-control"]),
        ("GET h/auth|x-user: me|x-role: admin", &["a HTTP", "> x-user: b", "!x-role"]),
        ("GET h/auth|status-b: 401|other: 1", &["401", "b HTTP/1.1 GET /check/auth", "!other"]),
        ("GET h/unknown", &["500"]),
        ("GET h/missing", &["500"]),
        ("GET h/empty", &["503"]),
        ("GET h/slow|wait: 1", &["504"]),
    ];
    Proxy::start(&objects).await.check(rows).await;
}

#[tokio::test]
async fn requests_are_retried_mirrored_and_pinned() {
    let rules = "rules: [
      {matches: [{path: {value: /retry}}], backendRefs: [{@both}], retry: {codes: [503], attempts: 1, backoff: 1ms}},
      {matches: [{path: {value: /failover}}], backendRefs: [{@half}]},
      {matches: [{path: {value: /mirror}}], backendRefs: [{@a}], filters: [{type: RequestMirror, requestMirror: {backendRef: {@b}}}]},
      {matches: [{path: {value: /session}}], backendRefs: [{@a}, {@b}], sessionPersistence: {sessionName: S}}]";
    let (objects, a, mut b) = with_backends(Objects::new(GATEWAY).with(&route("r", rules))).await;
    // Bound, but not listening: connections are refused.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let proxy =
        Proxy::start(&objects.service("half", "TCP", &[closed.local_addr().unwrap(), a.address])).await;
    let post = async |request: &str| {
        send(proxy.connect(80).await, &format!("POST {request}|content-length: 2"), "hi").await
    };
    assert!(post("h/mirror").await.contains("body=hi."));
    assert!(b.requests.recv().await.unwrap().contains("body=hi."));
    for _ in 0..3 {
        let response = post("h/retry|status-a: 503").await;
        assert!(response.contains("b HTTP") && response.contains("body=hi."), "{response}");
        assert!(post("h/failover").await.contains("body=hi."));
    }
    assert!(post("h/retry|status-a: 503|status-b: 503").await.starts_with("HTTP/1.1 503"));
    proxy.until_metric("failures_total{reason=\"connect\"}").await;
    let mut backends = BTreeSet::new();
    while backends.len() < 2 {
        let first = proxy.get("GET h/session").await;
        let cookie = first.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
        let backend = if first.contains("a HTTP") { "a HTTP" } else { "b HTTP" };
        let request = format!("GET h/session|cookie: other=1; {cookie}");
        proxy.check(&[(request.as_str(), &[backend, "!set-cookie"][..]); 8]).await;
        backends.insert(backend);
    }
}

#[tokio::test]
async fn connections_survive_new_tables_and_are_drained() {
    let (objects, _a, mut b) = with_backends(Objects::new(GATEWAY)).await;
    let mut proxy = Proxy::start(&objects.clone().with(&route("r", "rules: [{backendRefs: [{@a}]}]"))).await;
    let mut plain = proxy.connect(80).await;
    let mut upgraded = proxy.connect(80).await;
    upgraded.write_all(head("GET h/|connection: Upgrade|upgrade: websocket").as_bytes()).await.unwrap();
    assert!(read_until(&mut upgraded, "\r\n\r\n").await.contains("101"));
    let mut get = async || {
        plain.write_all(head("GET h/").as_bytes()).await.unwrap();
        read_until(&mut plain, "body=.").await
    };
    assert!(get().await.contains("a HTTP"));
    proxy.load(&objects.with(&route("r", "rules: [{backendRefs: [{@b}]}]"))).await;
    assert!(get().await.contains("b HTTP"));
    proxy.replace_file("routes", br#"{"rules": [{"futureRestriction": true}]}"#);
    proxy.until_metric("result=\"failure\"} 1").await;
    assert!(get().await.contains("b HTTP"));
    plain.write_all(head("GET h/|wait: 1").as_bytes()).await.unwrap();
    while !b.requests.recv().await.unwrap().contains("wait") {}
    proxy.stop.cancel();
    while tokio::net::TcpStream::connect((proxy.address, 80 + PORT_OFFSET)).await.is_ok() {}
    b.release.notify_one();
    assert!(read_until(&mut plain, "body=.").await.contains("Connection: close"));
    upgraded.write_all(b"still open").await.unwrap();
    read_until(&mut upgraded, "still open").await;
    assert!(!proxy.task.is_finished());
    drop(upgraded);
    proxy.task.await.unwrap();
}

const SECURE: &str = "
{kind: Gateway, name: gw, spec: {gatewayClassName: trireme, listeners: [
  {name: https, port: 443, protocol: HTTPS, hostname: '*.test', tls: {certificateRefs: [{name: other}, {name: front}]}},
  {name: through, port: 443, protocol: TLS, hostname: back.test, tls: {mode: Passthrough}},
  {name: ended, port: 443, protocol: TLS, hostname: tls.example, tls: {certificateRefs: [{name: other}]}},
  {name: tcp, port: 80, protocol: TCP}, {name: udp, port: 80, protocol: UDP}]}}
{kind: GRPCRoute, name: r, spec: {parentRefs: [{name: gw}], rules: [
  {matches: [{method: {service: Echo}}], backendRefs: [{name: secure, port: 80}]}]}}
{kind: TLSRoute, name: through, spec: {parentRefs: [{name: gw, sectionName: through}], rules: [{backendRefs: [{name: secure, port: 80}]}]}}
{kind: TLSRoute, name: ended, spec: {parentRefs: [{name: gw, sectionName: ended}], rules: [{backendRefs: [{name: a, port: 80}]}]}}
{kind: TCPRoute, name: r, spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: b, port: 80}]}]}}
{kind: UDPRoute, name: r, spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: udp, port: 80}]}]}}";

fn backend_policy(hostname: &str, ca: &str) -> String {
    format!(
        "{{kind: BackendTLSPolicy, name: p, spec: {{targetRefs: [{{group: '', kind: Service, name: secure}}],
          validation: {{hostname: {hostname}, caCertificateRefs: [{{kind: Secret, name: {ca}}}]}}}}}}"
    )
}

#[tokio::test]
async fn grpc_tls_tcp_and_udp_are_routed() {
    let mut objects = Objects::new(SECURE).with(&backend_policy("back.test", "back"));
    for name in ["front", "back", "other", "client"] {
        objects = objects.certificate("app", name, &format!("{name}.test"));
    }
    let pair = |name| key_pair(&objects, name);
    let secure = Backend::start("secure", pair("back")).await;
    let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let served = objects.clone().service("secure", "TCP", &[secure.address]);
    let (served, _a, _b) = with_backends(served.service("udp", "UDP", &[udp.local_addr().unwrap()])).await;
    let mut proxy = Proxy::start(&served).await;

    let stream = TokioIo::new(proxy.tls("front.test", pair("front"), None, true).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let mut call = async |host: &str| {
        let request = http::Request::post(format!("https://{host}/Echo/Say")).header("te", "trailers");
        sender.send_request(request.body(Full::new(Bytes::from("hi"))).unwrap()).await.unwrap()
    };
    let body = call("front.test").await.into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    assert!(body.to_bytes().starts_with(b"secure HTTP/2.0 POST https://front.test/Echo/Say"));
    assert_eq!(call("back.test").await.status(), 421);

    let through = proxy.tls("back.test", pair("back"), None, false).await.unwrap();
    assert!(send(through, "GET h/", "").await.contains("secure HTTP/1.1"));
    assert!(
        send(proxy.tls("tls.example", None, None, false).await.unwrap(), "GET h/", "")
            .await
            .contains("a HTTP")
    );
    assert!(proxy.tls("unknown.example", None, None, false).await.is_none());
    proxy.check(&[("GET h/", &["b HTTP", "!x-forwarded-for"])]).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut buffer = [0; 4];
    client.send_to(b"ping", (proxy.address, 80 + PORT_OFFSET)).await.unwrap();
    let (_, flow) = udp.recv_from(&mut buffer).await.unwrap();
    udp.send_to(&buffer.map(|byte| byte.to_ascii_uppercase()), flow).await.unwrap();
    client.recv(&mut buffer).await.unwrap();
    assert_eq!(&buffer, b"PING");

    for (hostname, ca) in [("wrong.test", "back"), ("back.test", "other")] {
        proxy.load(&served.clone().with(&backend_policy(hostname, ca))).await;
        assert_eq!(call("front.test").await.status(), 502, "{hostname} {ca}");
    }
    let mut mutual = served;
    let gateway = mutual.0.iter_mut().find(|object| object["kind"] == "Gateway").unwrap();
    let validation = json!({"caCertificateRefs": [{"kind": "Secret", "name": "client"}]});
    gateway["spec"]["tls"] = json!({"frontend": {"default": {"validation": validation}}});
    proxy.load(&mutual).await;
    assert_eq!(call("front.test").await.status(), 421, "the connection is older than the requirement");
    for (identity, is_admitted) in [(None, false), (pair("other"), false), (pair("client"), true)] {
        let stream = proxy.tls("front.test", None, identity, false).await.unwrap();
        assert_eq!(send(stream, "POST front.test/Echo/Say", "").await.contains("200 OK"), is_admitted);
    }
}
