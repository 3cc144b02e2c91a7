//! HTTP requests of probes and hooks. Each uses its own connection; certificates are not verified (as Kubernetes
//! documents).

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderMap;
use http::header::{ACCEPT, HOST, HeaderName, HeaderValue, LOCATION, USER_AGENT};
use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use url::Url;

use super::Warning;

const MAX_REDIRECTS: usize = 10;
/// Part of a response that is read, in bytes.
const MAX_BODY: usize = 10 * 1024;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Opens a TCP connection.
pub async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let stream = TcpStream::connect((host, port)).await;
    let stream = stream.map_err(|e| format!("dial tcp {}:{port}: {}", bracketed(host), go_message(&e)))?;
    // Avoids a delay of the probe's few bytes. Without the option they only arrive later.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn go_message(e: &std::io::Error) -> String {
    match e.kind() {
        std::io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        std::io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        _ => e.to_string(),
    }
}

/// Response to a request, after the redirects that were followed.
pub struct Response {
    pub status: u16,
    pub body: String,
}

/// Sends the request described by `get`, and follows redirects that do not change the host name.
pub async fn get(
    get: &HTTPGetAction,
    container: &Container,
    pod_ip: IpAddr,
    agent: &str,
) -> Result<Response, String> {
    let (host, port, path) = super::address(get, container, pod_ip)?;
    let scheme = if get.scheme.as_deref() == Some("HTTPS") { "https" } else { "http" };
    let url = format!("{scheme}://{}:{port}{path}", bracketed(&host));
    let mut url = Url::parse(&url).map_err(|e| format!("parse \"{url}\": {e}"))?;
    let mut headers = headers(get, agent)?;
    for _ in 0..MAX_REDIRECTS {
        let (response, location) =
            once(&url, headers.clone()).await.map_err(|e| format!("Get \"{url}\": {e}"))?;
        let Some(location) = location else { return Ok(response) };
        let next = url
            .join(&location)
            .map_err(|e| format!("Get \"{url}\": failed to parse Location header \"{location}\": {e}"))?;
        if next.host_str() != url.host_str() {
            return Ok(response);
        }
        // A Host header of the probe is meant for its own URL.
        if Url::parse(&location).is_ok() {
            headers.remove(HOST);
        }
        url = next;
    }
    Err(format!("Get \"{url}\": stopped after 10 redirects"))
}

/// Result of a probe for a response: 200 to 399 are successful. A redirect to another host is successful with a
/// warning.
pub fn check(response: Response) -> Result<Option<Warning>, String> {
    match response.status {
        200..300 => Ok(None),
        300..400 => {
            Ok(Some(Warning(format!("Probe terminated redirects, Response body: {}", response.body))))
        }
        status => Err(format!("HTTP probe failed with statuscode: {status}")),
    }
}

/// Sends one request. Returns the response and, for a redirect, its `Location`.
async fn once(url: &Url, headers: HeaderMap) -> Result<(Response, Option<String>), String> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let tcp = connect(host, url.port_or_known_default().unwrap_or(80)).await?;
    let io: Box<dyn Stream> =
        if url.scheme() == "https" { Box::new(over_tls(tcp, host).await?) } else { Box::new(tcp) };
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(io)).await.map_err(|e| e.to_string())?;
    let driver = tokio::spawn(connection);
    let answer = sender.send_request(request(url, headers)?).await.map_err(|e| e.to_string())?;
    let status = answer.status().as_u16();
    let location = answer.headers().get(LOCATION).and_then(|l| l.to_str().ok()).map(str::to_owned);
    let body = read_start(answer.into_body()).await;
    driver.abort();
    let is_redirect = matches!(status, 301 | 302 | 303 | 307 | 308);
    Ok((Response { status, body }, location.filter(|_| is_redirect)))
}

/// Reads at most [`MAX_BODY`] bytes. What follows them, and errors, do not matter to a probe.
async fn read_start(mut body: hyper::body::Incoming) -> String {
    let mut start = Vec::new();
    while start.len() < MAX_BODY
        && let Some(Ok(frame)) = body.frame().await
    {
        start.extend(frame.into_data().unwrap_or_default());
    }
    start.truncate(MAX_BODY);
    String::from_utf8_lossy(&start).into_owned()
}

fn request(url: &Url, mut headers: HeaderMap) -> Result<http::Request<Empty<Bytes>>, String> {
    let target = &url[url::Position::BeforePath..url::Position::AfterQuery];
    let mut request = http::Request::get(target).body(Empty::new()).map_err(|e| e.to_string())?;
    if !headers.contains_key(HOST) {
        let port = url.port_or_known_default().unwrap_or(80);
        let host = format!("{}:{port}", url.host_str().unwrap_or_default());
        headers.insert(HOST, HeaderValue::from_str(&host).map_err(|e| e.to_string())?);
    }
    *request.headers_mut() = headers;
    Ok(request)
}

/// Headers of a request: the defaults, and those that the probe sets.
fn headers(get: &HTTPGetAction, agent: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    headers.insert(USER_AGENT, HeaderValue::from_str(agent).map_err(|e| e.to_string())?);
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    headers.insert(http::header::CONNECTION, HeaderValue::from_static("close"));
    let mut set = HashSet::new();
    for given in get.http_headers.iter().flatten() {
        let name: HeaderName = given.name.parse().map_err(|e| format!("header {:?}: {e}", given.name))?;
        let value =
            HeaderValue::from_str(&given.value).map_err(|e| format!("header {:?}: {e}", given.name))?;
        // The first value of a header replaces the default; others are added.
        if set.insert(name.clone()) {
            headers.insert(name, value);
        } else {
            headers.append(name, value);
        }
    }
    if headers.get(ACCEPT).is_some_and(HeaderValue::is_empty) {
        headers.remove(ACCEPT);
    }
    Ok(headers)
}

async fn over_tls(tcp: TcpStream, host: &str) -> Result<tokio_rustls::client::TlsStream<TcpStream>, String> {
    let config = https::config_without_verification().with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await.map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use k8s_openapi::api::core::v1::HTTPHeader;
    use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// X.509 version 1, as `openssl x509 -req` issues it by default.
    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIIBHjCBxQIUBVmqT0C9xg6/UTTSo5KYacEZiMMwCgYIKoZIzj0EAwIwETEPMA0G
A1UEAwwGcHJvYmVkMCAXDTI2MTIyMzA4MDU0MVoYDzIxMjYxMTI5MDgwNTQxWjAR
MQ8wDQYDVQQDDAZwcm9iZWQwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAARR/Dhx
64oEUdbh+/6LpIwMAIJGsvA8mCovpc9c9JPqUrLXCv1H9JGWjCzLWfW9JldS0x1i
yweqOGTeqZFKCb3yMAoGCCqGSM49BAMCA0gAMEUCIEMPHP3vM782e8XCiVn+rMgr
zSL4ZaeSOIFDbYDip4bKAiEAx97yNaixpjcPAzi6hn5OwVyzWJp8Da8KaHcMAZ+/
DVs=
-----END CERTIFICATE-----
";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgSRxL8Qy0epjrztmx
Ut94F3NPub2naTUO0+8dAwvY4RyhRANCAARR/Dhx64oEUdbh+/6LpIwMAIJGsvA8
mCovpc9c9JPqUrLXCv1H9JGWjCzLWfW9JldS0x1iyweqOGTeqZFKCb3y
-----END PRIVATE KEY-----
";

    fn acceptor() -> tokio_rustls::TlsAcceptor {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let key = PrivateKeyDer::from_pem_slice(KEY.as_bytes()).expect("key");
        let key = provider.key_provider.load_private_key(key).expect("usable key");
        let certificate =
            rustls_pki_types::CertificateDer::from_pem_slice(CERTIFICATE.as_bytes()).expect("certificate");
        let identity = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], key));
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(identity));
        tokio_rustls::TlsAcceptor::from(Arc::new(config))
    }

    /// Answers a request. `{port}` in the answer is replaced by the server's port.
    async fn answer(mut io: impl Stream, tls: bool, port: u16) {
        let mut request = vec![0; 4096];
        let length = io.read(&mut request).await.expect("request");
        let request = String::from_utf8_lossy(&request[..length]).to_lowercase();
        let path = request.split(' ').nth(1).expect("path");
        let location = match path {
            "/secure" if tls => None,
            "/secure" => Some(format!("https://127.0.0.1:{port}/secure")),
            "/dir/relative" => Some("page".to_owned()),
            "/dir/page" => None,
            "/vhost" if request.contains("host: example.org") => Some("/vhost2".to_owned()),
            "/vhost2" if request.contains("host: example.org") => None,
            "/away" => Some("http://example.org/".to_owned()),
            "/loop" => Some("/loop".to_owned()),
            _ => Some("//[".to_owned()),
        };
        let response = match location {
            Some(location) => {
                format!("HTTP/1.1 307 X\r\nlocation: {location}\r\ncontent-length: 4\r\n\r\nmove")
            }
            None => "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n".to_owned(),
        };
        io.write_all(response.as_bytes()).await.expect("response");
    }

    /// Serves HTTP and HTTPS on one port, as Argo CD does. Returns the port.
    async fn serve() -> u16 {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        tokio::spawn(async move {
            let tls = acceptor();
            while let Ok((tcp, _)) = listener.accept().await {
                let mut first = [0];
                tcp.peek(&mut first).await.expect("first byte");
                if first[0] == 0x16 {
                    answer(tls.accept(tcp).await.expect("handshake"), true, port).await;
                } else {
                    answer(tcp, false, port).await;
                }
            }
        });
        port
    }

    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host() {
        let port = serve().await;
        let host = HTTPHeader { name: "Host".to_owned(), value: "example.org".to_owned() };
        let warning = "Probe terminated redirects, Response body: move";
        for (path, scheme, expected) in [
            ("/secure", "HTTP", Ok(None)),
            ("/secure", "HTTPS", Ok(None)),
            ("/dir/relative", "HTTP", Ok(None)),
            ("/vhost", "HTTP", Ok(None)),
            ("/away", "HTTP", Ok(Some(warning))),
            ("/loop", "HTTP", Err("stopped after 10 redirects")),
            ("/invalid", "HTTP", Err("failed to parse Location header")),
        ] {
            let action = HTTPGetAction {
                path: Some(path.to_owned()),
                port: IntOrString::Int(port.into()),
                scheme: Some(scheme.to_owned()),
                http_headers: Some(vec![host.clone()]).filter(|_| path == "/vhost"),
                ..HTTPGetAction::default()
            };
            let response = get(&action, &Container::default(), Ipv4Addr::LOCALHOST.into(), "test").await;
            match (response.and_then(check), expected) {
                (Ok(found), Ok(expected)) => {
                    assert_eq!(found.as_ref().map(|w| w.0.as_str()), expected, "{path}");
                }
                (Err(error), Err(part)) => assert!(error.contains(part), "{path}: {error}"),
                (found, _) => panic!("{path}: {found:?}"),
            }
        }
    }
}
