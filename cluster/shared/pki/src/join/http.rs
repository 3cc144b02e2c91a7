//! A single HTTPS request to a server of the cluster to join.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use rustls::CertificateError;
use rustls_pki_types::ServerName;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;

use super::pin::EXPECTED_NAME;
use https::{Client, HttpsError, authority};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub(super) type Response = http::Response<Bytes>;

/// Timeout of connecting, and of the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// A server responds to a membership change only after the member has caught up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Returns the message of a Status, or the beginning of any other body.
pub(super) fn message(response: &Response) -> String {
    match serde_json::from_slice::<Value>(response.body()) {
        Ok(status) => status["message"].as_str().unwrap_or_default().to_owned(),
        Err(_) => String::from_utf8_lossy(response.body()).chars().take(200).collect(),
    }
}

pub(super) enum RequestError {
    WrongCa,
    Failed(BoxError),
}

impl<E: Into<BoxError>> From<E> for RequestError {
    fn from(error: E) -> Self {
        RequestError::Failed(error.into())
    }
}

pub(super) async fn post(
    url: &str,
    tls: &Arc<rustls::ClientConfig>,
    bearer: Option<&str>,
    path: &str,
    body: &Value,
) -> Result<Response, RequestError> {
    let uri: http::Uri = url.parse()?;
    let host = uri.host().ok_or("the URL has no host")?.trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(6443);
    let mut request = http::Request::post(format!("https://{}{path}", authority(host, port)));
    if let Some(bearer) = bearer {
        request = request.header(AUTHORIZATION, format!("Bearer {bearer}"));
    }
    let request = request.header(CONTENT_TYPE, "application/json").body(body.to_string().into())?;
    let client = Client::with_server_name((**tls).clone(), EXPECTED_NAME.to_owned(), CONNECT_TIMEOUT);
    tokio::time::timeout(RESPONSE_TIMEOUT, client.send(request, MAX_RESPONSE_BYTES)).await?.map_err(classify)
}

/// Returns the certificate with this hash from the chain that a server sends, as PEM.
pub(super) async fn pinned_authority(
    url: &str,
    tls: &Arc<rustls::ClientConfig>,
    hash: [u8; 32],
) -> Result<String, RequestError> {
    let uri: http::Uri = url.parse()?;
    let host = uri.host().ok_or("the URL has no host")?.trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(6443);
    let tcp = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await??;
    let name = ServerName::try_from(EXPECTED_NAME)?;
    let handshake = tokio_rustls::TlsConnector::from(tls.clone()).connect(name, tcp);
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, handshake).await?;
    let stream = stream.map_err(|error| classify(HttpsError::from_causes(&error, host)))?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let pinned = chain.iter().find(|c| <[u8; 32]>::from(Sha256::digest(c)) == hash);
    let authority = pinned.map(|der| https::pem("CERTIFICATE", der));
    authority.ok_or(RequestError::WrongCa)
}

fn classify(error: HttpsError) -> RequestError {
    use CertificateError::{ApplicationVerificationFailure, UnknownIssuer};
    match error {
        HttpsError::Certificate(ApplicationVerificationFailure | UnknownIssuer) => RequestError::WrongCa,
        error => error.into(),
    }
}
