//! The proxy and nginx with the same Ingresses and backends.

use super::{
    server::Nginx,
    wire::{self, Ending, Message, PROBE, Script},
};
use crate::tests::{
    lab::{PORT_OFFSET, Proxy, key_pair, own_address},
    objects::{Objects, ingress},
};
use gateway::{
    config::{Trust, UpstreamTls},
    proxy::socket::Stream,
    tls,
};
use parking_lot::Mutex;
use std::{fmt::Write, net::IpAddr, sync::Arc};
use tokio::{io::BufReader, net::TcpStream};

/// The directives that ingress-nginx writes into each location.
const LOCATION: &str = r#"
    proxy_set_header Host $http_host; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade;
    proxy_set_header X-Request-ID $req_id; proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Port $server_port;
    proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Scheme $scheme; proxy_set_header X-Scheme $scheme;
    proxy_set_header X-Original-Forwarded-For $http_x_forwarded_for; proxy_set_header Proxy "";
    proxy_set_header X-Original-Forwarded-Host $http_x_forwarded_host; proxy_buffering off; proxy_http_version 1.1;"#;
const HTTP: &str = r#"
    map $http_upgrade $connection_upgrade { default upgrade; '' ''; }
    map $http_x_request_id $req_id { default $http_x_request_id; "" $request_id; }
    types { text/plain txt; application/javascript js; } default_type text/html; port_in_redirect off; proxy_redirect off;
    uninitialized_variable_warn off; ssl_certificate tls.pem; ssl_certificate_key tls.pem; ssl_protocols TLSv1.2 TLSv1.3;"#;

/// A host, and its Ingresses: each has a prefix and annotations.
pub type Site = (String, Vec<(&'static str, Vec<(&'static str, String)>)>);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Transport {
    Plain,
    Tls,
    Http2,
}

#[derive(Clone, Debug)]
pub struct Case {
    pub host: String,
    pub transport: Transport,
    /// In the syntax of HTTP/1, also for HTTP/2.
    pub head: String,
    pub body: String,
    pub response: String,
    pub ending: Ending,
}

#[derive(Debug, PartialEq)]
pub struct Observation {
    pub backend: Vec<Message>,
    /// `None` if the response is missing or incomplete.
    pub client: Option<Message>,
}

pub struct Pair {
    pub proxy: Proxy,
    pub nginx: IpAddr,
    script: Arc<Mutex<Script>>,
    _nginx: Nginx,
}

fn server(listen: &str, (host, ingresses): &Site) -> String {
    let value = |annotations: &[(&str, String)], name| {
        annotations.iter().find(|(own, _)| *own == name).map(|(_, value)| value.clone())
    };
    let snippet = ingresses.iter().find_map(|(_, annotations)| value(annotations, "server-snippet"));
    let mut text = format!("server {{ {listen} server_name {host};\n{}\n", snippet.unwrap_or_default());
    for (path, annotations) in ingresses {
        let value = |name| value(annotations, name);
        let mut body = LOCATION.to_owned();
        for (annotation, directive) in [
            ("proxy-body-size", "client_max_body_size"),
            ("proxy-request-buffering", "proxy_request_buffering"),
            ("proxy-cookie-path", "proxy_cookie_path"),
            ("proxy-cookie-domain", "proxy_cookie_domain"),
        ] {
            body.extend(value(annotation).map(|value| format!("{directive} {value};")));
        }
        body.extend(value("configuration-snippet"));
        let redirect = value("proxy-redirect-from").zip(value("proxy-redirect-to"));
        body.extend(redirect.map(|(from, to)| format!("proxy_redirect {from} {to};")));
        let upstream = if value("backend-protocol").is_some() { "https://secure" } else { "http://plain" };
        let locations =
            if *path == "/" { vec!["/".into()] } else { vec![format!("{path}/"), format!("= {path}")] };
        for location in locations {
            writeln!(text, "location {location} {{ {body}\nproxy_pass {upstream}; }}").unwrap();
        }
    }
    text + "}\n"
}

impl Pair {
    pub async fn start(sites: &[Site]) -> Self {
        let script = Arc::<Mutex<Script>>::default();
        let objects = Objects::new("").certificate("app", "tls", "backend.test");
        let certificate = key_pair(&objects, "tls").unwrap();
        let plain = wire::backend(script.clone(), None).await;
        let secure = wire::backend(script.clone(), Some(certificate.clone())).await;
        let mut objects = objects.service("plain", "TCP", &[plain]).service("secure", "TCP", &[secure]);
        for (host, ingresses) in sites {
            for (index, (path, annotations)) in ingresses.iter().enumerate() {
                let annotations =
                    Vec::from_iter(annotations.iter().map(|(name, value)| (*name, value.as_str())));
                let is_secure = annotations.iter().any(|(name, _)| *name == "backend-protocol");
                let service = if is_secure { "secure" } else { "plain" };
                objects.push(ingress(
                    &format!("{host}-{index}"),
                    host,
                    ("Prefix", path),
                    service,
                    &annotations,
                ));
            }
        }
        assert_eq!(objects.warnings(), [""; 0]);
        let nginx = own_address();
        let listen =
            format!("listen {nginx}:{}; listen {nginx}:{} ssl http2;", 80 + PORT_OFFSET, 443 + PORT_OFFSET);
        let mut http =
            format!("{HTTP} upstream plain {{ server {plain}; }} upstream secure {{ server {secure}; }}");
        writeln!(http, "server {{ {listen} return 404; }}").unwrap();
        http.extend(sites.iter().map(|site| server(&listen, site)));
        let pem = format!("{}{}", certificate.chain, certificate.key);
        let _nginx = Nginx::start(&http, &[("tls.pem", &pem)]).await;
        Self { proxy: Proxy::start(&objects).await, nginx, script, _nginx }
    }

    /// With `probes`, the connection must then be closed or answer another request correctly.
    pub async fn observe(&self, address: IpAddr, case: &Case, probes: bool) -> Observation {
        *self.script.lock() =
            Script { response: case.response.clone(), ending: case.ending, received: Vec::new() };
        let exchange = async {
            let mut connection = BufReader::new(connect(address, case).await);
            if case.transport == Transport::Http2 {
                return wire::http2(&mut connection, &http2_headers(&case.head), &case.body).await;
            }
            let response = wire::http1(&mut connection, (&case.head, &case.body)).await?;
            if probes && response.status() != "101" {
                let probe = format!("GET {PROBE} HTTP/1.1\r\nHost: {}\r\n\r\n", case.host);
                let next = wire::http1(&mut connection, (&probe, "")).await.map(|next| next.body);
                // The rest of a refused request may be malformed.
                let is_closed = response.header("connection") == Some("close")
                    || (next.is_none() && response.header("x-backend").is_none());
                assert_eq!(
                    next.as_deref(),
                    (!is_closed).then_some("probe"),
                    "{}\n{:?}",
                    shortened(case),
                    response.headers
                );
            }
            Some(response)
        };
        let client = tokio::time::timeout(test_support::wait::TIMEOUT, exchange).await;
        let client = client.unwrap_or_else(|_| panic!("{address} does not answer {}", shortened(case)));
        Observation { backend: std::mem::take(&mut self.script.lock().received), client }
    }
}

/// Formats a value without the long runs of `x` in bodies.
pub fn shortened(value: &impl std::fmt::Debug) -> String {
    let long = regex::Regex::new("x{30,}").unwrap();
    long.replace_all(&format!("{value:?}"), |run: &regex::Captures<'_>| format!("x*{}", run[0].len())).into()
}

async fn connect(address: IpAddr, case: &Case) -> Stream {
    let port = if case.transport == Transport::Plain { 80 } else { 443 };
    let stream = TcpStream::connect((address, port + PORT_OFFSET)).await;
    let stream = stream.unwrap_or_else(|error| panic!("port {port} of {address}: {error}"));
    stream.set_nodelay(true).unwrap();
    if case.transport == Transport::Plain {
        return Box::new(stream);
    }
    let server_name = case.host.clone();
    let settings =
        UpstreamTls { server_name, trust: Trust::Anyone, names: vec![], uris: vec![], identity: None };
    let client = tls::client(&settings, None).unwrap();
    let connector = if case.transport == Transport::Http2 { client.http2 } else { client.plain };
    Box::new(connector.connect(client.name, stream).await.unwrap())
}

fn http2_headers(head: &str) -> Vec<(String, String)> {
    let mut lines = head.lines();
    let mut words = lines.next().unwrap().split(' ');
    let first = [(":method", words.next().unwrap()), (":scheme", "https"), (":path", words.next().unwrap())];
    let fields = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name, value.trim_matches([' ', '\t'])));
    let name = |name: &str| if name == "Host" { ":authority".into() } else { name.to_ascii_lowercase() };
    first.into_iter().chain(fields).map(|(own, value)| (name(own), value.to_owned())).collect()
}
