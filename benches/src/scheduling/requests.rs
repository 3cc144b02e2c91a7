//! Requests and watches that survive the overload or the loss of a server.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::Value;

use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::control_plane::START_TIMEOUT;

const RETRY_DELAY: Duration = Duration::from_millis(20);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// Client that repeats a request after a transient error, on the next server if its connection has failed.
pub struct RetryingClient {
    target: Target,
    server: usize,
    connection: Option<ApiClient>,
    /// Number of failed attempts.
    pub retries: usize,
}

impl RetryingClient {
    pub fn new(target: &Target, server: usize) -> Self {
        Self { target: target.clone(), server, connection: None, retries: 0 }
    }

    /// Connects in advance, so that the latency of the first request includes no handshake.
    pub async fn connect(&mut self) -> Result<()> {
        self.send(Method::GET, "/version", Bytes::new(), &[]).await.map(drop)
    }

    /// Returns the response. Fails on a permanent error whose status is not in `allowed`, and after two minutes.
    pub async fn send(&mut self, method: Method, path: &str, body: Bytes, allowed: &[u16]) -> Result<Bytes> {
        let began = Instant::now();
        loop {
            let attempt =
                tokio::time::timeout(ATTEMPT_TIMEOUT, self.attempt(method.clone(), path, body.clone())).await;
            let error = match attempt.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok((code, answer)) if code.is_success() || allowed.contains(&code.as_u16()) => {
                    return Ok(answer);
                }
                Ok((code, answer)) => {
                    let error = format!("{code} {}", String::from_utf8_lossy(&answer));
                    let is_transient = matches!(code.as_u16(), 409 | 429 | 500..);
                    ensure!(is_transient, "{method} {path}: {error}");
                    error
                }
                Err(error) => {
                    self.server += 1;
                    format!("{error:#}")
                }
            };
            ensure!(began.elapsed() < START_TIMEOUT, "{method} {path}: {error}");
            self.retries += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    pub async fn get(&mut self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.send(Method::GET, path, Bytes::new(), &[]).await?)?)
    }

    /// Deletes an object at once.
    pub async fn delete(&mut self, path: &str) -> Result<()> {
        self.send(Method::DELETE, &format!("{path}?gracePeriodSeconds=0"), Bytes::new(), &[404])
            .await
            .map(drop)
    }

    /// Returns the revision of the store.
    pub async fn revision(&mut self) -> Result<u64> {
        let list = self.get("/api/v1/namespaces").await?;
        Ok(list["metadata"]["resourceVersion"].as_str().unwrap_or_default().parse()?)
    }

    async fn attempt(&mut self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Bytes)> {
        let mut client = match self.connection.take() {
            Some(client) => client,
            None => ApiClient::connect(&self.target, self.server).await?,
        };
        let response = client.request(method, path, body).await?;
        self.connection = Some(client);
        Ok(response)
    }
}

/// Returns the resourceVersion in the text of an object or of an event.
pub fn revision_in(text: &str) -> Option<u64> {
    text.split_once("\"resourceVersion\":\"")?.1.split('"').next()?.parse().ok()
}

/// Passes each event after revision `from` to `on_event`. `path` has the query of a watch. Fails if events are lost.
pub async fn follow(
    target: Target,
    path: String,
    mut from: u64,
    mut on_event: impl FnMut(&str) -> Result<()>,
) -> Result<()> {
    let mut server = 0;
    loop {
        server += 1;
        tokio::time::sleep(RETRY_DELAY).await;
        let url = format!("{path}&allowWatchBookmarks=true&resourceVersion={from}");
        let Ok(mut client) = ApiClient::connect(&target, server).await else { continue };
        let Ok(response) = client.open(Method::GET, &url, Bytes::new()).await else { continue };
        match response.status().as_u16() {
            200 => {}
            429 | 500.. => continue,
            code => bail!("{url}: {code}"),
        }
        let mut body = response.into_body();
        let mut text = String::new();
        while let Some(Ok(frame)) = body.frame().await {
            text.push_str(std::str::from_utf8(&frame.into_data().unwrap_or_default())?);
            let complete = text.rfind('\n').map_or(0, |end| end + 1);
            for event in text[..complete].lines() {
                let Some(revision) = revision_in(event) else { bail!("{url}: {event}") };
                from = revision;
                if !event.starts_with("{\"type\":\"BOOKMARK\"") {
                    on_event(event)?;
                }
            }
            text.drain(..complete);
        }
    }
}
