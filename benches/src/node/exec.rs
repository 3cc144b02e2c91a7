//! Runs a command in a container as `kubectl exec` does: over a new connection with a WebSocket.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::StreamExt;
use http::header::{AUTHORIZATION, HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use tokio_tungstenite::client_async;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message};

use crate::api::objects;
use crate::connection::client::connect_tls;
use crate::connection::target::Target;

/// WebSocket channel of the exit status.
const STATUS_CHANNEL: u8 = 3;
/// Timeout of [`wait_until_possible`].
const TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until `exec` works: a new node may receive its serving certificate after it is Ready.
pub async fn wait_until_possible(target: &Target, pod: &str) -> Result<()> {
    let begun = Instant::now();
    loop {
        match run_true(target, 0, pod).await {
            Ok(_) => return Ok(()),
            Err(error) if begun.elapsed() > TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Runs `true` in a pod. Returns the time until the success status was received. `n` selects the server.
pub async fn run_true(target: &Target, n: usize, pod: &str) -> Result<Duration> {
    let server = &target.servers[n % target.servers.len()];
    let url = format!("wss://{server}{}/{pod}/exec?command=true&stdout=true&stderr=true", objects::pods());
    let mut request = url.into_client_request()?;
    let headers = request.headers_mut();
    // containerd has only version 4.
    headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("v5.channel.k8s.io,v4.channel.k8s.io"));
    if let Some(token) = &target.token {
        headers.insert(AUTHORIZATION, HeaderValue::from_str(&format!("Bearer {token}"))?);
    }
    let begun = Instant::now();
    let (mut socket, _) =
        client_async(request, connect_tls(target, server).await?).await.map_err(with_response)?;
    while let Some(message) = socket.next().await {
        let Message::Binary(data) = message? else { continue };
        let Some((&STATUS_CHANNEL, status)) = data.split_first() else { continue };
        let took = begun.elapsed();
        let status: serde_json::Value = serde_json::from_slice(status).context("a status")?;
        ensure!(status["status"] == "Success", "{status}");
        // Closing is not part of the measurement.
        socket.close(None).await?;
        return Ok(took);
    }
    bail!("the connection was closed without a status")
}

/// Adds the server's response to an HTTP error.
fn with_response(error: tungstenite::Error) -> anyhow::Error {
    match error {
        tungstenite::Error::Http(answer) => {
            let body = answer.body().as_deref().map(String::from_utf8_lossy);
            anyhow!("{}: {}", answer.status(), body.unwrap_or_default())
        }
        other => other.into(),
    }
}
