//! HTTP servers on all loopback addresses of the test's network namespace, with and without TLS.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use test_support::openssl;

/// The ports, each also with the next number. Those of `MUTUAL` require a client certificate.
pub const PLAIN: u16 = 5000;
pub const TLS: u16 = 6000;
pub const MUTUAL: u16 = 7000;

pub struct Request {
    pub method: String,
    pub path: String,
    /// Names are in lower case.
    pub headers: BTreeMap<String, String>,
    /// The parameters of the query and of a form.
    pub parameters: Vec<(String, String)>,
}

#[derive(Default)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(&'static str, Vec<u8>)>,
    pub body: Vec<u8>,
    /// Sends the body in small chunks, without a length.
    pub trickles: bool,
    /// Closes the connection in the middle of the body.
    pub breaks: bool,
}

impl Response {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Response {
        Response { status, body: body.into(), ..Response::default() }
    }

    pub fn with(mut self, name: &'static str, value: impl Into<Vec<u8>>) -> Response {
        self.headers.push((name, value.into()));
        self
    }
}

pub type Handler = Arc<dyn Fn(&Request) -> Response + Send + Sync>;

/// Starts the servers, and writes `ca.pem`, `cert.pem` and `key.pem` to `dir`. Clients use the certificate of the servers.
pub fn start(dir: &Path, handler: &Handler) {
    let ca = openssl::Request::new("/CN=ca", "basicConstraints=critical,CA:TRUE").issue(None, dir);
    let names = "subjectAltName=IP:127.0.0.2,IP:127.0.0.3,IP:127.0.0.4,IP:127.0.0.5";
    let own = openssl::Request::new("/CN=registry", names).issue(Some(&ca), dir);
    for (name, text) in [("ca.pem", &ca.certificate), ("cert.pem", &own.certificate), ("key.pem", &own.key)] {
        std::fs::write(dir.join(name), text).expect("write");
    }
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(https::parse_certificates(ca.certificate.as_bytes()).expect("the CA"));
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), https::provider())
        .build()
        .expect("a verifier");
    let identity =
        https::parse_identity(own.certificate.as_bytes(), own.key.as_bytes()).expect("the identity");
    let identity = Arc::new(SingleCertAndKey::from(identity));
    let tls = https::server_config().with_no_client_auth().with_cert_resolver(identity.clone());
    let mutual = https::server_config().with_client_cert_verifier(clients).with_cert_resolver(identity);
    for (port, tls) in [(PLAIN, None), (TLS, Some(Arc::new(tls))), (MUTUAL, Some(Arc::new(mutual)))] {
        listen(port, tls.clone(), handler.clone());
        listen(port + 1, tls, handler.clone());
    }
}

fn listen(port: u16, tls: Option<Arc<ServerConfig>>, handler: Handler) {
    let listener = TcpListener::bind(("0.0.0.0", port)).expect("a free port");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let tls = tls.clone().map(|tls| ServerConnection::new(tls).expect("a connection"));
            let handler = handler.clone();
            stream.set_nodelay(true).expect("an open socket");
            // An error means that the client has disconnected, or has refused the certificate.
            std::thread::spawn(move || match tls {
                Some(tls) => {
                    let mut stream = StreamOwned::new(tls, stream);
                    serve(&mut stream, &handler)?;
                    stream.conn.send_close_notify();
                    stream.flush()
                }
                None => serve(stream, &handler),
            });
        }
    });
}

fn serve(stream: impl Read + Write, handler: &Handler) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    // A TLS handshake on a plain port.
    if stream.fill_buf()?.first() == Some(&0x16) {
        return stream.get_mut().write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
    }
    let request = read_request(&mut stream)?;
    let Response { status, headers, body, trickles, breaks } = handler(&request);
    let framing = if trickles {
        "Transfer-Encoding: chunked".into()
    } else {
        format!("Content-Length: {}", body.len())
    };
    let mut head = format!("HTTP/1.1 {status} \r\nConnection: close\r\n{framing}\r\n").into_bytes();
    head.extend(headers.iter().flat_map(|(name, value)| [name.as_bytes(), b": ", value, b"\r\n"].concat()));
    let stream = stream.get_mut();
    stream.write_all(&[&head[..], b"\r\n"].concat())?;
    let body = &body[..if breaks { body.len() / 2 } else { body.len() }];
    match (request.method.as_str(), trickles) {
        ("HEAD", _) => Ok(()),
        (_, false) => stream.write_all(body),
        (_, true) => {
            let mut chunks = body.chunks(199).chain((!breaks).then_some(&[][..]));
            chunks.try_for_each(|chunk| {
                stream.write_all(&[format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat())
            })
        }
    }
}

fn read_request(stream: &mut impl BufRead) -> io::Result<Request> {
    let lines = stream.lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let lines = lines.collect::<io::Result<Vec<_>>>()?;
    let mut words = lines.first().ok_or(io::ErrorKind::UnexpectedEof)?.split(' ');
    let method = words.next().unwrap_or_default().to_owned();
    let fields = lines[1..].iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> =
        fields.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let length = headers.get("content-length").map_or(0, |text| text.parse().expect("a length"));
    let form = io::read_to_string(stream.take(length))?;
    let target = words.next().unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let url = reqwest::Url::parse(&format!("http://server/?{query}&{form}")).expect("a query");
    Ok(Request {
        method,
        path: path.to_owned(),
        headers,
        parameters: url.query_pairs().into_owned().collect(),
    })
}
