//! Opens WebSocket connections to the API server, with the credentials of the kubeconfig.

use anyhow::Result;
use http::{HeaderMap, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};

/// The server's response to a handshake.
pub enum Upgrade<S> {
    Accepted(HeaderMap, S),
    Refused(StatusCode, String),
}

/// Sends a handshake with these headers, on a new connection with HTTP/1.1. `path` must begin with a slash.
pub async fn request(
    endpoints: &client::Endpoints,
    path: &str,
    headers: HeaderMap,
) -> Result<Upgrade<impl AsyncRead + AsyncWrite + Unpin + Send + use<>>> {
    let mut tls = client::tls_config(endpoints)?;
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let url = format!("{}{path}", endpoints.urls[0].trim_end_matches('/'));
    let mut request = https::builder(tls)?.no_proxy().http1_only().build()?.get(url).headers(headers);
    if let Some(token) = &endpoints.token {
        request = request.bearer_auth(token.expose());
    }
    let response = request.send().await?;
    Ok(match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => {
            Upgrade::Accepted(response.headers().clone(), response.upgrade().await?)
        }
        status => Upgrade::Refused(status, response.text().await?),
    })
}
