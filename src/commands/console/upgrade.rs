//! Opens WebSocket connections to the API server, with the credentials of the kubeconfig.

use anyhow::Result;
use http::{HeaderMap, Request, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

/// The server's response to a handshake.
pub enum Upgrade {
    Accepted(HeaderMap, TokioIo<Upgraded>),
    Refused(StatusCode, String),
}

/// Sends a handshake with these headers. `path` must begin with a slash.
pub async fn request(client: &kube::Client, path: &str, headers: HeaderMap) -> Result<Upgrade> {
    let mut request = Request::get(path).body(kube::client::Body::empty())?;
    *request.headers_mut() = headers;
    let response = client.send(request).await?;
    let status = response.status();
    if status != StatusCode::SWITCHING_PROTOCOLS {
        let body = response.into_body().collect_bytes().await?;
        return Ok(Upgrade::Refused(status, String::from_utf8_lossy(&body).into_owned()));
    }
    let headers = response.headers().clone();
    Ok(Upgrade::Accepted(headers, TokioIo::new(hyper::upgrade::on(response).await?)))
}
